//! Entries that stay readable after a trim.

use super::*;
use crate::RetentionLimits;

const FROM_THIRD: RetentionLimits =
    RetentionLimits { first_needed: 3, payload_bytes: u64::MAX, file_bytes: u64::MAX };

/// Entries 1 to 20, each in its own segment, and trimmed as soon as possible.
fn trimmed_log(disk: &MemoryDisk, limits: RetentionLimits) -> Log<MemoryDisk> {
    let (mut log, _) = open(disk);
    for index in 1..=20 {
        log.retain(limits);
        append(&mut log, index, index + 1, 0, 9000);
        prepare(&mut log);
        log.trim_prefix(index);
    }
    log.retain(limits);
    prepare(&mut log);
    log
}

fn readable(log: &Log<MemoryDisk>) -> Vec<u64> {
    (1..=20).filter(|&index| block_on(log.read_in_background(index..21, 1 << 20)).is_ok()).collect()
}

fn spares(disk: &MemoryDisk) -> Vec<String> {
    disk.names().into_iter().filter(|name| name.ends_with(".spare")).collect()
}

#[test]
fn needed_entries_stay_until_they_are_released() {
    let disk = MemoryDisk::new(BLOCK);
    let mut log = trimmed_log(&disk, FROM_THIRD);
    assert_eq!((log.first_retained(), log.first_index()), (3, 20));
    assert_eq!(readable(&log), Vec::from_iter(3..=20));

    log.retain(RetentionLimits { first_needed: 21, ..FROM_THIRD });
    prepare(&mut log);
    assert_eq!((readable(&log), log.retained_bytes(), spares(&disk).len()), (vec![20], 0, 0));
}

#[test]
fn each_limit_releases_the_oldest_entries() {
    let segment_bytes = trimmed_log(&MemoryDisk::new(BLOCK), FROM_THIRD).retained_bytes() / 17;
    for limits in [
        RetentionLimits { payload_bytes: 30_000, ..FROM_THIRD },
        RetentionLimits { file_bytes: 3 * segment_bytes, ..FROM_THIRD },
    ] {
        assert_eq!(readable(&trimmed_log(&MemoryDisk::new(BLOCK), limits)), [17, 18, 19, 20]);
    }
    let small_disk = MemoryDisk::new(BLOCK);
    small_disk.set_capacity(14 * segment_bytes);
    let retained_segments = trimmed_log(&small_disk, FROM_THIRD).retained_bytes() / segment_bytes;
    assert!((1..=5).contains(&retained_segments), "{retained_segments}");
}

#[test]
fn an_idle_log_gives_way_when_something_else_fills_the_disk() {
    let disk = MemoryDisk::new(BLOCK);
    let mut log = trimmed_log(&disk, FROM_THIRD);
    disk.set_capacity(0);
    for _ in 0..5 {
        log.retain(FROM_THIRD);
        prepare(&mut log);
    }
    assert!(spares(&disk).is_empty());
}

#[test]
fn damage_to_retained_entries_fails_their_reads_but_no_restart() {
    let disk = MemoryDisk::new(BLOCK);
    let log = trimmed_log(&disk, FROM_THIRD);
    for name in spares(&disk) {
        disk.put(&name, vec![1; disk.bytes(&name).len()]);
    }
    assert_eq!(readable(&log), [20]);

    let restarted = disk.copy();
    let mut log = reopen(&restarted, FROM_THIRD).0;
    assert_eq!(readable(&log), [20]);
    prepare(&mut log);
    assert!(spares(&restarted).is_empty());
}

/// Opens the log, and reads all earlier segments. Also returns how many there were.
fn reopen(disk: &MemoryDisk, limits: RetentionLimits) -> (Log<MemoryDisk>, usize) {
    let (mut log, _) = open(disk);
    let mut reads = 0;
    log.retain(limits);
    while let Some(read) = log.read_earlier_segment(|_| Some(1)) {
        log.retain_earlier_segment(block_on(read));
        log.retain(limits);
        reads += 1;
    }
    assert!(!log.has_unread_segments());
    (log, reads)
}

#[test]
fn a_restart_reads_only_the_retained_segments_that_are_needed() {
    let disk = MemoryDisk::new(BLOCK);
    let _log = trimmed_log(&disk, FROM_THIRD);
    for first_needed in [3, 17, 20] {
        let restarted = disk.copy();
        let (mut log, reads) = reopen(&restarted, RetentionLimits { first_needed, ..FROM_THIRD });
        assert_eq!(readable(&log), Vec::from_iter(first_needed..=20));
        prepare(&mut log);
        let needed = 20 - first_needed as usize;
        assert_eq!((reads, spares(&restarted).len()), (needed, needed));
    }
}

#[test]
fn a_restart_finds_no_entries_that_were_replaced_or_dropped() {
    let disk = MemoryDisk::new(BLOCK);
    let mut log = trimmed_log(&disk, FROM_THIRD);
    for (index, version) in [(21, 0), (22, 0), (21, 1), (22, 1), (23, 1)] {
        append(&mut log, index, index + 1, version, 9000);
        prepare(&mut log);
    }
    log.trim_prefix(23);
    prepare(&mut log);
    let read = |log: &Log<MemoryDisk>| {
        [20, 21, 22].map(|index| block_on(log.read_in_background(index..24, 1)).ok())
    };
    assert!(read(&log).iter().all(Option::is_some));
    assert_eq!(read(&reopen(&disk.copy(), FROM_THIRD).0), read(&log));

    log.restart(22);
    append(&mut log, 23, 24, 2, 9000);
    assert_eq!(read(&reopen(&disk.copy(), FROM_THIRD).0), [None, None, None]);
}
