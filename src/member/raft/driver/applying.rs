//! Applies committed entries, as much work in a pass as leaves time for heartbeats.
//!
//! An entry that may take more than the rest of the pass's work begins only when all entries before it are published. It may
//! then pause, and continue in later passes. Nothing is published meanwhile, so no response must be waiting for that.
//!
//! Work takes a hundred times as long if its pages are not in memory. So a pass spends it in *turns*, and the caller looks at the
//! clock between them. The first turn is small, and each later one is a multiple of the work that the pass has done.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;

use raft::eraftpb::Entry;
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId, Term};
use urd_store::CommandOutcome;
use urd_store::members::Members;
use urd_wal::disk::Disk;

use super::super::fatal::Fatal;
use super::super::replay;
use super::node::MembershipStage;
use super::state::{AppliedState, PreparedEntry};
use super::{Driver, DriverOutput};

/// While so many bytes of committed entries wait to be applied, a member takes no further entries from its peers.
const UNAPPLIED_BYTES_MAX: usize = 64 << 20;
/// Units of work that a pass may apply before it first checks the clock: about 25 puts.
const FIRST_TURN: usize = 16 << 10;
const TURN_GROWTH: usize = 3;

/// Committed entries that are not applied.
#[derive(Default)]
pub(crate) struct ApplyQueue {
    entries: VecDeque<Entry>,
    /// Bytes of data in `entries`.
    bytes: usize,
    /// The decoded requests of the next entry to apply, kept while it is paused or waits for earlier entries to be published.
    first: Option<PreparedEntry>,
    prepared: BTreeMap<Index, (Term, PreparedEntry)>,
    /// Whether the entry that is being applied has changed the table of members so far.
    has_changed_members: bool,
    /// Index of the last entry that may be applied. Later ones are held back, for example until their pages are prefetched.
    limit: Index,
    /// Remaining budget for applying entries in this pass of the member's loop, in units of about one copied byte.
    work: usize,
    /// Units of work that the current pass has spent on applying entries.
    spent: usize,
    turn: usize,
    /// Term and index of the log's last entry when this member started. Logins up to this entry create no auth tokens when they
    /// are replayed, because a restart must invalidate the tokens.
    last_at_start: (Term, Index),
}

impl ApplyQueue {
    /// An empty queue for a member whose log ends with an entry of `last_term` at `last_index`.
    pub(super) fn new(last_term: Term, last_index: Index) -> Self {
        Self {
            limit: Index(u64::MAX),
            // Applying has no limit until `set_work` sets one.
            work: usize::MAX,
            spent: usize::MAX,
            turn: usize::MAX,
            last_at_start: (last_term, last_index),
            ..Self::default()
        }
    }

    /// The last entry that is queued or applied.
    fn last(&self, applied: Index) -> Index {
        self.entries.back().map_or(applied, |entry| Index(entry.index))
    }

    /// Queues committed entries, except for those that were queued before they were durable here.
    pub(super) fn extend(&mut self, mut entries: Vec<Entry>, applied: Index) {
        let last = self.last(applied);
        entries.retain(|entry| entry.index > last.0);
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries.extend(entries);
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.prepared.clear();
        self.bytes = 0;
        self.first = None;
    }

    /// The budget for applying entries until the member next checks the clock, in units of about one copied byte.
    fn turn_max(&self) -> usize {
        self.spent.saturating_mul(TURN_GROWTH).max(FIRST_TURN).min(self.work)
    }

    fn spend(&mut self, work: usize) {
        self.work = self.work.saturating_sub(work);
        self.turn = self.turn.saturating_sub(work);
        self.spent = self.spent.saturating_add(work);
    }

    /// Takes the decoded batch and key look-ups that were prefetched for `entry`. Drops those of earlier entries.
    fn take_prepared(&mut self, entry: &Entry) -> Option<PreparedEntry> {
        loop {
            let first = self.prepared.first_entry().filter(|first| first.key().0 <= entry.index)?;
            let (index, (term, prepared)) = first.remove_entry();
            if (index.0, term.0) == (entry.index, entry.term) {
                return Some(prepared);
            }
        }
    }

