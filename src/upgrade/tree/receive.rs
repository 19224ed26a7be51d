//! Receives the stream of a tree into a temporary file, and converts that file. Each chunk is
//! verified before any of it is written (`assemble`).

use urd_engine::{EngineError, StagedStore};
use urd_wal::disk::{Disk, File};

use super::assemble::Assembly;
use super::build::Piece;
use super::upgrade::{convert, open_just_written};

/// The file that holds the tree until it is converted. Opening the directory removes it.
const INCOMING_FILE: &str = "checkpoint.incoming";
/// A member syncs after every write of received pages, so that no large flush delays writes to
/// other files.
const BYTES_PER_SYNC: usize = 0;

/// Receives a snapshot of an earlier release. After an error its files are removed.
pub(crate) struct Receiver<D: Disk> {
    disk: D,
    file: D::File,
    assembly: Box<Assembly>,
}

impl<D: Disk> Receiver<D> {
    pub(crate) async fn begin(disk: D) -> Result<Self, EngineError> {
        urd_engine::remove(&disk, INCOMING_FILE).await?;
        let file = disk.open_cached(INCOMING_FILE).await.map_err(EngineError::of(
            &disk,
            "create",
            INCOMING_FILE,
        ))?;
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
        let piece = self.assembly.add_chunk(chunk)?;
        write_piece(&self.disk, &self.file, piece).await
    }

    /// Completes the tree's file with its meta page, and closes it. Fails if chunks are still
    /// missing.
    async fn close(self) -> Result<(), EngineError> {
        for piece in self.assembly.finish()? {
            write_piece(&self.disk, &self.file, piece).await?;
        }
        self.file.close().await.map_err(EngineError::of(&self.disk, "close", INCOMING_FILE))
    }

    /// Converts the received tree into files of the engine, about `step_bytes` at a time. Fails if
    /// it is incomplete or damaged.
    pub(crate) async fn finish(self, step_bytes: u64) -> Result<StagedStore<D>, EngineError> {
        let disk = self.disk.clone();
        let conversion = async {
            self.close().await?;
            // `u64::MAX` as the free space skips the check of it.
            convert(&disk, open_just_written(&disk, INCOMING_FILE).await?, u64::MAX, step_bytes)
                .await
        };
        let converted = conversion.await;
        // If this fails, the next startup removes the file.
        urd_engine::remove(&disk, INCOMING_FILE).await.ok();
        // Invalid data came from the sender, so they must not be reported as damage of this
        // member's files.
        converted.map_err(|failure| match failure {
            EngineError::Damaged(damage) => EngineError::Refused(damage.what),
            failure => failure,
        })
    }

    pub(crate) async fn discard(self) {
        // If this fails, the next startup removes the file.
        urd_engine::remove(&self.disk, INCOMING_FILE).await.ok();
    }
}

async fn write_piece<D: Disk>(disk: &D, file: &D::File, piece: Piece) -> Result<(), EngineError> {
    let pieces = std::iter::once(piece).filter(|(_, bytes)| !bytes.is_empty());
    file.write_pieces(pieces, BYTES_PER_SYNC).await.map_err(EngineError::of(
        disk,
        "write",
        INCOMING_FILE,
    ))
}
