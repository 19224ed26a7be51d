//! The file `log-end`: how far the log is known to be durable. `wal/FORMAT.md` has its format and
//! the reasons.
//!
//! The file is a lower bound. If it is stale, missing or unreadable, a start detects less, but is
//! never refused for that.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use urd_base::files::remove_if_present;
use urd_wal::{KnownEnd, LogPosition, LostEnd, SegmentId};

use super::error::{DataDirError, io_error};

pub(super) const LOG_END: &str = "log-end";
/// Includes the format number.
const MAGIC: &str = "urd-log-end 2";
/// The value of [`Record::file_id`] after an orderly stop.
const CLOSED_FILE_ID: u64 = 0;

/// The contents of `log-end`.
#[derive(Clone, Copy)]
struct Record {
    end: LogPosition,
    /// The [`file_id`] of `log-end` itself while a server runs, and [`CLOSED_FILE_ID`] afterwards.
    /// Any other id at startup means that the files were copied from a running member, so the log
    /// may legitimately end earlier.
    file_id: u64,
}

impl Record {
    /// The line has a fixed length and fits in one sector, so it can be overwritten in place.
    fn encode(self) -> String {
        let LogPosition { segment, offset } = self.end;
        let line = format!("{MAGIC} {segment} {offset:08x} {:016x}", self.file_id);
        format!("{line} {:08x}\n", crc32fast::hash(line.as_bytes()))
    }

    /// `None` if the line is damaged, which we detect by encoding it again.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        let mut fields = text.strip_prefix(MAGIC)?.split_whitespace();
        let mut next_hex_field = || u64::from_str_radix(fields.next()?, 16).ok();
        let end = LogPosition {
            segment: SegmentId(next_hex_field()?),
            offset: next_hex_field()?.try_into().ok()?,
        };
        let file_id = next_hex_field()?;
        let record = Self { end, file_id };
        (record.encode() == text).then_some(record)
    }
}

/// A number that tells a file from its copies: its inode, and its time of birth where the file
/// system has one.
fn file_id(file: &Metadata) -> u64 {
    let born = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let nanoseconds = born.map_or(0, |born| born.as_nanos() as u64);
    // Avoid the value that marks an orderly stop.
    (file.ino().rotate_left(32) ^ nanoseconds).max(CLOSED_FILE_ID + 1)
}

/// Returns position 0 if the file is missing.
///
/// # Errors
/// The file is unreadable or malformed. The error is a warning for the operator.
pub fn read(state_dir: &Path) -> Result<KnownEnd, String> {
    let path = state_dir.join(LOG_END);
    let reason = match fs::read(&path).map(|bytes| Record::decode(&bytes)) {
        Ok(Some(Record { end, file_id: recorded_id })) => {
            let actual_id = fs::metadata(&path).ok().as_ref().map(file_id);
            let is_of_live_copy = recorded_id != CLOSED_FILE_ID && Some(recorded_id) != actual_id;
            return Ok(KnownEnd { position: end, is_of_live_copy });
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(KnownEnd::default()),
        Ok(None) => "unknown content".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!("{}: {reason}: cannot check whether the end of the log is lost", path.display()))
}

/// Whether this very file was in use when its server crashed, so that no copy has replaced it.
pub(super) fn is_left_by_crash(state_dir: &Path) -> bool {
    let path = state_dir.join(LOG_END);
    let recorded_id = fs::read(&path).ok().and_then(|bytes| Some(Record::decode(&bytes)?.file_id));
    fs::metadata(&path).is_ok_and(|file| Some(file_id(&file)) == recorded_id)
}

/// Durably removes the file. Call this before writing a new log, or the next startup would mistake
/// the shorter log for a truncated one.
pub(crate) fn remove(state_dir: &Path) -> Result<(), DataDirError> {
    let path = state_dir.join(LOG_END);
    remove_if_present(&path).map_err(|source| io_error("remove", &path, source))?;
    super::files::sync(state_dir)
}

/// The error for a log that ends before the recorded position.
pub fn lost(state_dir: &Path, lost: LostEnd) -> DataDirError {
    DataDirError::LostLogEnd { record: state_dir.join(LOG_END), lost }
}

/// The file that records the log's durable end, open for writing.
pub struct LogEndFile {
    file: File,
    recorded_id: u64,
}

impl LogEndFile {
    /// Opens or creates the file, and records that the log is durable up to `end`.
    pub fn create(state_dir: &Path, end: LogPosition) -> io::Result<Self> {
        let path = state_dir.join(LOG_END);
        // A backup that consists of hard links must keep its own end.
        if fs::metadata(&path).is_ok_and(|file| file.nlink() > 1) {
            fs::remove_file(&path)?;
        }
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        let created = Self { recorded_id: file_id(&file.metadata()?), file };
        created.write(end)?;
        // The file is overwritten in place, so cut off the rest of longer contents.
        created.file.set_len(created.encode_line(end).len() as u64)?;
        Ok(created)
    }

    fn encode_line(&self, end: LogPosition) -> String {
        Record { end, file_id: self.recorded_id }.encode()
    }

    /// Writes `end` to `log-end` without a sync: the page cache outlives a killed process. The log
    /// must be durable up to `end`.
    pub fn write(&self, end: LogPosition) -> io::Result<()> {
        self.file.write_all_at(self.encode_line(end).as_bytes(), 0)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Records durably that the log ends at `end` and gets no more entries, so that any copy of it
    /// must reach `end`.
    pub fn close(mut self, end: LogPosition) -> io::Result<()> {
        self.recorded_id = CLOSED_FILE_ID;
        self.write(end)?;
        self.sync()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: LogPosition = LogPosition { segment: SegmentId(3), offset: 0x21000 };

    #[test]
    fn only_a_whole_record_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let state_dir = directory.path();
        assert_eq!(read(state_dir), Ok(KnownEnd::default()));
        let line = Record { end: END, file_id: CLOSED_FILE_ID }.encode();
        assert!(line.starts_with("urd-log-end 2 0000000000000003 00021000 0000000000000000 "));
        for damaged in [String::new(), line.replace("021000", "031000"), line.repeat(2)] {
            fs::write(state_dir.join(LOG_END), damaged).unwrap();
            assert!(read(state_dir).unwrap_err().contains("unknown content"));
            LogEndFile::create(state_dir, END).unwrap();
            assert_eq!(read(state_dir), Ok(END.into()));
        }
    }

    #[test]
    fn a_copy_is_live_unless_the_file_was_closed() {
        let original = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        let is_live = || {
            fs::copy(original.path().join(LOG_END), copy.path().join(LOG_END)).unwrap();
            read(copy.path()).unwrap().is_of_live_copy
        };
        let file = LogEndFile::create(original.path(), END).unwrap();
        assert!(is_live());
        file.close(END).unwrap();
        assert!(!is_live());
    }
}
