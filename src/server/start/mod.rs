//! Starts a member, runs it and ends it. [`server`](super) lists the steps in their order.

pub mod bootstrap;
pub(super) mod claim;
pub(super) mod contents;
pub(super) mod context;
pub(super) mod discovery;
pub(super) mod early_probes;
pub(super) mod first_flags;
pub mod member_list;
pub mod new_member;
pub(super) mod open_data;
pub(super) mod options;
pub(super) mod resolver;
pub(super) mod restoring;
pub(super) mod startup;
pub(super) mod supervisor;
mod survivor;

use std::cell::OnceCell;
use std::sync::{Arc, Once, mpsc};
use std::thread::JoinHandle;

use urd_api::http::health::STARTING;
use urd_api::shard::Publication;
use urd_base::identity::MemberIdentity;
use urd_base::limits;
use urd_config::Config;
use urd_member::MemberEnd;
use urd_net as net;
use urd_rpc::Scope;
use urd_runtime as runtime;
use urd_system::executor::{join, spawn};
use urd_system::service_manager::ServiceManager;
use urd_system::stop::Stop;
use urd_system::{SystemError, cpus, memory_limit, resources};

use self::claim::IdentityClaim;
use self::context::StartContext;
use self::early_probes::EarlyProbes;
use self::supervisor::LogShardReport;
use super::admission::disk_file;
use super::data_dir::{self, DataDir, DataDirError};
use super::error::RunError;
use super::listeners::certificates::Certificates;
use super::listeners::frontend::Frontend;
use super::listeners::listen::{self, Listeners, Listening};
use super::log_shard::log_executor::LogExecutor;
use super::mesh::uplink::Uplink;
use super::mesh::{self, ShardEnd, ToShard};
use super::repair::restart::Restarter;
use super::repair::session;
use super::shard::{MemberShared, new_shard};
use super::takeover::ahead::Ahead;
use super::takeover::{self, TakeOver};
use super::tasks::observers::CallMonitors;
use super::tasks::{archiving, migration};

/// Runs a member until SIGTERM or SIGINT, or until it is removed from its cluster.
pub fn run(config: &Config) -> Result<(), RunError> {
    if config.takeover.after.is_some() {
        tracing::warn!("--takeover-after has no effect: this member carries no etcd");
    }
    let stop = Stop::on_signals().map_err(SystemError::Signals)?;
    run_with(config, &stop, None, &|_, _| {})
}

/// Runs a member until it ends, and restarts the process if its files need a repair. `ahead` has the keys that were converted
/// while a carried etcd still ran. Calls `on_start` before the executors start.
pub(super) fn run_with(
    config: &Config,
    stop: &Stop,
    ahead: Option<Ahead>,
    on_start: &dyn Fn(MemberIdentity, &Arc<Publication>),
) -> Result<(), RunError> {
    runtime::keep_free_memory();
    let manager = ServiceManager::of_environment();
    let mut config = contents::with_data_dir(config);
    // `--survivor-file` may name this member as the one that continues the cluster alone.
    config.force_new_cluster |= survivor::is_due(&config);
    let restarter = Restarter::start(config.engine_dir(), stop).map_err(SystemError::Signals)?;
    // A restart for a repair must not force a new cluster again.
    config.force_new_cluster &= !restarter.had_opened_data();
    let ended = start(&config, stop, &manager, &restarter, ahead, on_start);
    match &ended {
        Ok(MemberEnd::Removed) => {}
        Ok(MemberEnd::Stopped) | Err(RunError::Stopped) => restarter.restart_if_needed(None),
        Err(error) => restarter.restart_if_needed(Some(error)),
    }
    match ended {
        Ok(MemberEnd::Stopped) if !stop.is_signalled() && survivor::is_due(&config) => {
            return Err(RunError::Survivor);
        }
        Ok(MemberEnd::Stopped) => tracing::info!("stopped"),
        Ok(MemberEnd::Removed) if config.unattended.resets_when_removed => {
            let aside = data_dir::set_member_aside(&config.data_dir)?;
            tracing::warn!(
                ?aside,
                "the member was removed from the cluster: its next start has no data, and waits to be added"
            );
        }
        // A removed member exits with 0, so that a service manager does not start it again.
        Ok(MemberEnd::Removed) => tracing::warn!(
            "the member has been permanently removed from the cluster: its data directory can be deleted; to come back, add \
             it as a new member"
        ),
        // A signal during the start is a clean stop: the log is not open yet, so nothing has to be closed.
        Err(RunError::Stopped) => {
            manager.stopping("stopped during the start");
            tracing::info!("stopped during the start");
        }
        // The cluster runs without this member. Disarm `--survivor-file`, so that the next start is a normal one.
        Err(RunError::MajorityRuns) if survivor::is_due(&config) => {
            survivor::spend(&config);
            return Err(RunError::MajorityRuns);
        }
        Err(error) => return Err(contents::explain(&config, error)),
    }
    Ok(())
}

