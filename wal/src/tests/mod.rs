//! Tests of the whole log, on the simulated disk unless stated otherwise. Each ends with the full
//! check.

mod append;
mod crash;
mod damage;
mod faults;
mod layout;
mod live_copy;
mod offline;
mod recovery_table;
mod retained;

use std::future::Future;

use futures_lite::future::block_on;

use crate::disk::Disk;
use crate::disk::memory::MemoryDisk;
use crate::format;
use crate::{AcceptedWrite, CompletedWrite, Log, LogOptions, NewEntry, Recovered, WriteError};

pub(crate) const SEGMENT_BYTES: u32 = 16 << 10;
pub(crate) const BLOCK: u32 = 512;

pub(crate) fn options() -> LogOptions {
    LogOptions { segment_bytes: SEGMENT_BYTES, ..LogOptions::new(7) }
}

pub(crate) fn open(disk: &MemoryDisk) -> (Log<MemoryDisk>, Recovered) {
    block_on(Log::open(disk.clone(), options())).expect("opens")
}

/// The payload of an entry, different for each index and version.
pub(crate) fn payload(index: u64, version: u64, bytes: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(index << 20 | version);
    (0..bytes).map(|_| random.u8(..)).collect()
}

/// Runs a write and reports its completion to the log.
pub(crate) fn finish<D: Disk, F>(log: &mut Log<D>, write: AcceptedWrite<F>)
where
    F: Future<Output = Result<CompletedWrite, WriteError>>,
{
    let completed = block_on(write.done).expect("writes");
    log.finish_write(completed);
}

/// Appends entries `from..to` in one write and waits for it, preparing segments as needed.
pub(crate) fn append(log: &mut Log<MemoryDisk>, from: u64, to: u64, version: u64, bytes: usize) {
    let payloads: Vec<_> = (from..to).map(|index| payload(index, version, bytes)).collect();
    let entries: Vec<_> = (from..to)
        .zip(&payloads)
        .map(|(index, payload)| {
            let (head, body) = payload.split_at(payload.len() / 3);
            NewEntry { index, payload: [head, body] }
        })
        .collect();
    prepare(log);
    let write = log.append(None, &entries).expect("appends");
    finish(log, write);
}

pub(crate) fn prepare(log: &mut Log<MemoryDisk>) {
    while let Some(work) = log.prepare() {
        let done = block_on(work.run());
        log.finish_preparation(done).expect("prepares");
    }
}

pub(crate) fn read_all<D: Disk>(log: &Log<D>) -> Vec<(u64, Vec<u8>)> {
    let mut entries = Vec::new();
    let mut next = log.first_index();
    while next <= log.last_index() {
        let some = log.read(next, log.last_index() + 1, 3000).expect("reads");
        next += some.len() as u64;
        entries.extend(some);
    }
    entries
}

pub(crate) fn check<D: Disk>(log: &Log<D>) {
    block_on(log.check()).expect("sound");
}

/// Asserts that FORMAT.md contains this text.
pub(crate) fn documented(text: &str) {
    let document = include_str!("../../FORMAT.md");
    assert!(document.contains(text), "FORMAT.md does not contain:\n{text}");
}
