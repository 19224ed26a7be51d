//! The storage engine: versioned keys and plain tables, in files that are written once from
//! beginning to end.
//!
//! ```text
//!  Engine::put, delete ──> history   segments: every change with its value, in the order of revisions
//!                     └──> keys      runs: every change without its value, in the order of keys
//!  Engine::insert ───────> tables    runs: records without versions
//! ```
//!
//! [`Engine`] is the only writer. [`Engine::publish`] returns an [`EngineSnapshot`], which any
//! thread may read without a lock. Both are read as an [`EngineReader`].
//!
//! New segments and runs are in memory. All other work is an [`EngineJob`], which
//! [`Engine::next_job`] chooses, the owner runs, and [`Engine::finish`] takes back: a checkpoint, a
//! merge of runs, a compaction, or a rewrite of segments. [`EngineExport`] and [`EngineImport`]
//! copy a snapshot to another directory. `docs/internals/storage.md` explains the design, and `FORMAT.md` has
//! the bytes. [`EngineSizes`] has the thresholds of the writer and the jobs.
//!
//! # What it may know
//!
//! `urd_base`, and `urd_wal::disk`, through which it reaches files. Keys and values are bytes to
//! it: it knows nothing of etcd's messages, leases or raft. It has no clock, no thread that changes
//! data and no random numbers.
//!
//! # What always holds
//!
//! - No read at or after the compacted revision depends on how far a job is.
//! - Changes are appended in the order of their ids. Runs and segments cover intervals of ids that
//!   do not overlap.
//! - A file never changes. It is deleted only after a checkpoint without it is durable.
//! - Every read or copy verifies all bytes of a file that it depends on.
//!
//! A read or a job that meets damaged bytes returns a [`Damage`] with file and offset. A cursor
//! must not be used after that. The cursors are no iterators, so that no adapter can drop the
//! error. [`StoreSalvage`] builds a damaged directory anew.

mod blob;
mod blocks;
mod change;
mod check;
mod choice;
mod damage;
mod directory;
mod engine;
mod history;
mod index;
mod job;
mod manifest;
mod map;
mod offer;
mod open;
mod output;
mod patch;
mod plan;
mod reader;
mod run;
mod salvage;
mod schedule;
mod scrub;
mod sizes;
mod staging;
#[cfg(test)]
mod tests;
mod transfer;

pub use change::ChangeId;
pub use choice::AllowedJobs;
pub use damage::{Checked, Damage};
pub use directory::{
    CHECKPOINT_FILE, EngineError, has_trailer, is_data_file, remove, remove_files,
};
pub use engine::{Engine, InsertionPoint};
pub use history::{HistoryChange, HistoryCursor, ReplacedVersions, Replacements};
pub use index::{CachedLookUps, ChangeQuery, CountProgress, FoundChanges, KeyCursor, TableCursor};
pub use job::{EngineJob, JobKind, JobResult};
pub use offer::remove_received_files;
pub use open::{open, read, unlisted_files};
pub use patch::HistoryPatch;
pub use reader::{
    EngineReader, EngineSnapshot, EngineStatistics, RecordPlace, VersionCursor, table_record_bytes,
};
pub use run::{Direction, IndexEntry, Residence};
pub use salvage::StoreSalvage;
pub use schedule::JobStatistics;
pub use scrub::StoredFile;
pub use sizes::EngineSizes;
pub use staging::StagedStore;
pub use transfer::{CHUNK_BYTES, EngineExport, EngineImport};
pub use urd_wal::disk::Disk;
