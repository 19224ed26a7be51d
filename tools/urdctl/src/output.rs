//! Standard output of both APIs.

use std::io::{self, Write};

use crate::failure::Failure;

/// Writes to standard output and flushes it, since a command such as `watch` may keep running.
pub(crate) fn print(text: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_ref()).and_then(|()| out.flush()) {
        // Exit without a message if the reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Failure::silent(1)),
        other => Ok(other?),
    }
}
