//! A newcomer's settings, and what follows from them alone.

use std::time::Duration;

use urd_base::identity::{BootstrapWith, InitialMember, MemberIdentity};
use urd_base::ids::ClusterId;

use crate::admission::messages::BootstrapPeer;
use crate::admission::record::DirectoryIdentity;

/// What a newcomer does if no member of its cluster is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewcomerRole {
    /// It bootstraps the cluster with the others.
    BootstrapPeer,
    /// It restores a backup (`--restore-from`), and then starts over as a bootstrap peer.
    Restorer,
    /// It gives up (`--initial-cluster-state=existing`).
    Joiner,
}

/// A newcomer's settings, from its flags or from its restored directory.
#[derive(Clone, Debug)]
pub struct NewcomerPlan {
    /// The cluster and member ids to use if the cluster is bootstrapped now.
    pub identity: MemberIdentity,
    /// The members of `--initial-cluster`, this one included.
    pub bootstrap_peers: Vec<InitialMember>,
    pub role: NewcomerRole,
    pub bootstrap_with: BootstrapWith,
    /// `--auto-rejoin`: the newcomer asks the leader to replace a member that has lost its disk.
    pub rejoins: bool,
    /// The process has left a backup unused, because it has found its cluster running.
    pub expects_data: bool,
    /// How long to wait before a bootstrap or a restore, so that a running member can dial this
    /// one. `--initial-cluster` omits the members that were added later.
    pub patience: Duration,
}

impl NewcomerPlan {
    /// The only cluster that a directory with `record` would join. `None` if any will do, because
    /// `--initial-cluster` may have changed since the bootstrap.
    pub(super) fn cluster(&self, record: &DirectoryIdentity) -> Option<ClusterId> {
        let joins_any_cluster = self.role == NewcomerRole::Joiner || self.rejoins;
        (!joins_any_cluster || record.restored_from.is_some()).then_some(self.identity.cluster)
    }

    /// Whether the directory with `record` may bootstrap a cluster with these `others`. An absent
    /// member may have the cluster's data, so somebody must have asked to go on without it.
    pub(super) fn may_bootstrap(
        &self,
        record: &DirectoryIdentity,
        others: &[BootstrapPeer],
    ) -> bool {
        let backups = others.iter().map(|it| it.restored_from).chain([record.restored_from]);
        let needed = match self.bootstrap_with {
            BootstrapWith::All => self.bootstrap_peers.len(),
            BootstrapWith::Majority => self.majority(),
        };
        others.len() + 1 >= needed || backups.flatten().count() >= self.majority()
    }

    pub(super) fn majority(&self) -> usize {
        self.bootstrap_peers.len() / 2 + 1
    }

    pub(super) fn own_initial_member(&self) -> Option<&InitialMember> {
        self.bootstrap_peers.iter().find(|peer| peer.id == self.identity.member.0)
    }

    pub(super) fn other_initial_members(&self) -> impl Iterator<Item = &InitialMember> {
        self.bootstrap_peers.iter().filter(|peer| peer.id != self.identity.member.0)
    }
}
