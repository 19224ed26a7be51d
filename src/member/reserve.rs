//! Space that the member keeps on its disk, so that deletions can free a volume that is full.
//!
//! Only a checkpoint deletes the files of compacted data, and it has to write files first. So the
//! member holds a file that has no contents, and removes it when a checkpoint finds no space. Each
//! complete checkpoint tries to bring it back. While a majority lacks its reserve, requests that
//! add data are refused, and all others go on.

use std::io;

use urd_engine::JobResult;
use urd_wal::disk::{Disk, File};

/// A start removes this file, like all others whose names begin with that of the manifest.
const RESERVE_FILE: &str = "checkpoint.reserve";
/// Space for a checkpoint, and for the rewrite of one file of the history.
const BYTES_MAX: u64 = 128 << 20;
/// The reserve is a multiple of this size. A smaller store has none, since deletions would free
/// little.
const STEP_BYTES: u64 = 8 << 20;

/// Sizes the reserve, or removes it if `checkpoint` found no space. Returns whether the member has
/// its reserve, or is too small to need one.
pub(super) async fn adjust(disk: &impl Disk, checkpoint: &JobResult, bytes_in_use: u64) -> bool {
    let reserve_bytes = bytes_in_use.min(BYTES_MAX) / STEP_BYTES * STEP_BYTES;
    let is_disk_full = checkpoint.has_found_no_space();
    if is_disk_full || reserve_bytes == 0 {
        remove_reserve(disk).await;
        return !is_disk_full;
    }
    let Err(error) = allocate_reserve(disk, reserve_bytes).await else { return true };
    remove_reserve(disk).await;
    // Other errors say nothing about space, and are reported by the next checkpoint if they last.
    !urd_wal::is_full(&error)
}

async fn allocate_reserve(disk: &impl Disk, bytes: u64) -> io::Result<()> {
    let file = disk.open_cached(RESERVE_FILE).await?;
    file.allocate(bytes).await?;
    // `allocate` does not shrink a larger file.
    file.truncate(bytes).await?;
    file.close().await
}

async fn remove_reserve(disk: &impl Disk) {
    // The file is usually missing. The sync makes its blocks available on a file system with a
    // journal.
    if disk.remove(RESERVE_FILE).await.is_ok() {
        disk.sync_directory().await.ok();
    }
}
