//! Standard output of both APIs.

use std::io::{self, Write};

use urd_cli::output;

use crate::failure::Failure;

/// Writes to standard output and flushes it, since a command such as `watch` may keep running. If
/// the reader has closed the pipe, as `head` does, the command ends without a message. So a command
/// with work left to do uses [`print_report`].
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        Err(error) if output::is_closed(&error) => Err(Failure::silent_exit(1)),
        other => Ok(other?),
    }
}

/// Writes the progress of a command's work to standard output. The work goes on if the reader has
/// closed the pipe.
pub(crate) fn print_report(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    Ok(output::print(text)?)
}

/// Collects many small texts for [`print()`].
#[derive(Default)]
pub(crate) struct BufferedOutput(Vec<u8>);

impl BufferedOutput {
    /// Where to append the next text.
    pub(crate) fn buffer(&mut self) -> Result<&mut Vec<u8>, Failure> {
        if self.0.len() >= 64 << 10 {
            print(&self.0)?;
            self.0.clear();
        }
        Ok(&mut self.0)
    }

    pub(crate) fn finish(self) -> Result<(), Failure> {
        print(self.0)
    }
}
