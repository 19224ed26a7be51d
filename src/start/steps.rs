//! The startup sequence. The [crate documentation](crate) lists its steps.

use std::cell::OnceCell;
use std::sync::{Arc, Once};

use urd_api::http::health::STARTING;
use urd_api::shard::Publication;
use urd_base::limits;
use urd_client::Client;
use urd_client::tls::TlsIdentity;
use urd_config::Config;
use urd_engine::EngineError;
use urd_insight::starting::NotReady;
use urd_member::MemberEnd;
use urd_rpc::Scope;
use urd_runtime as runtime;
use urd_system::service_manager::ServiceManager;
use urd_system::stop::Stop;
use urd_system::{SystemError, cpus, resources};

use crate::admission_io::disk_file;
use crate::claim::IdentityClaim;
use crate::context::StartContext;
use crate::data_dir::{self, DataDir, DataDirError, DirectoryPin, MIGRATED, StoredIdentity};
use crate::early_probes::EarlyProbes;
use crate::error::RunError;
use crate::in_place::ahead::LiveConversion;
use crate::in_place::{self, LockedEtcdData};
use crate::listeners::certificates::Certificates;
use crate::listeners::listen::{self, Listeners, Listening};
use crate::repair::restart::Restarter;
use crate::repair::session::{self, RepairEnd};
use crate::{apart, contents, force_once, restoring, survivor};

/// A member that is ready to be served. Its data directory is locked, but its checkpoint and log
/// are not open yet.
pub struct PreparedMember {
    pub config: Config,
    pub claim: IdentityClaim,
    /// One CPU for each shard that serves clients.
    pub cpus: Vec<usize>,
    pub listeners: Listeners,
    pub metrics_listeners: Vec<Listening>,
    /// Answers health probes until the checkpoint and the log are open.
    pub early_probes: EarlyProbes,
    /// The certificate for connections with other members.
    pub peer_certificate: Arc<TlsIdentity>,
    /// The client of the cluster that `--migrate-from` copies.
    pub migration_client: Option<Client>,
    /// Where the log shard will publish its views. Threads of the start read them.
    pub publication: Arc<Publication>,
    pub restarter: Arc<Restarter>,
    pub stop: Stop,
    /// Whether this start has converted the data of an etcd.
    pub has_taken_over: bool,
    /// Whether `--force-new-cluster` was given. `config` says whether this start forces a cluster.
    pub has_force_flag: bool,
}

/// Runs a prepared member's shards until the member ends.
pub type Serve<'a> = &'a dyn Fn(PreparedMember, &ServiceManager) -> Result<MemberEnd, RunError>;

/// The step that a start takes on the data directory before it reads the member's identity.
enum DataStep<'a> {
    /// Converts the data of an etcd.
    InPlace(Box<LockedEtcdData<'a>>),
    /// Fills the empty directory from `--restore-from`.
    Restore,
    /// Goes on with the empty directory, unless the member's archive shows that it had data.
    BeginEmpty,
    /// Repairs the files of the member with this identity.
    Repair(StoredIdentity),
    /// Uses the member's files as they are.
    Keep,
}

impl DataStep<'_> {
    /// The reason that failed probes show during a start with this step.
    fn probe_status(&self) -> NotReady {
        match self {
            Self::InPlace(_) => NotReady::Other(in_place::STATUS),
            Self::Restore => NotReady::Other(restoring::STATUS),
            Self::Repair(_) => NotReady::Repairing,
            Self::BeginEmpty | Self::Keep => NotReady::Other(STARTING),
        }
    }
}

/// Runs a member until SIGTERM or SIGINT, or until it is removed from its cluster. A carrier uses
/// `Carrier::run` instead.
pub fn run(config: &Config, serve: Serve<'_>) -> Result<(), RunError> {
    if config.takeover.after.is_some() {
        tracing::warn!("--takeover-after has no effect: this member carries no etcd");
    }
    let stop = Stop::on_signals().map_err(SystemError::Signals)?;
    run_with(config, &stop, /* converted_data */ None, serve)
}

