//! Ticks of raft-rs while the disk stalls.
//!
//! Members may share a disk, like virtual machines on one host or SAN. When it stalls for some seconds, an election would
//! not help. So while a write takes longer than a tick, a follower does not count ticks towards an election, in which it
//! could not vote anyway. A leader sends heartbeats, but does not check whether a quorum responds. This ends when the write
//! completes, or after the timeout of requests.
//!
//! If only the leader's disk stalls, another member should lead, but only one that has acknowledged an entry proposed after
//! the write got stuck: an earlier acknowledgement may be older than a stall of both disks. So entries are then proposed
//! without waiting for the stuck write ([`Driver::is_disk_stuck`]), at least an empty one. With the default timeouts, another
//! member leads within an election timeout after the stall began.
//!
//! A disk that is slow without being stuck is for [`speeds`](super::speeds).

use raft::StateRole;
use raft::eraftpb::Entry;
use urd_base::ids::Index;
use urd_wal::WriteNumber;
use urd_wal::disk::Disk;

use super::Driver;
use super::speeds::Speeds;

/// Measurements of this member's disk and of its followers' disks.
#[derive(Debug, Default)]
pub(super) struct Disks {
    oldest_write: OldestWrite,
    pub(super) speeds: Speeds,
}

/// The oldest write in flight at the last tick.
#[derive(Clone, Copy, Debug, Default)]
struct OldestWrite {
    write: WriteNumber,
    /// Number of whole ticks that it has taken.
    ticks: u64,
    /// The last index of the log after half an election timeout.
    stuck_at: Option<Index>,
    /// Whether a member with a working disk could take over at the last tick.
    had_successor: bool,
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Whether new entries should be proposed without waiting for the oldest write, because it takes so long. Their
    /// acknowledgements show which other disks work.
    pub(crate) fn is_disk_stuck(&self) -> bool {
        self.disks.oldest_write.stuck_at.is_some()
    }

    /// Number of whole ticks that the oldest write in flight has taken.
    pub fn write_ticks(&self) -> u32 {
        u32::try_from(self.disks.oldest_write.ticks).unwrap_or(u32::MAX)
    }

    /// Ticks raft-rs, unless the disk stalls.
    pub(super) fn tick_raft(&mut self) {
        self.observe_oldest_write();
        let stalls = (1..self.clock.request_timeout).contains(&self.disks.oldest_write.ticks);
        if !stalls || self.is_transferring() {
            self.node.tick();
        } else if self.node.raft.state == StateRole::Leader {
            self.node.ping();
        }
        self.observe_speeds();
        self.leave_a_stuck_disk();
        self.leave_a_slow_disk();
    }

    fn observe_oldest_write(&mut self) {
        let oldest = self.writes.oldest();
        let Some(write) = oldest.filter(|write| *write == self.disks.oldest_write.write) else {
            let write = oldest.unwrap_or_default();
            self.disks.oldest_write = OldestWrite { write, ..OldestWrite::default() };
            return;
        };
        let ticks = self.disks.oldest_write.ticks + 1;
        let is_stuck = 2 * ticks >= self.node.raft.election_timeout() as u64;
        let before = self.disks.oldest_write;
        let stuck_at = before.stuck_at.or_else(|| is_stuck.then(|| self.last_index()));
        self.disks.oldest_write = OldestWrite { write, ticks, stuck_at, ..before };
        if before.stuck_at.is_none() && is_stuck {
            self.test_other_disks();
        }
    }

    /// Proposes an empty entry, like that of a new leader. Followers with working disks acknowledge it.
    fn test_other_disks(&mut self) {
        let leads = self.node.raft.state == StateRole::Leader;
        if leads && !self.is_alone() && !self.is_transferring() && self.has_room(1, 0) {
            // Without it, the next proposal of a client is the test.
            self.step_proposal(Entry::default()).ok();
        }
    }

    /// Transfers leadership if the disk is stuck: this leader cannot serve, although its heartbeats continue. A successor
    /// with a working disk must be there at two ticks in a row, because after a stall of a shared disk, the writes of other
    /// members may complete just before this one.
    fn leave_a_stuck_disk(&mut self) {
        let Some(stuck_at) = self.disks.oldest_write.stuck_at else { return };
        if self.node.raft.state != StateRole::Leader || self.is_transferring() {
            return;
        }
        let successor = self.longest_log(|id, progress| {
            progress.recent_active && progress.matched > stuck_at.0 && self.is_in_time(id)
        });
        let had_successor =
            std::mem::replace(&mut self.disks.oldest_write.had_successor, successor.is_some());
        if let Some(successor) = successor.filter(|_| had_successor) {
            self.leave_disk_to(successor);
        }
    }
}
