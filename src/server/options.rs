//! Derives the options of a member's components from its configuration.

use std::sync::Arc;

use urd_api::limits::ServiceLimits;
use urd_api::migration::Migration;
use urd_base::ids::MemberId;
use urd_base::{limits, random};
use urd_config::Config;
use urd_insight::data::ConsoleData;
use urd_member::raft;
use urd_memory::{MemoryPlan, Pool};
use urd_monitoring::audit::AuditLog;
use urd_monitoring::metrics::Metrics;
use urd_monitoring::traces::Tracer;
use urd_net as net;
use urd_rpc::cors::Origins;
use urd_rpc::hosts::Hosts;
use urd_rpc::slow::SlowLog;
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_shard::access::ClientAccess;
use urd_shard::compaction_hashes::CompactionHashes;
use urd_shard::observers::CallMonitors;
use urd_shard::spill_space::SparseFile;
use urd_shard::startup::Startup;
use urd_shard::table::ShardTable;
use urd_start::{PreparedMember, RunError};
use urd_system::{SystemError, memory_limit};

use crate::tasks::source_link;

/// Also starts the threads of the audit log and the tracer.
pub fn member_shared(member: &PreparedMember) -> Result<MemberShared, RunError> {
    let PreparedMember { config, cpus, .. } = member;
    let identity = member.claim.identity.ids();
    // The probe shard answers metrics and health probes while the others wait for the disk.
    let has_probe_shard = !config.listen_metrics_urls.is_empty();
    let shards = ShardTable::new(cpus, has_probe_shard);
    let metrics = Arc::new(Metrics::new(shards.count(), config.features()));
    let memory_plan = memory_plan(config);
    let token_bytes = memory_plan.tokens / shards.count() as u64;
    let monitors = start_monitors(config, memory_plan.audit_queue, &metrics, cpus)?;
    let startup =
        Startup::begin(config, identity.member, member.has_force_flag).map_err(RunError::Random)?;
    let console = Arc::new(ConsoleData::new(shards.count()));
    let restarter = Arc::clone(&member.restarter);
    Ok(MemberShared {
        identity,
        limits: api_limits(config),
        startup,
        shards,
        publication: Arc::clone(&member.publication),
        access: ClientAccess::load(config, token_bytes)?,
        memory_plan,
        memory: Pool::new(memory_plan.pool),
        spill_space: Arc::new(SparseFile::new(config.state_dir())),
        waiting_reads: Arc::default(),
        metrics,
        monitors,
        console,
        migration: Arc::new(Migration::new(member.migration_client.clone().map(source_link::over))),
        defragmentations: Arc::default(),
        compaction_hashes: CompactionHashes::default(),
        on_damage: Arc::new(move |damage| restarter.restart_after_failed_read(damage)),
    })
}

fn api_limits(config: &Config) -> ServiceLimits {
    ServiceLimits {
        request_bytes: config.max_request_bytes,
        txn_ops: config.max_txn_ops,
        watch_progress_interval: config.watch_progress_notify_interval,
        quota_bytes: config.quota_bytes,
        compresses_values: config.compress_values,
        learners_max: config.max_learners,
        learner_serves_clients: config.learner_serves_clients,
        is_arbiter: config.is_arbiter,
        lease_ttl_min: config.lease_ttl_min(),
        election_timeout: config.election_timeout,
        gateway: config.enable_grpc_gateway,
        v2: config.enable_v2,
        is_v2_open: config.is_v2_open,
        // With a root password, the member enables authentication itself, and serves no client
        // until then.
        requires_auth: config.auth.root_password_file.is_some(),
        v2_history: config.v2_history,
        serves_profiles: config.monitoring.serves_profiles,
        console: config.monitoring.console,
        has_extensive_metrics: config.monitoring.has_extensive_metrics,
    }
}

pub fn raft_options(config: &Config, member: MemberId) -> Result<raft::DriverOptions, RunError> {
    Ok(raft::DriverOptions {
        member,
        // raft-rs needs an election timeout above the heartbeat's one tick.
        election_ticks: usize::try_from(config.election_ticks()).unwrap_or(usize::MAX).max(2),
        pre_vote: config.pre_vote,
        has_priority_zero: config.leader_priority == 0,
        force_new_cluster: config.force_new_cluster,
        // Keeps the ids of proposals and reads unique across restarts.
        start_id: random::unpredictable().map_err(RunError::Random)?,
        request_ticks: u64::try_from(
            limits::request_timeout(config.election_timeout).as_nanos()
                / config.heartbeat_interval.as_nanos().max(1),
        )
        .unwrap_or(u64::MAX),
        window_bytes: memory_plan(config).log_window.min(limits::WINDOW_BYTES_MAX as u64) as usize,
        window_entries: config.snapshot_catchup_entries.min(limits::WINDOW_ENTRIES_MAX),
        catch_up: raft::CatchUpLimits {
            entries: config.snapshot_catchup_entries,
            log_bytes: config.snapshot_catchup_bytes,
        },
        flow: raft::Flow::for_queue(memory_plan(config).peer_queue),
    })
}

pub fn connection_options(config: &Config, memory: &Arc<Pool>) -> net::Options {
    let advertised = config.advertise_client_urls.iter().chain(&config.initial_advertise_peer_urls);
    net::Options {
        origins: Origins::new(config.cors.clone()),
        hosts: Hosts {
            whitelist: config.network.allowed_hosts.clone(),
            advertised: advertised.map(|url| url.host().to_owned()).collect(),
        },
        memory: Arc::clone(memory),
        message_bytes_max: config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES,
        streams_max: config.max_concurrent_streams,
        keepalive_min_time: config.grpc_keepalive.min_time,
        keepalive_interval: config.grpc_keepalive.interval,
        keepalive_timeout: config.grpc_keepalive.timeout,
        shed_delay: config.shed_delay,
        slow_after: config.monitoring.slow_apply.min(config.monitoring.slow_request),
        ..net::Options::default()
    }
}

/// Starts the threads of the audit log and the tracer on `cpus`, if they are enabled.
fn start_monitors(
    config: &Config,
    audit_queue_bytes: u64,
    metrics: &Metrics,
    cpus: &[usize],
) -> Result<CallMonitors, RunError> {
    let thread_setup = || {
        let cpus = cpus.to_vec();
        // If this fails, the thread runs at normal priority.
        move || drop(runtime::make_background(&cpus))
    };
    let monitoring = &config.monitoring;
    let audit = monitoring.audit_log.as_ref().map(|path| {
        let status = Arc::clone(&metrics.observers.audit);
        AuditLog::start(
            path,
            config.log.rotation.as_ref(),
            audit_queue_bytes,
            status,
            thread_setup(),
        )
    });
    let audit = audit.transpose()?;
    let start_tracer =
        |options| Tracer::start(options, Arc::clone(&metrics.observers.traces), thread_setup());
    let tracer = monitoring.traces.as_ref().map(start_tracer).transpose().map_err(|error| {
        SystemError::Executor { what: format!("start the export of traces: {error}") }
    })?;
    let slow = SlowLog::new(monitoring.slow_apply, monitoring.slow_request);
    Ok(CallMonitors { audit, tracer, slow: Arc::new(slow), v2_tally: Arc::default() })
}

pub(crate) fn memory_plan(config: &Config) -> MemoryPlan {
    MemoryPlan::of(memory_limit::of(config.memory_limit))
}
