//! One error type per operation, with only the errors which that operation can meet.

use std::io;

use urd_base::version::NEWER;

use crate::disk::ReadDisk;
use crate::format::LogPosition;

/// Bytes on the disk that differ from what the log wrote there.
///
/// Nothing is repaired or cut: the lost entries were acknowledged, so a member must not continue
/// without them. Restore the file, or rebuild the member from its peers or a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: damaged at offset {offset}: found {found}; expected {expected}")]
pub struct LogDamage {
    pub file: String,
    pub offset: u64,
    pub found: String,
    pub expected: String,
}

/// The log ends before a position that the member has recorded as durable: acknowledged writes are
/// lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{file} was durable up to offset {}, but the log ends before that, at {found} after entry {last}",
    known.offset
)]
pub struct LostEnd {
    /// The path of the segment that was known to have durable writes. The file may be missing.
    pub file: String,
    pub known: LogPosition,
    pub found: LogPosition,
    /// The index of the last remaining entry.
    pub last: u64,
}

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An option out of its bounds, or a device that the log cannot write to.
    #[error("{0}")]
    Unusable(String),
    /// A segment written by a later version of this code.
    #[error("{file}: log format {found}, this binary reads format {supported}: {NEWER}")]
    Version { file: String, found: u32, supported: u32 },
    #[error(transparent)]
    Damaged(#[from] LogDamage),
    #[error(transparent)]
    LostEnd(#[from] LostEnd),
    /// The disk has no space for the first segment.
    #[error("{file}: no space for a log segment of {bytes} bytes: {source}; free some space")]
    Full { file: String, bytes: u32, source: io::Error },
    #[error(transparent)]
    Io(#[from] LogFileError),
}

/// Why an append was not accepted. Nothing has been encoded, written or remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The disk is full, and the log's remaining space is reserved for hard states and a new
    /// leader's first entry. Appends work again once a [`PrepareSegment`](crate::PrepareSegment)
    /// has created the next segment.
    #[error("the log has no space: the disk is full")]
    Full,
    /// The next segment is still being prepared: try again after
    /// [`Log::finish_preparation`](crate::Log::finish_preparation).
    #[error("the log has no space until the next segment is prepared")]
    NotReady,
    /// The write would not fit any segment.
    #[error("a write of {bytes} bytes exceeds the {bytes_max} that fit a segment")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The log refuses all appends, because an earlier write failed or was abandoned. See
    /// [`WriteError`].
    #[error("the log has failed and accepts no more writes")]
    Failed,
}

/// A failed write. How much of it is on the disk is unknown.
///
/// **The process must end.** The write may be durable, in part or not at all, and the kernel may
/// have dropped the data and report success the next time. Only a new recovery can find out,
/// neither a retry nor a roll-back. The log refuses every later append with
/// [`AppendError::Failed`].
///
/// A full disk is the exception: see
/// [`Log::let_writes_wait_for_space`](crate::Log::let_writes_wait_for_space).
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("{file}: write of {bytes} bytes at offset {offset}: {source}")]
    Io { file: String, offset: u32, bytes: usize, source: io::Error },
    #[error("{file}: write at offset {offset}: {written} of {bytes} bytes written")]
    Short { file: String, offset: u32, bytes: usize, written: usize },
}

impl WriteError {
    /// A short write counts as a full disk.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            WriteError::Io { source, .. } => is_full(source),
            WriteError::Short { .. } => true,
        }
    }

    /// The I/O error that caused the failure. A short write has none, so it is wrapped in one.
    pub(crate) fn into_source(self) -> io::Error {
        match self {
            WriteError::Io { source, .. } => source,
            short @ WriteError::Short { .. } => io::Error::other(short),
        }
    }
}

/// Why entries cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The index is before the first entry. A follower that needs the entry must get a snapshot.
    #[error("entry {index} has been trimmed, the first is {first}")]
    Trimmed { index: u64, first: u64 },
    #[error("entry {index} is not there, the last is {last}")]
    Beyond { index: u64, last: u64 },
    /// The entry's write is still in flight; the caller that appended it has it in memory.
    #[error("entry {index} is not durable yet")]
    InFlight { index: u64 },
    #[error(transparent)]
    Damaged(#[from] LogDamage),
    #[error(transparent)]
    Io(#[from] LogFileError),
}

/// A failed operation on a file. If the operation was to prepare a segment, appends continue while
/// the current segment has space, and a later attempt may succeed.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {action}: {source}")]
pub struct LogFileError {
    pub action: &'static str,
    pub file: String,
    pub source: io::Error,
}

impl LogFileError {
    /// Whether the disk (or the quota) is full.
    pub fn is_full(&self) -> bool {
        is_full(&self.source)
    }
}

/// Why a log was not closed cleanly. No acknowledged entry is lost.
#[derive(Debug, thiserror::Error)]
pub enum CloseError {
    #[error("{0} writes are still in flight")]
    InFlight(usize),
    #[error("the log has failed")]
    Failed,
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Io(#[from] LogFileError),
}

#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    Disk(#[from] OpenError),
    /// The files are valid, but differ from the open log's state in memory.
    #[error("{what}: {disk} on the disk, {memory} in memory")]
    Differs { what: &'static str, disk: String, memory: String },
}

/// Returns a function for `map_err` that adds the failed action and the file's path to an I/O
/// error.
pub(crate) fn file_error<D: ReadDisk>(
    disk: &D,
    action: &'static str,
    name: &str,
) -> impl FnOnce(io::Error) -> LogFileError {
    let file = disk.path(name);
    move |source| LogFileError { action, file, source }
}

/// Whether an error means that the disk, or the quota of the user, is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error means that the disk is full because it can hold no further file.
pub fn lacks_inodes(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|source| source.is::<crate::disk::NoInodes>())
}
