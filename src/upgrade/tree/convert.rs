//! Converts a tree into files of the engine.

use std::io;

use urd_engine::{CHECKPOINT_FILE, Engine, EngineError, StagedStore};
use urd_wal::disk::Disk;

use super::open::Tree;
use super::records::TreeConverter;

const MEGABYTE: u64 = 1_000_000;

/// Bytes that one step of a conversion buffers in memory, before they can be written to disk.
pub(crate) const STEP_BYTES: u64 = 128 << 20;

pub(crate) fn convert_in_memory(tree: Tree) -> Result<Engine, EngineError> {
    let mut engine = Engine::new();
    let is_copied = verify_for_conversion(tree)?.step(&mut engine, u64::MAX)?;
    assert!(is_copied, "invariant: a step without a limit copies all");
    engine.publish();
    Ok(engine)
}

fn verify_for_conversion(tree: Tree) -> Result<TreeConverter, EngineError> {
    tree.verify().map_err(|damage| tree.failure(&damage))?;
    TreeConverter::new(tree)
}

/// Converts an earlier release's B+tree into engine files, beside the existing files. After an
/// error the new ones are removed. Fails if that needs more disk space than `free_bytes`. Copies
/// about `step_bytes` of records at a time, to bound the memory.
pub(crate) async fn convert<D: Disk>(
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
