//! Durable appends to the log, one at a time and several in flight, on the file system of the build
//! directory. Most of the time is the disk's: compare with the durable write that `compare` prints.

use std::collections::VecDeque;
use std::path::Path;
use urd_benches::micro::{Hash, Micro};
use urd_tools::runtime::{self, Executor};
use urd_wal::{Log, LogOptions, NewEntry};

const SALT: u64 = 1;
/// Small segments, so that new ones are needed.
const SEGMENT_BYTES: u32 = 4 << 20;
const ENTRY_BYTES: usize = 300;

fn main() {
    let micro = Micro::from_arguments();
    let fresh = |_| {
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR"));
        tempfile::tempdir_in(directory).expect("a directory for the log")
    };
    for in_flight in [1, 8] {
        let name = format!("log append, {in_flight} in flight");
        micro.run(&name, 20_000, fresh, |directory, operations| {
            let executor = Executor::new().expect("an executor");
            executor.run(append(directory.path(), operations, in_flight))
        });
    }
}

async fn append(directory: &Path, operations: u64, in_flight: usize) -> u64 {
    let disk = runtime::open_disk(directory, &[]).await.expect("the directory opens");
    let options = LogOptions { segment_bytes: SEGMENT_BYTES, ..LogOptions::new(SALT) };
    let (mut log, _) = Log::open(disk, options).await.expect("an empty log opens");
    let payload = [7; ENTRY_BYTES];
    let mut writes = VecDeque::new();
    let mut preparing = None;
    for index in 1..=operations {
        if preparing.is_none() {
            preparing = log.prepare().map(|prepare| runtime::spawn_local(prepare.run()));
        }
        // Waits for the next segment only without space in the current one.
        if !log.has_space(ENTRY_BYTES * 2)
            && let Some(prepare) = preparing.take()
        {
            log.finish_preparation(prepare.await).expect("a segment is made");
        }
        let entry = NewEntry { index, payload: [&payload, &[]] };
        let write = log.append(None, &[entry]).expect("the log has space");
        writes.push_back(runtime::spawn_local(write.done));
        log.trim_prefix(index.saturating_sub(operations / 4));
        if writes.len() == in_flight
            && let Some(write) = writes.pop_front()
        {
            log.finish_write(write.await.expect("a write succeeds"));
        }
    }
    for write in writes {
        log.finish_write(write.await.expect("a write succeeds"));
    }
    if let Some(prepare) = preparing {
        log.finish_preparation(prepare.await).expect("a segment is made");
    }
    let mut hash = Hash::default();
    hash.add_number(log.last_index());
    log.close().await.expect("the log closes");
    hash.finish()
}
