//! Batches that wait to be proposed, and how they become entries.
//!
//! Several batches are joined into one entry, so that they share one write to the log. Without a
//! leader, or while one transfers leadership, batches wait for the next leader, for as long as a
//! request may take. Entries that a former leader has not committed are proposed again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use urd_base::coverage::RarePath;
use urd_base::error::Unavailable;
use urd_base::limits;
use urd_store::command::BatchBuilder;
use urd_wal::disk::Disk;

use crate::settings::{MemberSettings, WorkBounds};
use crate::stall_policy::StallPolicy;
use crate::upkeep::MemberUpkeep;
use crate::waiters::{BatchOwner, MemberDriver, Proposal, ProposalOrigin, ProposalPart};
use crate::world::World;

/// One batch, or several joined ones, waiting to be proposed.
struct QueuedBatch {
    queued_at: Instant,
    parts: Vec<ProposalPart>,
    batch: BatchBuilder,
}

pub(super) enum ProposalAttempt {
    Proposed,
    /// The queue is empty, or its batches have to wait.
    Postponed,
    /// These batches were taken out of the queue and refused. The caller notifies their owners.
    Refused(Unavailable, Vec<ProposalPart>),
}

/// The queue of batches that are not proposed yet. It is short, since each shard has only a few
/// batches in flight.
#[derive(Default)]
pub(super) struct Proposals {
    queue: VecDeque<QueuedBatch>,
    /// Earliest time of the next proposal while checkpoints do not keep up with the writes.
    paused_until: Option<Instant>,
}

impl Proposals {
    pub(super) fn push(&mut self, now: Instant, owner: BatchOwner, batch: BatchBuilder) {
        let parts = vec![ProposalPart { owner, request_count: batch.len() }];
        self.queue.push_back(QueuedBatch { queued_at: now, parts, batch });
    }

    fn queued_requests(&self) -> usize {
        self.queue.iter().map(|queued| queued.batch.len()).sum()
    }

    fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|queued| queued.batch.byte_len()).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// When the first request of the oldest batch arrived.
    pub(super) fn oldest_queued_at(&self) -> Option<Instant> {
        self.queue.front().map(|queued| queued.queued_at)
    }

    /// Whether the queue should become an entry now. A small queue waits for an idle disk: several
    /// small writes at once would cost CPU that the requests need.
    fn is_worth_a_write(&self, writes_in_flight: usize, is_disk_stuck: bool) -> bool {
        match writes_in_flight {
            0 => true,
            // If the local disk is stuck, allow one extra log write in flight: its entry shows
            // which followers' disks still work.
            _ if is_disk_stuck => writes_in_flight <= limits::LOG_WRITES_IN_FLIGHT,
            _ => {
                writes_in_flight < limits::LOG_WRITES_IN_FLIGHT
                    && (self.queued_requests() >= limits::BATCH_REQUESTS_WORTH_A_WRITE
                        || self.queued_bytes() >= limits::BATCH_BYTES_WORTH_A_WRITE)
            }
        }
    }

    /// Dequeues and joins as many batches as fit into one entry.
    fn join(&mut self, bounds: WorkBounds) -> Option<QueuedBatch> {
        let mut joined = self.queue.pop_front()?;
        while let Some(next) = self.queue.pop_front_if(|next| {
            joined.batch.byte_len() + next.batch.byte_len() <= bounds.entry_bytes
                && joined.batch.len() + next.batch.len() <= bounds.entry_requests
                && joined.batch.items() + next.batch.items() <= limits::BATCH_ITEMS_MAX
        }) {
            joined.batch.join(next.batch);
            joined.parts.extend(next.parts);
        }
        Some(joined)
    }

    /// Dequeues the lessor's batches, whose decisions may be outdated after a leader change.
    pub(super) fn take_lessor_batches(&mut self) -> Vec<ProposalPart> {
        self.take_matching(|queued| {
            queued.parts.iter().any(|part| matches!(part.owner, BatchOwner::Lessor(_)))
        })
    }

    pub(super) fn take_all(&mut self) -> Vec<ProposalPart> {
        self.take_matching(|_| true)
    }

    pub(super) fn take_overdue(&mut self, now: Instant, timeout: Duration) -> Vec<ProposalPart> {
        self.take_matching(|queued| now.duration_since(queued.queued_at) > timeout)
    }

    fn take_matching(&mut self, is_taken: impl Fn(&QueuedBatch) -> bool) -> Vec<ProposalPart> {
        let mut taken = Vec::new();
        self.queue.retain_mut(|queued| {
            if !is_taken(queued) {
                return true;
            }
            taken.append(&mut queued.parts);
            false
        });
        taken
    }

    /// End of the pause that throttles writes while checkpoints lag. `None` if there is no pause,
    /// or no batch waits.
    #[inline]
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.paused_until.filter(|until| now < *until && !self.queue.is_empty())
    }

    /// Joins queued batches into one entry and proposes it, if they justify a log write now.
    pub(super) fn propose(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        upkeep: &MemberUpkeep<impl Disk>,
        stall_policy: &StallPolicy,
    ) -> ProposalAttempt {
        if self.queue.is_empty() || !driver.node().can_propose() {
            return ProposalAttempt::Postponed;
        }
        // While a write to this member's log is overdue, entries are committed by the other
        // members' disks alone. The next entry then follows when the last one has its outcome.
        let may_skip_disk_wait =
            stall_policy.may_run_ahead_of_disk() && driver.pending_proposals() == 0;
        let is_due = may_skip_disk_wait
            || self.is_worth_a_write(
                driver.writer().writes_in_flight(),
                driver.disks().is_own_stuck(),
            );
        // While the log waits for space, do not delay batches: they are refused with `DiskFull`
        // below.
        let log_waits_for_space = upkeep.space.log_write_waits_for_space();
        if !log_waits_for_space
            && (!is_due
                || upkeep.space.holds_back_writes()
                || self.must_pause_for_checkpoints(world.now(), settings, driver, upkeep))
        {
            return ProposalAttempt::Postponed;
        }
        // Batches wait for memory, unless only a checkpoint can free it and the disk is full.
        let is_memory_full = upkeep.is_memory_full(driver);
        RarePath::MemoryFull.mark_test_coverage_if(is_memory_full);
        let is_hopeless = is_memory_full && upkeep.space.is_full();
        if !is_hopeless && !log_waits_for_space && !upkeep.has_room_for_entry(driver, 0) {
            return ProposalAttempt::Postponed;
        }
        let is_outdated = |queued: &QueuedBatch| {
            queued.parts.iter().any(|part| {
                matches!(part.owner, BatchOwner::LeadingShard { term, .. }
                    if !driver.node().leads() || driver.node().term() != term)
            })
        };
        if self.queue.iter().any(is_outdated) {
            return ProposalAttempt::Refused(
                Unavailable::NoLeader,
                self.take_matching(is_outdated),
            );
        }
        let Some(queued) = self.join(settings.bounds) else { return ProposalAttempt::Postponed };
        if is_memory_full {
            return ProposalAttempt::Refused(Unavailable::DiskFull, queued.parts);
        }
        // A leader needs log space for the batch. A follower only forwards it, but refuses it if
        // its own log is full: it could not append the resulting entry, and so would never learn
        // the outcome.
        let is_log_full = upkeep.space.is_log_full();
        let needs_space = driver.node().leads() || is_log_full;
        if needs_space && !driver.writer().has_space_for_entry(queued.batch.byte_len()) {
            if is_log_full {
                RarePath::RefusedOnFullLog.mark_test_coverage();
                return ProposalAttempt::Refused(Unavailable::DiskFull, queued.parts);
            }
            // Wait for the next log segment.
            self.queue.push_front(queued);
            return ProposalAttempt::Postponed;
        }
        let QueuedBatch { queued_at, parts, batch } = queued;
        debug_assert_eq!(
            parts.iter().map(|part| part.request_count).sum::<usize>(),
            batch.len(),
            "invariant: each request of an entry has one owner"
        );
        let items = batch.items();
        let batch_bytes = batch.finish();
        let origin = ProposalOrigin {
            queued_at,
            proposed_at: world.now(),
            batch_bytes: batch_bytes.clone(),
            items,
        };
        let proposal = Proposal { parts, origin: Some(origin) };
        match driver.propose(batch_bytes, proposal) {
            Ok(()) => ProposalAttempt::Proposed,
            Err((unavailable, proposal)) => ProposalAttempt::Refused(unavailable, proposal.parts),
        }
    }

    /// Puts proposals that a former leader did not commit back at the front of the queue. Returns
    /// those that must fail instead: internal requests, which may be outdated by now, and
    /// membership changes, which keep no bytes to propose again.
    pub(super) fn requeue(&mut self, lost: Vec<Proposal>) -> Vec<ProposalPart> {
        let mut failed = Vec::new();
        for Proposal { parts, origin } in lost.into_iter().rev() {
            let has_only_client_requests =
                parts.iter().all(|part| matches!(part.owner, BatchOwner::Shard { .. }));
            match origin {
                Some(ProposalOrigin { queued_at, batch_bytes, items, .. })
                    if has_only_client_requests =>
                {
                    let request_count = parts.iter().map(|part| part.request_count).sum();
                    RarePath::RepeatedProposal.mark_test_coverage();
                    let batch = BatchBuilder::of_entry(&batch_bytes, request_count, items);
                    self.queue.push_front(QueuedBatch { queued_at, parts, batch });
                }
                _ => failed.extend(parts),
            }
        }
        failed
    }

    /// Returns true if the next entry has to wait, because the engine's jobs do not keep up
    /// with the writes.
    fn must_pause_for_checkpoints(
        &mut self,
        now: Instant,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
        upkeep: &MemberUpkeep<impl Disk>,
    ) -> bool {
        if self.paused_until.is_some_and(|until| now < until) {
            return true;
        }
        // Let this entry through. The pause delays the next one.
        let pause = upkeep.throttle_pause(settings, driver);
        RarePath::Throttled.mark_test_coverage_if(pause.is_some());
        self.paused_until = pause.map(|pause| now + pause);
        false
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use urd_base::ids::Term;
    use urd_store::command::CommandKind;

    use super::*;

    fn batch(requests: usize) -> BatchBuilder {
        let mut batch = BatchBuilder::default();
        (0..requests).for_each(|_| batch.append(CommandKind::Put, &Bytes::from_static(b"request")));
        batch
    }

    fn owners(parts: &[ProposalPart]) -> Vec<usize> {
        let key = |part: &ProposalPart| match part.owner {
            BatchOwner::Shard { key, .. } => key,
            _ => 99,
        };
        parts.iter().map(key).collect()
    }

    #[test]
    fn batches_are_joined_up_to_the_bounds_of_an_entry() {
        let mut proposals = Proposals::default();
        let now = Instant::now();
        (1..=4)
            .for_each(|key| proposals.push(now, BatchOwner::Shard { shard: 0, key }, batch(key)));
        let bounds = WorkBounds { entry_requests: 6, ..WorkBounds::default() };
        let first = proposals.join(bounds).unwrap();
        assert_eq!((owners(&first.parts), first.batch.len()), (vec![1, 2, 3], 6));
        assert_eq!(proposals.queued_requests(), 4);
        proposals.queue.push_front(first);
        assert_eq!(proposals.queued_requests(), 10);
        assert_eq!(owners(&proposals.take_all()), [1, 2, 3, 4]);
        assert_eq!((proposals.queued_requests(), proposals.queued_bytes()), (0, 0));
    }

    #[test]
    fn the_operations_of_transactions_count_toward_the_bounds() {
        let mut proposals = Proposals::default();
        for key in 1..=3 {
            let mut batch = BatchBuilder::default();
            let empty_operations = [0x12, 0].repeat(6000);
            batch.append(CommandKind::Txn, &empty_operations.into());
            proposals.push(Instant::now(), BatchOwner::Shard { shard: 0, key }, batch);
        }
        let first = proposals.join(WorkBounds::default()).unwrap();
        assert_eq!((owners(&first.parts), first.batch.items()), (vec![1, 2], 12_002));
    }

    #[test]
    fn what_the_lessor_proposed_is_taken_back() {
        let mut proposals = Proposals::default();
        let now = Instant::now();
        proposals.push(now, BatchOwner::Shard { shard: 0, key: 1 }, batch(1));
        proposals.push(now, BatchOwner::Lessor(Term(3)), batch(1));
        assert_eq!(owners(&proposals.take_lessor_batches()), [99]);
        assert!(proposals.take_lessor_batches().is_empty() && proposals.queued_requests() == 1);
    }
}
