//! The queue from the log shard to the archiver's thread. It is bounded in bytes, and the log shard
//! never waits for space.
//!
//! An entry without space is dropped. The archiver notices the gap in the indexes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use urd_archive_settings::UtcTime;
use urd_base::ids::{Index, Revision, Term};
use urd_base::queue;

use super::file::UNKNOWN_REVISION;
use super::file_name::Moment;
use super::uploader::AppliedRecord;

/// Once this many bytes are queued, the archiver takes them without waiting for the end of its
/// pause.
const ARCHIVE_QUEUE_WAKE_BYTES: usize = 4 << 20;
/// Bytes that an entry takes in the queue, in addition to its batch.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// An entry is late unless the member was known to be current within this time before it.
const DELAY_MAX_MS: u64 = 2000;

/// The queue that carries applied entries from the log shard to the archiver. Clones share it.
#[derive(Clone)]
pub struct ArchiveQueue {
    pub(super) records: Arc<queue::WriterQueue<AppliedRecord>>,
    /// Index of the first raft entry that the archiver would need after a restart. 0 means none,
    /// since no entry has index 0.
    pub(super) first_needed_index: Arc<AtomicU64>,
    /// The member has applied all entries that were committed before this [`UtcTime`].
    pub(super) current_at: Arc<AtomicU64>,
}

impl ArchiveQueue {
    /// How often a member with peers should call [`Self::confirm_current`].
    pub const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(DELAY_MAX_MS / 8);

    /// Records that the member has applied all entries that were committed before `time`. Only this
    /// lets the time at which it applies an entry stand for that of the commit.
    pub fn confirm_current(&self, time: UtcTime) {
        let known = UtcTime(self.current_at.load(Relaxed));
        self.current_at.store(newer_proof(known, time, UtcTime::now()).0, Relaxed);
    }

    /// The first entry that the raft log must keep, so that a crash leaves no gap in the archive.
    /// `None` if it need keep none.
    pub fn needed(&self) -> Option<Index> {
        Some(Index(self.first_needed_index.load(Relaxed))).filter(|index| index.0 > 0)
    }

    /// Queues an applied entry. `revision` is the store's revision after the entry, if known.
    /// `proposal` is the encoded id of its proposal, or empty. A full queue drops the entry, and
    /// the archive then has a gap.
    pub fn push(
        &self,
        index: Index,
        term: Term,
        revision: Option<Revision>,
        proposal: &[u8],
        batch: Bytes,
    ) {
        let time = UtcTime::now();
        let is_late = time.0.saturating_sub(self.current_at.load(Relaxed)) > DELAY_MAX_MS;
        let queued_bytes = batch.len() + ENTRY_OVERHEAD_BYTES;
        let revision = revision.unwrap_or(UNKNOWN_REVISION);
        let moment = Moment { index, revision, time };
        let entry = AppliedRecord::new(moment, term, proposal, batch).late_if(is_late);
        self.records.push(queued_bytes, |records| records.push(entry));
    }

    /// Takes all queued entries, and returns their bytes to the queue's budget.
    pub(super) fn take(&self) -> Vec<AppliedRecord> {
        let mut records = Vec::new();
        self.records.take(&mut records);
        self.records.release_capacity(
            records.iter().map(|it| it.record.batch.len() + ENTRY_OVERHEAD_BYTES).sum(),
        );
        records
    }

    /// Blocks the archiver for `time`, or until many entries wait or the member stops.
    pub(super) fn pause(&self, time: Duration) {
        self.records.pause_until_size(time, ARCHIVE_QUEUE_WAKE_BYTES);
    }
}

/// A read index that has waited through an election proves less than that election does. However, a
/// `known` time in the future is from before the clock went back.
fn newer_proof(known: UtcTime, confirmed: UtcTime, now: UtcTime) -> UtcTime {
    if known <= now { known.max(confirmed) } else { confirmed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_proof_replaces_a_later_one_only_if_the_clock_went_back() {
        let at =
            |known, confirmed, now| newer_proof(UtcTime(known), UtcTime(confirmed), UtcTime(now)).0;
        assert_eq!([at(5, 7, 9), at(7, 5, 9), at(20, 5, 9)], [7, 7, 5]);
    }
}
