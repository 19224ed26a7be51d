//! Receives the stream of a snapshot, of this release or an earlier one.

use urd_engine::{Failure, Incoming};
use urd_wal::disk::Disk;

use super::upgrade::{self, open_written};
use crate::tree;

/// The file that holds a snapshot from an earlier release until it is converted. Opening the directory removes it.
const TREE_FILE: &str = "checkpoint.incoming";

/// Writes a received snapshot to the store's directory. Only one import may use a directory at a time. After an error its files
/// are removed, and the directory is as before.
pub struct Import<D: Disk> {
    disk: D,
    /// The importer for the snapshot's format. `None` before the first chunk.
    stream: Option<Stream<D>>,
}

enum Stream<D: Disk> {
    Files(urd_engine::Import<D>),
    Tree(Box<tree::Import<D>>),
}

impl<D: Disk> Import<D> {
    pub fn new(disk: D) -> Self {
        Self { disk, stream: None }
    }

    /// Writes the next chunk of the received snapshot to disk, and flushes it.
    pub async fn write(mut self, chunk: &[u8]) -> Result<Self, Failure> {
        let disk = self.disk.clone();
        let stream = match self.stream.take() {
            Some(stream) => stream,
            None if urd_engine::Import::<D>::accepts(chunk) => {
                Stream::Files(urd_engine::Import::begin(disk).await?)
            }
            None => {
                urd_engine::remove(&disk, TREE_FILE).await?;
                Stream::Tree(Box::new(tree::Import::begin(disk, TREE_FILE).await?))
            }
        };
        self.stream = Some(match stream {
            Stream::Files(import) => Stream::Files(import.write(chunk).await?),
            Stream::Tree(mut import) => {
                if let Err(failure) = import.write(chunk).await {
                    urd_engine::remove(&self.disk, TREE_FILE).await.ok();
                    return Err(failure);
                }
                Stream::Tree(import)
            }
        });
        Ok(self)
    }

    /// Makes the received snapshot durable. Fails if it is incomplete, or if the engine cannot read its files.
    pub async fn finish(self) -> Result<Incoming<D>, Failure> {
        let disk = &self.disk;
        let import = match self.stream {
            None => return Err(Failure::Refused("there are none".to_owned())),
            Some(Stream::Files(import)) => return import.finish().await,
            Some(Stream::Tree(import)) => import,
        };
        let convert = async {
            import.finish().await?;
            upgrade::convert(disk, open_written(disk, TREE_FILE).await?, u64::MAX).await
        };
        let converted = convert.await;
        urd_engine::remove(disk, TREE_FILE).await.ok();
        converted.map_err(|failure| match failure {
            Failure::Damaged(damage) => Failure::Refused(damage.what),
            failure => failure,
        })
    }

    /// Removes the files of a snapshot that was received in part.
    pub async fn discard(self) {
        match self.stream {
            Some(Stream::Files(import)) => import.discard().await,
            // Ignore a failure to remove the partly received snapshot: the next start removes it.
            Some(Stream::Tree(_)) => drop(urd_engine::remove(&self.disk, TREE_FILE).await),
            None => {}
        }
    }
}
