//! Space that the member keeps on its disk, so that deletions can free a volume that is full.
//!
//! Only a checkpoint deletes the files of compacted data, and it has to write files first. So the
//! member holds a file that has no contents, and removes it when a checkpoint finds no space. Each
//! start and each complete checkpoint try to bring it back. While a majority lacks its reserve, requests that
//! add data are refused, and all others go on.

use std::io;

use urd_base::limits::{DISK_RESERVE_BYTES_MAX, TOMBSTONE_BYTES};
use urd_engine::{EngineStatistics, JobResult};
use urd_wal::disk::{Disk, File};

/// A start removes this file, like all others whose names begin with that of the manifest.
const RESERVE_FILE: &str = "checkpoint.reserve";
/// The reserve is a multiple of this size. A smaller store has none, since deletions would free
/// little.
const STEP_BYTES: u64 = 8 << 20;

/// As much as the data, or else enough to delete all keys and then merge the index.
pub(super) fn wanted_bytes(sizes: &EngineStatistics) -> u64 {
    sizes.bytes_in_use.max(3 * sizes.key_bytes + TOMBSTONE_BYTES * sizes.records)
}

pub(super) fn is_needed(wanted_bytes: u64) -> bool {
    wanted_bytes >= STEP_BYTES
}

/// Sizes the reserve, or removes it if `checkpoint` found no space. Fails as [`resize`] does.
pub(super) async fn adjust(
    disk: &impl Disk,
    checkpoint: &JobResult,
    wanted_bytes: u64,
) -> io::Result<()> {
    if checkpoint.has_found_no_space() {
        remove_reserve(disk).await;
        return Err(io::ErrorKind::StorageFull.into());
    }
    resize(disk, wanted_bytes).await
}

/// Fails if the store needs a reserve, and the disk has no space for it.
pub(super) async fn resize(disk: &impl Disk, wanted_bytes: u64) -> io::Result<()> {
    if !is_needed(wanted_bytes) {
        remove_reserve(disk).await;
        return Ok(());
    }
    let reserve_bytes = wanted_bytes.min(DISK_RESERVE_BYTES_MAX) / STEP_BYTES * STEP_BYTES;
    let Err(error) = allocate_reserve(disk, reserve_bytes).await else { return Ok(()) };
    remove_reserve(disk).await;
    // Other errors say nothing about space, and are reported by the next checkpoint if they last.
    if urd_wal::is_full(&error) { Err(error) } else { Ok(()) }
}

async fn allocate_reserve(disk: &impl Disk, bytes: u64) -> io::Result<()> {
    let file = disk.open_cached(RESERVE_FILE).await?;
    // Deletions need a log too, so the reserve must not take the space of its next segment.
    file.allocate(bytes + STEP_BYTES).await?;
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
