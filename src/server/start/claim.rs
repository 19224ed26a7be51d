//! The identity of this member, from its data directory. A first start derives it from the flags and from the members that
//! run already.
//!
//! `identity.json` never changes. So a first start writes it only after it has opened its ports (`contents::create`): if a port
//! is in use, the next start is a first one again.

use urd_base::identity::MemberIdentity;
use urd_base::url;
use urd_config::{ClusterState, Config, Discovery};
use urd_member::admission::{Admitted, DiskRecord, NewcomerPlan, NewcomerRole};
use urd_rpc::Scope;

use super::bootstrap;
use super::context::StartContext;
use super::discovery;
use super::first_flags::FirstFlags;
use super::member_list::MemberList;
use super::resolver::Resolver;
use crate::admission::session::{self, Decision};
use crate::admission::{disk_file, forcing};
use crate::data_dir::{CHECKPOINT_FILE, DataDir, StoredIdentity};
use crate::error::RunError;
use crate::listeners::listen;

/// This member's identity as found at startup, with the members of the cluster that it joins, if any.
pub struct IdentityClaim {
    /// The ids of the cluster and this member, and the initial members.
    pub identity: StoredIdentity,
    /// `None` in a directory of an earlier release or of etcd. At a first start it is not stored yet.
    pub record: Option<DiskRecord>,
    /// The members of the running cluster that this member joins. `None` in a new cluster, or if this member has data.
    pub running: Option<MemberList>,
    /// The `--initial-...` flags of a restart, kept to warn if they differ from the member's data.
    pub first_flags: FirstFlags,
    /// Whether this is a first start: the data directory has no `identity.json` yet.
    pub is_first: bool,
}

impl IdentityClaim {
    /// Reads the member's identity from the data directory. A first start derives it from the flags and the other members.
    pub fn find(
        config: &Config,
        data_dir: &DataDir,
        start: StartContext<'_>,
    ) -> Result<Self, RunError> {
        start.manager.starting(session::STATUS);
        let record = disk_file::read(&config.state_dir())?;
        let claim = match data_dir.stored_identity()? {
            Some(identity) => Self::of_later_start(config, identity, record, start)?,
            None => Self::of_first_start(config, record, start)?,
        };
        start.stop.check()?;
        Ok(claim)
    }

    /// Whether this start begins a new cluster, alone or with other members.
    pub fn begins_cluster(&self) -> bool {
        self.is_first && self.running.is_none()
    }

    /// Whether the directory has data with which `--force-new-cluster` can go on.
    pub fn has_data(&self) -> bool {
        !self.is_first && self.running.is_none()
    }

    /// Completes the stored `identity` of a directory that has a member. `record` has the ids of its disk and its raft log.
    fn of_later_start(
        config: &Config,
        mut identity: StoredIdentity,
        mut record: Option<DiskRecord>,
        start: StartContext<'_>,
    ) -> Result<Self, RunError> {
        let first_flags = FirstFlags::new(config, &identity);
        if config.discovery.is_some() {
            tracing::info!("ignoring the flags for discovery, which count for a first start only");
        }
        identity.complete(&config.name, &url::texts(&config.initial_advertise_peer_urls));
        // A `seed` marks restored data whose members have not agreed on their new cluster yet. They do that now.
        if let Some(restored) = record.take_if(|it| it.seed.is_some() && !config.force_new_cluster)
        {
            let plan = NewcomerPlan {
                identity: identity.ids(),
                founders: identity.initial_members.clone(),
                ..session::plan(config, NewcomerRole::Founder)
            };
            record = Some(admit(config, plan, restored, start)?.1);
        }
        if let Some(log) = record.as_ref().and_then(|record| record.log)
            && config.force_new_cluster
        {
            forcing::check(config, identity.member_id, log, start)?;
        }
        let has_state = std::fs::metadata(config.engine_dir().join(CHECKPOINT_FILE))
            .is_ok_and(|file| file.len() > 0);
        // This member has joined the cluster, and has not received a snapshot yet.
        let is_joining = identity.initial_members.is_empty() && !has_state;
        let running = if is_joining { Some(await_members(config, start)?) } else { None };
        Ok(Self { identity, record, running, first_flags, is_first: false })
    }

