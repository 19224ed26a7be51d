//! Decides when the leader raises the cluster version; see [`version`](urd_base::version).
//!
//! The leader proposes the highest version that all members understand, learners too, once they
//! have been connected with it for a while: a member that is down may start again with its old
//! binary, and a member that keeps restarting may be rolled back.
//!
//! A voter that has never started has no binary to go back to, and a new cluster must not wait for
//! it. It counts with [`PREVIOUS_RELEASE`], so that it can still join with that release. With an
//! older one it is refused before it gets an entry.
//!
//! After the first takeover, no member has a binary of Urd to go back to either. The log then gets
//! its history at once, since only that tells it from another takeover of copies of the same data.
//! After a revert, however, an absent member may have the former history, and would be locked out.

use std::time::{Duration, Instant};

use urd_base::ids::MemberId;
use urd_base::version::{Feature, PREVIOUS_RELEASE, Version};
use urd_store::members::Members;

/// Tracks how long all members have understood a higher cluster version.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    wait: Duration,
    /// The highest version that all members understand, and since when, if it is above the cluster
    /// version.
    common_version: Option<(Version, Instant)>,
}

impl Upgrade {
    /// The version that a cluster which has come from etcd takes without its absent members.
    pub(crate) fn version_after_takeover(
        members: &Members,
        highest_version_of: impl Fn(MemberId) -> Option<Version>,
    ) -> Option<Version> {
        let version = Feature::Histories.needs();
        let mut connected = members.iter().filter_map(|it| highest_version_of(MemberId(it.id)));
        let is_due = members.version() < version
            && members.has_majority(|id| highest_version_of(id).is_some())
            && connected.all(|it| it >= version);
        is_due.then_some(version)
    }

    #[must_use]
    pub(crate) fn new(wait: Duration) -> Self {
        Self { wait, common_version: None }
    }

    /// The new cluster version, if it is time to raise it. `highest_version_of` returns the highest
    /// version that a member understands, or `None` if the member is not connected.
    pub(crate) fn due_version(
        &mut self,
        now: Instant,
        members: &Members,
        highest_version_of: impl Fn(MemberId) -> Option<Version>,
    ) -> Option<Version> {
        // An upgrade needs a quorum of connected voters: a voter that has never started may come
        // with a release too old for the new cluster version, and be refused.
        let has_quorum = members.has_majority(|id| highest_version_of(id).is_some());
        let versions = members.iter().map(|member| {
            // A voter without client URLs has never started. New clusters have no learners, so an
            // unconnected learner still prevents the upgrade.
            let assumes_previous_release =
                has_quorum && !member.is_learner && member.client_urls.is_empty();
            match highest_version_of(MemberId(member.id)) {
                None if assumes_previous_release => Some(PREVIOUS_RELEASE),
                known => known,
            }
        });
        // The highest version that all members understand. A member that is down gives `None`,
        // which prevents an upgrade.
        let common = versions.min().flatten();
        let higher = common.filter(|it| *it > members.version() && it.has(Feature::ClusterVersion));
        if let Some((seen_version, since)) = self.common_version
            && higher == Some(seen_version)
        {
            return if now.duration_since(since) >= self.wait { higher } else { None };
        }
        // The common version has changed, so the wait starts over.
        self.common_version = higher.map(|higher| (higher, now));
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use urd_base::ids::{Index, Term};
    use urd_proto::etcdserverpb::Member;
    use urd_store::Store;
    use urd_store::command::{Batch, BatchBuilder, ClusterVersion, Command};

    use super::*;

    fn store() -> Store {
        let client_urls = vec!["http://127.0.0.1:2379".to_owned()];
        let started = Member { client_urls, ..Member::default() };
        let member = |id, is_learner| Member { id, is_learner, ..started.clone() };
        let mut store = Store::new();
        store.bootstrap(&[member(1, false), member(2, false), member(3, true)]).unwrap();
        store
    }

    #[test]
    fn a_member_that_has_never_started_counts_with_the_previous_release() {
        let mut store = Store::new();
        store.bootstrap(&[1, 2, 3].map(|id| Member { id, ..Member::default() })).unwrap();
        let due = |versions: [Option<u8>; 3]| {
            let mut upgrade = Upgrade::new(Duration::ZERO);
            let now = Instant::now();
            let highest = |id: MemberId| versions[id.0 as usize - 1].map(Version);
            upgrade.due_version(now, store.members(), highest);
            upgrade.due_version(now, store.members(), highest)
        };
        assert_eq!(due([Some(99), Some(99), None]), Some(PREVIOUS_RELEASE));
        assert_eq!(due([Some(99), Some(99), Some(99)]), Some(Version(99)));
        assert_eq!(due([Some(99), Some(4), None]), Some(Version(4)));
        assert_eq!(
            due([Some(99), Some(99), Some(2)]),
            None,
            "it has connected with the first release"
        );
        assert_eq!(due([Some(99), None, None]), None, "there is no quorum");
    }

    #[test]
    fn the_version_is_raised_once_all_members_have_understood_it_for_a_while() {
        let mut upgrade = Upgrade::new(Duration::from_secs(5));
        let mut store = store();
        let start = Instant::now();
        let mut due = |store: &Store, seconds: u64, versions: [Option<u8>; 3]| {
            let highest = |id: MemberId| versions[id.0 as usize - 1].map(Version);
            upgrade.due_version(start + Duration::from_secs(seconds), store.members(), highest)
        };
        assert_eq!(due(&store, 0, [Some(4), Some(4), Some(2)]), None);
        assert_eq!(due(&store, 9, [Some(4), Some(4), Some(2)]), None, "a learner is older");
        assert_eq!(due(&store, 10, [Some(4), Some(4), Some(3)]), None);
        assert_eq!(due(&store, 14, [Some(4), Some(4), Some(3)]), None, "not for long enough");
        assert_eq!(due(&store, 15, [Some(4), Some(4), Some(3)]), Some(Version(3)));
        assert_eq!(due(&store, 16, [Some(4), None, Some(3)]), None, "a member is down");
        assert_eq!(due(&store, 17, [Some(4), Some(4), Some(3)]), None, "the time starts again");
        assert_eq!(due(&store, 22, [Some(4), Some(4), Some(3)]), Some(Version(3)));

        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::ClusterVersion(ClusterVersion::new(Version(3))));
        store.apply(Index(2), Term(1), &Batch::decode(batch.finish()).unwrap()).unwrap();
        assert_eq!(due(&store, 30, [Some(4), Some(4), Some(3)]), None, "the cluster has it");
        assert_eq!(due(&store, 31, [Some(4), Some(4), Some(4)]), None);
        assert_eq!(due(&store, 36, [Some(4), Some(4), Some(4)]), Some(Version(4)));
    }
}
