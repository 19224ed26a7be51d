//! The store's directory: opens it, receives snapshots into it, and converts it from and to the format of earlier releases.
//!
//! The [engine](urd_engine) writes the files. Where a directory or a stream has a [tree] instead, this module copies
//! its records into new files beside it, and one rename puts them in its place. So a kill or a full disk loses nothing.

mod downgrade;
mod receive;
mod upgrade;

pub use urd_engine::{CHECKPOINT_FILE, Failure};
use urd_engine::{Engine, Incoming};
use urd_wal::disk::{Disk, ReadDisk};

pub use self::downgrade::{Stream, downgrade};
pub use self::receive::Import;
use crate::tree;

/// Opens the store's directory for writing. An earlier release's B+tree is converted first, if `free_bytes` are enough.
pub async fn open<D: Disk>(disk: &D, free_bytes: u64) -> Result<Engine, Failure> {
    if !urd_engine::is_tree(disk).await? {
        return urd_engine::open(disk).await;
    }
    // Remove the engine files that an interrupted conversion from or to an earlier release's B+tree may have left.
    urd_engine::remove_files(disk).await?;
    let mut warnings = Vec::new();
    let tree = tree::open(disk, CHECKPOINT_FILE, &mut warnings).await?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let Some(tree) = tree else {
        urd_engine::remove(disk, CHECKPOINT_FILE).await?;
        return urd_engine::open(disk).await;
    };
    let converted: Incoming<D> = upgrade::convert(disk, tree, free_bytes).await?;
    converted.install().await
}

/// Opens the store's directory read-only. An earlier release's B+tree is converted in memory, and may add to `warnings`.
pub async fn read<D: ReadDisk>(disk: &D, warnings: &mut Vec<String>) -> Result<Engine, Failure> {
    if !urd_engine::is_tree(disk).await? {
        return urd_engine::read(disk).await;
    }
    tree::open(disk, CHECKPOINT_FILE, warnings).await?.map_or_else(|| Ok(Engine::new()), in_memory)
}

/// Converts an earlier release's B+tree into an engine, without writing a file.
pub fn in_memory(tree: tree::Tree) -> Result<Engine, Failure> {
    let mut source = upgrade::verified(tree)?;
    let mut engine = Engine::new();
    while !source.step(&mut engine)? {}
    engine.publish();
    Ok(engine)
}
