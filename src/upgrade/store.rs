//! Opens the store's directory, of this release or an earlier one.

use urd_engine::{Engine, EngineError};
use urd_wal::disk::{Disk, ReadDisk};

use crate::tree;

/// Bytes that one step of converting an earlier release's data buffers in memory, before they can
/// be written to disk.
pub(super) const CONVERSION_STEP_BYTES: u64 = 128 << 20;

/// Opens the store's directory for writing. An earlier release's data are converted first. Fails if
/// that needs more disk space than `free_bytes`.
pub async fn open<D: Disk>(disk: &D, free_bytes: u64) -> Result<Engine, EngineError> {
    open_in_steps(disk, free_bytes, CONVERSION_STEP_BYTES).await
}

/// Like [`open`], but a conversion buffers about `step_bytes` at a time.
pub async fn open_in_steps<D: Disk>(
    disk: &D,
    free_bytes: u64,
    step_bytes: u64,
) -> Result<Engine, EngineError> {
    if tree::has_tree_format(disk).await? {
        return tree::convert_directory(disk, free_bytes, step_bytes).await;
    }
    urd_engine::open(disk).await
}

/// Opens the store's directory read-only. The B+tree of release 0.1.0 is converted in memory, and
/// may add to `warnings`.
pub async fn read<D: ReadDisk>(
    disk: &D,
    warnings: &mut Vec<String>,
) -> Result<Engine, EngineError> {
    if tree::has_tree_format(disk).await? {
        return tree::read_directory(disk, warnings).await;
    }
    urd_engine::read(disk).await
}
