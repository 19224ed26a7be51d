//! Snapshots of other members, for a member that lags behind the leader's log.
//!
//! raft announces a snapshot by a message without data. The data themselves, the files of the view
//! that was published when raft asked for it, are sent on a separate connection, so that neither
//! puts nor heartbeats wait for them.
//!
//! # Installing one
//!
//! 1. [`receive`] writes the files beside those of the store, and [`UnverifiedSnapshot::verify`]
//!    checks them. One snapshot arrives at a time.
//! 2. The member asks the driver whether raft will install the snapshot. From then on no message is
//!    stepped.
//! 3. When no write to the log and no job of the engine is under way, the received files replace
//!    the checkpoint in one step.
//! 4. The driver installs store and message. Only then the sender is informed.
//!
//! A transfer survives a broken connection. One that fails keeps its complete files, and raft
//! requests another one. If the disk was full, the member declines snapshots until it has
//! [space](crate::disk_space) for one.
//!
//! Views of the former data stay readable. Watchers continue from the new data by revision, or get
//! the error that their revision was compacted.

use bytes::Bytes;
use raft::eraftpb::Message;
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId};
use urd_engine::{EngineError, EngineImport};
use urd_store::Store;
use urd_wal::disk::Disk;

use crate::defragmentation::{DefragmentationStatus, Defragmenter};
use crate::failure::MemberFailure;
use crate::raft::received_snapshot;
use crate::waiters::MemberDriver;
use crate::world::{Installed, Measurement, MemberEvent, World};

pub use crate::space_shortage::SpaceShortage;
pub use crate::world::ArrivedSnapshot;

/// The snapshot that this member has received and not installed yet.
pub(super) struct Snapshots<D: Disk> {
    arrived: Option<Box<ArrivedSnapshot<D>>>,
    is_installing: bool,
}

impl<D: Disk> Default for Snapshots<D> {
    fn default() -> Self {
        Self { arrived: None, is_installing: false }
    }
}

impl<D: Disk> Snapshots<D> {
    pub(super) fn queue_arrived(&mut self, arrived: Box<ArrivedSnapshot<D>>) {
        self.arrived = Some(arrived);
    }

    /// Whether a snapshot has arrived and is not installed yet. No job of the engine may begin
    /// meanwhile.
    pub(super) fn has_uninstalled(&self) -> bool {
        self.arrived.is_some() || self.is_installing
    }

    pub(super) fn is_installing(&self) -> bool {
        self.is_installing
    }

    /// Begins to install a received snapshot once no log write or engine job runs. Discards it if
    /// raft does not want it.
    pub(super) fn begin_install(
        &mut self,
        world: &impl World<Disk = D>,
        driver: &mut MemberDriver<D>,
        defragmentation: &mut Defragmenter,
    ) -> Result<(), MemberFailure> {
        // Cancel all engine jobs, so that the installation need not wait long for them.
        if self.arrived.is_some() {
            driver.store().engine().cancel(|_| true);
        }
        // The installation waits for log writes and engine jobs. The end of each wakes the member,
        // which calls this again.
        if driver.writer().writes_in_flight() > 0 || driver.store().engine().has_jobs() {
            return Ok(());
        }
        let Some(arrived) = self.arrived.take() else { return Ok(()) };
        let ArrivedSnapshot { message, incoming } = *arrived;
        if !driver.node().wants_snapshot(&message) {
            RarePath::UnwantedSnapshot.mark_test_coverage();
            // raft will not install this snapshot, but must see the message to respond to the
            // leader.
            driver.step(message)?;
            world.spawn(async move {
                // Delete the unwanted snapshot before its transfer is reported as ended: the next
                // one uses the same file names.
                incoming.discard().await;
                MemberEvent::SnapshotDiscarded
            });
            return Ok(());
        }
        self.is_installing = true;
        world.measure(Measurement::Installing(true));
        // A running defragmentation counts as completed: the snapshot replaces the files that it
        // would merge.
        defragmentation.end(world, driver, DefragmentationStatus::Done);
        world.spawn(async move {
            let installed = incoming.install().await;
            let installed = installed.map(|engine| Box::new(Installed { message, engine }));
            MemberEvent::SnapshotInstalled(installed)
        });
        Ok(())
    }