/// Runs a member until it stops, and restarts the process if its files need a repair.
/// `converted_data` is what a carrier converted while etcd was running.
pub(crate) fn run_with(
    config: &Config,
    stop: &Stop,
    converted_data: Option<LiveConversion>,
    serve: Serve<'_>,
) -> Result<(), RunError> {
    runtime::keep_free_memory(urd_system::memory_limit::of(config.memory_limit));
    let manager = ServiceManager::of_environment();
    let mut config = contents::with_default_data_dir(config);
    contents::check_default_data_dir(&config)?;
    let has_force_flag = config.force_new_cluster;
    config.force_new_cluster = has_force_flag && !force_once::is_spent(&config.state_dir());
    config.force_new_cluster |= survivor::must_force_new_cluster(&config);
    let restarter = Restarter::start(config.engine_dir(), stop).map_err(SystemError::Signals)?;
    // A restart for a repair must not force a new cluster again.
    config.force_new_cluster &= !restarter.had_opened_data();
    let ended = start(&config, has_force_flag, stop, &manager, &restarter, converted_data, serve);
    match &ended {
        Ok(MemberEnd::Removed) => {}
        Ok(MemberEnd::Stopped) | Err(RunError::Stopped) => restarter.restart_if_needed(None),
        Err(error) => restarter.restart_if_needed(Some(error)),
    }
    conclude(&config, stop, &manager, ended)
}

/// Logs how the member has `ended`, prepares its directory for the next start, and returns the
/// result of the process.
fn conclude(
    config: &Config,
    stop: &Stop,
    manager: &ServiceManager,
    ended: Result<MemberEnd, RunError>,
) -> Result<(), RunError> {
    match ended {
        // Exit with an error, so that the supervisor restarts the survivor, which then forces a new
        // cluster.
        Ok(MemberEnd::Stopped)
            if !stop.is_signalled() && survivor::must_force_new_cluster(config) =>
        {
            return Err(RunError::Survivor);
        }
        Ok(MemberEnd::Stopped) => tracing::info!("stopped"),
        Ok(MemberEnd::Removed) if config.unattended.resets_when_removed => {
            let aside = data_dir::set_member_aside(&config.data_dir)?;
            tracing::warn!(
                aside = %aside.display(),
                "the member was removed from the cluster: after a restart, it has no data and waits \
                 to be added"
            );
        }
        Ok(MemberEnd::Removed) if config.auto_rejoin => tracing::warn!(
            "the member has been permanently removed from the cluster, or replaced during a start \
             without this data directory: to rejoin, move the directory away, and start it again"
        ),
        // A removed member exits with 0, so that a service manager does not start it again.
        Ok(MemberEnd::Removed) => tracing::warn!(
            "the member has been permanently removed from the cluster: keep its data directory \
             until you have checked that the cluster serves its data; to rejoin, move the \
             directory away, and add it as a new member"
        ),
        // A signal during the start is a clean stop: the log is not open yet, so nothing has to be
        // closed.
        Err(RunError::Stopped) => {
            manager.stopping("stopped during startup");
            tracing::info!("stopped during startup");
        }
        // The cluster runs without this member. Ignore its name in `--survivor-file`, so that the
        // next start is a normal one.
        Err(RunError::MajorityRuns) if survivor::must_force_new_cluster(config) => {
            survivor::mark_name_used(config);
            return Err(RunError::SurvivorBesideMajority);
        }
        Err(error) => return Err(contents::explain_incomplete_copy(config, error)),
    }
    Ok(())
}

