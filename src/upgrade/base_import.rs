//! Imports the base of an archive. A base of format 1 has the stream of a B+tree, and later ones
//! have that of the engine's files.

use urd_engine::{EngineError, EngineImport, StagedStore};
use urd_wal::disk::Disk;

use crate::tree::Receiver;

/// Writes a base to the store's directory. After an error, the directory is as before.
pub struct BaseImport<D: Disk>(Importer<D>);

enum Importer<D: Disk> {
    /// The first chunk will decide the format.
    Empty(D),
    Files(Box<EngineImport<D>>),
    Tree(Receiver<D>),
}

impl<D: Disk> BaseImport<D> {
    pub fn new(disk: D) -> Self {
        Self(Importer::Empty(disk))
    }

    pub async fn write(self, chunk: &[u8]) -> Result<Self, EngineError> {
        Ok(Self(match self.0 {
            Importer::Empty(disk) if EngineImport::<D>::accepts(chunk) => {
                Importer::Files(Box::new(EngineImport::begin(disk).await?.write(chunk).await?))
            }
            Importer::Empty(disk) => {
                Importer::Tree(Receiver::begin(disk).await?.write(chunk).await?)
            }
            Importer::Files(import) => Importer::Files(Box::new(import.write(chunk).await?)),
            Importer::Tree(receiver) => Importer::Tree(receiver.write(chunk).await?),
        }))
    }

    /// Makes the store durable. Fails if the base is incomplete or damaged.
    pub async fn finish(self) -> Result<StagedStore<D>, EngineError> {
        match self.0 {
            Importer::Empty(_) => Err(EngineError::Refused("there are none".to_owned())),
            Importer::Files(import) => import.finish().await,
            Importer::Tree(receiver) => receiver.finish().await,
        }
    }
}
