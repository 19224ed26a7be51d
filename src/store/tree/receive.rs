//! Receives the stream of a tree into a temporary file, and converts that file.

use urd_engine::{EngineError, StagedStore};
use urd_wal::disk::Disk;

use super::import::Import;
use super::upgrade::{convert, open_written};

/// The file that holds the tree until it is converted. Opening the directory removes it.
const TREE_FILE: &str = "checkpoint.incoming";

/// Receives a snapshot of an earlier release. After an error its files are removed.
pub(crate) struct Receiver<D: Disk> {
    disk: D,
    import: Box<Import<D>>,
}

impl<D: Disk> Receiver<D> {
    pub(crate) async fn begin(disk: D) -> Result<Self, EngineError> {
        urd_engine::remove(&disk, TREE_FILE).await?;
        let import = Box::new(Import::begin(disk.clone(), TREE_FILE).await?);
        Ok(Self { disk, import })
    }

    pub(crate) async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        if let Err(failure) = self.import.write(chunk).await {
            self.discard().await;
            return Err(failure);
        }
        Ok(self)
    }

    /// Converts the tree into files of the engine. Fails if it is incomplete or damaged.
    pub(crate) async fn finish(self, step_bytes: u64) -> Result<StagedStore<D>, EngineError> {
        let Self { disk, import } = self;
        let conversion = async {
            import.finish().await?;
            convert(&disk, open_written(&disk, TREE_FILE).await?, u64::MAX, step_bytes).await
        };
        let converted = conversion.await;
        urd_engine::remove(&disk, TREE_FILE).await.ok();
        converted.map_err(|failure| match failure {
            EngineError::Damaged(damage) => EngineError::Refused(damage.what),
            failure => failure,
        })
    }

    pub(crate) async fn discard(self) {
        // Ignore a failure to remove the partly received snapshot: the next start removes it.
        urd_engine::remove(&self.disk, TREE_FILE).await.ok();
    }
}
