//! Makes a tree from a view: for going back to an earlier release, and as a snapshot for a member that runs one.

use std::io;

use bytes::Bytes;
use urd_engine::Failure;
use urd_wal::disk::{Disk, File};

use super::upgrade::open_written;
use crate::View;
use crate::tree;

/// Replaces the engine's files by an earlier release's B+tree with the data of `view`. A crash leaves one of the two intact.
pub async fn downgrade<D: Disk>(disk: &D, view: &View) -> Result<(), Failure> {
    const DRAFT: &str = "checkpoint.tree";
    write_tree(disk, view, DRAFT).await?;
    urd_engine::replace(disk, DRAFT).await
}

/// Writes `view` to the file `name` as an earlier release's B+tree, and syncs it. After an error the file is removed.
async fn write_tree<D: Disk>(disk: &D, view: &View, name: &str) -> Result<(), Failure> {
    urd_engine::remove(disk, name).await?;
    let write = async {
        let file = disk.open_cached(name).await?;
        match disk.file_path(name) {
            Some(path) => {
                let view = view.clone();
                disk.compute(move || write_file(&view, &path)).await?;
            }
            None => {
                let mut pieces = Vec::new();
                let keep = |offset, piece| {
                    pieces.push((offset, piece));
                    io::Result::Ok(())
                };
                view.build_tree(keep)?;
                file.write_pieces(pieces.into_iter(), usize::MAX)
                    .await
                    .map_err(|(_, error)| error)?;
            }
        }
        file.sync().await?;
        file.close().await
    };
    let written = write.await.map_err(Failure::of(disk, "write", name));
    if written.is_err() {
        urd_engine::remove(disk, name).await.ok();
    }
    written
}

fn write_file(view: &View, path: &std::path::Path) -> io::Result<()> {
    let file = std::fs::File::options().write(true).open(path)?;
    view.build_tree(|offset, piece| {
        std::os::unix::fs::FileExt::write_all_at(&file, &piece, offset)?;
        // Sync after each piece of the tree: a write to the raft log would otherwise wait for all of the tree's dirty pages.
        file.sync_data()
    })
}

/// Produces the chunks of a snapshot for another member: the engine's files, or a B+tree for an earlier release.
pub enum Stream {
    Files(Box<urd_engine::Export>),
    Tree(Box<tree::Export>),
}

impl Stream {
    pub fn of(view: &View) -> Self {
        Self::Files(Box::new(view.export()))
    }

    /// A snapshot for a member of an earlier release. Builds a B+tree in a temporary file, and unlinks it. `number` is part of
    /// the file's name, so concurrent calls need different numbers.
    pub async fn of_tree<D: Disk>(disk: &D, view: &View, number: u64) -> Result<Self, Failure> {
        let name = format!("checkpoint.outgoing-{number:x}");
        write_tree(disk, view, &name).await?;
        let tree = open_written(disk, &name).await;
        urd_engine::remove(disk, &name).await?;
        Ok(Self::Tree(Box::new(tree::Export::new(tree?))))
    }

    /// Lowers the size of the chunks in which the snapshot is sent to about `bytes`.
    #[must_use]
    pub fn in_chunks_of(self, bytes: usize) -> Self {
        match self {
            Self::Files(export) => Self::Files(Box::new(export.in_chunks_of(bytes))),
            Self::Tree(export) => Self::Tree(Box::new(export.in_chunks_of(bytes))),
        }
    }

    /// The fraction of the snapshot that has been sent, 0 to 1.
    pub fn progress(&self) -> f64 {
        match self {
            Self::Files(export) => export.progress(),
            Self::Tree(export) => export.progress(),
        }
    }

    /// The snapshot's next chunk, or `None` after the last one. This method may wait for the disk, so do not call it on a shard.
    ///
    /// # Errors
    /// A file of this member is damaged.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        match self {
            Self::Files(export) => {
                Ok(export.next_chunk().map_err(|it| it.to_string())?.map(Bytes::from))
            }
            Self::Tree(export) => export.next_chunk().map_err(|damage| damage.to_string()),
        }
    }
}
