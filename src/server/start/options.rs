//! Options of a member's parts, from its configuration.

use std::sync::Arc;
use std::time::Duration;

use urd_api::limits::{Roles, ServiceLimits};
use urd_api::migrate::Migration;
use urd_base::identity::MemberIdentity;
use urd_base::ids::MemberId;
use urd_base::{limits, random};
use urd_client::{Client, tls};
use urd_config::Config;
use urd_config::network::PeerTimeouts;
use urd_member::raft;
use urd_monitoring::metrics::Metrics;
use urd_net as net;
use urd_peer as peer;
use urd_rpc::fair::MemoryBudget;

use super::startup::Startup;
use crate::error::RunError;
use crate::hashes::compaction_hashes::CompactionHashes;
use crate::repair::restart::Restarter;
use crate::shard::MemberShared;
use crate::shard::access::ClientAccess;
use crate::shard::table::ShardTable;
use crate::tasks::console::ConsoleData;
use crate::tasks::observers::CallMonitors;

/// Builds the state that all shards of the member share, and starts the threads of the audit log and the tracer. `cpus` has one
/// CPU for each shard that serves clients. `migration_client` is the client of the cluster that `--migrate-from` copies.
/// `restarter` restarts the process for a repair when a shard meets damaged files.
pub fn member_shared(
    config: &Config,
    identity: MemberIdentity,
    cpus: &[usize],
    migration_client: Option<Client>,
    restarter: &Arc<Restarter>,
) -> Result<MemberShared, RunError> {
    // An extra shard serves only metrics and health probes, so that they are answered while the others wait for the disk.
    let has_probe_shard = !config.listen_metrics_urls.is_empty();
    let shards = ShardTable::new(cpus, has_probe_shard);
    let metrics = Arc::new(Metrics::new(shards.count(), config.features()));
    let monitors = CallMonitors::start(config, &metrics, cpus)?;
    let startup = Startup::begin(config, identity.member).map_err(RunError::Random)?;
    let console = ConsoleData::new(config.monitoring.console, shards.count());
    Ok(MemberShared {
        identity,
        limits: api_limits(config),
        startup,
        shards,
        publication: Arc::default(),
        access: ClientAccess::load(config)?,
        memory: Arc::default(),
        metrics,
        monitors,
        console,
        migration: Arc::new(Migration::new(migration_client)),
        defragmentations: Arc::default(),
        compaction_hashes: CompactionHashes::default(),
        restarter: Arc::clone(restarter),
    })
}

/// The flags that the API's services on each shard need: limits of requests, and which services are enabled.
fn api_limits(config: &Config) -> ServiceLimits {
    ServiceLimits {
        request_bytes: config.max_request_bytes,
        txn_ops: config.max_txn_ops,
        watch_progress_interval: config.watch_progress_notify_interval,
        quota_bytes: config.quota_bytes,
        compresses_values: config.compress_values,
        roles: Roles {
            learners_max: config.max_learners,
            learner_serves_clients: config.learner_serves_clients,
            is_arbiter: config.is_arbiter,
        },
        lease_ttl_min: config.lease_ttl_min(),
        election_timeout: config.election_timeout,
        gateway: config.enable_grpc_gateway,
        v2: config.enable_v2,
        is_v2_open: config.is_v2_open,
        requires_auth: config.auth.root_password_file.is_some(),
        v2_history: config.v2_history,
        serves_profiles: config.monitoring.serves_profiles,
        console: config.monitoring.console,
    }
}

/// The settings of raft for this start, with timeouts in ticks of the heartbeat interval.
pub fn raft_options(config: &Config, member: MemberId) -> Result<raft::DriverOptions, RunError> {
    Ok(raft::DriverOptions {
        member,
        // raft-rs needs an election timeout above the heartbeat's one tick.
        election_ticks: usize::try_from(config.election_ticks()).unwrap_or(usize::MAX).max(2),
        pre_vote: config.pre_vote,
        // A reluctant member draws longer election timeouts, so that others campaign first.
        is_reluctant: config.leader_priority == 0,
        force_new_cluster: config.force_new_cluster,
        start_id: random::unpredictable().map_err(RunError::Random)?,
        request_ticks: u64::try_from(
            limits::request_timeout(config.election_timeout).as_nanos()
                / config.heartbeat_interval.as_nanos().max(1),
        )
        .unwrap_or(u64::MAX),
        window_entries: config.snapshot_catchup_entries,
        flow: raft::Flow::default(),
    })
}

/// The settings of the connections with other members. `seed` is for the jitter of the pauses between attempts to connect.
pub fn transport_options(
    config: &Config,
    identity: MemberIdentity,
    seed: u64,
    certificate: &Arc<tls::TlsIdentity>,
) -> peer::TransportOptions {
    let defaults = peer::TransportOptions::new(
        identity.cluster,
        identity.member,
        seed,
        config.election_timeout,
    );
    let PeerTimeouts { read, write } = config.network.peers;
    // An idle connection carries only pings, at least four in an election timeout. Read and write timeouts must span two.
    let at_least_two_pings = |timeout: Duration| timeout.max(config.election_timeout / 2);
    peer::TransportOptions {
        identity: Some(Arc::clone(certificate)),
        leader_priority: config.leader_priority,
        silence_max: read.map_or(defaults.silence_max, at_least_two_pings),
        stall_max: write.map_or(defaults.stall_max, at_least_two_pings),
        ..defaults
    }
}

/// The settings of clients' connections. `memory` is the budget for requests and responses that all shards share.
pub fn connection_options(config: &Config, memory: &Arc<MemoryBudget>) -> net::Options {
    net::Options {
        memory: Arc::clone(memory),
        message_bytes_max: config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES,
        streams_max: config.max_concurrent_streams,
        keepalive_min_time: config.grpc_keepalive.min_time,
        keepalive_interval: config.grpc_keepalive.interval,
        keepalive_timeout: config.grpc_keepalive.timeout,
        slow_after: config.monitoring.slow_apply.min(config.monitoring.slow_request),
        ..net::Options::default()
    }
}