    /// Finds the identity of an empty data directory: this member joins the cluster if that runs, or founds it with the other
    /// initial members. `record` has the disk's id and vote if an earlier attempt has stored them.
    fn of_first_start(
        config: &Config,
        record: Option<DiskRecord>,
        start: StartContext<'_>,
    ) -> Result<Self, RunError> {
        if config.force_new_cluster {
            tracing::warn!("ignoring --force-new-cluster: this member has no data to go on with");
        }
        if matches!(config.discovery, Some(Discovery::Registry(_)))
            && start.listeners.get().is_none()
        {
            // A member that cannot listen must not register at the discovery cluster, where it would take another one's place.
            drop(listen::open(Scope::Peers, config, start.certificates, start.stop)?);
        }
        let resolver = Resolver::new(start.stop);
        let config = &discovery::complete(config, &resolver, start.stop)?;
        let checked = config.validate_first_start(|urls, others| resolver.are_same(urls, others));
        start.stop.check()?;
        checked?;
        // A directory that was removed while its member ran must not become a new cluster.
        let was_wiped = start.restarter.had_opened_data();
        if was_wiped && !config.auto_rejoin {
            return Err(RunError::Wiped);
        }
        let founds = config.initial_cluster_state == ClusterState::New && !was_wiped;
        let plan = session::plan(
            config,
            if founds { NewcomerRole::Founder } else { NewcomerRole::Joiner },
        );
        let record = DiskRecord::of_first_start(record, disk_file::draw_id(&config.state_dir())?);
        let (admitted, record) = match admit(config, plan, record, start) {
            Err(RunError::NothingToJoin { .. }) if was_wiped => return Err(RunError::Wiped),
            admitted => admitted?,
        };
        let MemberIdentity { cluster, member } = admitted.identity;
        let running = admitted.running.map(|members| MemberList { cluster, members });
        let identity = match running {
            Some(_) => {
                tracing::info!(%member, "joining the cluster");
                StoredIdentity::new(cluster.0, member.0, Vec::new())
            }
            None => of_new_cluster(config),
        };
        let first_flags = FirstFlags::default();
        Ok(Self { identity, record: Some(record), running, first_flags, is_first: true })
    }
}

/// Asks the other members until this one has joined or founded a cluster. Returns its ids, and the disk's record to store.
fn admit(
    config: &Config,
    plan: NewcomerPlan,
    record: DiskRecord,
    start: StartContext<'_>,
) -> Result<(Admitted, DiskRecord), RunError> {
    match session::run(config, plan, record, start)? {
        Decision::Admitted(admitted, record) => Ok((admitted, *record)),
        Decision::Runs(_) => unreachable!("invariant: only a restorer gets this decision"),
    }
}

/// Waits for a peer's list of members, which a member needs that has joined the cluster and has no data yet.
fn await_members(config: &Config, start: StartContext<'_>) -> Result<MemberList, RunError> {
    let config = match config.discovery {
        Some(Discovery::Dns(_)) => {
            discovery::complete(config, &Resolver::new(start.stop), start.stop)?
        }
        // Without DNS discovery, a joining member finds its peers by `--initial-cluster`: `--discovery-token` works only for a
        // new cluster.
        _ => config.clone(),
    };
    discovery::await_members(&config, &start.certificates.peer, start.stop)
}

fn of_new_cluster(config: &Config) -> StoredIdentity {
    let mut fresh = bootstrap::of_new_cluster(config);
    if let Some(Discovery::Dns(_)) = config.discovery {
        // All members must start with the same member list, but with DNS discovery each knows only its own name. So clear all
        // names: each member publishes its own later.
        for member in &mut fresh.initial_members {
            member.name.clear();
        }
    }
    fresh
}
