//! The log of an etcd member: the files in `member/wal`.
//!
//! A file's name is `NUMBER-INDEX.wal`, both as 16 hexadecimal digits: files are numbered from 0,
//! and INDEX is that of the first entry in it. A file is a list of records:
//!
//! - length of the record (7), its padding (1): little-endian; the padding's byte is 0x80 and the
//!   count of bytes, or 0
//! - record: a protobuf message: kind (1), checksum (2), data (3)
//! - padding: zeros up to a multiple of 8
//!
//! A length of 0 ends a file: etcd makes its files longer than their content. The checksum is the
//! CRC-32C of the data of all records so far. Each file begins with a record that has the checksum
//! of the file before.
//!
//! A crash may leave an incomplete record at the end of the last file. etcd removes it at its next
//! start, and this reader skips it ([`EtcdLog::torn`]). Any other damage is an error.
//!
//! - [`message`]: the records' data. [`mod@write`]: writes a log.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use thiserror::Error;

use self::message::{HardState, Owner, Position, WalEntry, WalRecord};
use super::{Unreadable, list_files, map_file};

pub mod message;
pub mod write;

/// The kind of the record with the ids of the member and the cluster: etcd's metadata record.
const OWNER: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CHECKSUM: u64 = 4;
const SNAPSHOT: u64 = 5;

/// Size of the head before each WAL record, which holds the lengths of the record and of its
/// padding.
const HEAD_BYTES: usize = 8;
/// Bit position of the byte in a record's head that has the padding's length.
const PADDING_SHIFT: u32 = 56;
/// The flag in the top byte of a record's head that says that the record is padded.
const IS_PADDED: u64 = 0x80;
/// Records begin at multiples of this.
const ALIGNMENT: usize = 8;
/// The unit in which a disk writes. A sector of zeros in a record shows an interrupted write.
const SECTOR_BYTES: usize = 512;
const SUFFIX: &str = ".wal";

/// Why a log cannot be read.
#[derive(Debug, Error)]
pub enum EtcdWalError {
    #[error(transparent)]
    Io(#[from] Unreadable),
    #[error("{}: no etcd log found: there are no files that end in {SUFFIX}", .0.display())]
    Missing(PathBuf),
    #[error(
        "the log is not complete: {after} follows {before}, so the files between them are missing"
    )]
    Gap { before: String, after: String },
    /// An invalid record before the end of the log.
    #[error("{file}: damaged at offset {offset}: {reason}")]
    Damaged { file: String, offset: usize, reason: &'static str },
    #[error("the log is not complete: entry {found} was found where entry {expected} was expected")]
    Entry { expected: u64, found: u64 },
}

/// The end of a log that a crash has cut short.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    pub file: String,
    /// Offset of the incomplete record.
    pub offset: usize,
}

/// A verified log. Its entries' data stay in the files, which are mapped into memory.
#[derive(Debug, Default)]
pub struct EtcdLog {
    /// All raft entries in the order of writing. Each replaces those written before it that have
    /// the same or a higher index.
    entries: Vec<WalEntry>,
    pub owner: Owner,
    /// The last hard state in the log.
    pub state: HardState,
    /// The raft index and term of each snapshot that the WAL records, oldest first.
    pub snapshots: Vec<Position>,
    /// Set if the last record is incomplete.
    pub torn: Option<Torn>,
    /// Running CRC over the records read so far. etcd chains it from record to record.
    checksum: u32,
}

/// The result of looking for a record at an offset of a log file.
enum NextRecord {
    Record { message: Range<usize>, next: usize },
    End,
    CutShort,
}

impl EtcdLog {
    /// Reads and verifies all files of etcd's WAL in `directory`.
    pub fn open(directory: &Path) -> Result<Self, EtcdWalError> {
        let files = list_files(directory, |name| sequence_number(name).is_some())?;
        if files.is_empty() {
            return Err(EtcdWalError::Missing(directory.to_owned()));
        }
        let files = files.iter().map(|path| Ok((path.display().to_string(), map_file(path)?)));
        Self::read(files.collect::<Result<_, Unreadable>>()?)
    }

