//! Decides which applied entries stay, in memory and on disk, for members that lag.
//!
//! The leader knows what each follower needs, and tells the others, since any of them may lead
//! next. Once a limit takes an entry that a follower needs, nothing more is kept for that follower.
//! After a restart, the retained segments are read again in the background, the newest first.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId};
use urd_base::limits;
use urd_wal::disk::Disk;
use urd_wal::{EarlierSegment, RetentionLimits};

use super::super::entry;
use super::super::options::{CatchUpLimits, DriverOptions};
use super::node::RaftNode;
use super::state::AppliedState;
use super::{Driver, DriverOutput};

/// Bytes of applied entries kept in memory by the only member of a cluster.
const WINDOW_BYTES_MAX_ALONE: usize = 1 << 20;
/// Applied entries kept in memory by the only member of a cluster.
const WINDOW_ENTRIES_MAX_ALONE: usize = 64;
/// Entries that all members have may use 1/16 of the window's limits. They are needed only if a
/// member has lost entries.
const REPLICATED_DIVISOR: usize = 16;
/// A snapshot counts as at least this large, because it also interrupts the receiver's work.
const SNAPSHOT_COST_MIN: u64 = 4 << 20;
/// The receiver of a snapshot counts as absent after this many request timeouts of silence.
const RECEIVER_SILENCE_MAX: u64 = 4;

pub(super) struct Retention {
    window_entries_max: usize,
    window_bytes_max: usize,
    limits: CatchUpLimits,
    /// Followers that catch up after a snapshot, each with the index of that snapshot.
    pub(super) catching_up: BTreeMap<MemberId, Index>,
    /// The last tick at which one of them was active.
    receiver_active_at: u64,
    /// No member will catch up with the entries up to this index. The leader sends it in a
    /// heartbeat's `index`, which raft does not use. A value that is too high can only cause a
    /// snapshot.
    needed_after: Index,
    /// What a new leader assumes of the followers that have not responded to it yet.
    inherited: Index,
    /// The last committed entry that raft-rs has put into a `Ready`.
    pub(super) last_delivered: Index,
}

/// The result of [`Driver::limit_retention`].
#[derive(Debug, Default)]
pub struct RetentionReport {
    pub retained_bytes: u64,
    /// Followers that have not caught up after their snapshot in time, and need another one.
    pub overrun: Vec<MemberId>,
}

impl Retention {
    pub(super) fn new(options: &DriverOptions) -> Self {
        Self {
            window_entries_max: options.window_entries,
            window_bytes_max: options.window_bytes,
            limits: options.catch_up,
            catching_up: BTreeMap::new(),
            receiver_active_at: 0,
            needed_after: Index(0),
            inherited: Index(0),
            last_delivered: Index(0),
        }
    }