/// Performs the startup steps, and then serves until the member stops.
fn start(
    config: &Config,
    has_force_flag: bool,
    stop: &Stop,
    manager: &ServiceManager,
    restarter: &Arc<Restarter>,
    converted_data: Option<LiveConversion>,
    serve: Serve<'_>,
) -> Result<MemberEnd, RunError> {
    // Step 1: check the system's limits, and choose the CPUs, and io_uring or epoll.
    let cpus = prepare_system(config)?;

    // Step 2: lock and check the data directory. The lock is held until the member has ended.
    manager.starting("waiting for another process that uses the data directory");
    let (mut data_dir, data_step) = open_data_dir(config, has_force_flag, stop, restarter)?;
    let pin = DirectoryPin::of(&config.data_dir)?;

    // Step 3: load the certificates, open the listeners for metrics, and convert, restore or repair
    // the data.
    let takes_over = matches!(data_step, DataStep::InPlace(_));
    let is_first_start = matches!(data_step, DataStep::Restore | DataStep::BeginEmpty);
    let certificates = Certificates::load(config, is_first_start)?;
    let migration_client = migration_client(config)?;
    let metrics_listeners = listen::open(Scope::Metrics, config, &certificates, stop)?;
    let early_probes = EarlyProbes::start(&metrics_listeners, data_step.probe_status(), &cpus);
    // A step that has to ask the other members may open the listeners early, and leaves them here
    // for step 5.
    let opened_listeners = OnceCell::new();
    let start = StartContext {
        data_dir: &pin,
        certificates: &certificates,
        listeners: &opened_listeners,
        early_probes: &early_probes,
        cpus: &cpus,
        stop,
        manager,
        restarter,
    };
    // The ports are tried first, so that a start that cannot listen leaves the data directory
    // unchanged.
    let try_ports = || Listeners::open(config, &certificates, stop).map(drop);
    let mut expects_data = false;
    let mut force_new_cluster = config.force_new_cluster;
    match data_step {
        DataStep::InPlace(etcd_data) => {
            try_ports()?;
            etcd_data.run(converted_data, stop)?;
            contents::prepare(config, &mut data_dir)?;
        }
        DataStep::Restore => {
            try_ports()?;
            restoring::run(config, start)?;
            expects_data = true;
            if has_force_flag {
                force_new_cluster &= !force_once::is_spent(&config.state_dir());
            } else {
                force_once::rearm(&config.state_dir())?;
            }
            contents::prepare(config, &mut data_dir)?;
        }
        DataStep::BeginEmpty => expects_data = restoring::require_empty_archive(config, start)?,
        DataStep::Repair(identity) => {
            match contents::upgrade::store(config, start) {
                // The repair finds this damage too, and replaces the store.
                Err(RunError::OpenCheckpoint { source: EngineError::Damaged(_), .. }) => {}
                converted => converted?,
            }
            match session::run(config, &identity, start)? {
                RepairEnd::Repaired => {}
                RepairEnd::Removed => return Ok(MemberEnd::Removed),
            }
        }
        DataStep::Keep => {}
    }

    // Step 4: read the member's identity, or derive it at a first start.
    let config = &Config { force_new_cluster, ..config.clone() };
    let claim = IdentityClaim::find(config, &data_dir, expects_data, start)?;
    let force_new_cluster = config.force_new_cluster && claim.has_data();
    let config = &Config { force_new_cluster, ..config.clone() };

    // Step 5: open the listeners for clients and peers, create the member's directories, and
    // convert a store of an old format.
    start.open_listeners(config)?;
    pin.check()?;
    create_member(config, &mut data_dir, &claim)?;
    contents::upgrade::store(config, start)?;
    let listeners = opened_listeners.into_inner().expect("invariant: they have been opened");
    if force_new_cluster {
        apart::clear(config);
    }

    let member = PreparedMember {
        config: config.clone(),
        claim,
        cpus,
        listeners,
        metrics_listeners,
        early_probes,
        peer_certificate: certificates.peer,
        migration_client,
        publication: Arc::default(),
        restarter: Arc::clone(restarter),
        stop: stop.clone(),
        has_taken_over: takes_over,
        has_force_flag,
    };
    survivor::watch(config, &member.publication, stop)
        .map_err(|error| SystemError::Executor { what: error.to_string() })?;
    serve(member, manager)
}