/// Takes all steps of a start in their order, and then runs the member until it ends. `ahead` has the keys that were converted
/// while a carried etcd still ran. Calls `on_start` before the executors start.
fn start(
    config: &Config,
    stop: &Stop,
    manager: &ServiceManager,
    restarter: &Arc<Restarter>,
    ahead: Option<Ahead>,
    on_start: &dyn Fn(MemberIdentity, &Arc<Publication>),
) -> Result<MemberEnd, RunError> {
    // Step 1: check the system's limits, and choose the CPUs, and io_uring or epoll.
    let cpus = prepare_system(config)?;

    // Step 2: lock and check the data directory. The lock is held until the member has ended.
    manager.starting("waiting for another process that uses the data directory");
    let (mut data_dir, of_etcd) = open_data_dir(config, stop)?;

    // Step 3: load the certificates, open the listeners for metrics, and convert, restore or repair the data.
    let has_taken_over = of_etcd.is_some();
    let stored = if has_taken_over { None } else { data_dir.stored_identity()? };
    let is_first_start = !has_taken_over && stored.is_none();
    if let Some(identity) = &stored {
        restarter.set_has_peers(session::has_peers(config, identity));
    }
    let is_damaged = stored.is_some() && session::is_due(config);
    let certificates = Certificates::load(config, is_first_start)?;
    let etcd = migration::connect(config)?;
    let metrics = listen::open(Scope::Metrics, config, &certificates, stop)?;
    let restores = is_first_start && config.restore.is_some() && !restarter.had_opened_data();
    let reason = status(has_taken_over, is_damaged, restores);
    let early_probes = EarlyProbes::start(&metrics, reason, &cpus);
    let opened = OnceCell::new();
    let start = StartContext {
        certificates: &certificates,
        listeners: &opened,
        cpus: &cpus,
        stop,
        manager,
        restarter,
    };
    if has_taken_over || restores {
        obtain_data(config, of_etcd, ahead, start)?;
        contents::prepare(config, &mut data_dir)?;
    }
    if is_first_start && !restores {
        restoring::require_empty_archive(config, start)?;
    }
    if is_damaged
        && let Some(identity) = &stored
        && let Some(end) = session::run(config, identity, start)?
    {
        return Ok(end);
    }

    // Step 4: read the member's identity, or derive it at a first start.
    let claim = IdentityClaim::find(config, &data_dir, start)?;
    let force_new_cluster = config.force_new_cluster && claim.has_data();
    let config = &Config { force_new_cluster, ..config.clone() };

    // Step 5: open the listeners for clients and peers, and create the member's directories.
    let listeners = open_listeners(config, opened.into_inner(), metrics, &certificates, stop)?;
    create_member(config, &mut data_dir, &claim)?;

    let shared = Arc::new(options::shared(config, claim.identity.ids(), &cpus, etcd, restarter)?);
    on_start(shared.identity, &shared.publication);
    let log = LogExecutor {
        config: config.clone(),
        raft: options::raft(config, shared.identity.member)?,
        claim,
        shared,
        listeners,
        early_probes,
        peer_identity: certificates.peer,
        stop: stop.clone(),
        has_taken_over,
    };
    run_executors(log, manager)
}

/// Locks and checks the data directory. If it has the data of an etcd, locks those too.
fn open_data_dir<'a>(
    config: &'a Config,
    stop: &Stop,
) -> Result<(DataDir, Option<TakeOver<'a>>), RunError> {
    let mut data_dir = lock(config, stop)?;
    takeover::finish_interrupted(config)?;
    if contents::is_of_etcd(config, &data_dir) {
        return Ok((data_dir, Some(TakeOver::open(config, stop)?)));
    }
    contents::prepare(config, &mut data_dir)?;
    Ok((data_dir, None))
}

/// Converts the data of an etcd, or else restores those of `--restore-from`.
fn obtain_data(
    config: &Config,
    of_etcd: Option<TakeOver<'_>>,
    ahead: Option<Ahead>,
    start: StartContext<'_>,
) -> Result<(), RunError> {
    // Try the ports first, so that a start that cannot listen leaves the data directory unchanged.
    drop(Listeners::open(config, Vec::new(), start.certificates, start.stop)?);
    match of_etcd {
        Some(of_etcd) => of_etcd.run(ahead, start.stop),
        None => restoring::run(config, start),
    }
}

/// Opens the listeners for clients and peers, unless an earlier step has `opened` them already.
fn open_listeners(
    config: &Config,
    opened: Option<Listeners>,
    metrics: Vec<Listening>,
    certificates: &Certificates,
    stop: &Stop,
) -> Result<Listeners, RunError> {
    match opened {
        Some(listeners) => Ok(Listeners { metrics, ..listeners }),
        None => Listeners::open(config, metrics, certificates, stop),
    }
}

/// Creates the member's directories, and at a first start its identity.
fn create_member(
    config: &Config,
    data_dir: &mut DataDir,
    claim: &IdentityClaim,
) -> Result<(), DataDirError> {
    // The record of the disk's id comes before `identity.json`, with which the directory becomes a member.
    if let Some(record) = &claim.record {
        disk_file::write(&config.state_dir(), record)?;
    }
    let fresh = if claim.is_first { Some(&claim.identity) } else { None };
    contents::create(config, data_dir, fresh)
}

