//! Ticks of raft-rs while the disk stalls.
//!
//! Members may share a disk, like virtual machines on one host or SAN. When it stalls for some
//! seconds, an election would not help. So while a write takes longer than a tick, a follower does
//! not count ticks towards an election, in which it could not vote anyway. A leader sends
//! heartbeats, but does not check whether a quorum responds. This ends when the write completes, or
//! after the timeout of requests.
//!
//! If only the leader's disk stalls, it keeps leading for at least an election timeout, as in etcd,
//! and for several if no request waits for its disk. Its successor must have acknowledged an entry
//! proposed after the write got stuck: an earlier acknowledgement may be older than a stall of both
//! disks. So entries are then proposed without waiting for the stuck write
//! ([`Disks::is_own_stuck`]), at least an empty one.
//!
//! [`speeds`](super::speeds) measures disks that are slow without being stuck, and
//! [`leadership`](super::leadership) transfers.

use std::sync::Arc;

use raft::eraftpb::Entry;
use raft::{Progress, StateRole};
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId};
use urd_wal::WriteNumber;
use urd_wal::disk::Disk;

use super::clock::Clock;
use super::node::RaftNode;
use super::speeds::Speeds;
use super::writes::LogWriter;
use crate::condition::DiskState;

/// Tracks how promptly this member and its followers write their logs, to detect slow and stuck
/// disks.
#[derive(Debug, Default)]
pub struct Disks {
    oldest_write: OldestWrite,
    pub(super) speeds: Speeds,
    pub(super) leadership_transfers: u64,
}

/// The oldest log write that was in flight at the last tick.
#[derive(Clone, Copy, Debug, Default)]
struct OldestWrite {
    write: WriteNumber,
    /// Counts whole ticks only.
    ticks_in_flight: u64,
    /// The log's last index when the write had taken half an election timeout.
    last_index_when_stuck: Option<Index>,
}

impl Disks {
    /// Whether a log write has been in flight for half an election timeout.
    pub(crate) fn is_own_stuck(&self) -> bool {
        self.oldest_write.last_index_when_stuck.is_some()
    }

    /// Whether this leader's stall has lasted an election timeout, and enough other disks work to
    /// elect a successor.
    pub(super) fn may_transfer_for_stall(&self, node: &RaftNode) -> bool {
        let OldestWrite { ticks_in_flight, last_index_when_stuck, .. } = self.oldest_write;
        ticks_in_flight >= node.raw.raft.election_timeout() as u64
            && last_index_when_stuck.is_some_and(|index| node.committed() > index)
    }

    /// Whether a log write has been in flight for a whole tick.
    pub(crate) fn is_stalled(&self) -> bool {
        self.oldest_write.ticks_in_flight > 0
    }

    /// Whole ticks for which the oldest log write has been in flight.
    pub fn write_ticks(&self) -> u32 {
        u32::try_from(self.oldest_write.ticks_in_flight).unwrap_or(u32::MAX)
    }

    /// Members with slow disks. A follower judges only its own disk, and the leader those of all
    /// members.
    pub(crate) fn slow(&self) -> &Arc<[MemberId]> {
        &self.speeds.slow_members
    }

    /// True unless this member has measured the disk of `member` as slow.
    pub(crate) fn is_fast(&self, member: MemberId) -> bool {
        !self.speeds.slow_members.contains(&member)
    }

    /// How often this member has transferred leadership because of its disk.
    pub fn transfers(&self) -> u64 {
        self.leadership_transfers
    }

    /// The state of this member's disk, for its peers.
    pub(crate) fn state(&self) -> DiskState {
        if self.is_own_stuck() {
            DiskState::Stuck
        } else if self.speeds.is_own_slow() {
            DiskState::Slow
        } else {
            DiskState::Fast
        }
    }

    /// The state of this leader's disk. A slow one that has begun to recover is no reason to give
    /// up leadership.
    pub(super) fn state_as_leader(&self, node: &RaftNode) -> DiskState {
        match self.state() {
            DiskState::Slow if !self.speeds.is_own_persistently_late(node) => DiskState::Fast,
            state => state,
        }
    }

    /// The state of a follower's disk, by its acknowledgements. It counts as no better than the
    /// leader's until they prove that.
    pub(super) fn state_of_follower(
        &self,
        id: MemberId,
        progress: &Progress,
        node: &RaftNode,
    ) -> DiskState {
        let is_proven_better = match self.oldest_write.last_index_when_stuck {
            // The leader's disk is stuck. The follower must have acknowledged a later entry, and
            // have no recent delays: an earlier acknowledgement may precede a stall of both disks.
            Some(stuck_index) => {
                progress.matched > stuck_index.0 && self.speeds.has_no_lateness(id.0)
            }
            // Otherwise the proof is a series of timely acknowledgements.
            None => self.speeds.is_proven_fast(id.0, node),
        };
        // `max` selects the worse state.
        let measured = if self.is_fast(id) { DiskState::Fast } else { DiskState::Slow };
        if is_proven_better { measured } else { measured.max(self.state_as_leader(node)) }
    }

    /// Ticks raft-rs, unless a log write stalls.
    pub(super) fn tick(
        &mut self,
        node: &mut RaftNode,
        writer: &LogWriter<impl Disk>,
        clock: &Clock,
        unreached: &[MemberId],
    ) {
        self.observe_oldest_write(node, writer);
        // A stall counts only for the request timeout. A leadership transfer needs ticks, since it
        // times out by them.
        let is_stalled =
            (1..clock.request_timeout_ticks).contains(&self.oldest_write.ticks_in_flight);
        if !is_stalled || node.is_transferring() {
            node.raw.tick();
        } else if node.raw.raft.state == StateRole::Leader {
            node.raw.ping();
        }
        self.speeds.observe(
            node,
            writer.durable_write(),
            self.oldest_write.ticks_in_flight,
            unreached,
        );
    }

    fn observe_oldest_write(&mut self, node: &mut RaftNode, writer: &LogWriter<impl Disk>) {
        let oldest = writer.oldest_write();
        if oldest != Some(self.oldest_write.write) {
            let write = oldest.unwrap_or_default();
            self.oldest_write = OldestWrite { write, ..OldestWrite::default() };
            return;
        }
        let OldestWrite { ticks_in_flight, last_index_when_stuck, .. } = &mut self.oldest_write;
        *ticks_in_flight += 1;
        if last_index_when_stuck.is_none()
            && 2 * *ticks_in_flight >= node.raw.raft.election_timeout() as u64
        {
            *last_index_when_stuck = Some(node.last_index());
            RarePath::StuckDisk.mark_test_coverage();
            probe_follower_disks(node, writer);
        }
    }
}

/// On the leader, proposes an empty entry to find the followers with working disks: only they
/// acknowledge it.
pub(super) fn probe_follower_disks(node: &mut RaftNode, writer: &LogWriter<impl Disk>) {
    let leads = node.raw.raft.state == StateRole::Leader;
    if leads && !node.is_alone() && !node.is_transferring() && writer.has_space_for_entry(0) {
        // If raft drops this empty entry, ignore it: the next client write also shows which
        // followers' disks work.
        node.step_proposal(Entry::default()).ok();
    }
}