    /// Holds back entries after `limit` from being applied, for example until their pages are in memory. Their outcomes and
    /// reads wait too. `u64::MAX` means no limit.
    pub(crate) fn set_limit(&mut self, limit: Index) {
        self.limit = limit;
    }

    /// Sets the [work budget](urd_base::limits::APPLY_WORK_PER_PASS) for applying entries until the next call. Default: no limit.
    pub(crate) fn set_work(&mut self, work: usize) {
        self.work = work;
        self.spent = 0;
        self.grant_turn();
    }

    /// Whether the pass has budget left to apply entries without checking the clock first.
    pub(super) fn has_turn(&self) -> bool {
        self.turn > 0 && self.work > 0
    }

    /// Whether the pass has budget left to apply entries, but the caller must first check the clock and call `grant_turn`.
    pub(crate) fn is_turn_over(&self) -> bool {
        self.turn == 0 && self.work > 0
    }

    pub(crate) fn grant_turn(&mut self) {
        self.turn = self.turn_max();
    }

    /// Keeps an entry's decoded batch and key look-ups until it is applied. They are ignored if a new leader overwrites it.
    pub(crate) fn add_prepared(&mut self, index: Index, term: Term, new: PreparedEntry) {
        match self.prepared.get_mut(&index) {
            Some((of, prepared)) if *of == term => prepared.look_ups.extend(new.look_ups),
            _ => drop(self.prepared.insert(index, (term, new))),
        }
    }

