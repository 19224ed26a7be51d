//! The command lines of the machines. Operators rarely tidy them up, so flags outlive their purpose.

use std::collections::BTreeSet;
use std::rc::Rc;

use urd_base::identity::{InitialMember, MemberIdentity, cluster_id, member_id};
use urd_base::ids::MemberId;
use urd_formats::etcd::bolt::read::Database;

use crate::settings::Settings;
use crate::sites::Sites;

/// The flags that all machines share.
pub(super) struct CommonFlags {
    /// The machines of the last `--initial-cluster` that was given to all. Restores use it.
    pub(super) initial_cluster: BTreeSet<usize>,
    /// `--auto-rejoin`.
    pub(super) rejoins: bool,
    /// `--bootstrap-with=majority`.
    pub(super) bootstraps_with_majority: bool,
    pub(super) settings: Rc<Settings>,
    pub(super) sites: Rc<Sites>,
}

#[derive(Clone, Default)]
pub(super) struct MachineFlags {
    /// The machines of `--initial-cluster`, this one included.
    pub(super) initial_cluster: BTreeSet<usize>,
    /// `--initial-cluster-state=existing`.
    pub(super) joins: bool,
    pub(super) force: Option<ForceRequest>,
    /// `--restore-from`.
    pub(super) restore_from: Option<Rc<Database>>,
}

/// `--force-new-cluster`, as an operator has set it once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ForceRequest {
    /// Tells this request from others.
    pub(super) number: u64,
    /// The operator leaves the flag set after the member has started.
    pub(super) is_left: bool,
}

impl MachineFlags {
    pub(super) fn initial_members(&self) -> Vec<InitialMember> {
        self.initial_cluster.iter().copied().map(initial_member).collect()
    }

    /// The ids of `machine` in a cluster that is bootstrapped with these flags.
    pub(super) fn identity(&self, machine: usize) -> MemberIdentity {
        let ids: Vec<_> = self.initial_members().iter().map(|it| MemberId(it.id)).collect();
        MemberIdentity { member: MemberId(initial_member(machine).id), cluster: cluster_id(&ids) }
    }
}

const FIRST_PORT: usize = 2380;

pub(super) fn peer_urls(machine: usize) -> Vec<String> {
    vec![format!("http://127.0.0.1:{}", FIRST_PORT + machine)]
}

pub(super) fn machine_at(peer_urls: &[String]) -> usize {
    let port = peer_urls[0].rsplit(':').next().and_then(|port| port.parse::<usize>().ok());
    port.expect("all URLs are those of machines") - FIRST_PORT
}

pub(super) fn initial_member(machine: usize) -> InitialMember {
    let peer_urls = peer_urls(machine);
    InitialMember { id: member_id(&peer_urls, "token").0, name: machine.to_string(), peer_urls }
}
