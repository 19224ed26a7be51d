//! Applies committed entries within an [`ApplyBudget`].
//!
//! An entry that may exceed the rest of the budget begins only when all entries before it are
//! published. It may then pause, and continue in later passes. Nothing is published meanwhile, so
//! no response may be waiting for that.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;

use raft::eraftpb::Entry;
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId, Term};
use urd_store::{CommandOutcome, Store};
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::super::replay;
use super::apply_budget::ApplyBudget;
use super::node::MembershipStage;
use super::state::{AppliedState, PreparedEntry};
use super::{Driver, DriverOutput};

pub(crate) struct AcceptedBytes {
    pub(crate) committed: usize,
    pub(crate) uncommitted: usize,
}

/// Committed entries that are not applied.
pub(crate) struct ApplyQueue {
    entries: VecDeque<Entry>,
    /// The decoded requests of the next entry to apply, kept while it is paused or waits for
    /// earlier entries to be published.
    paused_entry: Option<PreparedEntry>,
    prepared: BTreeMap<Index, (Term, PreparedEntry)>,
    /// Index of the last entry that may be applied. Later ones are held back, for example until
    /// their pages are prefetched.
    last_allowed_index: Index,
    pub(super) budget: ApplyBudget,
    lacks_memory: bool,
    /// Whether the next entry waits until `lacks_memory` ends.
    awaits_memory: bool,
    /// Term and index of the log's last entry when this member started. Logins up to this entry
    /// create no auth tokens when they are replayed, because a restart must invalidate the tokens.
    last_entry_at_start: (Term, Index),
}

impl ApplyQueue {
    /// An empty queue for a member whose log ends with an entry of `last_term` at `last_index`.
    pub(super) fn new(last_term: Term, last_index: Index) -> Self {
        Self {
            entries: VecDeque::new(),
            paused_entry: None,
            prepared: BTreeMap::new(),
            last_allowed_index: Index(u64::MAX),
            budget: ApplyBudget::UNLIMITED,
            lacks_memory: false,
            awaits_memory: false,
            last_entry_at_start: (last_term, last_index),
        }
    }

    fn last_queued_or_applied(&self, applied: Index) -> Index {
        self.entries.back().map_or(applied, |entry| Index(entry.index))
    }

    /// Queues committed entries for applying. Skips those that are queued or applied already: while
    /// a log write is late, entries are queued before raft-rs returns them as committed.
    pub(super) fn extend(&mut self, mut entries: Vec<Entry>, applied: Index) {
        let last_queued = self.last_queued_or_applied(applied);
        entries.retain(|entry| entry.index > last_queued.0);
        self.entries.extend(entries);
    }

