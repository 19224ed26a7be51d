//! Collects the stream of a tree in a temporary file, and converts it from there.

use urd_engine::{EngineError, StagedStore};
use urd_wal::disk::{Disk, File};

use super::convert::{STEP_BYTES, convert};
use super::layout::PAGE_BYTES;
use super::map::Map;
use super::stream::{self, CHUNK_NUMBER_BYTES};

/// Opening the directory removes this file.
const INCOMING_FILE: &str = "checkpoint.incoming";

/// After an error, its files are removed.
pub(crate) struct Receiver<D: Disk> {
    disk: D,
    file: D::File,
    chunks: u64,
    written_bytes: usize,
    /// The rest of the stream so far: the disk takes only whole pages.
    unwritten: Vec<u8>,
}

impl<D: Disk> Receiver<D> {
    pub(crate) async fn begin(disk: D) -> Result<Self, EngineError> {
        urd_engine::remove(&disk, INCOMING_FILE).await?;
        let io_error = EngineError::of(&disk, "create", INCOMING_FILE);
        let file = disk.open_cached(INCOMING_FILE).await.map_err(io_error)?;
        Ok(Self { disk, file, chunks: 0, written_bytes: 0, unwritten: Vec::new() })
    }

    pub(crate) async fn write(mut self, chunk: &[u8]) -> Result<Self, EngineError> {
        if let Err(failure) = self.append(chunk).await {
            urd_engine::remove(&self.disk, INCOMING_FILE).await.ok();
            return Err(failure);
        }
        Ok(self)
    }

    async fn append(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        let number: [u8; CHUNK_NUMBER_BYTES] = self.chunks.to_le_bytes();
        let Some(data) = chunk.strip_prefix(&number) else {
            return Err(EngineError::Refused(format!("chunk {} is missing", self.chunks)));
        };
        self.chunks += 1;
        self.unwritten.extend_from_slice(data);
        self.write_whole_pages().await
    }

    async fn write_whole_pages(&mut self) -> Result<(), EngineError> {
        let len = self.unwritten.len() / PAGE_BYTES * PAGE_BYTES;
        let pages = (self.written_bytes as u64, self.unwritten.drain(..len).collect::<Vec<_>>());
        let piece = (len > 0).then_some(pages).into_iter();
        self.written_bytes += len;
        // `usize::MAX`: the file is of no use after a crash, so it is never synced.
        let written = self.file.write_pieces(piece, usize::MAX).await;
        written.map_err(EngineError::of(&self.disk, "write", INCOMING_FILE))
    }

    /// Converts the tree into files of the engine. Fails if it is incomplete or damaged.
    pub(crate) async fn finish(mut self) -> Result<StagedStore<D>, EngineError> {
        let disk = self.disk.clone();
        let stream_bytes = self.written_bytes + self.unwritten.len();
        self.unwritten.resize(PAGE_BYTES, 0);
        let conversion = async {
            self.write_whole_pages().await?;
            self.file.close().await.map_err(EngineError::of(&disk, "close", INCOMING_FILE))?;
            let tree = stream::open(Map::of_file(&disk, INCOMING_FILE).await?, stream_bytes)
                .map_err(|mismatch| EngineError::Refused(mismatch.to_string()))?;
            // `u64::MAX` as the free space skips the check of it.
            convert(&disk, tree, u64::MAX, STEP_BYTES).await
        };
        let converted = conversion.await;
        urd_engine::remove(&disk, INCOMING_FILE).await.ok();
        // The damage is in the archive, and not in the temporary file that the error names.
        converted.map_err(|failure| match failure {
            EngineError::Damaged(damage) => EngineError::Refused(damage.what),
            failure => failure,
        })
    }
}
