//! Writes the stream of a tree to a file. Each chunk is verified before any of it is written (`assemble`).

use urd_engine::EngineError;
use urd_wal::disk::{Disk, File};

use super::assemble::{Assembly, BEGIN_BYTES};

pub(super) struct Import<D: Disk> {
    disk: D,
    name: &'static str,
    file: D::File,
    assembly: Assembly,
    /// The offset in the tree's file at which the next received page is written.
    end: u64,
}

impl<D: Disk> Import<D> {
    /// Creates the file `name`, which must not exist, for a B+tree that arrives in chunks.
    pub(super) async fn begin(disk: D, name: &'static str) -> Result<Self, EngineError> {
        let file = disk.open_cached(name).await.map_err(EngineError::of(&disk, "create", name))?;
        Ok(Self { disk, name, file, assembly: Assembly::default(), end: BEGIN_BYTES })
    }

    /// Verifies the next received chunk of a B+tree, and writes all pages that are now complete. An error ends the import.
    pub(super) async fn write(&mut self, chunk: &[u8]) -> Result<(), EngineError> {
        self.assembly.take(chunk)?;
        let pages = self.assembly.pages();
        let offset = self.end;
        self.end += pages.len() as u64;
        self.write_at(offset, pages).await
    }

    /// Completes the imported tree's file with its meta page, and closes it. Fails if chunks are still missing.
    pub(super) async fn finish(self) -> Result<(), EngineError> {
        let (set, meta) = self.assembly.finish()?;
        self.write_at(self.end, set).await?;
        self.write_at(meta.offset(), meta.encode()).await?;
        self.file.close().await.map_err(EngineError::of(&self.disk, "close", self.name))
    }

    async fn write_at(&self, offset: u64, bytes: Vec<u8>) -> Result<(), EngineError> {
        let pieces = std::iter::once((offset, bytes)).filter(|(_, bytes)| !bytes.is_empty());
        let written = self.file.write_pieces(pieces, 0).await;
        written.map_err(|(_, source)| EngineError::of(&self.disk, "write", self.name)(source))
    }
}
