//! Tests of the driver with disks in memory: a sole member, and groups driven by scripts and seeds.

mod chaos;
mod elections;
mod group;
mod invalid_messages;
mod scripts;
mod sole_member;
mod window;

use urd_wal::disk::memory::MemoryDisk;
use urd_wal::{Log, LogOptions, Recovered};

/// Opens a log with a full segment ready, because these tests propose without asking for space.
async fn open_log(disk: &MemoryDisk, options: LogOptions) -> (Log<MemoryDisk>, Recovered) {
    let (mut log, recovered) = Log::open(disk.clone(), options).await.expect("a log");
    if !log.has_space(log.append_bytes_max() / 2) {
        let preparation = log.prepare().expect("a write waits for the next segment");
        // On a full disk, the log refuses later writes.
        log.finish_preparation(preparation.run().await).ok();
    }
    (log, recovered)
}
