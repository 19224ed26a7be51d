//! Receives the stream of a tree into a temporary file, and converts that file. Each chunk is verified before any of it is
//! written (`assemble`).

use urd_engine::{EngineError, StagedStore};
use urd_wal::disk::{Disk, File};

use super::assemble::Assembly;
use super::build::Piece;
use super::upgrade::{convert, open_written};

/// The file that holds the tree until it is converted. Opening the directory removes it.
const TREE_FILE: &str = "checkpoint.incoming";

/// Receives a snapshot of an earlier release. After an error its files are removed.
pub(crate) struct Receiver<D: Disk> {
    disk: D,
    file: D::File,
    assembly: Box<Assembly>,
}

impl<D: Disk> Receiver<D> {
    pub(crate) async fn begin(disk: D) -> Result<Self, EngineError> {
        urd_engine::remove(&disk, TREE_FILE).await?;
        let file = disk
            .open_cached(TREE_FILE)
            .await
            .map_err(EngineError::of(&disk, "create", TREE_FILE))?;
        Ok(Self { disk, file, assembly: Box::default() })
    }

    pub(crate) async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        if let Err(failure) = self.write_pages(chunk).await {
            self.discard().await;
            return Err(failure);
        }
        Ok(self)
    }

    /// Verifies the next chunk, and writes all pages that are now complete.
    async fn write_pages(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let piece = self.assembly.take(chunk)?;
        write_piece(&self.disk, &self.file, piece).await
    }

    /// Completes the tree's file with its meta page, and closes it. Fails if chunks are still missing.
    async fn close(self) -> Result<(), EngineError> {
        for piece in self.assembly.finish()? {
            write_piece(&self.disk, &self.file, piece).await?;
        }
        self.file.close().await.map_err(EngineError::of(&self.disk, "close", TREE_FILE))
    }

    /// Converts the tree into files of the engine. Fails if it is incomplete or damaged.
    pub(crate) async fn finish(self, step_bytes: u64) -> Result<StagedStore<D>, EngineError> {
        let disk = self.disk.clone();
        let conversion = async {
            self.close().await?;
            convert(&disk, open_written(&disk, TREE_FILE).await?, u64::MAX, step_bytes).await
        };
        let converted = conversion.await;
        // A failure to remove the temporary file is ignored: the next start removes it.
        urd_engine::remove(&disk, TREE_FILE).await.ok();
        // Invalid data came from the sender, so they must not be reported as damage of this member's files.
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

async fn write_piece<D: Disk>(disk: &D, file: &D::File, piece: Piece) -> Result<(), EngineError> {
    let pieces = std::iter::once(piece).filter(|(_, bytes)| !bytes.is_empty());
    let written = file.write_pieces(pieces, 0).await;
    written.map_err(|(_, source)| EngineError::of(disk, "write", TREE_FILE)(source))
}