    /// Drops all entries, because a snapshot has replaced them.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.prepared.clear();
        self.paused_entry = None;
        self.awaits_memory = false;
    }

    /// Takes the decoded batch and key look-ups that were prefetched for `entry`. Drops those of
    /// earlier entries.
    fn take_prepared(&mut self, entry: &Entry) -> Option<PreparedEntry> {
        loop {
            let first = self.prepared.first_entry().filter(|first| first.key().0 <= entry.index)?;
            let (index, (term, prepared)) = first.remove_entry();
            if (index.0, term.0) == (entry.index, entry.term) {
                return Some(prepared);
            }
        }
    }

    /// Holds back entries after `limit` from being applied, for example until their pages are in
    /// memory. Their outcomes and reads wait too. `u64::MAX` means no limit.
    pub(crate) fn set_limit(&mut self, limit: Index) {
        self.last_allowed_index = limit;
    }

    /// While memory lacks, no entry with requests begins or continues. A new leader's empty entry
    /// goes on, because reads wait for it.
    pub(crate) fn set_lacks_memory(&mut self, lacks_memory: bool) {
        self.lacks_memory = lacks_memory;
        self.awaits_memory &= lacks_memory;
    }

    /// Keeps an entry's decoded batch and key look-ups until it is applied. They are ignored if a
    /// new leader overwrites it.
    pub(crate) fn add_prepared(&mut self, index: Index, term: Term, new: PreparedEntry) {
        match self.prepared.get_mut(&index) {
            // Several jobs may prepare one entry, each with the look-ups of some of its requests.
            Some((prepared_term, prepared)) if *prepared_term == term => {
                prepared.look_ups.extend(new.look_ups)
            }
            _ => drop(self.prepared.insert(index, (term, new))),
        }
    }

    /// Checks that `entry` may follow the last one in `store`. Returns its requests, and decodes
    /// them unless a prefetch has.
    fn begin_entry(&mut self, store: &Store, entry: &Entry) -> Result<PreparedEntry, Fatal> {
        assert_eq!(
            entry.index,
            store.applied().0 + 1,
            "invariant: entries are applied without a gap"
        );
        replay::check_term_order(store, entry)?;
        if let Some(prepared) = self.take_prepared(entry) {
            return Ok(prepared);
        }
        let batch = Arc::new(replay::decode_batch(entry.clone())?);
        Ok(PreparedEntry { batch, look_ups: Vec::new() })
    }

    /// Applies as much of `entry` as the budget allows.
    fn apply_slice(
        &mut self,
        state: &mut AppliedState,
        entry: &Entry,
    ) -> Result<Poll<Vec<CommandOutcome>>, Fatal> {
        let mut prepared = match self.paused_entry.take() {
            Some(prepared) => prepared,
            None => self.begin_entry(state.store(), entry)?,
        };
        if self.lacks_memory && !prepared.batch.is_empty() {
            self.paused_entry = Some(prepared);
            self.awaits_memory = true;
            return Ok(Poll::Pending);
        }
        // Nothing is published while an entry pauses, so it may pause only if all entries before it
        // are published. Otherwise it runs to its end if that certainly fits into a slice, or waits
        // for the next pass. A whole new slice is the measure, since the current one may be nearly
        // spent.
        let work_allowed = if state.store().applied() == state.published().applied() {
            self.budget.slice_left()
        } else if prepared.batch.work_max() <= self.budget.next_slice() {
            usize::MAX
        } else {
            self.paused_entry = Some(prepared);
            RarePath::LongEntryWaits.mark_test_coverage();
            self.budget.end_pass();
            return Ok(Poll::Pending);
        };
        let mut work_left = work_allowed;
        let outcomes = state.apply(entry, &mut prepared, &mut work_left)?;
        if outcomes.is_pending() {
            self.budget.spend(work_allowed);
            self.paused_entry = Some(prepared);
        } else {
            self.budget.spend(work_allowed - work_left);
        }
        Ok(outcomes)
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// The log entry at `index`. `None` if it is already applied, or beyond the log's end.
    pub(crate) fn unapplied_entry(&self, index: Index) -> Option<&Entry> {
        if index <= self.applied() {
            return None;
        }
        self.node.raw.store().get(index)
    }

    /// Whether entries are queued or applied that are not durable in this member's log.
    pub(crate) fn is_ahead_of_disk(&self) -> bool {
        self.apply_queue.last_queued_or_applied(self.applied()) > self.node.durable()
    }

    /// Queues the committed entries that are not durable here yet. They are on the disks of a
    /// quorum, so no crash can lose them. Returns whether there were any.
    pub(crate) fn queue_committed_undurable(&mut self) -> bool {
        let log = &self.node.raw.raft.raft_log;
        // Entries are read from the window, raft-rs' storage in memory. Until the next `Ready`, it
        // may have entries that a leader has replaced.
        let is_window_current = log.unstable.entries.is_empty() && log.unstable.snapshot.is_none();
        // A removed member serves no clients, so it can wait for its disk.
        if !is_window_current || self.node.stage != MembershipStage::Member {
            return false;
        }
        let applied = self.applied();
        let indexes = self.apply_queue.last_queued_or_applied(applied).0 + 1..=log.committed;
        let entries: Vec<Entry> =
            indexes.map_while(|index| self.node.raw.store().get(Index(index)).cloned()).collect();
        let has_entries = !entries.is_empty();
        RarePath::AppliedAheadOfDisk.mark_test_coverage_if(has_entries);
        self.apply_queue.extend(entries, applied);
        has_entries
    }

    /// Whether an entry, and with it every later request, waits until the disk has taken changes.
    pub(crate) fn awaits_memory(&self) -> bool {
        self.apply_queue.awaits_memory
    }

    /// Whether the next committed entry can be applied as soon as there is a work budget for it.
    pub(crate) fn has_entry_to_apply(&self) -> bool {
        let Some(Entry { index, .. }) = self.apply_queue.entries.front() else { return false };
        let index = Index(*index);
        // An entry may be held back for its prefetch, unless it is partly applied. A membership
        // change waits until its commit is durable.
        (index <= self.apply_queue.last_allowed_index || self.store().is_applying())
            && !self.apply_queue.awaits_memory
            && self.cluster_changes.may_apply(index, self.writer.durable_write())
    }

    /// Applies queued committed entries to the store while the work budget lasts, and reports the
    /// applied index to raft-rs.
    pub(super) fn apply(&mut self, output: &mut DriverOutput<P, R>) -> Result<(), Fatal> {
        while self.apply_queue.budget.allows_work()
            && self.has_entry_to_apply()
            && let Some(entry) = self.apply_queue.entries.pop_front()
        {
            match self.apply_queue.apply_slice(&mut self.state, &entry)? {
                Poll::Ready(outcomes) => self.end_entry(&entry, outcomes, output)?,
                Poll::Pending => self.apply_queue.entries.push_front(entry),
            }
        }
        self.node.report_applied(self.applied());
        Ok(())
    }

    /// Adds the effects of a completely applied entry to `output`. The first entry of a term also
    /// ends this member's proposals of earlier terms, since all entries of those terms were applied
    /// before it.
    fn end_entry(
        &mut self,
        entry: &Entry,
        outcomes: Vec<CommandOutcome>,
        output: &mut DriverOutput<P, R>,
    ) -> Result<(), Fatal> {
        let proposal = self.pending_proposals.take(&entry.context);
        let of_former_terms = self.pending_proposals.end_former_terms(Term(entry.term));
        output.not_applied.extend(of_former_terms.not_applied);
        output.unknown_outcomes.extend(of_former_terms.unknown);
        if replay::is_conf_change(entry) {
            let change_index = self.cluster_changes.pop_applied();
            assert_eq!(
                change_index,
                Some(Index(entry.index)),
                "invariant: each membership change in the log is tracked until it is applied"
            );
            self.update_configuration(output)?;
        }
        let store = self.state.store();
        output.lease_changes.extend_from_slice(store.lease_changes());
        // A replay must not revive auth tokens. Compare the term too, because a new leader may have
        // overwritten the end of the log.
        if (Term(entry.term), Index(entry.index)) > self.apply_queue.last_entry_at_start {
            output.auth_changes.extend_from_slice(store.auth_changes());
        }
        match proposal {
            Some(proposal) => output.outcomes.push((proposal, outcomes)),
            None => output.other_outcomes.push(outcomes),
        }
        Ok(())
    }

    /// Adapts raft's configuration after a change of the table of members was applied. If this
    /// member was removed, raft-rs keeps the former configuration: it cannot lead a group without
    /// itself.
    fn update_configuration(&mut self, output: &mut DriverOutput<P, R>) -> Result<(), Fatal> {
        if self.node.stage != MembershipStage::Member {
            return Ok(());
        }
        if self.members().get(MemberId(self.node.raw.raft.id)).is_none() {
            RarePath::OwnRemoval.mark_test_coverage();
            self.node.stage = MembershipStage::Removed(self.applied());
            // A removed member serves no clients, so its waiting proposals and reads end here.
            output.unknown_outcomes.extend(self.pending_proposals.fail_all());
            output.failed_reads.extend(self.reads.take_unconfirmed());
            return Ok(());
        }
        Ok(self.node.configure(self.state.store().members())?)
    }

    /// The sizes of the entries that this member will apply without accepting further ones. A follower
    /// may need more before anything is committed, so it counts none as uncommitted.
    pub(crate) fn accepted_bytes(&self) -> AcceptedBytes {
        let (log, window) = (&self.node.raw.raft.raft_log, self.node.raw.store());
        let uncommitted = window.bytes_after(Index(log.committed));
        let committed = window.bytes_after(self.applied()).saturating_sub(uncommitted);
        let uncommitted =
            if self.node.leads() { uncommitted + log.unstable.entries_size } else { 0 };
        AcceptedBytes { committed, uncommitted }
    }

    pub(crate) fn apply_budget(&mut self) -> &mut ApplyBudget {
        &mut self.apply_queue.budget
    }

    pub(crate) fn apply_queue(&mut self) -> &mut ApplyQueue {
        &mut self.apply_queue
    }
}
