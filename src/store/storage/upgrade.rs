//! Converts a tree into files of the engine.

use std::io;

use urd_engine::{CHECKPOINT_FILE, Damage, Engine, Failure, Incoming};
use urd_wal::disk::Disk;

use crate::tree::{self, Tree};
use crate::trees::FromTree;

const MEGABYTE: u64 = 1_000_000;

/// Opens a tree that this process has just written.
pub(super) async fn open_written<D: Disk>(disk: &D, name: &str) -> Result<Tree, Failure> {
    tree::open(disk, name, &mut Vec::new()).await?.ok_or_else(|| {
        Damage::at(&disk.path(name), 0, "the meta page that was just written is not valid").into()
    })
}

pub(super) fn verified(tree: Tree) -> Result<FromTree, Failure> {
    tree.verify().map_err(|damage| tree.failure(&damage))?;
    FromTree::new(tree)
}

/// Converts an earlier release's B+tree into engine files, beside the existing files. After an error the new ones are removed.
pub(super) async fn convert<D: Disk>(
    disk: &D,
    tree: Tree,
    free_bytes: u64,
) -> Result<Incoming<D>, Failure> {
    tracing::info!(
        bytes = tree.bytes(),
        "verifying the data of an earlier release, to convert them"
    );
    let measure = move || verified(tree).map(|source| (source.bytes_needed(), source));
    let (needed, source) = disk.compute(measure).await?;
    if needed > free_bytes {
        let needed = needed.div_ceil(MEGABYTE);
        let free = free_bytes / MEGABYTE;
        let text = format!(
            "that needs up to {needed} MB, and {free} MB are free. Free some space, or enlarge the volume. Nothing was changed"
        );
        let source = io::Error::new(io::ErrorKind::StorageFull, text);
        return Err(Failure::of(disk, "convert", CHECKPOINT_FILE)(source));
    }
    tracing::info!(needed_bytes = needed, "converting the data of an earlier release");
    Incoming::build(disk, async |engine| copy(disk, source, engine).await).await
}

async fn copy<D: Disk>(
    disk: &D,
    mut source: FromTree,
    mut engine: Engine,
) -> Result<Engine, Failure> {
    loop {
        let step = move || source.step(&mut engine).map(|is_done| (is_done, source, engine));
        let is_done;
        (is_done, source, engine) = disk.compute(step).await?;
        tracing::info!(
            percent = if is_done { 100 } else { (source.progress() * 100.0) as u8 },
            "converting"
        );
        if is_done {
            return Ok(engine);
        }
        engine.relieve(disk).await?;
    }
}