    /// The member id and the cluster id at the beginning of the newest WAL file in `directory`. The
    /// etcd that writes it may be running. `None` if the ids are not written yet, or cannot be
    /// read.
    pub fn owner(directory: &Path) -> Option<Owner> {
        const BEGINNING_BYTES: u64 = 4096;
        let path = list_files(directory, |name| sequence_number(name).is_some()).ok()?.pop()?;
        let mut beginning = Vec::new();
        // Read the file and do not map it, because etcd shortens a file when it is complete.
        File::open(path).ok()?.take(BEGINNING_BYTES).read_to_end(&mut beginning).ok()?;
        let mut log = Self::default();
        let is_last = true;
        // Ignore errors, since the last record may be cut off. After an error before the ids, they
        // stay 0.
        log.read_file(is_last, "", &beginning.into()).ok();
        Some(log.owner).filter(|owner| owner.member != 0)
    }

    /// Reads etcd's WAL from `files`: the name and the bytes of each, sorted by name.
    pub fn read(files: Vec<(String, Bytes)>) -> Result<Self, EtcdWalError> {
        let names = files.iter().map(|(name, _)| name);
        for (before, after) in names.clone().zip(names.skip(1)) {
            let is_consecutive = sequence_number(before).and_then(|number| number.checked_add(1))
                == sequence_number(after);
            if !is_consecutive {
                return Err(EtcdWalError::Gap { before: before.clone(), after: after.clone() });
            }
        }
        let mut log = Self::default();
        let last_position = files.len().saturating_sub(1);
        for (position, (name, bytes)) in files.iter().enumerate() {
            log.read_file(position == last_position, name, bytes)?;
        }
        Ok(log)
    }

    /// The raft entries after index `after`, without those that a later leader has overwritten.
    /// Fails if they have a gap.
    pub(crate) fn entries_after(&self, after: u64) -> Result<Vec<&WalEntry>, EtcdWalError> {
        let mut entries: Vec<&WalEntry> = Vec::new();
        for entry in &self.entries {
            // An entry replaces all that were written before it with the same or a higher index.
            if entry.index <= after {
                entries.clear();
                continue;
            }
            let expected = after + 1 + entries.len() as u64;
            if entry.index > expected {
                return Err(EtcdWalError::Entry { expected, found: entry.index });
            }
            entries.truncate(usize::try_from(entry.index - after - 1).unwrap_or(usize::MAX));
            entries.push(entry);
        }
        // Drop the entries after a snapshot if their term is below the snapshot's: the leader's
        // snapshot has replaced them.
        let snapshot = self.snapshots.iter().rfind(|snapshot| snapshot.index == after);
        if entries.first().zip(snapshot).is_some_and(|(first, it)| first.term < it.term) {
            entries.clear();
        }
        Ok(entries)
    }

