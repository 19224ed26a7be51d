//! Point-in-time restores. With `--archive-dir`, a member keeps bases (the whole state after an entry) and the log since then
//! in separate files. `urdutl restore --archive` makes a data directory from them, as of any revision or time.
//!
//! - `queue` passes entries from the log shard to the thread of [`Archiver`]. `writer` decides what to write, `file` defines
//!   the bytes, `output` and `input` write and read them. Without `--archive-dir` this costs one branch for each entry.
//! - [`catalogue`] derives from the file names which moments can be restored. `last` shows whether the newest are missing.
//! - [`bucket`] keeps the archive of a whole cluster in an S3-compatible store instead (`--archive-url`). [`Source`] reads both.
//! - [`restore`] imports a base into a new directory, and applies entries up to the target. [`changes`] lists their effects.
//!
//! Entries are archived as applied, so leases, users, v2's keys and compactions are included, and a compaction after the
//! target does no harm.
//!
//! Archiving never delays a put. If the queue or the archive's disk is full, the archive has a gap: the member logs a
//! warning, and continues with a new base.

mod archiver;
#[cfg_attr(not(feature = "buckets"), path = "bucket/absent.rs")]
pub mod bucket;
pub mod catalogue;
pub mod changes;
mod directory;
mod file;
mod input;
mod last;
mod options;
mod output;
mod queue;
pub mod restore;
mod source;
mod status;
mod time;
mod writer;

#[cfg(test)]
mod tests;

pub use archiver::Archiver;
pub use directory::{Directory, OpenError};
pub use file::{Error, Owner};
pub use options::Options;
pub use queue::Queue;
pub use source::Source;
pub use status::Status;
pub use time::Time;
