//! Opens the checkpoint and the log of a member.

use std::path::Path;
use std::time::Duration;

use crate::options::memory_plan;
use crate::tasks::archiving::ArchiveFeed;
use futures_lite::future::block_on;
use urd_base::limits;
use urd_base::random;
use urd_engine::EngineSizes;
use urd_formats::archive::ArchiveQueue;
use urd_member::raft::replay::{self, ApplyObserver};
use urd_member::raft::{self, Driver};
use urd_member::{self as member, MemberFailure, WorkBounds};
use urd_proto::etcdserverpb::Member;
use urd_runtime as runtime;
use urd_start::admission_io::forcing;
use urd_start::data_dir::{CHECKPOINT_FILE, log_end, log_owner};
use urd_start::{PreparedMember, RunError, bootstrap};
use urd_store::{BlockingSpill, Store};
use urd_wal::disk::plain::PlainDisk;
use urd_wal::{KnownEnd, Log, OpenError, Recovered};

/// How often to try opening the log on a full disk. The kernel frees a killed process's files only
/// after a delay.
const LOG_OPEN_ATTEMPTS: usize = 20;
const LOG_OPEN_RETRY: Duration = Duration::from_millis(100);

pub type ServerDriver = member::MemberDriver<runtime::Disk>;

/// The driver, which owns the replayed log and the store, and the store's directory.
pub struct OpenedData {
    pub driver: ServerDriver,
    pub disk: runtime::Disk,
}

impl OpenedData {
    /// Opens checkpoint and log, and replays the log. The I/O threads run on the CPUs of all
    /// shards. Refuses `--force-new-cluster` while a majority of the cluster runs.
    pub async fn open(
        prepared: &PreparedMember,
        options: &raft::DriverOptions,
        archive: Option<ArchiveQueue>,
        bounds: WorkBounds,
    ) -> Result<Self, RunError> {
        let PreparedMember { config, claim, cpus, .. } = prepared;
        let engine_dir = &config.engine_dir();
        let directory = || engine_dir.display().to_string();
        let open_own_log = async || open_log(&config.log_dir(), &config.state_dir(), cpus).await;
        // A later start takes the checkpoint file as proof that there was a log, so a first start
        // creates the log before it. Otherwise the log stays untouched if the store is refused.
        let is_new = !engine_dir.join(CHECKPOINT_FILE).exists();
        let new_log = if is_new { Some(open_own_log().await?) } else { None };
        let disk = runtime::open_store_disk(engine_dir, cpus)
            .await
            .map_err(|source| RunError::EngineDir { directory: directory(), source })?;
        let engine = urd_engine::open(&disk)
            .await
            .map_err(|source| RunError::OpenCheckpoint { directory: directory(), source })?;
        let engine = engine.with_sizes(EngineSizes::for_job_memory(memory_plan(config).store_jobs));
        let has_checkpoint = engine.statistics().checkpoint > 0;
        let mut store = Store::open(engine)?;
        let (log, recovered) = match new_log {
            Some(opened) => opened,
            None => open_own_log().await?,
        };
        // Pair the log with the other files by a new random token, so that a later start detects a
        // mix with an older copy. The former token stays valid after an error, so a full disk does
        // not prevent the start.
        log_owner::renew_token(&config.state_dir(), &config.log_dir(), &config.data_dir)
            .unwrap_or_else(|error| tracing::warn!("{error}"));
        for warning in &recovered.warnings {
            tracing::warn!("{warning}");
        }
        let checkpoint = has_checkpoint.then(|| store.applied().0);
        tracing::info!(
            checkpoint,
            first = log.first_index(),
            last = log.last_index(),
            "opened checkpoint and log"
        );
        bootstrap::add_initial_members(&mut store, &claim.identity, &log.entries())?;
        // Copy the bootstrap decision into the store, unless the store already has a log id or this
        // member joined later.
        if let Some(record) = &claim.directory_identity {
            record.write_bootstrap_to(&mut store)?;
        }
        // Check before the replay, because a forced replay also applies uncommitted entries and
        // passes them to the archive. Restored data do not belong to a running cluster yet.
        if config.force_new_cluster
            && claim.directory_identity.as_ref().is_none_or(|record| record.restored_from.is_none())
        {
            let peer_urls = replay::urls_of_other_members(&log.entries(), &store, options.member)
                .map_err(RunError::Replay)?;
            forcing::check_majority_is_lost(prepared, peer_urls).await?;
        }
        let blocking_disk = PlainDisk::open(engine_dir)
            .map_err(|source| RunError::EngineDir { directory: directory(), source })?;
        store.spill_with(BlockingSpill {
            // A running member has this much in memory while it spills, too.
            spill_bytes: 2 * bounds.heap_bytes,
            runs_max: bounds.runs,
            run: Box::new(move |job| block_on(job.run(&blocking_disk))),
        });
        let observer =
            archive.map(|queue| Box::new(ArchiveFeed::new(queue)) as Box<dyn ApplyObserver>);
        let replay_log = || Driver::open_with_observer(options, log, &recovered, store, observer);
        // Threads that the replay starts must not inherit this thread's single CPU.
        let driver = runtime::unpinned(cpus, replay_log).map_err(RunError::Replay)?;
        Ok(Self { driver, disk })
    }

    /// Carries out `--force-new-cluster`: removes all members except `own_member`, and gives the
    /// raft log a new random id.
    pub async fn force_new_cluster(&mut self, own_member: &Member) -> Result<(), RunError> {
        tracing::warn!("forcing a new cluster, with this member alone and all of its data");
        let random = random::unpredictable().map_err(RunError::Random)?;
        self.driver.force_new_cluster(own_member, random).map_err(RunError::Replay)?;
        // `--force-new-cluster` changes the members without a log entry, so persist that in a
        // checkpoint before the next entry.
        Ok(self.driver.write_checkpoint(&self.disk).await.map_err(MemberFailure::from)?)
    }
}

/// Fails if the log ends before the position that `log-end` records as durable.
async fn open_log(
    path: &Path,
    state_dir: &Path,
    cpus: &[usize],
) -> Result<(Log<runtime::Disk>, Recovered), RunError> {
    let directory = || path.display().to_string();
    let known_end = log_end::read(state_dir).unwrap_or_else(|warning| {
        tracing::warn!("{warning}");
        KnownEnd::default()
    });
    let mut attempts = 1;
    loop {
        let disk = runtime::open_disk(path, cpus)
            .await
            .map_err(|source| RunError::LogDir { directory: directory(), source })?;
        tracing::debug!(uses_ring = disk.uses_ring(), "opened the log's directory");
        let salt = random::unpredictable().map_err(RunError::Random)?;
        let options = urd_wal::LogOptions { segment_bytes: limits::SEGMENT_BYTES, salt };
        match Log::open_reaching(disk, options, known_end).await {
            Err(OpenError::LostEnd(lost)) => return Err(log_end::lost(state_dir, lost).into()),
            Err(OpenError::Full { .. }) if attempts < LOG_OPEN_ATTEMPTS => {
                attempts += 1;
                runtime::sleep(LOG_OPEN_RETRY).await;
            }
            opened => {
                let failed = |source| RunError::OpenLog { directory: directory(), source };
                return opened.map_err(failed);
            }
        }
    }
}
