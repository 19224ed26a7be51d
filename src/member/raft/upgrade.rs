//! Decides when the leader raises the cluster version; see [`version`](urd_base::version).
//!
//! Every peer that can connect understands the floor, so the leader raises a lower version at once.
//! It proposes a higher one only when all members, learners too, have been connected with it for a
//! while: a member that is down may start again with its old binary, and a member that keeps
//! restarting may be rolled back.

use std::time::{Duration, Instant};

use urd_base::ids::MemberId;
use urd_base::version::Version;
use urd_store::members::Members;

/// Tracks how long all members have understood a higher cluster version.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    floor: Version,
    wait: Duration,
    /// The highest version that all members understand, and since when, if it is above the cluster
    /// version.
    common_version: Option<(Version, Instant)>,
}

impl Upgrade {
    #[must_use]
    pub(crate) fn new(floor: Version, wait: Duration) -> Self {
        Self { floor, wait, common_version: None }
    }

    /// The new cluster version, if it is time to raise it. `highest_version_of` returns the highest
    /// version that a member understands, or `None` if the member is not connected.
    pub(crate) fn due_version(
        &mut self,
        now: Instant,
        members: &Members,
        highest_version_of: impl Fn(MemberId) -> Option<Version>,
    ) -> Option<Version> {
        if members.version() < self.floor {
            return Some(self.floor);
        }
        // The highest version that all members understand. A member that is down gives `None`,
        // which prevents an upgrade.
        let common = members.iter().map(|it| highest_version_of(MemberId(it.id))).min().flatten();
        let higher = common.filter(|it| *it > members.version());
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
        let member = |id, is_learner| Member { id, is_learner, ..Member::default() };
        let mut store = Store::new();
        store.bootstrap(&[member(1, false), member(2, false), member(3, true)]).unwrap();
        store
    }

    #[test]
    fn a_version_below_the_floor_is_raised_without_waiting_for_anybody() {
        let mut upgrade = Upgrade::new(Version(7), Duration::from_secs(5));
        let highest = |id: MemberId| (id == MemberId(1)).then_some(Version(8));
        let due = upgrade.due_version(Instant::now(), store().members(), highest);
        assert_eq!(due, Some(Version(7)));
    }

    #[test]
    fn the_version_is_raised_once_all_members_have_understood_it_for_a_while() {
        let mut upgrade = Upgrade::new(Version(2), Duration::from_secs(5));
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
