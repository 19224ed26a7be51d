//! The identity of this member, from its data directory. A first start derives it from the flags
//! and from the members that run already.
//!
//! `identity.json` never changes. So a first start writes it only after it has opened its ports
//! (`contents::create`): if a port is in use, the next start is a first one again.
//!
//! # How the identity files relate
//!
//! | fact | read from | recovered from | changes |
//! |---|---|---|---|
//! | member and cluster id, initial members | `identity.json` | `members`, which wins if they differ | never |
//! | directory id | `disk` | `disk.copy`, the store, or else the member id | only before admission |
//! | log id | the store, or `disk` while the store has none | `disk.copy` | with `--force-new-cluster` |
//! | the peers' directory ids | `disk`, updated from the store | `disk.copy`, the store | as peers join, or join again |
//! | which log belongs to these files | a [pair of tokens](crate::data_dir::log_owner) | | at each start |
//!
//! A first start writes `disk`, then `identity.json`, and then the log. Files that do not fit
//! together are an operator's mistake or damage, which `contents` refuses or repairs.
//! [`IdentityClaim::assert_invariants`] checks what startup itself has established after that.
//!
//! The directory id may differ from the one that the store has for this member, for example after
//! an interrupted join. The peers judge that in the handshake.

use urd_base::identity::MemberIdentity;
use urd_config::{ClusterState, Config, Discovery};
use urd_member::admission::{Admitted, DirectoryIdentity, NewcomerPlan, NewcomerRole};
use urd_rpc::Scope;
use urd_store::history::Recorded;

use crate::admission_io::disk_file;
use crate::admission_io::session::{self, Decision};
use crate::context::StartContext;
use crate::data_dir::{CHECKPOINT_FILE, DataDir, StoredIdentity};
use crate::error::RunError;
use crate::first_flags::FirstFlags;
use crate::listeners::listen;
use crate::member_list::MemberList;
use crate::resolver::CachingResolver;
use crate::{bootstrap, discovery};

/// This member's identity as found at startup, with the members of the cluster that it joins, if
/// any.
pub struct IdentityClaim {
    pub identity: StoredIdentity,
    /// `None` in a directory of an earlier release or of etcd. At a first start it is not stored
    /// yet.
    pub directory_identity: Option<DirectoryIdentity>,
    /// The members of the running cluster that this member joins. `None` in a new cluster, or if
    /// this member has data.
    pub running_members: Option<MemberList>,
    /// The `--initial-...` flags of a restart, kept to warn if they differ from the member's data.
    pub first_flags: FirstFlags,
    /// Whether this is a first start: the data directory has no `identity.json` yet.
    pub is_first_start: bool,
}

impl IdentityClaim {
    /// Reads the member's identity from the data directory. A first start derives it from the flags
    /// and the other members. It begins no empty cluster if it `expects_data`.
    pub(crate) fn find(
        config: &Config,
        data_dir: &DataDir,
        expects_data: bool,
        start: StartContext<'_>,
    ) -> Result<Self, RunError> {
        start.manager.starting(session::STATUS);
        let directory_identity = disk_file::read(&config.state_dir())?;
        let claim = match data_dir.stored_identity()? {
            Some(identity) => Self::of_later_start(config, identity, directory_identity, start)?,
            None => Self::of_first_start(config, directory_identity, expects_data, start)?,
        };
        start.stop.check()?;
        Ok(claim)
    }

    /// Whether this start begins a new cluster, alone or with other members.
    pub fn begins_cluster(&self) -> bool {
        self.is_first_start && self.running_members.is_none()
    }

    /// Whether the directory has data with which `--force-new-cluster` can go on. A member that has
    /// joined and still waits for its first snapshot has none. Only such a member has fetched
    /// `running_members` from a peer.
    pub(crate) fn has_data(&self) -> bool {
        !self.is_first_start && self.running_members.is_none()
    }

    /// Call it before the member runs raft. `running` is what `disk` will have, and `store` is from
    /// the opened store.
    pub fn assert_invariants(&self, running: &DirectoryIdentity, store: &Recorded) {
        assert!(
            self.running_members.is_none() || self.identity.initial_members.is_empty(),
            "invariant: a member that waits for its first snapshot has no initial members"
        );
        match &self.directory_identity {
            Some(found) => assert_eq!(
                found.directory_id, running.directory_id,
                "invariant: opening the store does not change the directory id"
            ),
            None => assert!(!self.is_first_start, "invariant: admission gives a directory id"),
        }
        assert!(running.bootstrap_vote.is_none(), "invariant: a bootstrap ends before raft runs");
        if store.log.is_none() {
            return;
        }
        assert_eq!(running.log, store.log, "invariant: `disk` names the log of the store");
        assert!(
            running.restored_from.is_none() && running.last_etcd_entry.is_none(),
            "invariant: a log id replaces the marks of a restore and a takeover"
        );
        for (member, &recorded) in &store.directory_ids {
            let known = running.directory_ids.get(member);
            assert!(
                known.is_some_and(|it| *it == recorded || it.succeeds(recorded)),
                "invariant: `disk` has the store's directory id of {member}, or a successor"
            );
        }
    }

