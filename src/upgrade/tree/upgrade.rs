//! Converts a tree into files of the engine.

use std::io;

use urd_engine::{CHECKPOINT_FILE, Damage, Engine, EngineError, StagedStore};
use urd_wal::disk::{Disk, ReadDisk};

use super::open::{Tree, open};
use super::records::TreeConverter;

const MEGABYTE: u64 = 1_000_000;

/// Replaces the tree in `disk` with engine files, and opens them. See [`convert`].
pub(crate) async fn convert_directory<D: Disk>(
    disk: &D,
    free_bytes: u64,
    step_bytes: u64,
) -> Result<Engine, EngineError> {
    // Remove the engine files that an interrupted conversion from or to a tree may have left.
    urd_engine::remove_files(disk).await?;
    let mut warnings = Vec::new();
    let tree = open(disk, CHECKPOINT_FILE, &mut warnings).await?;
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    // If the tree's file has no complete checkpoint, the store begins empty.
    let Some(tree) = tree else {
        urd_engine::remove(disk, CHECKPOINT_FILE).await?;
        return urd_engine::open(disk).await;
    };
    convert(disk, tree, free_bytes, step_bytes).await?.install().await
}

/// Reads the directory of an earlier release without changing it: converts its B+tree to an engine
/// in memory. Adds to `warnings` if the tree's last checkpoint was interrupted.
pub(crate) async fn read_directory<D: ReadDisk>(
    disk: &D,
    warnings: &mut Vec<String>,
) -> Result<Engine, EngineError> {
    match open(disk, CHECKPOINT_FILE, warnings).await? {
        Some(tree) => convert_in_memory(tree),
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
    Ok(match open(disk, name, &mut ignored_warnings).await {
        Ok(Some(tree)) => CheckpointFile::Whole(Box::new(convert_in_memory(tree)?)),
        // The engine's manifest begins like a tree, with a higher format number.
        Err(EngineError::Newer { .. }) => CheckpointFile::List,
        Ok(None) | Err(_) => CheckpointFile::Unknown,
    })
}

fn convert_in_memory(tree: Tree) -> Result<Engine, EngineError> {
    let mut engine = Engine::new();
    let is_copied = verify_for_conversion(tree)?.step(&mut engine, u64::MAX)?;
    assert!(is_copied, "invariant: a step without a limit copies all");
    engine.publish();
    Ok(engine)
}

/// Opens a tree that this process has just written.
pub(super) async fn open_just_written<D: Disk>(disk: &D, name: &str) -> Result<Tree, EngineError> {
    let mut ignored_warnings = Vec::new();
    open(disk, name, &mut ignored_warnings).await?.ok_or_else(|| {
        Damage::at(&disk.path(name), 0, "the meta page that was just written is not valid").into()
    })
}

fn verify_for_conversion(tree: Tree) -> Result<TreeConverter, EngineError> {
    tree.verify().map_err(|damage| tree.failure(&damage))?;
    TreeConverter::new(tree)
}

/// Converts an earlier release's B+tree into engine files, beside the existing files. After an
/// error the new ones are removed. Fails if that needs more disk space than `free_bytes`. Copies
/// about `step_bytes` of records at a time, to bound the memory.
pub(super) async fn convert<D: Disk>(
    disk: &D,
    tree: Tree,
    free_bytes: u64,
    step_bytes: u64,
) -> Result<StagedStore<D>, EngineError> {
    tracing::info!(
        bytes = tree.bytes(),
        "verifying the data of an earlier release before converting it"
    );
    let measure = move || verify_for_conversion(tree).map(|source| (source.bytes_needed(), source));
    let (needed_bytes, source) = disk.compute(measure).await?;
    if needed_bytes > free_bytes {
        let needed = needed_bytes.div_ceil(MEGABYTE);
        let free = free_bytes / MEGABYTE;
        let text = format!(
            "that needs up to {needed} MB, and {free} MB are free. Free some space, or enlarge the volume. Nothing was changed"
        );
        let error = io::Error::new(io::ErrorKind::StorageFull, text);
        return Err(EngineError::of(disk, "convert", CHECKPOINT_FILE)(error));
    }
    tracing::info!(needed_bytes, "converting the data of an earlier release");
    StagedStore::build(disk, async |engine| copy_records(disk, source, engine, step_bytes).await)
        .await
}

/// Checkpoints between the steps bound the memory.
async fn copy_records<D: Disk>(
    disk: &D,
    mut source: TreeConverter,
    mut engine: Engine,
    step_bytes: u64,
) -> Result<Engine, EngineError> {
    loop {
        // The step may run on another thread, so it takes the source and the engine, and gives them
        // back.
        let step =
            move || source.step(&mut engine, step_bytes).map(|is_done| (is_done, source, engine));
        let is_done;
        (is_done, source, engine) = disk.compute(step).await?;
        tracing::info!(
            percent = if is_done { 100 } else { (source.progress() * 100.0) as u8 },
            "converting"
        );
        if is_done {
            return Ok(engine);
        }
        engine.checkpoint_if_full(disk).await?;
    }
}
