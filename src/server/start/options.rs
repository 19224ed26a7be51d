//! Options of a member's parts, from its configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use arc_swap::ArcSwap;
use urd_api::auth;
use urd_api::busiest::Busiest;
use urd_api::limits::{Limits, Roles};
use urd_api::member_report::MemberReports;
use urd_api::migrate::Migration;
use urd_api::samples::Samples;
use urd_base::identity::Identity;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::{limits, random, url};
use urd_client::{Client, tls};
use urd_config::Config;
use urd_config::network::PeerTimeouts;
use urd_member::published::Published;
use urd_member::raft;
use urd_monitoring::metrics::Metrics;
use urd_net as net;
use urd_peer as peer;
use urd_proto::etcdserverpb::Member as ProtoMember;
use urd_rpc::cors::Origins;
use urd_rpc::slow::SlowLog;
use urd_store::Store;
use urd_system::progress::Progress;

use crate::clock::unix_nanoseconds;
use crate::data_dir::StoredIdentity;
use crate::error::RunError;
use crate::hashes::compaction_hashes::CompactionHashes;
use crate::listeners::placement::Placement;
use crate::mesh::watching::Watching;
use crate::shard::Shared;
use crate::tasks::observers::Observers;

/// Builds the state that all shards of the member share.
pub fn shared(
    config: &Config,
    own: &StoredIdentity,
    cpus: &[usize],
    etcd: Option<Client>,
) -> Result<Shared, RunError> {
    let shards = cpus.len() + usize::from(!config.listen_metrics_urls.is_empty());
    let metrics = Metrics::new(shards, config.features());
    Ok(Shared {
        memory: Arc::default(),
        observers: Observers::start(config, &metrics, cpus)?,
        identity: Identity { cluster: ClusterId(own.cluster_id), member: MemberId(own.member_id) },
        advertised: ProtoMember {
            id: own.member_id,
            name: config.name.clone(),
            client_ur_ls: url::texts(&config.advertise_client_urls),
            ..ProtoMember::default()
        },
        limits: Limits {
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
        },
        start: random::unpredictable().map_err(RunError::Random)?,
        compaction_hashes: CompactionHashes::default(),
        busiest: if config.monitoring.console {
            Some(Arc::new(Busiest::new(shards)))
        } else {
            None
        },
        member_reports: MemberReports::default(),
        samples: Samples::default(),
        started: unix_nanoseconds(),
        origins: Origins::new(config.cors.clone()),
        allowed_hosts: config.network.allowed_hosts.clone(),
        published: ArcSwap::from_pointee(Published::of_store(&Store::new())),
        is_auth_enabled: AtomicBool::new(false),
        is_serving: AtomicBool::new(false),
        migration: Arc::new(Migration::new(etcd)),
        tokens: Arc::new(auth::Tokens::load(&config.auth.tokens)?),
        bcrypt_cost: config.auth.bcrypt_cost,
        metrics,
        slow: Arc::new(SlowLog::new(config.monitoring.slow_apply, config.monitoring.slow_request)),
        v2_tally: Arc::default(),
        cpus: cpus.to_vec(),
        placement: Placement::new(cpus.len()),
        watching: (0..shards).map(|_| Watching::default()).collect(),
        bytes_in_use: AtomicU64::new(0),
        refuses_growth: AtomicBool::new(false),
        reads_aside: AtomicBool::new(false),
        defragment: Arc::default(),
        progress: Progress::new(shards),
    })
}

pub fn raft(config: &Config, member: MemberId) -> Result<raft::Options, RunError> {
    Ok(raft::Options {
        member,
        election_ticks: usize::try_from(config.election_ticks()).unwrap_or(usize::MAX).max(2),
        pre_vote: config.pre_vote,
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

pub fn peer(
    config: &Config,
    cluster: ClusterId,
    member: MemberId,
    seed: u64,
    certificate: &Arc<tls::Identity>,
) -> peer::Options {
    let usual = peer::Options::new(cluster, member, seed, config.election_timeout);
    let PeerTimeouts { read, write } = config.network.peers;
    // Peer read and write timeouts must span at least two ping intervals, since an idle connection carries only pings.
    let bounded = |timeout: Duration| timeout.max(2 * usual.ping_interval);
    peer::Options {
        identity: Some(Arc::clone(certificate)),
        priority: config.leader_priority,
        silence_max: read.map_or(usual.silence_max, bounded),
        stall_max: write.map_or(usual.stall_max, bounded),
        ..usual
    }
}

pub fn net(config: &Config, shared: &Shared) -> net::Options {
    net::Options {
        memory: Arc::clone(&shared.memory),
        message_bytes_max: config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES,
        streams_max: config.max_concurrent_streams,
        keepalive_min_time: config.grpc_keepalive.min_time,
        keepalive_interval: config.grpc_keepalive.interval,
        keepalive_timeout: config.grpc_keepalive.timeout,
        slow_after: config.monitoring.slow_apply.min(config.monitoring.slow_request),
        ..net::Options::default()
    }
}
