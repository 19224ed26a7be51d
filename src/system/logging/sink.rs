//! Outputs that go on after an error. Once an output works again, it first gets a line with the
//! number of missing lines.

use std::io::{self, Write};
use std::path::Path;

use urd_config::log::Rotation;

use super::file::{LogFile, PRIVATE_MODE};

/// Formats the notice about lost log lines from their number and the write error, which is `None`
/// if the outputs were too slow.
pub type FormatLossNotice = dyn Fn(u64, Option<&io::Error>) -> String + Send;

/// A log output that counts the lines it fails to write, and reports their number once it works
/// again.
pub struct Sink {
    output: Box<dyn Write + Send>,
    /// Lines that could not be written since the last successful write.
    lost_lines: u64,
    last_error: Option<io::Error>,
    /// Whether the output ends in the middle of a log line, after a partial write.
    ends_mid_line: bool,
}

impl Sink {
    pub(super) fn new(output: Box<dyn Write + Send>) -> Self {
        Self { output, lost_lines: 0, last_error: None, ends_mid_line: false }
    }

    /// Opens an output file apart from the server's log, such as the audit log. Only its owner may
    /// read a newly created file.
    pub fn open(path: &Path, rotation: Option<&Rotation>) -> io::Result<Self> {
        Ok(Self::new(Box::new(LogFile::open(path, rotation, PRIVATE_MODE)?)))
    }

    /// Writes log lines, preceded by a notice if earlier ones were lost. Returns how many of
    /// `lines` could not be written.
    pub fn write(&mut self, lines: &[u8], format_notice: &FormatLossNotice) -> u64 {
        if self.lost_lines > 0 {
            let mut notice = format_notice(self.lost_lines, self.last_error.as_ref());
            // End the line that a failed write has cut off, so that the notice has its own line.
            if self.ends_mid_line {
                notice.insert(0, '\n');
            }
            if !self.write_until_error(notice.as_bytes()).is_empty() {
                let newly_lost = count_lines(lines);
                self.lost_lines += newly_lost;
                return newly_lost;
            }
        }
        self.lost_lines = count_lines(self.write_until_error(lines));
        self.lost_lines
    }

    /// Returns the bytes that an error left unwritten.
    fn write_until_error<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [u8] {
        while !bytes.is_empty() {
            let result = match self.output.write(bytes) {
                Ok(0) => Err(io::ErrorKind::WriteZero.into()),
                other => other,
            };
            match result {
                Ok(length) => {
                    let (written, rest) = bytes.split_at(length.min(bytes.len()));
                    self.ends_mid_line = !written.ends_with(b"\n");
                    bytes = rest;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.last_error = Some(error);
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