    /// Opens the store from a snapshot that has replaced the checkpoint, passes it to raft, and
    /// notifies the sender.
    pub(super) fn finish_install(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<D>,
        installed: Installed,
    ) -> Result<(), MemberFailure> {
        assert!(self.is_installing, "invariant: raft has agreed to the installed snapshot");
        let Installed { message, engine } = installed;
        // Keep the size thresholds with which the former engine was configured.
        let engine = engine.with_sizes(driver.store().engine().sizes());
        let store = Store::open(engine).map_err(|fault| match fault.damage() {
            Some(damage) => Box::new(damage.clone()).into(),
            None => MemberFailure::Install(EngineError::Refused(fault.to_string())),
        })?;
        driver.install_snapshot(message, store)?;
        RarePath::InstalledSnapshot.mark_test_coverage();
        self.is_installing = false;
        world.measure(Measurement::Installing(false));
        world.end_snapshot(Ok(()));
        Ok(())
    }
}

/// Why a snapshot was not received.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The member must get this as [`MemberEvent::SnapshotLackedSpace`].
    #[error("{0}")]
    NoSpace(SpaceShortage),
    #[error("{0}")]
    Other(String),
}

impl From<String> for ReceiveError {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

impl From<ReceiveError> for String {
    fn from(error: ReceiveError) -> Self {
        error.to_string()
    }
}

/// Receives the snapshot that `message` announces into files beside the store's.
/// `next_chunk` takes the reply to the chunk before. `progress` gets [`EngineImport::progress`].
///
/// A file system may hold more than it reports, for example if it compresses. So the free space
/// decides only after a transfer `has_lacked_space`.
///
/// # Errors
/// The transfer broke, or the disk failed.
pub async fn receive<D: Disk>(
    disk: D,
    message: Message,
    mut has_lacked_space: bool,
    mut next_chunk: impl AsyncFnMut(Vec<u8>) -> Result<Option<Bytes>, String>,
    mut progress: impl FnMut(u64, u64),
) -> Result<UnverifiedSnapshot<D>, ReceiveError> {
    let index = Index(message.get_snapshot().get_metadata().index);
    tracing::info!(from = %MemberId(message.from), index = index.0, "receiving a snapshot");
    let mut import = match EngineImport::begin(disk.clone()).await {
        Ok(import) => import,
        Err(error) => return Err(ReceiveError::of(error, &disk, index, 0).await),
    };
    loop {
        let chunk = match next_chunk(import.reply()).await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return Ok(UnverifiedSnapshot { disk, message, import }),
            Err(error) => {
                import.discard().await;
                return Err(error.into());
            }
        };
        let (_, total) = import.progress();
        // A failed write deletes the received files itself.
        import = match import.write(&chunk).await {
            Ok(import) => import,
            Err(error) => return Err(ReceiveError::of(error, &disk, index, total).await),
        };
        let (done, total) = import.progress();
        if std::mem::take(&mut has_lacked_space) && done + disk.free_bytes().await < total {
            import.discard().await;
            return Err(ReceiveError::NoSpace(SpaceShortage::measure(&disk, index, total).await));
        }
        progress(done, total);
    }
}

impl ReceiveError {
    async fn of(error: EngineError, disk: &impl Disk, index: Index, total_bytes: u64) -> Self {
        match error {
            EngineError::Full { source, .. } if !urd_wal::lacks_inodes(&source) => {
                Self::NoSpace(SpaceShortage::measure(disk, index, total_bytes).await)
            }
            other => Self::Other(other.to_string()),
        }
    }
}

#[must_use]
pub struct UnverifiedSnapshot<D: Disk> {
    disk: D,
    message: Message,
    import: EngineImport<D>,
}

impl<D: Disk> UnverifiedSnapshot<D> {
    /// Reads all received data. Fails if they are damaged, or are not the announced snapshot.
    pub async fn verify(self) -> Result<ArrivedSnapshot<D>, ReceiveError> {
        let Self { disk, message, import } = self;
        let index = Index(message.get_snapshot().get_metadata().index);
        let (_, total) = import.progress();
        let staged = match import.finish().await {
            Ok(staged) => staged,
            Err(error) => return Err(ReceiveError::of(error, &disk, index, total).await),
        };
        if let Err(reason) = received_snapshot::verify(&staged, &message).await {
            staged.discard().await;
            return Err(reason.into());
        }
        Ok(ArrivedSnapshot { message, incoming: staged })
    }
}