/// Starts a client for the etcd of `--migrate-from`. `None` without that flag, or if the flag is
/// ignored.
///
/// # Errors
/// A certificate or the password cannot be read. If the marker file `migrated` shows that a
/// migration has begun earlier, this is only a warning: the credentials are not needed once the
/// migration is finished.
fn migration_client(config: &Config) -> Result<Option<Client>, RunError> {
    let Some(source) = &config.migrate_from else { return Ok(None) };
    match Client::start(source) {
        Ok(client) => Ok(Some(client)),
        Err(error) if config.state_dir().join(MIGRATED).exists() => {
            tracing::warn!(%error, "ignoring --migrate-from");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Locks and checks the data directory, and chooses what to do with its data. Those of an etcd are
/// locked too. If it has a member, records in `restarter` whether that has peers to repair files
/// from.
fn open_data_dir<'a>(
    config: &'a Config,
    has_force_flag: bool,
    stop: &Stop,
    restarter: &Restarter,
) -> Result<(DataDir, DataStep<'a>), RunError> {
    let mut data_dir = lock_data_dir(config, stop)?;
    // Even a start that fails counts, because the next one may have to force a cluster.
    if !has_force_flag {
        force_once::rearm(&config.state_dir())?;
    }
    apart::check(config)?;
    // A killed process may have left a take-over from etcd, or a revert to it, half done.
    in_place::finish_interrupted(config)?;
    if contents::is_of_etcd(config, &data_dir) {
        return Ok((data_dir, DataStep::InPlace(Box::new(LockedEtcdData::open(config, stop)?))));
    }
    contents::prepare(config, &mut data_dir)?;
    let step = match data_dir.stored_identity()? {
        Some(identity) => {
            restarter.set_has_peers(session::has_peers(config, &identity));
            if session::is_repair_due(config) { DataStep::Repair(identity) } else { DataStep::Keep }
        }
        // A process that has restarted itself for a repair must not restore a backup.
        None if config.restore.is_some() && !restarter.had_opened_data() => DataStep::Restore,
        None => DataStep::BeginEmpty,
    };
    Ok((data_dir, step))
}

/// Creates the member's directories, and at a first start its identity.
fn create_member(
    config: &Config,
    data_dir: &mut DataDir,
    claim: &IdentityClaim,
) -> Result<(), DataDirError> {
    // Store the directory identity before `identity.json` makes this a member. A directory from
    // etcd or an earlier release has none yet.
    if let Some(record) = &claim.directory_identity {
        disk_file::write(&config.state_dir(), record)?;
    }
    let first_identity = claim.is_first_start.then_some(&claim.identity);
    contents::create(config, data_dir, first_identity)
}

/// Answers probes with `reason` after the member has stopped, until the result is dropped. `None`
/// after any failure.
pub(crate) fn answer_probes(config: &Config, reason: &'static str) -> Option<EarlyProbes> {
    // Use a new `Stop`: the member's own is set, and would end the wait for a port at once.
    let stop = Stop::default();
    let is_first_start = false;
    let certificates = Certificates::load(config, is_first_start).ok()?;
    let metrics = listen::open(Scope::Metrics, config, &certificates, &stop).ok()?;
    Some(EarlyProbes::start(&metrics, NotReady::Other(reason), &cpus::of(config).ok()?))
}

/// Raises and checks the process's limits, and chooses io_uring or epoll. Returns the CPUs of the
/// shards.
pub(crate) fn prepare_system(config: &Config) -> Result<Vec<usize>, SystemError> {
    resources::raise_limits();
    let cpus = cpus::of(config)?;
    if !cpus::should_pin(config, cpus.len())? {
        runtime::disable_pinning();
    }
    resources::check(cpus.len())?;
    // Count an executor for each CPU, one that answers probes during the start, and the shard that
    // does so afterwards.
    let has_probe_shard = !config.listen_metrics_urls.is_empty();
    runtime::choose(config.io, cpus.len() + 1 + usize::from(has_probe_shard))?;
    Ok(cpus)
}

/// Opens and locks the data directory. Waits up to `LOCK_TIMEOUT` for the lock, since a killed
/// process takes some time to end.
pub(crate) fn lock_data_dir(config: &Config, stop: &Stop) -> Result<DataDir, RunError> {
    let open = || {
        let mut data_dir = DataDir::open(&config.data_dir)?;
        if let Some(log) = &config.wal_dir {
            data_dir.lock_directory(log)?;
        }
        Ok(data_dir)
    };
    let log_once = Once::new();
    let should_retry = |error: &DataDirError| {
        let DataDirError::InUse(path) = error else { return false };
        log_once.call_once(|| {
            tracing::info!(path = %path.display(), "another process has the data directory: waiting for it to exit")
        });
        true
    };
    match stop.retry(limits::LOCK_TIMEOUT, open, should_retry)? {
        // The only other locked directory is `--wal-dir`.
        Err(DataDirError::InUse(path)) if path != config.data_dir => {
            Err(DataDirError::LogInUse(path).into())
        }
        opened => Ok(opened?),
    }
}
