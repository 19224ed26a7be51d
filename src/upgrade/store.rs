//! Converts a store whose checkpoint is the B+tree of release 0.1.0.

use urd_engine::{CHECKPOINT_FILE, Engine, EngineError};
use urd_wal::disk::{Disk, ReadDisk};

use crate::tree::{self, STEP_BYTES, has_tree_format};

pub(crate) const UNREADABLE_TREE: &str = "checkpoint.unreadable";

/// Replaces a B+tree in the store's directory with the engine's files. They are written beside it,
/// and one rename puts them in its place, so a power cut or a full disk loses nothing.
///
/// # Errors
/// The tree is damaged, or the conversion needs more disk space than `free_bytes`.
pub async fn convert_store<D: Disk>(disk: &D, free_bytes: u64) -> Result<(), EngineError> {
    convert_in_steps(disk, free_bytes, STEP_BYTES).await
}

pub(crate) async fn convert_in_steps<D: Disk>(
    disk: &D,
    free_bytes: u64,
    step_bytes: u64,
) -> Result<(), EngineError> {
    if !has_tree_format(disk).await? {
        return Ok(());
    }
    let mut warnings = Vec::new();
    let tree = tree::open(disk, CHECKPOINT_FILE, &mut warnings).await?;
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    let Some(tree) = tree else { return set_aside(disk).await };
    // Remove the engine files that an interrupted conversion may have left.
    urd_engine::remove_files(disk).await?;
    tree::convert(disk, tree, free_bytes, step_bytes).await?.install().await.map(drop)
}

/// Lets the store begin empty, but keeps the tree under another name. A tree whose first checkpoint
/// was interrupted looks just like one that has lost its meta pages, and may be the only copy.
async fn set_aside<D: Disk>(disk: &D) -> Result<(), EngineError> {
    let io_error = EngineError::of(disk, "rename", CHECKPOINT_FILE);
    disk.rename(CHECKPOINT_FILE, UNREADABLE_TREE).await.map_err(&io_error)?;
    tracing::warn!(
        "{} has no complete checkpoint, and is kept as {UNREADABLE_TREE}. Delete it once the member \
         runs with all its data",
        disk.path(CHECKPOINT_FILE)
    );
    urd_engine::open(disk).await.map(drop)
}

/// Reads the store's directory of any release without changing it. A B+tree is converted in memory,
/// and adds to `warnings` if its last checkpoint was interrupted.
pub async fn read_store<D: ReadDisk>(
    disk: &D,
    warnings: &mut Vec<String>,
) -> Result<Engine, EngineError> {
    if !has_tree_format(disk).await? {
        return urd_engine::read(disk).await;
    }
    match tree::open(disk, CHECKPOINT_FILE, warnings).await? {
        Some(tree) => tree::convert_in_memory(tree),
        None => Ok(Engine::new()),
    }
}

/// What a copy of a checkpoint file has without the other files of its directory.
pub enum CheckpointFile {
    /// The file is of an earlier release, and has all data.
    Whole(Box<Engine>),
    /// The file only lists other files.
    List,
    /// The file cannot be opened as a checkpoint.
    Unknown,
}

/// Reads a copy of a checkpoint file without the rest of its directory. Fails only for a tree with
/// a valid meta page and other damaged pages.
pub async fn read_checkpoint_file<D: ReadDisk>(
    disk: &D,
    name: &str,
) -> Result<CheckpointFile, EngineError> {
    let mut ignored_warnings = Vec::new();
    Ok(match tree::open(disk, name, &mut ignored_warnings).await {
        Ok(Some(tree)) => CheckpointFile::Whole(Box::new(tree::convert_in_memory(tree)?)),
        // The engine's manifest begins like a tree, with a higher format number.
        Err(EngineError::Newer { .. }) => CheckpointFile::List,
        Ok(None) | Err(_) => CheckpointFile::Unknown,
    })
}
