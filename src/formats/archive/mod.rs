//! Point-in-time restores. With `--archive-dir`, a member keeps bases (the whole state after an
//! entry) and the log since then in separate files. `urdutl restore --archive` makes a data
//! directory from them, as of any revision or time.
//!
//! - `queue` passes entries from the log shard to the thread of [`Archiver`], where the
//!   [`uploader`] decides what to write. Without an archive this costs one branch for each entry.
//! - The uploader writes to an [`ArchiveDirectory`], or to a [`bucket`] that a whole cluster shares
//!   (`--archive-url`). [`ArchiveSource`] reads both.
//! - `file_name` defines the names of the files, and `file` their bytes. `output` and `input` write
//!   and read them. [`legacy`] has all that differs in the files of formats 1 and 2.
//! - An archive may have the data of several clusters and timelines. [`catalogue`] groups the files
//!   into `series`, whose names show which moments can be restored. `entry_hash` keeps copies of
//!   one cluster apart. [`choice`] finds the series that a restore takes, and `times` the place
//!   that a time names in it. `last` shows whether the newest files are missing.
//! - [`restore`] imports a base into a new directory, and applies entries up to the target.
//!   [`changes`] lists their effects.
//!
//! Entries are archived as applied, so leases, users, v2's keys and compactions are included, and a
//! compaction after the target does no harm.
//!
//! Archiving never delays a put. If more entries wait than memory may hold, the archive has a gap:
//! the member logs a warning, and continues with a new base.

mod archiver;
pub mod bucket;
pub mod catalogue;
pub mod changes;
pub mod choice;
mod directory;
mod entry_hash;
mod file;
mod file_name;
mod input;
mod last;
pub mod legacy;
mod output;
mod queue;
pub mod restore;
mod series;
mod source;
mod status;
mod times;
pub mod uploader;

#[cfg(test)]
mod tests;

pub use archiver::{ArchiveDestination, ArchiveOptions, Archiver};
pub use directory::{ArchiveDirectory, OpenArchiveError};
pub use file::{ArchiveFileError, ArchiveOwner};
pub use queue::ArchiveQueue;
pub use source::ArchiveSource;
pub use status::ArchiveStatus;
pub use urd_archive_settings::UtcTime;