    /// Applies as much of `entry` as the current slice of work (`turn`) allows. `Pending` if the entry has to go on later.
    fn apply_slice(
        &mut self,
        state: &mut AppliedState,
        entry: &Entry,
    ) -> Result<Poll<Vec<CommandOutcome>>, Fatal> {
        let mut prepared = match self.first.take() {
            Some(prepared) => prepared,
            None => {
                assert_eq!(
                    entry.index,
                    state.store().applied().0 + 1,
                    "invariant: entries are applied without a gap"
                );
                replay::check_next(state.store(), entry)?;
                match self.take_prepared(entry) {
                    Some(prepared) => prepared,
                    None => {
                        let batch = Arc::new(replay::decode_batch(entry.clone())?);
                        PreparedEntry { batch, look_ups: Vec::new() }
                    }
                }
            }
        };
        let members: *const Members = state.store().members();
        // Nothing is published while an entry pauses, so it may pause only if all entries before it are published. Otherwise it
        // runs to its end if that certainly fits into a slice, or waits for the next pass.
        let given = if state.store().applied() == state.published().applied() {
            self.turn
        } else if prepared.batch.work_max() <= self.turn_max() {
            usize::MAX
        } else {
            self.first = Some(prepared);
            RarePath::LongEntryWaits.mark();
            self.work = 0;
            return Ok(Poll::Pending);
        };
        let mut left = given;
        let outcomes = state.apply(entry, &mut prepared, &mut left)?;
        self.spend(if outcomes.is_pending() { given } else { given - left });
        // A change of the members replaces their table, so its address shows the change.
        self.has_changed_members |= !std::ptr::eq(members, state.store().members());
        if outcomes.is_pending() {
            self.first = Some(prepared);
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
        self.queue.last(self.applied()) > self.node.durable()
    }

    /// Queues the committed entries that are not durable here yet. They are on the disks of a quorum, so no crash can lose them.
    /// Returns whether there were any.
    pub(crate) fn queue_undurable(&mut self) -> bool {
        let log = &self.node.raw.raft.raft_log;
        // Until the next `Ready`, the window may have entries that a leader has replaced.
        let is_window_current = log.unstable.entries.is_empty() && log.unstable.snapshot.is_none();
        if !is_window_current || self.node.stage != MembershipStage::Member {
            return false;
        }
        let applied = self.applied();
        let indexes = self.queue.last(applied).0 + 1..=log.committed;
        let entries: Vec<Entry> =
            indexes.map_while(|index| self.node.raw.store().get(Index(index)).cloned()).collect();
        let has_entries = !entries.is_empty();
        RarePath::AppliedAheadOfDisk.mark_if(has_entries);
        self.queue.extend(entries, applied);
        has_entries
    }

    /// Whether the next committed entry can be applied as soon as there is a work budget for it.
    pub(crate) fn has_entry_to_apply(&self) -> bool {
        let Some(Entry { index, .. }) = self.queue.entries.front() else { return false };
        let index = Index(*index);
        (index <= self.queue.limit || self.store().is_applying())
            && self.changes.may_apply(index, self.writer.durable())
    }

    /// Applies queued committed entries to the store while the work budget lasts, and reports the applied index to raft-rs.
    pub(super) fn apply(&mut self, output: &mut DriverOutput<P, R>) -> Result<(), Fatal> {
        while self.queue.has_turn()
            && self.has_entry_to_apply()
            && let Some(entry) = self.queue.entries.pop_front()
        {
            match self.queue.apply_slice(&mut self.state, &entry)? {
                Poll::Ready(outcomes) => self.end_entry(&entry, outcomes, output)?,
                Poll::Pending => self.queue.entries.push_front(entry),
            }
        }
        self.node.report_applied(self.applied());
        Ok(())
    }

    /// Adds the effects of a completely applied entry to `output`. The first entry of a term also ends this member's proposals of
    /// earlier terms, since all entries of those terms were applied before it.
    fn end_entry(
        &mut self,
        entry: &Entry,
        outcomes: Vec<CommandOutcome>,
        output: &mut DriverOutput<P, R>,
    ) -> Result<(), Fatal> {
        self.queue.bytes -= entry.data.len();
        debug_assert!(
            !self.queue.entries.is_empty() || self.queue.bytes == 0,
            "invariant: an empty apply queue has no bytes"
        );
        let proposal = self.pending.take(&entry.context);
        let former = self.pending.end_former_terms(Term(entry.term));
        output.not_applied.extend(former.not_applied);
        output.unknown_outcomes.extend(former.unknown);
        if replay::is_conf_change(entry) {
            let change = self.changes.pop_applied();
            assert_eq!(
                change,
                Some(Index(entry.index)),
                "invariant: each membership change in the log is tracked until it is applied"
            );
            self.update_configuration(output)?;
        }
        let store = self.state.store();
        output.lease_changes.extend_from_slice(store.lease_changes());
        // Ignore logins and token invalidations in entries from before this member started, so that a replay revives no auth
        // tokens. Compare the term as well as the index: a new leader may have overwritten the log's end.
        if (Term(entry.term), Index(entry.index)) > self.queue.last_at_start {
            output.auth_changes.extend_from_slice(store.auth_changes());
        }
        output.members_changed |= std::mem::take(&mut self.queue.has_changed_members);
        match proposal {
            Some(proposal) => output.outcomes.push((proposal, outcomes)),
            None => output.other_outcomes.push(outcomes),
        }
        Ok(())
    }

    /// Adapts raft's configuration after a change of the table of members was applied. If this member was removed, raft-rs
    /// keeps the former configuration: it cannot lead a group without itself.
    fn update_configuration(&mut self, output: &mut DriverOutput<P, R>) -> Result<(), Fatal> {
        if self.node.stage != MembershipStage::Member {
            return Ok(());
        }
        if self.members().get(MemberId(self.node.raw.raft.id)).is_none() {
            RarePath::OwnRemoval.mark();
            self.node.stage = MembershipStage::Removed(self.applied());
            output.unknown_outcomes.extend(self.pending.fail_all());
            output.failed_reads.extend(self.reads.take_unconfirmed());
            return Ok(());
        }
        Ok(self.node.configure(self.state.store().members())?)
    }

    /// Whether so many committed entries wait to be applied that this member should accept no further entries from peers.
    pub(crate) fn is_apply_lagging(&self) -> bool {
        self.queue.bytes >= UNAPPLIED_BYTES_MAX
    }

    /// The queue of committed entries, for setting the last index that may be applied and the work budget of a pass.
    pub(crate) fn apply_queue(&mut self) -> &mut ApplyQueue {
        &mut self.queue
    }
}
