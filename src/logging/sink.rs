//! A file for lines that are not part of the log, such as those of the audit log.

use std::io;
use std::path::Path;

use super::file::{LogFile, PRIVATE};
use super::options::Rotation;
use super::queue::{Loss, Sink};

/// Appends to a file, which is rotated like log files. After an error it goes on, and reports in the file how many lines are
/// missing.
pub struct FileSink(Sink);

impl FileSink {
    /// Opens the file. If it is missing, creates it so that only its owner may read it.
    pub fn open(path: &Path, rotation: Option<&Rotation>) -> io::Result<Self> {
        Ok(Self(Sink::new(Box::new(LogFile::open(path, rotation, PRIVATE)?))))
    }

    /// Writes whole lines, and returns how many of them are lost. `lost_line` makes the line that reports earlier losses.
    pub fn write(&mut self, lines: &[u8], lost_line: impl Fn(u64, &io::Error) -> String) -> u64 {
        self.0.write(lines, &|lost, loss: &Loss| match loss {
            Loss::Refused(error) => lost_line(lost, error),
            Loss::TooSlow => lost_line(lost, &io::ErrorKind::TimedOut.into()),
        })
    }
}