    pub(super) fn record_heartbeat(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            self.needed_after = Index(message.index);
        }
    }

    /// Keeps the entries after the index `snapshot`, until the snapshot's receiver has caught up.
    pub(super) fn keep_entries_after(&mut self, member: MemberId, snapshot: Index) {
        self.catching_up.insert(member, snapshot);
        self.needed_after = self.needed_after.min(snapshot);
    }

    /// These followers may then need another snapshot.
    pub(super) fn forget_snapshot_receivers(&mut self) {
        self.catching_up.clear();
    }

    /// Adds outgoing `messages` to `output`, pairing each `MsgSnapshot` with the view to send.
    pub(super) fn route_messages<P, R>(
        &mut self,
        messages: Vec<Message>,
        state: &AppliedState,
        output: &mut DriverOutput<P, R>,
    ) {
        for mut message in messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                message.index = self.needed_after.0;
            }
            if message.get_msg_type() != MessageType::MsgSnapshot {
                output.messages.push(message);
                continue;
            }
            let index = message.get_snapshot().get_metadata().index;
            let view = state.published().clone();
            assert_eq!(
                index,
                view.applied().0,
                "invariant: a `MsgSnapshot` has the index of the view that is sent with it"
            );
            self.keep_entries_after(MemberId(message.to), Index(index));
            output.snapshots.push((message, view));
        }
    }

    fn update_needed(&mut self, node: &RaftNode) {
        let window = node.raw.store();
        let last_unavailable =
            if window.awaits_earlier_entries { Index(0) } else { window.last_unavailable() };
        if node.raw.raft.state != StateRole::Leader {
            self.inherited = self.needed_after.max(last_unavailable);
            return;
        }
        let needs = node.raw.raft.prs().iter().map(|(id, progress)| {
            match self.catching_up.get(&MemberId(*id)) {
                Some(snapshot) => Index(progress.matched).max(*snapshot),
                None if progress.matched == 0 => self.inherited,
                None => Index(progress.matched),
            }
        });
        self.needed_after =
            needs.filter(|after| *after >= last_unavailable).min().unwrap_or(last_unavailable);
    }

    /// Drops old applied entries from memory.
    pub(super) fn drop_old_entries(&mut self, node: &mut RaftNode, state: &AppliedState) {
        let applied = state.published().applied().min(state.store().applied());
        // Entries that were applied ahead of the disk stay: raft-rs reads them until they are
        // durable, and once more to deliver them as committed.
        let applied = applied.min(Index(node.raw.raft.raft_log.applied)).min(self.last_delivered);
        self.update_needed(node);
        let is_alone = node.is_alone();
        let window = node.raw.mut_store();
        window.shrink(
            applied.min(self.needed_after),
            self.window_entries_max / REPLICATED_DIVISOR,
            self.window_bytes_max / REPLICATED_DIVISOR,
        );
        if is_alone {
            window.shrink(applied, WINDOW_ENTRIES_MAX_ALONE, WINDOW_BYTES_MAX_ALONE);
            window.forget_on_disk(applied);
        } else {
            // The disk may have no room for the entries after a snapshot.
            let entries_max =
                if self.catching_up.is_empty() { self.window_entries_max } else { usize::MAX };
            window.shrink(applied, entries_max, self.window_bytes_max);
        }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Reads a segment that was retained before the restart, for [`Self::offer_earlier_segment`].
    /// Usually none is needed, which only a leader can tell.
    pub(crate) fn read_earlier_segment(
        &mut self,
    ) -> Option<impl Future<Output = EarlierSegment> + use<D, P, R>> {
        self.node.leader()?;
        self.writer.log.read_earlier_segment(entry::term_of)
    }

    pub(crate) fn offer_earlier_segment(&mut self, segment: EarlierSegment) {
        let first = self.writer.log.first_retained();
        let terms = self.writer.log.retain_earlier_segment(segment);
        let window = self.node.raw.mut_store();
        // The window may have given up on later entries, which would leave a gap.
        if window.last_unavailable().0 <= first {
            window.offer_earlier(&terms);
            window.forget_on_disk(Index(self.writer.log.first_retained() - 1));
        }
    }

    /// Releases the entries on disk that nobody needs, or that exceed a limit. Call it at each tick,
    /// and before a checkpoint trims the log.
    pub(crate) fn limit_retention(&mut self, lacks_space: bool) -> RetentionReport {
        let applied = self.applied();
        let snapshot_cost = self.statistics().bytes.max(SNAPSHOT_COST_MIN);
        let untrimmed_bytes = self.log_since_checkpoint().bytes as u64;
        let Self { retention, node, writer, clock, .. } = self;
        let mut receivers =
            retention.catching_up.keys().filter_map(|it| node.raw.raft.prs().get(it.0));
        if retention.catching_up.is_empty()
            || receivers.any(|it| it.recent_active || it.state == ProgressState::Snapshot)
        {
            retention.receiver_active_at = clock.now_tick;
        }
        let silence_max = clock.request_timeout_ticks.saturating_mul(RECEIVER_SILENCE_MAX);
        if clock.now_tick - retention.receiver_active_at > silence_max {
            retention.forget_snapshot_receivers();
        }
        // Another snapshot would not help the receiver of one, so only space limits its entries.
        let (entries, payload_bytes) = if retention.catching_up.is_empty() {
            (retention.limits.entries, snapshot_cost.saturating_sub(untrimmed_bytes))
        } else {
            (limits::CATCH_UP_ENTRIES_MAX, u64::MAX)
        };
        let last_surplus = applied.0.saturating_sub(entries as u64);
        // An append names the term of the entry before it, which only the log has after a restart.
        let needed_after =
            retention.needed_after.0.saturating_sub(u64::from(retention.needed_after < applied));
        writer.log.retain(RetentionLimits {
            first_needed: needed_after.max(last_surplus).saturating_add(1),
            payload_bytes,
            file_bytes: if lacks_space { 0 } else { retention.limits.log_bytes },
        });
        let window = node.raw.mut_store();
        window.forget_on_disk(Index(last_surplus.max(writer.log.first_retained() - 1)));
        if window.awaits_earlier_entries && !writer.log.has_unread_segments() {
            window.awaits_earlier_entries = false;
            retention.inherited = retention.inherited.max(window.last_unavailable());
        }

        let window = node.raw.store();
        let mut overrun = Vec::new();
        retention.catching_up.retain(|member, snapshot| {
            let Some(progress) = node.raw.raft.prs().get(member.0) else { return false };
            if Index(progress.matched).max(*snapshot) < window.last_unavailable() {
                overrun.push(*member);
                return false;
            }
            progress.state != ProgressState::Replicate
                || applied.0.saturating_sub(progress.matched) > retention.window_entries_max as u64
                || Index(progress.matched) < window.index_before_first()
        });
        let retained_bytes = writer.log.retained_bytes();
        RarePath::RetainedSegment.mark_test_coverage_if(retained_bytes > 0);
        RetentionReport { retained_bytes, overrun }
    }
}
