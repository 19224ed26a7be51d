//! The report of a member to its peers on how well it works, and the order in which members should
//! lead.
//!
//! ```text
//! 0       1      2                    6
//! | flags | disk | reached_voters u32 | memory_limit u64, optional |
//!
//! flags: 1 stopping, 2 lacks space, 4 serving, 8 lacks its reserve, 16 starting,
//!        32 declines snapshots, 64 has no memory for more leases
//! disk: 0 fast, 1 slow, 2 stuck
//! ```
//!
//! Numbers are little-endian. Further flags and bytes are ignored, so that a later release can add
//! some. A condition only guides transfers, campaigns, snapshots, clients, the limits of requests,
//! and the clock and grants of leases. No vote and no commit depends on it.

use bytes::{Buf, BufMut};

const STOPPING: u8 = 1;
const LACKS_SPACE: u8 = 2;
const SERVING: u8 = 4;
const LACKS_RESERVE: u8 = 8;
const STARTING: u8 = 16;
const DECLINES_SNAPSHOTS: u8 = 32;
const HAS_LEASES_MAX: u8 = 64;

/// How promptly a member's log writes complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    #[default]
    Fast,
    /// Most writes take longer than a heartbeat interval.
    Slow,
    /// A write has been in flight for half an election timeout.
    Stuck,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    pub is_stopping: bool,
    /// The log cannot grow, or the changes in memory have reached their limit.
    pub lacks_space: bool,
    /// The member has a leader, and nothing delays its clients.
    pub is_serving: bool,
    /// The member's disk has no space for its [reserve](crate::reserve).
    pub lacks_reserve: bool,
    /// The member does not admit clients yet.
    pub is_starting: bool,
    /// The last snapshot did not fit on the member's disk.
    pub declines_snapshots: bool,
    /// As a leader, the member would have no memory for further leases.
    pub has_leases_max: bool,
    pub disk: DiskState,
    /// The number of voters that the member exchanges pings with, itself included.
    pub reached_voters: u32,
    pub memory_limit: Option<u64>,
}

impl Condition {
    pub fn encode(self, out: &mut Vec<u8>) {
        let flags = (u8::from(self.is_stopping) * STOPPING)
            | (u8::from(self.lacks_space) * LACKS_SPACE)
            | (u8::from(self.is_serving) * SERVING)
            | (u8::from(self.lacks_reserve) * LACKS_RESERVE)
            | (u8::from(self.is_starting) * STARTING)
            | (u8::from(self.declines_snapshots) * DECLINES_SNAPSHOTS)
            | (u8::from(self.has_leases_max) * HAS_LEASES_MAX);
        out.put_u8(flags);
        out.put_u8(self.disk as u8);
        out.put_u32_le(self.reached_voters);
        if let Some(memory_limit) = self.memory_limit {
            out.put_u64_le(memory_limit);
        }
    }

    /// `None` if the bytes are truncated.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let flags = bytes.try_get_u8().ok()?;
        let disk = match bytes.try_get_u8().ok()? {
            0 => DiskState::Fast,
            1 => DiskState::Slow,
            _ => DiskState::Stuck,
        };
        Some(Self {
            is_stopping: flags & STOPPING != 0,
            lacks_space: flags & LACKS_SPACE != 0,
            is_serving: flags & SERVING != 0,
            lacks_reserve: flags & LACKS_RESERVE != 0,
            is_starting: flags & STARTING != 0,
            declines_snapshots: flags & DECLINES_SNAPSHOTS != 0,
            has_leases_max: flags & HAS_LEASES_MAX != 0,
            disk,
            reached_voters: bytes.try_get_u32_le().ok()?,
            memory_limit: bytes.try_get_u64_le().ok(),
        })
    }
}

/// How well a member would lead. The higher rank is better, and an earlier field outweighs all
/// later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) keeps_running: bool,
    pub(crate) has_working_disk: bool,
    pub(crate) has_space: bool,
    pub(crate) reached_voters: u32,
    pub(crate) has_fast_disk: bool,
    pub(crate) priority: u32,
}

impl Rank {
    pub(crate) fn new(condition: Condition, priority: u32) -> Self {
        Self {
            keeps_running: !condition.is_stopping,
            has_working_disk: condition.disk != DiskState::Stuck,
            has_space: !condition.lacks_space && !condition.lacks_reserve,
            reached_voters: condition.reached_voters,
            has_fast_disk: condition.disk == DiskState::Fast,
            priority,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_condition_is_decoded() {
        for flags in 0..128 {
            for disk in [DiskState::Fast, DiskState::Slow, DiskState::Stuck] {
                let condition = Condition {
                    is_stopping: flags & 1 != 0,
                    lacks_space: flags & 2 != 0,
                    is_serving: flags & 4 != 0,
                    lacks_reserve: flags & 8 != 0,
                    is_starting: flags & 16 != 0,
                    declines_snapshots: flags & 32 != 0,
                    has_leases_max: flags & 64 != 0,
                    disk,
                    reached_voters: 5,
                    memory_limit: Some(7),
                };
                let mut bytes = Vec::new();
                condition.encode(&mut bytes);
                assert!((0..6).all(|end| Condition::decode(&bytes[..end]).is_none()));
                let short = Condition { memory_limit: None, ..condition };
                assert_eq!(Condition::decode(&bytes[..6]), Some(short));
                bytes.push(9);
                assert_eq!(Condition::decode(&bytes), Some(condition));
            }
        }
    }
}
