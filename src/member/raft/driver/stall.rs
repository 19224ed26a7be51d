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
use urd_wal::disk::Disk;
use urd_wal::{Log, WriteNumber};

use super::Driver;
use super::clock::Clock;
use super::node::Node;
use super::proposals::ENTRY_HEAD_BYTES;
use super::speeds::Speeds;
use super::writes::LogWrites;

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
    /// Number of whole ticks that the write has been in flight.
    ticks: u64,
    /// The log's last index when the write had been in flight for half an election timeout.
    stuck_at: Option<Index>,
    /// Whether a member with a working disk could lead at the last tick.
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
}

impl Disks {
    /// Ticks raft-rs, unless the disk stalls.
    pub(super) fn tick(
        &mut self,
        node: &mut Node,
        writes: &LogWrites,
        log: &Log<impl Disk>,
        clock: &Clock,
    ) {
        self.observe_oldest_write(node, writes.oldest(), log);
        let stalls = (1..clock.request_timeout).contains(&self.oldest_write.ticks);
        if !stalls || node.is_transferring() {
            node.tick();
        } else if node.raft.state == StateRole::Leader {
            node.ping();
        }
        self.speeds.observe(node, writes.durable(), self.oldest_write.ticks);
        self.leave_a_stuck_disk(node, clock.now);
        self.speeds.leave_a_slow_disk(node, clock.now);
    }

    fn observe_oldest_write(
        &mut self,
        node: &mut Node,
        oldest: Option<WriteNumber>,
        log: &Log<impl Disk>,
    ) {
        let Some(write) = oldest.filter(|write| *write == self.oldest_write.write) else {
            let write = oldest.unwrap_or_default();
            self.oldest_write = OldestWrite { write, ..OldestWrite::default() };
            return;
        };
        let ticks = self.oldest_write.ticks + 1;
        let is_stuck = 2 * ticks >= node.raft.election_timeout() as u64;
        let before = self.oldest_write;
        let stuck_at =
            before.stuck_at.or_else(|| is_stuck.then(|| Index(node.raft.raft_log.last_index())));
        self.oldest_write = OldestWrite { write, ticks, stuck_at, ..before };
        if before.stuck_at.is_none() && is_stuck {
            test_other_disks(node, log);
        }
    }

    /// Transfers leadership if the disk is stuck: this leader cannot serve, although its heartbeats continue. A successor
    /// with a working disk must be there at two ticks in a row, because after a stall of a shared disk, the writes of other
    /// members may complete just before this one.
    fn leave_a_stuck_disk(&mut self, node: &mut Node, now: u64) {
        let Some(stuck_at) = self.oldest_write.stuck_at else { return };
        if node.raft.state != StateRole::Leader || node.is_transferring() {
            return;
        }
        let successor = node.longest_log(|id, progress| {
            progress.recent_active && progress.matched > stuck_at.0 && self.speeds.is_in_time(id)
        });
        let had_successor =
            std::mem::replace(&mut self.oldest_write.had_successor, successor.is_some());
        if let Some(successor) = successor.filter(|_| had_successor) {
            self.speeds.leave_disk_to(node, now, successor);
        }
    }
}

/// Proposes an empty entry, like that of a new leader. Followers with working disks acknowledge it.
fn test_other_disks(node: &mut Node, log: &Log<impl Disk>) {
    let leads = node.raft.state == StateRole::Leader;
    if leads && !node.is_alone() && !node.is_transferring() && log.has_room(ENTRY_HEAD_BYTES) {
        // If this proposal is dropped, the next one of a client tests the followers' disks.
        node.step_proposal(Entry::default()).ok();
    }
}
