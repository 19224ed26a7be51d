//! The file `log-end`: how far the log is known to be durable. `wal/FORMAT.md` has its format and the reasons.
//!
//! The file is a lower bound. If it is stale, missing or unreadable, a start detects less, but is never refused for that.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use urd_wal::{LostEnd, Position, SegmentId};

use super::error::{DataDirError, io_error};

pub(super) const LOG_END: &str = "log-end";
/// The text with which the file `log-end` begins: a magic string and the format version.
const PREFIX: &str = "urd-log-end 1";

/// Encodes `end` as a line with a checksum. Its length is fixed and within one sector, so it can be overwritten in place.
fn encode(end: Position) -> String {
    let line = format!("{PREFIX} {} {:08x}", end.segment, end.offset);
    format!("{line} {:08x}\n", crc32fast::hash(line.as_bytes()))
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let text = str::from_utf8(bytes).ok()?;
    let mut fields = text.strip_prefix(PREFIX)?.split_whitespace();
    let segment = SegmentId(u64::from_str_radix(fields.next()?, 16).ok()?);
    let end = Position { segment, offset: u32::from_str_radix(fields.next()?, 16).ok()? };
    (encode(end) == text).then_some(end)
}

/// Reads from the file `log-end` how far the raft log is known to have been durable. Position 0 if the file is missing.
///
/// # Errors
/// The file is unreadable or malformed. The error is the text of a warning for the operator.
pub fn read(state_dir: &Path) -> Result<Position, String> {
    let path = state_dir.join(LOG_END);
    let reason = match fs::read(&path).map(|bytes| decode(&bytes)) {
        Ok(Some(end)) => return Ok(end),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Position::default()),
        Ok(None) => "unknown content".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!("{}: {reason}: cannot check whether the end of the log is lost", path.display()))
}

/// Removes the file `log-end` durably. Call it before a new log is written.
pub(in crate::server) fn remove(state_dir: &Path) -> Result<(), DataDirError> {
    let path = state_dir.join(LOG_END);
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", &path, source))
        }
        _ => super::files::sync(state_dir),
    }
}

/// The error for a log that ends before the position recorded in the file `log-end`.
pub fn lost(state_dir: &Path, lost: LostEnd) -> DataDirError {
    DataDirError::LostLogEnd { record: state_dir.join(LOG_END), lost }
}

/// The file that records the log's durable end, open for writing.
pub(in crate::server) struct LogEndFile(File);

impl LogEndFile {
    /// Opens or creates the file `log-end`, and records in it that the raft log is durable up to `end`.
    pub(in crate::server) fn create(state_dir: &Path, end: Position) -> io::Result<Self> {
        let file =
            File::options().write(true).create(true).truncate(false).open(state_dir.join(LOG_END));
        let file = Self(file?);
        file.write(end)?;
        file.0.set_len(encode(end).len() as u64)?;
        Ok(file)
    }

    /// Writes `end` to `log-end` without a sync: the page cache outlives a killed process. The log must be durable up to `end`.
    pub(in crate::server) fn write(&self, end: Position) -> io::Result<()> {
        self.0.write_all_at(encode(end).as_bytes(), 0)
    }

    pub(in crate::server) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path();
        assert_eq!(read(state_dir), Ok(Position::default()));
        let end = Position { segment: SegmentId(3), offset: 0x21000 };
        let line = encode(end);
        assert!(line.starts_with("urd-log-end 1 0000000000000003 00021000 "), "{line}");
        for damaged in [String::new(), line.replace("021000", "031000"), line.repeat(2)] {
            fs::write(state_dir.join(LOG_END), damaged).unwrap();
            assert!(read(state_dir).unwrap_err().contains("unknown content"));
            LogEndFile::create(state_dir, end).unwrap();
            assert_eq!(read(state_dir), Ok(end));
        }
    }
}