    /// The term of a committed entry, or of the snapshot that ends with it. `None` if the log has
    /// neither.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        let snapshot = self.snapshots.iter().rfind(|snapshot| snapshot.index == index);
        let entry = || self.entries.iter().rfind(|entry| entry.index == index);
        snapshot.map(|snapshot| snapshot.term).or_else(|| entry().map(|entry| entry.term))
    }

    /// Reads the records of one WAL file. In the last file, a record that is cut short, or is
    /// invalid and has a sector of zeros, is a write that a crash has torn: it ends the log. Any
    /// other invalid record is an error.
    fn read_file(&mut self, is_last: bool, name: &str, bytes: &Bytes) -> Result<(), EtcdWalError> {
        let mut offset = 0;
        loop {
            let reason = match find_record(bytes, offset) {
                NextRecord::End => return Ok(()),
                NextRecord::CutShort if is_last => break,
                NextRecord::CutShort => "a record is longer than the rest of the file",
                NextRecord::Record { message, next } => {
                    match self.read_record(bytes.slice(message)) {
                        Ok(()) => {
                            offset = next;
                            continue;
                        }
                        Err(_) if is_last && has_zero_sector(bytes, offset + HEAD_BYTES..next) => {
                            break;
                        }
                        Err(reason) => reason,
                    }
                }
            };
            return Err(EtcdWalError::Damaged { file: name.to_owned(), offset, reason });
        }
        self.torn = Some(Torn { file: name.to_owned(), offset });
        Ok(())
    }

    /// Checks a WAL record against the running CRC of all records so far, and adds it to the log.
    fn read_record(&mut self, message: Bytes) -> Result<(), &'static str> {
        const NOT_READABLE: &str = "a record is not readable";
        let record = WalRecord::decode(message).map_err(|_| NOT_READABLE)?;
        if record.kind == CHECKSUM {
            // Each WAL file begins with the previous file's final checksum. `self.checksum` is 0 if
            // no file was read before.
            if self.checksum != 0 && record.checksum != u64::from(self.checksum) {
                return Err(
                    "the file does not follow the one before: its initial checksum does not match",
                );
            }
            self.checksum = u32::try_from(record.checksum).map_err(|_| NOT_READABLE)?;
            return Ok(());
        }
        let data = record.data.unwrap_or_default();
        let checksum = crc32c::crc32c_append(self.checksum, &data);
        if u64::from(checksum) != record.checksum {
            return Err("a record has a wrong checksum");
        }
        self.add_record(record.kind, data).ok_or(NOT_READABLE)?;
        self.checksum = checksum;
        Ok(())
    }

    /// Decodes a WAL record and adds it to the log. `None` if it is malformed, of an unknown kind,
    /// or the metadata of another member or cluster.
    fn add_record(&mut self, kind: u64, data: Bytes) -> Option<()> {
        match kind {
            OWNER => {
                let previous_owner = std::mem::replace(&mut self.owner, Owner::decode(data).ok()?);
                if previous_owner != Owner::default() && previous_owner != self.owner {
                    return None;
                }
            }
            ENTRY => self.entries.push(WalEntry::decode(data).ok()?),
            STATE => self.state = HardState::decode(data).ok()?,
            SNAPSHOT => self.snapshots.push(Position::decode(data).ok()?),
            _ => return None,
        }
        Some(())
    }
}

/// Parses the sequence number from a file name of the form `NUMBER-INDEX.wal`. `None` for other
/// names.
fn sequence_number(path: &str) -> Option<u64> {
    let name = path.rsplit('/').next()?.strip_suffix(SUFFIX)?;
    let (number, index) = name.split_once('-')?;
    let hex = |digits: &str| match digits.len() {
        16 => u64::from_str_radix(digits, 16).ok(),
        _ => None,
    };
    hex(index).and(hex(number))
}

fn find_record(bytes: &[u8], offset: usize) -> NextRecord {
    let rest = bytes.get(offset..).unwrap_or_default();
    if rest.is_empty() {
        return NextRecord::End;
    }
    let Some(head) = rest.first_chunk::<HEAD_BYTES>() else { return NextRecord::CutShort };
    let head = u64::from_le_bytes(*head);
    if head == 0 {
        return NextRecord::End;
    }
    let length = head & ((1 << PADDING_SHIFT) - 1);
    let padding = head >> PADDING_SHIFT;
    let padding = if padding & IS_PADDED == 0 { 0 } else { padding % ALIGNMENT as u64 };
    if length + padding > (rest.len() - HEAD_BYTES) as u64 {
        return NextRecord::CutShort;
    }
    let begin = offset + HEAD_BYTES;
    let end = begin + length as usize;
    NextRecord::Record { message: begin..end, next: end + padding as usize }
}

/// Whether `range` of a file, split at sector boundaries, has a part with only zeros. That shows a
/// write which was interrupted.
fn has_zero_sector(bytes: &[u8], range: Range<usize>) -> bool {
    let mut offset = range.start;
    while offset < range.end {
        let end = (offset + 1).next_multiple_of(SECTOR_BYTES).min(range.end);
        if bytes.get(offset..end).is_some_and(|sector| sector.iter().all(|byte| *byte == 0)) {
            return true;
        }
        offset = end;
    }
    false
}

#[cfg(test)]
mod tests;
