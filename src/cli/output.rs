//! Standard output and standard error, whose reader may close its pipe early, as `head` does.
//!
//! That is no error: the program goes on, and its exit code reports its own work. `println!` of
//! `std` would panic.

use std::fmt;
use std::io::{self, Write};

/// Whether a write has failed because its reader has closed the pipe.
#[must_use]
pub fn is_closed(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}

/// A writer that drops its bytes once the reader has closed the pipe.
pub struct UntilClosed<W>(pub W);

impl<W: Write> Write for UntilClosed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.write(bytes) {
            Err(error) if is_closed(&error) => Ok(bytes.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0.flush() {
            Err(error) if is_closed(&error) => Ok(()),
            flushed => flushed,
        }
    }
}

/// Writes to standard output, and flushes it.
///
/// # Errors
/// The write has failed for another reason than a closed pipe, such as a full disk.
pub fn print(text: impl AsRef<[u8]>) -> io::Result<()> {
    let mut out = UntilClosed(io::stdout().lock());
    out.write_all(text.as_ref())?;
    out.flush()
}

/// Writes a line to standard error. A failure is ignored: there is no place to report it.
pub fn complain(line: impl fmt::Display) {
    writeln!(io::stderr(), "{line}").ok();
}
