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
    assert_eq!(readable(&open(&restarted).0), [20]);
    assert!(spares(&restarted).is_empty());
}
