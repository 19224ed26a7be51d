//! Space that the member keeps on its disk, so that deletions can free a volume that is full.
//!
//! Only a checkpoint deletes the files of compacted data, and it has to write files first. An entry
//! cannot be refused once it is committed, and a lease's expiry not even before. So data may grow
//! only while there is space to delete all of it. While a majority lacks that *reserve*, requests
//! that add data are refused, and all others go on.
//!
//! A file without contents keeps the first part of the reserve from other programs. The member
//! removes it when a checkpoint finds no space. Each start and each complete checkpoint try to bring
//! it back, and measure the free space for the rest.

use std::io;

use urd_engine::{EngineStatistics, JobResult};
use urd_wal::disk::{Disk, File};

/// A start removes this file, like all others whose names begin with that of the manifest.
const RESERVE_FILE: &str = "checkpoint.reserve";
/// The file is a multiple of this size. A smaller store has no reserve, since deletions would free
/// little.
const STEP_BYTES: u64 = 8 << 20;
/// Enough for a checkpoint, and for the rewrite of one file of the history.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// The space in the reserve's file and beside it, or why that is too little.
pub type Headroom = io::Result<u64>;

/// Enough to delete everything beside merges and a rewrite, whose inputs stay until the deletion is in a
/// checkpoint.
pub(super) fn wanted_bytes(sizes: &EngineStatistics) -> u64 {
    sizes.bytes_in_use.min(FILE_BYTES_MAX).max(sizes.tombstone_bytes + sizes.copied_bytes_max)
}

pub(super) fn is_needed(wanted_bytes: u64) -> bool {
    wanted_bytes >= STEP_BYTES
}

/// Sizes the reserve, or removes it if `checkpoint` found no space. Fails as [`resize`] does.
pub(super) async fn adjust(
    disk: &impl Disk,
    checkpoint: &JobResult,
    wanted_bytes: u64,
) -> Headroom {
    if checkpoint.has_found_no_space() {
        remove_reserve(disk).await;
        return Err(io::ErrorKind::StorageFull.into());
    }
    resize(disk, wanted_bytes).await
}

/// Fails if the store needs a reserve, and the disk has no space for it.
pub(super) async fn resize(disk: &impl Disk, wanted_bytes: u64) -> Headroom {
    if is_needed(wanted_bytes) {
        let error = match allocate_reserve(disk, wanted_bytes).await {
            Ok(headroom_bytes) => return Ok(headroom_bytes),
            Err(error) => error,
        };
        // Other errors say nothing about space, and are reported by the next checkpoint if they last.
        if urd_wal::is_full(&error) {
            remove_reserve(disk).await;
            return Err(error);
        }
    }
    remove_reserve(disk).await;
    Ok(disk.free_bytes().await)
}

async fn allocate_reserve(disk: &impl Disk, wanted_bytes: u64) -> Headroom {
    let file_bytes = wanted_bytes.min(FILE_BYTES_MAX) / STEP_BYTES * STEP_BYTES;
    let file = disk.open_cached(RESERVE_FILE).await?;
    // Deletions need a log too, so the reserve must not take the space of its next segment.
    file.allocate(file_bytes + STEP_BYTES).await?;
    let free_bytes = disk.free_bytes().await;
    file.truncate(file_bytes).await?;
    file.close().await?;
    if file_bytes + free_bytes < wanted_bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(file_bytes + STEP_BYTES + free_bytes)
}

async fn remove_reserve(disk: &impl Disk) {
    // The file is usually missing. The sync makes its blocks available on a file system with a
    // journal.
    if disk.remove(RESERVE_FILE).await.is_ok() {
        disk.sync_directory().await.ok();
    }
}