    fn of_later_start(
        config: &Config,
        identity: StoredIdentity,
        mut directory_identity: Option<DirectoryIdentity>,
        start: StartContext<'_>,
    ) -> Result<Self, RunError> {
        let first_flags = FirstFlags::new(config, &identity);
        if config.discovery.is_some() {
            tracing::info!("ignoring the discovery flags, which apply only at bootstrap");
        }
        if config.reinstate
            && let Some(record) = &mut directory_identity
            && let Some(verdict) = record.encounters.superseded.take()
        {
            tracing::warn!(by = %verdict.by, "--reinstate: this member is no longer superseded");
        }
        // The members of a restored cluster have yet to bootstrap it.
        if let Some(restored) =
            directory_identity.take_if(|it| it.restored_from.is_some() && !config.force_new_cluster)
        {
            let plan = NewcomerPlan {
                identity: identity.ids(),
                bootstrap_peers: identity.initial_members.clone(),
                ..session::newcomer_plan(config, NewcomerRole::BootstrapPeer)
            };
            let (_, record_with_log_id) = join_or_bootstrap(config, plan, restored, start)?;
            directory_identity = Some(record_with_log_id);
        }
        let has_checkpoint = std::fs::metadata(config.engine_dir().join(CHECKPOINT_FILE))
            .is_ok_and(|file| file.len() > 0);
        // This member has joined the cluster, and has not received a snapshot yet.
        let is_joining = identity.initial_members.is_empty() && !has_checkpoint;
        let running_members = if is_joining { Some(await_members(config, start)?) } else { None };
        Ok(Self {
            identity,
            directory_identity,
            running_members,
            first_flags,
            is_first_start: false,
        })
    }

    /// Joins the cluster if it is running, or bootstraps it with the other initial members.
    /// `directory_identity` is left over from an interrupted attempt, if any.
    fn of_first_start(
        config: &Config,
        directory_identity: Option<DirectoryIdentity>,
        expects_data: bool,
        start: StartContext<'_>,
    ) -> Result<Self, RunError> {
        if config.force_new_cluster {
            tracing::warn!(
                "ignoring --force-new-cluster: this member has no data to continue from"
            );
        }
        if matches!(config.discovery, Some(Discovery::Registry(_)))
            && start.listeners.get().is_none()
        {
            // No earlier step has opened the ports, so try them. A member that cannot listen must
            // not register at the discovery cluster, where it would take another one's place.
            drop(listen::open(Scope::Peers, config, start.certificates, start.stop)?);
        }
        let resolver = CachingResolver::new(start.stop);
        let config = &discovery::with_discovered_cluster(config, &resolver, start.stop)?;
        let flags_check =
            config.validate_first_start(|urls, others| resolver.are_same(urls, others));
        // A signal makes DNS lookups fail, so report the signal first.
        start.stop.check()?;
        flags_check?;
        // A directory that was removed while its member ran must not become a new cluster.
        let was_wiped = start.restarter.had_opened_data();
        if was_wiped && !config.auto_rejoin {
            return Err(RunError::Wiped);
        }
        let may_bootstrap = config.initial_cluster_state == ClusterState::New && !was_wiped;
        let role = if may_bootstrap { NewcomerRole::BootstrapPeer } else { NewcomerRole::Joiner };
        let plan = NewcomerPlan { expects_data, ..session::newcomer_plan(config, role) };
        let directory_identity = DirectoryIdentity::of_first_start(
            directory_identity,
            disk_file::random_directory_id(&config.state_dir())?,
        );
        let (admitted, directory_identity) =
            match join_or_bootstrap(config, plan, directory_identity, start) {
                Err(RunError::NothingToJoin { .. }) if was_wiped => return Err(RunError::Wiped),
                admitted => admitted?,
            };
        let MemberIdentity { cluster, member } = admitted.identity;
        // Only a joining member needs the running members, one of which will send it a snapshot.
        let running_members =
            admitted.snapshot_sources.map(|members| MemberList { cluster, members });
        let identity = match running_members {
            Some(_) => {
                tracing::info!(%member, "joining the cluster");
                StoredIdentity::new(cluster.0, member.0, Vec::new())
            }
            None => identity_in_new_cluster(config),
        };
        Ok(Self {
            identity,
            directory_identity: Some(directory_identity),
            running_members,
            first_flags: FirstFlags::default(),
            is_first_start: true,
        })
    }
}

/// The caller must store the returned directory identity.
fn join_or_bootstrap(
    config: &Config,
    plan: NewcomerPlan,
    record: DirectoryIdentity,
    start: StartContext<'_>,
) -> Result<(Admitted, DirectoryIdentity), RunError> {
    match session::run(config, plan, record, start)? {
        Decision::Admitted(admitted, record) => Ok((admitted, *record)),
        Decision::IsClusterRunning(_) => {
            unreachable!("invariant: only a plan to restore a backup gets this decision")
        }
    }
}

/// Waits for a peer's list of members, which a member needs that has joined the cluster and has no
/// data yet.
fn await_members(config: &Config, start: StartContext<'_>) -> Result<MemberList, RunError> {
    let config = match config.discovery {
        Some(Discovery::Dns(_)) => discovery::with_discovered_cluster(
            config,
            &CachingResolver::new(start.stop),
            start.stop,
        )?,
        // Without DNS discovery, a joining member finds its peers by `--initial-cluster`:
        // `--discovery-token` works only for a new cluster.
        _ => config.clone(),
    };
    discovery::await_members(&config, &start.certificates.peer, start.stop)
}

fn identity_in_new_cluster(config: &Config) -> StoredIdentity {
    let mut identity = bootstrap::of_new_cluster(config);
    if let Some(Discovery::Dns(_)) = config.discovery {
        // All members must start with the same member list, but with DNS discovery each knows only
        // its own name. So clear all names: each member publishes its own later.
        for member in &mut identity.initial_members {
            member.name.clear();
        }
    }
    identity
}