/// Answers probes with `reason` after the member has stopped, until the result is dropped.
pub(super) fn answer_probes(config: &Config, reason: &'static str) -> Option<EarlyProbes> {
    // The member's own `Stop` is set.
    let stop = Stop::default();
    let certificates = Certificates::load(config, false).ok()?;
    let metrics = listen::open(Scope::Metrics, config, &certificates, &stop).ok()?;
    EarlyProbes::start(&metrics, reason, &cpus::of(config).ok()?)
}

/// The text that failed probes show during this start.
fn status(takes_over: bool, repairs: bool, restores: bool) -> &'static str {
    if takes_over {
        takeover::STATUS
    } else if repairs {
        session::STATUS
    } else if restores {
        restoring::STATUS
    } else {
        STARTING
    }
}

/// Raises and checks the process's limits, and chooses io_uring or epoll. Returns the CPUs of the shards.
pub(super) fn prepare_system(config: &Config) -> Result<Vec<usize>, SystemError> {
    resources::raise_limits();
    let cpus = cpus::of(config)?;
    resources::check(cpus.len())?;
    // Count an executor for each CPU, one that answers probes during the start, and the shard that does so afterwards.
    let has_probe_shard = !config.listen_metrics_urls.is_empty();
    runtime::choose(config.io, cpus.len() + 1 + usize::from(has_probe_shard))?;
    Ok(cpus)
}

/// Opens and locks the data directory. Waits up to `LOCK_TIMEOUT` for the lock, since a killed process takes some time to end.
pub(super) fn lock(config: &Config, stop: &Stop) -> Result<DataDir, RunError> {
    let open = || {
        let mut data_dir = DataDir::open(&config.data_dir)?;
        if let Some(log) = &config.wal_dir {
            data_dir.lock_directory(log)?;
        }
        Ok(data_dir)
    };
    let waiting = Once::new();
    let waits_for = |error: &DataDirError| {
        let DataDirError::InUse(path) = error else { return false };
        waiting.call_once(|| {
            tracing::info!(?path, "another process has the data directory: waiting for its end")
        });
        true
    };
    match stop.retry(limits::LOCK_TIMEOUT, open, waits_for)? {
        Err(DataDirError::InUse(path)) if path != config.data_dir => {
            Err(DataDirError::LogInUse(path).into())
        }
        opened => Ok(opened?),
    }
}

/// Flushes the audit log and the tracer when it is dropped.
struct Flushing<'a>(&'a CallMonitors);

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        self.0.flush();
    }
}

/// Starts the executors, and waits until they have ended.
fn run_executors(log: LogExecutor, manager: &ServiceManager) -> Result<MemberEnd, RunError> {
    let shared = Arc::clone(&log.shared);
    let cpus = &shared.shards.cpus;
    let stop = log.stop.clone();
    let _flushing = Flushing(&shared.monitors);
    let mut log_ends = Vec::new();
    let mut threads = Vec::new();
    shared.memory.set_limit(memory_limit::of(log.config.memory_limit));
    for id in 1..shared.shards.count() {
        let (log_end, shard_end) = mesh::link();
        log_ends.push(log_end);
        let options = options::net(&log.config, &shared.memory);
        let own = Arc::clone(&shared);
        let body = move || run_shard(id, own, options, shard_end);
        threads.push(spawn_shard("urd-shard", id, cpus, body)?);
    }

    let watched = survivor::watch(&log.config, &shared.publication, &stop);
    watched.map_err(|error| SystemError::Executor { what: error.to_string() })?;
    let (archiver, archive) = archiving::start(&log.config, &shared, &stop)?.unzip();
    let (reports, reported) = mpsc::channel();
    let body = move || async move {
        let ended = log.run(log_ends, archive, &reports).await;
        // Sending fails only if the main thread has given up the start, so the error is ignored.
        reports.send(LogShardReport::Ended(ended)).ok();
    };
    threads.push(spawn_shard("urd-log", 0, cpus, body)?);

    let advertised = &shared.startup.advertised;
    let progress = &shared.shards.progress;
    let ended =
        supervisor::run(&reported, manager, advertised, progress, &stop, &shared.restarter)?;
    for thread in threads {
        join(thread)?;
    }
    if let Some(archiver) = archiver {
        archiver.end();
    }
    Ok(ended)
}

/// Starts the executor of shard `id` on its CPU. The extra shard for metrics and health probes shares the last one.
fn spawn_shard<T: Future<Output = ()> + 'static>(
    name: &str,
    id: usize,
    cpus: &[usize],
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<()>, SystemError> {
    let cpu = *cpus.get(id).or(cpus.last()).ok_or_else(cpus::none)?;
    spawn(name, cpu, body)
}

/// Runs a shard that serves connections and nothing else.
async fn run_shard(id: usize, shared: Arc<MemberShared>, options: net::Options, ends: ShardEnd) {
    let (to_log, mut receiver) = ends;

    let frontend = Frontend::start(new_shard(id, shared, Uplink::Mesh(to_log)), options);
    while let Some(message) = receiver.recv().await {
        if matches!(message, ToShard::End) {
            break;
        }
        frontend.receive(message);
    }
}
