//! Versions of the API, the cluster and the protocol, and how members with different releases work
//! together.
//!
//! # The protocol version
//!
//! Members are upgraded one by one, so a cluster runs two adjacent releases for a while. A
//! [`Version`] covers all data that members exchange: frames, entries, store records and files.
//!
//! - **On a connection**, both members must understand the *floor*, which is the version of the
//!   [previous release](PREVIOUS_RELEASE). An older peer is refused. So a member may propose, send
//!   and write everything up to the floor without a check.
//! - **The cluster version** is replicated in the store (`Members::version`), and never decreases.
//!   It can be as low as [`FIRST`] in old data, and a new cluster begins below the floor too. The
//!   leader raises it to the floor at once, and further when all members, learners included,
//!   understand a higher version (`raft::upgrade`). From that entry on, the cluster refuses members
//!   that do not understand it, because they would stop at the first unknown entry.
//!
//! Each version adds the following:
//!
//! 2. The first release.
//! 3. The cluster version. Frames of unknown kinds are ignored.
//! 4. Users and roles of etcd's v3 API, and the caller in each entry.
//! 5. Migration entries.
//! 6. Entries that enable and cancel a downgrade.
//! 7. Forwarded proposals that only the leader of one term may append, and automatic promotion of
//!    learners.
//! 8. Compressed values in entries and records.
//! 9. Superseded changes that a compaction has removed from only one of their two tables.
//! 10. A limit on the keys that a transaction's compares read, transactions of 50 levels or more,
//!     the guest flag of v2 writes, and the marker of entries from etcd's log. For migrations:
//!     changes in pieces, the flag for copied users, and the hold on etcd's leases.
//! 11. Snapshots that consist of the engine's files rather than a tree, and the entry that ends a
//!     migration without its source.
//! 12. The data's [history](crate::history), directory ids and term nonces, in entries, the store
//!     and the handshake, and replacing a member in one entry. For migrations: the source's
//!     history, and the takeover that begins a timeline.
//! 13. Process ids in the handshake, and callbacks for members that can connect in only one
//!     direction. Repeated joins, and snapshots that continue after a failed transfer. Raft's
//!     responses on the connection of their request. For migrations: the owner of a switch, and
//!     the mark of a source that has diverged.
//! 14. Compressed values that have a checksum of their contents, and those compressed with LZ4.
//!     Invalid permissions from etcd grant nothing. For migrations: a new copy that is staged
//!     beside the old one.
//! 15. Gaps in the revisions after a recovery: their record, the leader's time in its first entry,
//!     and the entry that passes a gap. For migrations: the source's gaps, and a takeover that
//!     leaves one. Files and snapshots with block checksums. Long v2 values in records of their own.
//!
//! # How to add a feature
//!
//! A feature is a change that an older release does not understand: a new kind of request in
//! entries, a field that changes the meaning of a request, a new table of the store, or a new file
//! format.
//!
//! 1. Add it to [`Feature`] with the version that it needs. The first feature after a release gets
//!    a new version: increment [`SUPPORTED_VERSIONS`]`.highest`, and extend the list above.
//! 2. Decode and open it at every cluster version.
//! 3. Before *proposing or writing* it, check `members.version().has(Feature::X)`. Until that is
//!    true, work without the feature, or reject the client's request with an error that names the
//!    version. For frames and requests to one peer, check the version of its connection instead.
//!    Every version ignores unknown frames, and responds to unknown requests with an error.
//! 4. If it changes the outcome of an existing kind of entry, check the store's version when
//!    *applying* that entry, so that all members decide alike.
//! 5. The previous release can open a directory with a new table. If that is harmful, change the
//!    checkpoint format too, because it rejects an unknown format.
//!
//! When the floor reaches the feature's version, delete the checks of step 3. Those of step 4 stay,
//! because an old log must give the same data whenever it is replayed.

use std::fmt;

