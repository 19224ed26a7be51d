//! Builds a new store beside the current one, in the same directory, and then replaces the current
//! one atomically.
//!
//! The new files have numbers of another *generation*, so they can be written while an engine uses
//! the directory. Their manifest has another name until [`StagedStore::install`].
//! [`open`](crate::open()) deletes what a crash leaves. Only one staging may use a directory at a
//! time.

use urd_base::coverage::RarePath;
use urd_wal::disk::Disk;

use crate::choice::AllowedJobs;
use crate::directory::{self, CHECKPOINT_FILE, EngineError, file_number};
use crate::engine::Engine;
use crate::open::{open, read_named};
use crate::reader::EngineReader;

pub(crate) const STAGED_MANIFEST: &str = "checkpoint.staged";
/// The bits of a file number from this one up are its generation.
const GENERATION_SHIFT: u32 = 40;

pub(crate) struct Staging<D: Disk> {
    pub(crate) disk: D,
    pub(crate) first_file_number: u64,
}

/// A complete, durable copy of a store, staged beside the current checkpoint and ready to replace
/// it.
pub struct StagedStore<D: Disk>(pub(crate) Staging<D>);

impl<D: Disk> Staging<D> {
    /// Picks the next generation, and removes the manifest of an earlier staging.
    pub(crate) async fn begin(disk: D) -> Result<Self, EngineError> {
        let listed = directory::list(&disk).await?;
        let highest_number =
            listed.iter().filter_map(|file| file_number(&file.name)).max().unwrap_or(0);
        directory::remove(&disk, STAGED_MANIFEST).await?;
        Ok(Self {
            disk,
            first_file_number: ((highest_number >> GENERATION_SHIFT) + 1) << GENERATION_SHIFT,
        })
    }

    async fn fill(
        &self,
        fill: impl AsyncFnOnce(Engine) -> Result<Engine, EngineError>,
    ) -> Result<(), EngineError> {
        let mut engine = Engine::from_data(EngineReader::default(), self.first_file_number);
        engine.plan.manifest_name = Some(STAGED_MANIFEST);
        let mut engine = fill(engine).await?;
        debug_assert_eq!(
            engine.plan.manifest_name,
            Some(STAGED_MANIFEST),
            "invariant: a staged engine does not replace the checkpoint"
        );
        engine
            .run_all_jobs(&self.disk, AllowedJobs { checkpoint: true, ..AllowedJobs::default() })
            .await?;
        debug_assert!(
            engine.blobs().all(|blob| blob.file_id().is_some()),
            "invariant: all staged data are in files"
        );
        Ok(())
    }

    /// Removes the staged files. Errors do not matter, because the next start removes what is left.
    pub(crate) async fn discard(self) {
        RarePath::DiscardedStaging.mark_test_coverage();
        let is_staged = |name: &str| {
            name.starts_with(STAGED_MANIFEST)
                || file_number(name).is_some_and(|it| it >= self.first_file_number)
        };
        directory::remove_if(&self.disk, is_staged).await.ok();
    }
}

impl<D: Disk> StagedStore<D> {
    /// Builds a new store beside the current one, from the data that `fill` puts into an empty
    /// engine. After an error the new files are removed.
    pub async fn build(
        disk: &D,
        fill: impl AsyncFnOnce(Engine) -> Result<Engine, EngineError>,
    ) -> Result<Self, EngineError> {
        let staging = Staging::begin(disk.clone()).await?;
        if let Err(failure) = staging.fill(fill).await {
            staging.discard().await;
            return Err(failure);
        }
        Ok(Self(staging))
    }

    pub fn disk(&self) -> &D {
        &self.0.disk
    }

    /// Opens the staged store for reading, so that the caller can check it before it replaces the
    /// current checkpoint.
    pub async fn open_staged(&self) -> Result<Engine, EngineError> {
        read_named(&self.0.disk, STAGED_MANIFEST).await
    }

    /// Durably replaces the current checkpoint with the staged store, and opens it. The old engine
    /// must have no background job running. Snapshots of the old engine stay readable.
    ///
    /// # Errors
    /// After an error the process must end, because either the old or the new checkpoint may be on
    /// disk.
    pub async fn install(self) -> Result<Engine, EngineError> {
        directory::commit_manifest(&self.0.disk, STAGED_MANIFEST, CHECKPOINT_FILE).await?;
        open(&self.0.disk).await
    }

    /// Removes the staged files instead of installing them.
    pub async fn discard(self) {
        self.0.discard().await;
    }
}
