//! Outputs that go on after an error. Once an output works again, it first gets a line with the number of missing lines.

use std::io::{self, Write};
use std::path::Path;

use urd_config::log::Rotation;

use super::file::{LogFile, PRIVATE};

/// Formats the notice about lost log lines from their number and the write error, which is `None` if the outputs were too slow.
pub type LostLine = dyn Fn(u64, Option<&io::Error>) -> String + Send;

/// A log output that counts the lines it fails to write, and reports their number once it works again.
pub struct Sink {
    output: Box<dyn Write + Send>,
    /// Lines that could not be written since the last successful write.
    lost: u64,
    error: Option<io::Error>,
    /// Whether the output ends in the middle of a log line, after a partial write.
    is_in_line: bool,
}

impl Sink {
    pub(super) fn new(output: Box<dyn Write + Send>) -> Self {
        Self { output, lost: 0, error: None, is_in_line: false }
    }

    /// Opens an output file apart from the server's log, such as the audit log. Only its owner may read a newly created file.
    pub fn open(path: &Path, rotation: Option<&Rotation>) -> io::Result<Self> {
        Ok(Self::new(Box::new(LogFile::open(path, rotation, PRIVATE)?)))
    }

    /// Writes log lines, preceded by a notice if earlier ones were lost. Returns how many of `lines` could not be written.
    pub fn write(&mut self, lines: &[u8], lost_line: &LostLine) -> u64 {
        if self.lost > 0 {
            let mut line = lost_line(self.lost, self.error.as_ref());
            // End the line that a failed write has cut off, so that the notice has its own line.
            if self.is_in_line {
                line.insert(0, '\n');
            }
            if !self.write_part(line.as_bytes()).is_empty() {
                let lost = count_lines(lines);
                self.lost += lost;
                return lost;
            }
            self.lost = 0;
        }
        self.lost = count_lines(self.write_part(lines));
        self.lost
    }

    /// Writes `bytes` to the log output. Returns the bytes left unwritten by an error, which are none on success.
    fn write_part<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [u8] {
        while !bytes.is_empty() {
            let written = match self.output.write(bytes) {
                Ok(0) => Err(io::ErrorKind::WriteZero.into()),
                other => other,
            };
            match written {
                Ok(length) => {
                    let (written, rest) = bytes.split_at(length.min(bytes.len()));
                    self.is_in_line = !written.ends_with(b"\n");
                    bytes = rest;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.error = Some(error);
                    return bytes;
                }
            }
        }
        // Flush, because the standard library buffers standard output.
        self.output.flush().ok();
        bytes
    }
}

fn count_lines(bytes: &[u8]) -> u64 {
    bytes.iter().map(|byte| u64::from(*byte == b'\n')).sum()
}
