//! Makes a tree from a view: for going back to an earlier release, and as a snapshot for a member
//! that runs one.

use std::io;

use urd_engine::{Damage, EngineError};
use urd_wal::disk::{Disk, File};

use super::export::Export;
use super::records::build_tree;
use super::upgrade::open_just_written;
use crate::view::View;

#[derive(Debug, thiserror::Error)]
enum WriteFailure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Damaged(#[from] Box<Damage>),
}

/// Replaces the engine's files by the data of `view` in the format of release 0.1.0. A crash leaves
/// one of the two intact.
pub async fn downgrade<D: Disk>(disk: &D, view: &View) -> Result<(), EngineError> {
    const TEMPORARY_FILE: &str = "checkpoint.tree";
    write_tree(disk, view, TEMPORARY_FILE).await?;
    urd_engine::replace(disk, TEMPORARY_FILE).await
}

/// Writes and syncs the tree. After an error the file is removed.
async fn write_tree<D: Disk>(disk: &D, view: &View, name: &str) -> Result<(), EngineError> {
    urd_engine::remove(disk, name).await?;
    let write = async {
        let file = disk.open_cached(name).await?;
        match disk.file_path(name) {
            Some(path) => {
                let view = view.clone();
                disk.compute(move || write_file(&view, &path)).await?;
            }
            // The disk is not a real file system, so the file can be written only through `Disk`.
            None => {
                let mut pieces = Vec::new();
                let collect = |piece| {
                    pieces.push(piece);
                    Ok::<_, WriteFailure>(())
                };
                build_tree(view, collect)?;
                // `usize::MAX`: no sync between the pieces. The file is synced below.
                file.write_pieces(pieces.into_iter(), usize::MAX).await?;
            }
        }
        file.sync().await?;
        Ok(file.close().await?)
    };
    let written = write.await.map_err(|failure| match failure {
        WriteFailure::Io(error) => EngineError::of(disk, "write", name)(error),
        WriteFailure::Damaged(damage) => damage.into(),
    });
    if written.is_err() {
        // A failure of this removal is ignored, so that the caller gets the error of the write.
        urd_engine::remove(disk, name).await.ok();
    }
    written
}

/// Writes the tree into the existing file at `path`, with blocking I/O.
fn write_file(view: &View, path: &std::path::Path) -> Result<(), WriteFailure> {
    let file = std::fs::File::options().write(true).open(path)?;
    build_tree(view, |(offset, piece)| {
        std::os::unix::fs::FileExt::write_all_at(&file, &piece, offset)?;
        // Sync after each piece of the tree: a write to the raft log would otherwise wait for all
        // of the tree's dirty pages.
        Ok(file.sync_data()?)
    })
}

/// Prepares a snapshot of `view` for a member of an earlier release. Builds a B+tree in a temporary
/// file, whose name has `file_number`. The file is unlinked at once: the export can still read it.
pub(crate) async fn export<D: Disk>(
    disk: &D,
    view: &View,
    file_number: u64,
) -> Result<Export, EngineError> {
    let name = format!("checkpoint.outgoing-{file_number:x}");
    write_tree(disk, view, &name).await?;
    let tree = open_just_written(disk, &name).await;
    urd_engine::remove(disk, &name).await?;
    Ok(Export::new(tree?))
}
