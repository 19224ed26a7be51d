//! Identifies a cluster's data by origin and timeline, and its members' data directories.
//!
//! The ids of etcd's API are derived from flags, and indexes, terms and revisions are counters, so
//! two different data sets can agree in all of them. The ids here are random instead:
//!
//! - An [`Origin`] is drawn when a cluster bootstraps without data, or with data that has no
//!   origin. It is recorded in the store, and therefore in checkpoints, snapshots and archives.
//! - A [`Timeline`] is drawn when a cluster bootstraps, after a restore, by `--force-new-cluster`,
//!   and when a standby takes over. It is recorded with the origin.
//! - A [`DirectoryId`] is drawn when a data directory is first used. It is recorded in that
//!   directory, in those of its peers, and in the store.
//!
//! A [`ClusterHistory`] is encoded in little-endian:
//!
//! ```text
//! origin 8 | timeline 8 | for each branch, the oldest first: parent 8 | index 8 | revision 8
//! ```

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{Index, Revision};
use crate::numbers::{ByteReader, put_numbers};

/// Most branches that a history remembers. A further one drops the oldest.
pub const BRANCHES_MAX: usize = 64;

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Makes the id from a random number. It is never 0, which means "none" in formats.
            #[must_use]
            pub fn from_random(number: u64) -> Self {
                Self(number.max(1))
            }

            /// Reads the id from a format in which 0 means "none".
            #[must_use]
            pub fn unless_zero(number: u64) -> Option<Self> {
                (number != 0).then_some(Self(number))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u64::from_str_radix(text, 16).map(Self)
            }
        }
    };
}

random_id! {
    /// Names a cluster's data from their beginning. All copies and restores of the data keep it.
    Origin
}
random_id! {
    /// Names one line of entries. Within a timeline, an index has only one committed entry.
    Timeline
}
random_id! {
    /// Names a data directory. A copy of the directory has the same id.
    DirectoryId
}

impl DirectoryId {
    /// The upper 16 bits count a member's attempts to join, from a random start.
    const ATTEMPT: u64 = 1 << 48;

    /// The id of the directory on which a member starts over after an interrupted join.
    #[must_use]
    pub fn successor(self) -> Self {
        Self(self.0.wrapping_add(Self::ATTEMPT))
    }

    /// Whether `other` was abandoned for this directory, directly or not.
    #[must_use]
    pub fn succeeds(self, other: Self) -> bool {
        let distance = self.0.wrapping_sub(other.0);
        distance.cast_signed() > 0 && distance.is_multiple_of(Self::ATTEMPT)
    }
}

impl Timeline {
    /// The timeline of restored data until their members have formed a cluster, and have agreed on
    /// a random one.
    pub const PENDING: Self = Self(0);
}

/// The place at which a timeline left its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    pub parent: Timeline,
    /// The parent's last entry that the new timeline has too.
    pub index: Index,
    /// The parent's revision after that entry.
    pub revision: Revision,
}

/// The origin and the timeline of a store's data, with the timelines that they descend from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterHistory {
    pub origin: Origin,
    pub timeline: Timeline,
    /// The branches that led to `timeline`, the oldest first. At most [`BRANCHES_MAX`].
    pub branches: Vec<Branch>,
}

impl ClusterHistory {
    #[must_use]
    pub fn new(origin: Origin, timeline: Timeline) -> Self {
        Self { origin, timeline, branches: Vec::new() }
    }

    /// The history of a new `timeline`, which continues this history's timeline after the entry
    /// `index`, at `revision`. Only the newest [`BRANCHES_MAX`] branch points are kept.
    #[must_use]
    pub fn branch(&self, timeline: Timeline, index: Index, revision: Revision) -> Self {
        let oldest_to_drop = (self.branches.len() + 1).saturating_sub(BRANCHES_MAX);
        let mut branches = self.branches[oldest_to_drop..].to_vec();
        branches.push(Branch { parent: self.timeline, index, revision });
        Self { origin: self.origin, timeline, branches }
    }

    /// Where the current timeline left its parent, if it has one.
    #[must_use]
    pub fn parent(&self) -> Option<&Branch> {
        self.branches.last()
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_numbers(&mut bytes, &[self.origin.0, self.timeline.0]);
        for Branch { parent, index, revision } in &self.branches {
            put_numbers(&mut bytes, &[parent.0, index.0, revision.0.cast_unsigned()]);
        }
        bytes
    }

