//! Applies committed entries, as much work in a pass as leaves time for heartbeats.
//!
//! An entry that may take more than the rest of the pass's work begins only when all entries before it are published. It may
//! then pause, and continue in later passes. Nothing is published meanwhile, so no response must be waiting for that.

use std::collections::VecDeque;
use std::task::Poll;

use raft::eraftpb::Entry;
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::super::replay;
use super::{Driver, Output};
use crate::ids::Index;
use crate::limits;
use crate::store::Outcome;
use crate::store::command::Batch;
use crate::store::members::Members;

/// Committed entries that are not applied.
pub(super) struct ApplyQueue {
    entries: VecDeque<Entry>,
    /// Bytes of data in them.
    bytes: usize,
    /// The requests of the first one, if it has paused or waits for a publication.
    first: Option<Batch>,
    /// Whether the slices of the first one have changed the table of members.
    has_changed_members: bool,
    /// See [`Driver::set_apply_limit`].
    limit: Index,
    /// Units of work that this pass may still spend on entries; see [`Driver::set_apply_work`].
    work: usize,
    /// Term and index of the log's last entry at the start. Tokens from before the start are not valid any more, so logins
    /// up to this entry are not reported.
    last_at_start: (u64, u64),
}

impl ApplyQueue {
    pub(super) fn new(last_at_start: (u64, u64)) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            first: None,
            has_changed_members: false,
            limit: Index(u64::MAX),
            work: usize::MAX,
            last_at_start,
        }
    }

    pub(super) fn extend(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries.extend(entries);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        (self.bytes, self.first) = (0, None);
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Holds back entries after `limit` from being applied, for example until their pages are in memory. Their outcomes and
    /// reads wait too. `u64::MAX` means no limit.
    pub(crate) fn set_apply_limit(&mut self, limit: Index) {
        self.queue.limit = limit;
    }

    /// Sets how much [work](crate::limits::APPLY_WORK_PER_PASS) may be spent on entries until the next call. At first there is
    /// no limit.
    pub(crate) fn set_apply_work(&mut self, work: usize) {
        self.queue.work = work;
    }

    /// Whether an entry is applied in part. Until its end the store must be left alone.
    pub fn is_applying(&self) -> bool {
        self.state.store().is_applying()
    }

    /// Whether the next entry waits for nothing but more work.
    pub(crate) fn has_entry_to_apply(&self) -> bool {
        let Some(Entry { index, .. }) = self.queue.entries.front() else { return false };
        let index = Index(*index);
        (index <= self.queue.limit || self.is_applying())
            && self.changes.may_apply(index, self.writes.durable())
    }

    /// Whether so many committed entries wait that this member should take no more.
    pub(crate) fn is_apply_lagging(&self) -> bool {
        self.queue.bytes >= limits::UNAPPLIED_BYTES_MAX
    }

    pub(super) fn can_apply(&self) -> bool {
        self.queue.work > 0 && self.has_entry_to_apply()
    }

    /// Applies queued entries.
    pub(super) fn apply(&mut self, output: &mut Output<P, R>) -> Result<(), Fatal> {
        while self.can_apply()
            && let Some(entry) = self.queue.entries.pop_front()
        {
            match self.apply_slice(&entry)? {
                Poll::Ready(outcomes) => self.end_entry(&entry, outcomes, output)?,
                Poll::Pending => {
                    self.queue.entries.push_front(entry);
                    self.queue.work = 0;
                }
            }
        }
        if !self.has_stopped() {
            self.report_applied();
        }
        Ok(())
    }

    fn apply_slice(&mut self, entry: &Entry) -> Result<Poll<Vec<Outcome>>, Fatal> {
        let batch = match self.queue.first.take() {
            Some(batch) => batch,
            None => replay::decode_next(self.state.store(), entry.clone())?,
        };
        let members: *const Members = self.members();
        let outcomes = if self.applied() == self.published().applied() {
            self.state.apply(entry, &batch, &mut self.queue.work)
        } else if batch.work_max() <= self.queue.work {
            let mut left = usize::MAX;
            let outcomes = self.state.apply(entry, &batch, &mut left);
            self.queue.work = self.queue.work.saturating_sub(usize::MAX - left);
            outcomes
        } else {
            Poll::Pending
        };
        self.queue.has_changed_members |= !std::ptr::eq(members, self.members());
        self.queue.first = outcomes.is_pending().then_some(batch);
        Ok(outcomes)
    }

    fn end_entry(
        &mut self,
        entry: &Entry,
        outcomes: Vec<Outcome>,
        output: &mut Output<P, R>,
    ) -> Result<(), Fatal> {
        self.queue.bytes -= entry.data.len();
        let proposal = self.pending.take(&entry.context);
        let former = self.pending.end_former_terms(entry.term);
        output.not_applied.extend(former.not_applied);
        output.unknown_outcomes.extend(former.unknown);
        if replay::is_conf_change(entry) {
            self.changes.pop_applied();
            self.follow_members(output)?;
        }
        let store = self.state.store();
        output.lease_changes.extend_from_slice(store.lease_changes());
        // The term comes first, because a new leader may have replaced the last entries.
        if (entry.term, entry.index) > self.queue.last_at_start {
            output.auth_changes.extend_from_slice(store.auth_changes());
        }
        output.members_changed |= std::mem::take(&mut self.queue.has_changed_members);
        match proposal {
            Some(proposal) => output.outcomes.push((proposal, outcomes)),
            None => output.other_outcomes.push(outcomes),
        }
        Ok(())
    }
}
