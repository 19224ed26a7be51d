//! The append-only log: opaque payloads with an index, durable in order.
//!
//! A member of a raft group must keep what it has acknowledged, even if its process or its machine
//! dies. [`Log::append`] encodes entries and a *hard state* (term, vote and commit index) into one
//! write, the write is durable when it completes, and [`Log::open`] finds it again. `FORMAT.md`
//! specifies the bytes and explains, scenario by scenario, why recovery finds what was appended.
//!
//! # How it is built
//!
//! - **One append is one write, and one write is one durable batch.** Segments are files that were
//!   filled with zeros beforehand, so a write through `O_DIRECT | O_DSYNC` changes no metadata and
//!   needs no flush after it.
//! - **Writes overlap, acknowledgements do not.** Several writes are in flight and complete in any
//!   order. [`Log::finish_write`] moves the durable boundary up to the first write that is not
//!   done.
//! - **Each write's head is a sync marker:** it names the position up to which the log was durable
//!   when the write was encoded. With it, recovery tells a tail that a power cut tore, which is
//!   cut, from damage, which is reported with file and offset.
//! - **Each opening begins a new segment, and a process writes only to files that it created.** So
//!   neither leftovers of an earlier process nor its delayed writes can be taken for data or
//!   destroy any.
//! - **Plain functions change the log, futures write.** Futures own what they need and borrow
//!   nothing. The disk is a trait ([`disk::Disk`]), so the same code runs on io_uring, on threads,
//!   and on a disk in memory that fails on demand.
//!
//! | file | what it does |
//! |---|---|
//! | `format` | the layout: encoding and verifying. No I/O |
//! | `scan` | reads one segment up to the first flaw, and collects the sync markers after it |
//! | `recover` | scans all segments, tells a torn tail from damage, reports, repairs |
//! | `salvage` | reads the sound writes of a damaged log; verifies the segments of an open one |
//! | `segment` | segment files: names, creation, reuse |
//! | `writer` | lays out one write; the window of writes in flight |
//! | `index` | the place of each entry |
//! | `log` | the API; `log::read`, `log::check`, `log::offline` |
//! | `disk` | the disk as a trait: `real`, `plain`, `memory`, `read_only`; `map` and `ring` have the only unsafe code |
//!
//! # What it may know
//!
//! Only `urd_base`. It knows neither raft's types nor the store. Other crates reach their files
//! through its [`disk`], too.
//!
//! # What always holds
//!
//! - The entries have consecutive indexes.
//! - An append becomes durable as a whole or not at all, and is reported as durable only with all
//!   appends before it.
//! - [`Log::durable_end`] never decreases, and no sync marker names a position after it.
//! - A segment is recycled only after all its entries are trimmed, and a later segment has the hard
//!   state durably.
//!
//! # What it assumes of the disk
//!
//! A completed durable write survives a power cut. A write changes nothing outside its blocks. A
//! rename is atomic, and durable after a sync of the directory. A write that has not completed may
//! be there, or not, or in part, or arrive after its process has died. `FORMAT.md` has the whole
//! list, and what happens on a disk that breaks it.
//!
//! # What it does not do
//!
//! - It does not interpret payloads or hard states.
//! - It does not retry or roll back a failed write: the log refuses everything from then on, and
//!   **the process must end** ([`WriteError`]). Only a write that meets a full disk can be
//!   repeated.
//! - By itself it does not detect that its last writes are lost. Its owner records
//!   [`Log::durable_end`] elsewhere, for [`Log::open_reaching`]: see `FORMAT.md`, "The known end".
//! - It does not lock its directory, batch, compress, encrypt or keep snapshots.
//! - It does not write log messages: it returns warnings, and the caller logs them.

pub mod chain;
pub mod disk;
mod error;
mod format;
mod index;
mod known_end;
mod log;
mod options;
mod recover;
pub mod salvage;
mod scan;
mod segment;
mod writer;

pub use error::{
    AppendError, CheckError, CloseError, LogDamage, LogFileError, LostEnd, OpenError, ReadError,
    WriteError, is_full, lacks_inodes,
};
pub use format::{HARD_STATE_BYTES_MAX, LogPosition, SegmentId};
pub use known_end::KnownEnd;
pub use log::check::LogSummary;
pub use log::earlier::EarlierSegment;
pub use log::offline::Offline;
pub use log::read::LogEntries;
pub use log::retained::RetentionLimits;
pub use log::{AcceptedWrite, Log, Recovered};
pub use options::LogOptions;
pub use segment::{OWNER_PREFIX, OWNER_SUFFIX, PrepareSegment, PreparedSegment, is_owner_file};
pub use writer::{CompletedWrite, ENTRY_BYTES, NewEntry, WriteNumber};

#[cfg(test)]
mod tests;