    /// Decodes untrusted bytes. `None` if any are missing or left over.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader { unread: bytes };
        let origin = Origin::unless_zero(reader.u64()?)?;
        // 0 is valid here: it is `Timeline::PENDING`.
        let timeline = Timeline(reader.u64()?);
        let mut branches = Vec::new();
        while !reader.unread.is_empty() && branches.len() < BRANCHES_MAX {
            branches.push(Branch {
                parent: Timeline(reader.u64()?),
                index: Index(reader.u64()?),
                revision: Revision(reader.u64()?.cast_signed()),
            });
        }
        reader.unread.is_empty().then_some(Self { origin, timeline, branches })
    }
}

impl fmt::Display for ClusterHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "origin {}, timeline {}", self.origin, self.timeline)
    }
}

/// Names a raft log by the first history that it had. Members exchange raft messages only within
/// one log.
///
/// It differs from the store's history only after a timeline has begun with an entry, as when a
/// standby takes over: a member that lacks that entry still has the same log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogId {
    pub origin: Origin,
    pub timeline: Timeline,
    /// The log is older than its id, which an entry assigned after an upgrade or a takeover of
    /// etcd's files. A member that lacks that entry knows no id.
    #[serde(rename = "is_late")]
    pub assigned_by_upgrade: bool,
}

impl LogId {
    pub const BYTES: usize = 17;

    /// Encodes `origin 8 | timeline 8 | assigned_by_upgrade 1`, in little-endian.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::BYTES);
        put_numbers(&mut bytes, &[self.origin.0, self.timeline.0]);
        bytes.push(self.assigned_by_upgrade.into());
        bytes
    }

    /// Decodes the id of a raft log from untrusted bytes. `None` if they are not exactly one id.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader { unread: bytes };
        let origin = Origin::unless_zero(reader.u64()?)?;
        let timeline = Timeline::unless_zero(reader.u64()?)?;
        let assigned_by_upgrade = match reader.unread {
            [0] => false,
            [1] => true,
            _ => return None,
        };
        Some(Self { origin, timeline, assigned_by_upgrade })
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "origin {}, timeline {}", self.origin, self.timeline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_branches(count: u64) -> ClusterHistory {
        let mut history = ClusterHistory::new(Origin(7), Timeline(1));
        for number in 1..=count {
            history = history.branch(Timeline(number + 1), Index(10 * number), Revision(3));
        }
        history
    }

    #[test]
    fn a_timeline_names_its_parent_and_keeps_the_origin() {
        let history = with_branches(2);
        assert_eq!((history.origin, history.timeline), (Origin(7), Timeline(3)));
        let parent = Branch { parent: Timeline(2), index: Index(20), revision: Revision(3) };
        assert_eq!(history.parent(), Some(&parent));
        assert_eq!(with_branches(0).parent(), None);
    }

    #[test]
    fn the_oldest_branches_are_dropped() {
        let history = with_branches(100);
        assert_eq!(history.branches.len(), BRANCHES_MAX);
        assert_eq!(history.parent().unwrap().parent, Timeline(100));
    }

    #[test]
    fn only_a_whole_history_is_decoded() {
        for count in [0, 1, 100] {
            let history = with_branches(count);
            let bytes = history.encode();
            assert_eq!(ClusterHistory::decode(&bytes), Some(history));
            assert_eq!(ClusterHistory::decode(&bytes[..bytes.len() - 1]), None);
        }
        let too_long = [with_branches(100).encode(), vec![1; 24]].concat();
        assert_eq!(ClusterHistory::decode(&too_long), None);
        assert_eq!(ClusterHistory::decode(&[0; 16]), None);
    }

    #[test]
    fn only_a_whole_id_of_a_log_is_decoded() {
        let id = LogId { origin: Origin(1), timeline: Timeline(2), assigned_by_upgrade: true };
        assert_eq!(LogId::decode(&id.encode()), Some(id));
        assert_eq!(LogId::decode(&id.encode()[..16]), None);
        assert_eq!(LogId::decode(&[0; LogId::BYTES]), None);
    }
}
