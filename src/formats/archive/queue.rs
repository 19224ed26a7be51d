//! The queue from the log shard to the archiver's thread. It is bounded in bytes, and the log shard never waits for it.
//!
//! An entry without space is dropped. The archiver notices the gap in the indexes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::Thread;

use bytes::Bytes;
use urd_base::ids::{Index, Revision, Term};
use urd_base::limits::ARCHIVE_QUEUE_BYTES_MAX;

use super::catalogue::Moment;
use super::file::{Record, UNKNOWN};
use super::time::Time;

/// Bytes in its queue at which the archiver writes before the end of the interval.
const ARCHIVE_QUEUE_WAKE_BYTES: usize = 4 << 20;
/// Bytes that an entry takes in the queue, in addition to its batch.
const ENTRY_BYTES: usize = 128;

/// The log shard's end of the queue that carries applied entries to the archiver.
pub struct Queue {
    records: Sender<Record>,
    /// Size of the queued entries.
    bytes: Arc<AtomicUsize>,
    archiver: Thread,
    needed: Needed,
}

/// The first entry that is not in a complete file yet. Not set while the archive has a gap.
#[derive(Clone, Debug, Default)]
pub(super) struct Needed(Arc<AtomicU64>);

impl Needed {
    pub(super) fn set(&self, index: Option<Index>) {
        self.0.store(index.map_or(0, |index| index.0), Relaxed);
    }

    fn get(&self) -> Option<Index> {
        // No entry has index 0.
        Some(Index(self.0.load(Relaxed))).filter(|index| index.0 > 0)
    }
}

/// The archiver's end of the queue of applied entries.
pub(super) struct Arrivals {
    records: Receiver<Record>,
    bytes: Arc<AtomicUsize>,
}

/// Creates both ends of the queue. The sending end is completed later with the archiver's thread, which does not exist yet.
pub(super) fn queue(needed: Needed) -> (impl FnOnce(Thread) -> Queue, Arrivals) {
    let (sender, receiver) = mpsc::channel();
    let bytes = Arc::new(AtomicUsize::new(0));
    let arrivals = Arrivals { records: receiver, bytes: Arc::clone(&bytes) };
    (move |archiver| Queue { records: sender, bytes, archiver, needed }, arrivals)
}

impl Queue {
    /// The first entry that the member's log must keep, so that a crash leaves no gap.
    pub fn needed(&self) -> Option<Index> {
        self.needed.get()
    }

    /// Queues an applied entry. `revision` is the newest one after it, if known.
    pub fn push(&self, index: Index, term: Term, revision: Option<Revision>, batch: Bytes) {
        let bytes = batch.len() + ENTRY_BYTES;
        let before = self.bytes.fetch_add(bytes, Relaxed);
        if before + bytes > ARCHIVE_QUEUE_BYTES_MAX {
            self.bytes.fetch_sub(bytes, Relaxed);
            return;
        }
        let revision = revision.unwrap_or(UNKNOWN);
        let moment = Moment { index, revision, time: Time::now() };
        // An error means that the archiver has ended.
        self.records.send(Record { moment, term, batch }).ok();
        if before < ARCHIVE_QUEUE_WAKE_BYTES && before + bytes >= ARCHIVE_QUEUE_WAKE_BYTES {
            self.archiver.unpark();
        }
    }
}

impl Arrivals {
    /// Takes all queued entries.
    pub(super) fn take(&self) -> Vec<Record> {
        let records: Vec<Record> = self.records.try_iter().collect();
        let bytes = records.iter().map(|record| record.batch.len() + ENTRY_BYTES).sum();
        self.bytes.fetch_sub(bytes, Relaxed);
        records
    }
}