/// The version of etcd whose API this release has. Clients choose features by it.
pub const ETCD_VERSION: &str = "3.7.1";

/// The cluster version and storage version that are reported to clients, unless a
/// downgrade is enabled.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";

/// End of the error text for files, entries and snapshots of a newer release, so that operators do
/// not take them for damaged.
pub const NEWER: &str = "written by a newer version: start that one; delete nothing";

/// A version of the protocol between members. It covers frames, log entries, the store's records
/// and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u8);

/// The version of the first release, and the cluster version of a store that records none.
pub const FIRST: Version = Version(2);

/// The highest protocol version of the previous release, which every peer must understand. It is
/// raised after each release, as `CONTRIBUTING.md` describes.
pub const PREVIOUS_RELEASE: Version = Version(14);

/// The versions that this release uses on connections. It opens the data of all lower ones too.
pub const SUPPORTED_VERSIONS: VersionRange =
    VersionRange { lowest: PREVIOUS_RELEASE, highest: Version(15) };

/// A feature that needs a minimum protocol version; see "How to add a feature" in the module's
/// documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// A transaction fails if its compares read too many keys.
    LimitedCompares,
    /// Entries converted from etcd's log. A cluster that takes over etcd's data has this feature
    /// from its start.
    EntriesOfEtcd,
    /// Entries with the [history](crate::history), directory ids and term nonces, and replacing a
    /// member in one entry.
    Histories,
    /// The forms of compressed values that begin with a checksum.
    ValueChecksums,
    /// A permission with an empty key or range, which only etcd can have stored, grants nothing.
    InvalidPermissions,
    /// Gaps in the revisions. A recovery begins a new cluster, which has this feature from its start.
    RevisionGaps,
    /// The engine's files and snapshots of format 5.
    BlockChecksums,
    /// Long v2 values in records of their own.
    V2ValuesApart,
}

impl Feature {
    /// The lowest protocol version that has this feature.
    #[must_use]
    pub const fn needs(self) -> Version {
        match self {
            Self::LimitedCompares => Version(10),
            Self::EntriesOfEtcd => Version(10),
            Self::Histories => Version(12),
            Self::ValueChecksums => Version(14),
            Self::InvalidPermissions => Version(14),
            Self::RevisionGaps => Version(15),
            Self::BlockChecksums => Version(15),
            Self::V2ValuesApart => Version(15),
        }
    }
}

impl Version {
    /// Whether a cluster or a peer with this version understands `feature`.
    #[must_use]
    pub const fn has(self, feature: Feature) -> bool {
        self.0 >= feature.needs().0
    }
}

impl Default for Version {
    fn default() -> Self {
        FIRST
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A range of protocol versions, both bounds included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    pub lowest: Version,
    /// Never below `lowest`.
    pub highest: Version,
}

impl VersionRange {
    /// The highest version that is in both ranges, or `None` if they do not overlap.
    #[must_use]
    pub fn common(self, other: Self) -> Option<Version> {
        let lowest = self.lowest.max(other.lowest);
        let highest = self.highest.min(other.highest);
        (lowest <= highest).then_some(highest)
    }
}

/// Writes "version 2" or "versions 2 to 3".
impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lowest == self.highest {
            write!(f, "version {}", self.highest)
        } else {
            write!(f, "versions {} to {}", self.lowest, self.highest)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(lowest: u8, highest: u8) -> VersionRange {
        VersionRange { lowest: Version(lowest), highest: Version(highest) }
    }

    #[test]
    fn two_releases_use_the_highest_version_that_both_understand() {
        assert_eq!(range(2, 3).common(range(2, 2)), Some(Version(2)));
        assert_eq!(range(2, 3).common(range(3, 5)), Some(Version(3)));
        assert_eq!(range(2, 3).common(range(4, 5)), None);
        assert_eq!(range(4, 5).common(range(2, 3)), None);
    }
}
