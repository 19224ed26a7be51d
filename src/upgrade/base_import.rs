//! Receives the stream of a snapshot, of this release or an earlier one.

use urd_engine::{EngineError, StagedStore};
use urd_wal::disk::Disk;

use super::directory::CONVERSION_STEP_BYTES;
use crate::tree;

/// Writes a received snapshot to the store's directory. Only one import may use a directory at a
/// time. After an error its files are removed, and the directory is as before.
pub struct SnapshotImport<D: Disk> {
    disk: D,
    conversion_step_bytes: u64,
    /// The importer for the snapshot's format. `None` before the first chunk.
    importer: Option<Importer<D>>,
}

enum Importer<D: Disk> {
    Files(urd_engine::EngineImport<D>),
    Tree(tree::Receiver<D>),
}

impl<D: Disk> SnapshotImport<D> {
    pub fn new(disk: D) -> Self {
        Self::in_steps(disk, CONVERSION_STEP_BYTES)
    }

    /// An import that buffers about `conversion_step_bytes` at a time if it has to convert the
    /// snapshot of an earlier release.
    pub fn in_steps(disk: D, conversion_step_bytes: u64) -> Self {
        Self { disk, conversion_step_bytes, importer: None }
    }

    /// Writes the next chunk of the received snapshot to disk. The first chunk
    /// decides the format: the engine's files, or the B+tree of an earlier release.
    pub async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        let disk = self.disk.clone();
        let importer = match self.importer.take() {
            Some(importer) => importer,
            None if urd_engine::EngineImport::<D>::accepts(chunk) => {
                Importer::Files(urd_engine::EngineImport::begin(disk).await?)
            }
            None => Importer::Tree(tree::Receiver::begin(disk).await?),
        };
        self.importer = Some(match importer {
            Importer::Files(import) => Importer::Files(import.write(chunk).await?),
            Importer::Tree(receiver) => Importer::Tree(receiver.write(chunk).await?),
        });
        Ok(self)
    }

    /// The reply to the last chunk, for its sender.
    pub fn reply(&self) -> Vec<u8> {
        match &self.importer {
            Some(Importer::Files(import)) => import.reply(),
            _ => Vec::new(),
        }
    }

    /// The bytes that are here, and the estimated size of the snapshot. 0 means unknown.
    pub fn progress(&self) -> (u64, u64) {
        match &self.importer {
            Some(Importer::Files(import)) => import.progress(),
            _ => (0, 0),
        }
    }

    /// Makes the snapshot durable, after converting it if it is an earlier release's tree. Fails if
    /// it is incomplete or unreadable.
    pub async fn finish(self) -> Result<StagedStore<D>, EngineError> {
        match self.importer {
            Some(Importer::Files(import)) => import.finish().await,
            Some(Importer::Tree(receiver)) => receiver.finish(self.conversion_step_bytes).await,
            // No chunk has arrived.
            None => Err(EngineError::Refused("there are none".to_owned())),
        }
    }

    /// Removes the files of a snapshot that was received in part, except those that the next one can use.
    pub async fn discard(self) {
        match self.importer {
            Some(Importer::Files(import)) => import.discard().await,
            Some(Importer::Tree(receiver)) => receiver.discard().await,
            None => {}
        }
    }
}
