//! The identity of this member, from its data directory. A first start derives it from the flags and from the members that
//! run already.
//!
//! `identity.json` never changes. So a first start writes it only after it has opened its ports (`contents::create`): if a port
//! is in use, the next start is a first one again.

use std::sync::Arc;

use urd_base::ids::MemberId;
use urd_base::url;
use urd_client::tls::Identity;
use urd_config::{ClusterState, Config, Discovery};

use super::bootstrap;
use super::discovery;
use super::first_flags::FirstFlags;
use super::member_list::MemberList;
use super::resolver::Resolver;
use crate::server::data_dir::{CHECKPOINT_FILE, DataDir, StoredIdentity};
use crate::server::error::RunError;
use crate::server::repair::{rejoin, restart};
use crate::system::stop::Stop;

/// This member's identity as found at startup, with the members of the cluster that it joins, if any.
pub struct Claim {
    /// The ids of the cluster and this member, and the initial members.
    pub identity: StoredIdentity,
    /// The members of the running cluster that this member joins. `None` in a new cluster, or if this member has data.
    pub running: Option<MemberList>,
    /// The `--initial-...` flags of a restart, kept to warn if they differ from the member's data.
    pub first_flags: FirstFlags,
    /// Whether this is a first start: the data directory has no `identity.json` yet.
    pub is_first: bool,
}

impl Claim {
    /// Reads the member's identity from the data directory. A first start derives it from the flags and the running members.
    pub fn find(
        config: &Config,
        data_dir: &DataDir,
        certificates: &Arc<Identity>,
        stop: &Stop,
    ) -> Result<Self, RunError> {
        if let Some(mut identity) = data_dir.stored_identity()? {
            let first_flags = FirstFlags::new(config, &identity);
            if config.discovery.is_some() {
                tracing::info!(
                    "ignoring the flags for discovery, which count for a first start only"
                );
            }
            identity.complete(&config.name, &url::texts(&config.initial_advertise_peer_urls));
            let has_state = std::fs::metadata(config.tree_dir().join(CHECKPOINT_FILE))
                .is_ok_and(|file| file.len() > 0);
            // This member has joined the cluster, and has not received a snapshot yet.
            let is_joining = identity.initial_members.is_empty() && !has_state;
            let running = if is_joining {
                let found = match config.discovery {
                    Some(Discovery::Dns(_)) => {
                        discovery::complete(config, &Resolver::new(stop), stop)?
                    }
                    // Without DNS discovery, a joining member finds its peers by `--initial-cluster`: `--discovery-token` works
                    // only for a new cluster.
                    _ => None,
                };
                let config = found.as_ref().unwrap_or(config);
                Some(discovery::await_members(config, certificates, stop)?)
            } else {
                None
            };
            return Ok(Self { identity, running, first_flags, is_first: false });
        }
        let resolver = Resolver::new(stop);
        let found = discovery::complete(config, &resolver, stop)?;
        let config = found.as_ref().unwrap_or(config);
        let checked = config.validate_first_start(|urls, others| resolver.are_same(urls, others));
        stop.check()?;
        checked?;
        let first = config.identity().member;
        let rejoined = config.auto_rejoin.then(|| rejoin::ask(config, first, certificates, stop));
        let (identity, running) =
            match (rejoined.transpose()?.flatten(), config.initial_cluster_state) {
                (Some((running, own)), _) => {
                    tracing::info!(member = %own, "joining the cluster as a new member");
                    (StoredIdentity::new(running.cluster.0, own.0, Vec::new()), Some(running))
                }
                _ if restart::ORIGIN.has_opened => return Err(RunError::Wiped),
                (None, ClusterState::New) => (of_new_cluster(config, certificates, stop)?, None),
                (None, ClusterState::Existing) => {
                    let running = discovery::members(config, certificates, stop)?;
                    (bootstrap::join(&running, config, &resolver)?, Some(running))
                }
            };
        stop.check()?;
        Ok(Self { identity, running, first_flags: FirstFlags::default(), is_first: true })
    }

    /// Whether this start begins a new cluster, alone or with other members.
    pub fn begins_cluster(&self) -> bool {
        self.is_first && self.running.is_none()
    }
}

fn of_new_cluster(
    config: &Config,
    certificates: &Arc<Identity>,
    stop: &Stop,
) -> Result<StoredIdentity, RunError> {
    let mut fresh = bootstrap::of_new_cluster(config);
    if let Some(Discovery::Dns(_)) = config.discovery {
        // All members must start with the same member list, but with DNS discovery each knows only its own name. So clear all
        // names: each member publishes its own later.
        fresh.initial_members.iter_mut().for_each(|member| member.name.clear());
    }
    let own = MemberId(fresh.member_id);
    if config.initial_cluster.members.len() == 1 {
        return Ok(fresh);
    }
    // Refuse to start without data if a peer reports that this member has run before. If no peer responds, start anyway.
    match discovery::members(config, certificates, stop) {
        Ok(running) if running.cluster.0 == fresh.cluster_id && running.has_started(own) => {
            Err(RunError::AlreadyBootstrapped(own))
        }
        Err(error @ RunError::MemberIsEtcd { .. }) => {
            // Only warn about a peer that still runs etcd: it may be the next one to change to Urd.
            tracing::warn!("{error}");
            Ok(fresh)
        }
        Err(RunError::Stopped) => Err(RunError::Stopped),
        _ => Ok(fresh),
    }
}
