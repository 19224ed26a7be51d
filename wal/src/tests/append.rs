//! Appending, replacing, reading, trimming and reopening, without faults.

use super::*;
use crate::{OpenError, ReadError};

fn expect(log: &Log<MemoryDisk>, expected: &[(u64, Vec<u8>)]) {
    assert_eq!(read_all(log), expected);
    check(log);
}

fn versions(range: std::ops::Range<u64>, version: u64, bytes: usize) -> Vec<(u64, Vec<u8>)> {
    range.map(|index| (index, payload(index, version, bytes))).collect()
}

fn set_hard_state(log: &mut Log<MemoryDisk>, state: &[u8]) {
    let write = log.append(Some(state), &[]).expect("appends");
    finish(log, write);
}

#[test]
fn a_new_log_is_empty() {
    let disk = MemoryDisk::new(BLOCK);
    let (log, recovered) = open(&disk);
    assert_eq!((recovered.first, recovered.last, recovered.hard_state), (1, 0, None));
    assert_eq!(recovered.warnings, Vec::<String>::new());
    expect(&log, &[]);
    drop(log);
    // Opened several times without being used.
    for _ in 0..3 {
        let (log, recovered) = open(&disk);
        assert_eq!((recovered.first, recovered.last, recovered.hard_state), (1, 0, None));
        check(&log);
    }
}

#[test]
fn entries_are_read_back_and_survive_an_opening() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for first in (1..200).step_by(4) {
        append(&mut log, first, first + 4, 0, 300);
    }
    let expected = versions(1..201, 0, 300);
    expect(&log, &expected);
    block_on(log.close()).expect("closes");
    let (log, recovered) = open(&disk);
    assert_eq!((recovered.first, recovered.last), (1, 200));
    assert_eq!(recovered.warnings, Vec::<String>::new());
    expect(&log, &expected);
}

#[test]
fn entries_of_any_size_down_to_nothing() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    let mut expected = Vec::new();
    let half = SEGMENT_BYTES as usize / 2;
    for (index, bytes) in (1..).zip([0, 1, 400, 431, 432, 433, 511, 512, 513, 4096, half, half]) {
        append(&mut log, index, index + 1, 0, bytes);
        expected.push((index, payload(index, 0, bytes)));
    }
    expect(&log, &expected);
    drop(log);
    let (log, _) = open(&disk);
    expect(&log, &expected);
}

#[test]
fn an_append_replaces_all_later_entries() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for first in [1, 11, 21] {
        append(&mut log, first, first + 10, 0, 700);
    }
    append(&mut log, 11, 14, 1, 700);
    assert_eq!(log.last_index(), 13);
    let mut expected = versions(1..11, 0, 700);
    expected.extend(versions(11..14, 1, 700));
    expect(&log, &expected);
    drop(log);
    let (mut log, recovered) = open(&disk);
    assert_eq!((recovered.first, recovered.last), (1, 13));
    expect(&log, &expected);
    append(&mut log, 14, 20, 1, 700);
    expected.extend(versions(14..20, 1, 700));
    expect(&log, &expected);
    // All of it.
    append(&mut log, 1, 2, 2, 10);
    expect(&log, &versions(1..2, 2, 10));
}

/// The segment of replaced entries must stay until the new entries are durable.
#[test]
fn the_segment_of_replaced_entries_stays_until_they_are_trimmed() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for index in 1..30 {
        append(&mut log, index, index + 1, 0, 700);
    }
    let segments = block_on(log.check()).expect("sound").segments;
    append(&mut log, 3, 4, 1, 700);
    log.trim_prefix(4);
    prepare(&mut log);
    assert_eq!(block_on(log.check()).expect("sound").segments, segments);
    append(&mut log, 4, 31, 1, 100);
    log.trim_prefix(30);
    prepare(&mut log);
    assert!(block_on(log.check()).expect("sound").segments < segments);
    expect(&log, &versions(30..31, 1, 100));
}

#[test]
fn the_last_hard_state_survives_trimming_and_openings() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    set_hard_state(&mut log, b"first");
    set_hard_state(&mut log, b"second");
    for index in 1..100 {
        append(&mut log, index, index + 1, 0, 700);
        log.trim_prefix(index);
        prepare(&mut log);
    }
    // The segment that it was written to is gone.
    let checked = block_on(log.check()).expect("sound");
    assert!(checked.segments <= 2 && checked.first > 70, "{checked:?}");
    assert!(!disk.names().contains(&"0000000000000001.segment".to_owned()));
    drop(log);
    for _ in 0..3 {
        let (log, recovered) = open(&disk);
        assert_eq!(recovered.hard_state.as_deref(), Some(b"second".as_slice()));
        assert_eq!(log.hard_state(), Some(b"second".as_slice()));
        check(&log);
    }
    let (mut log, _) = open(&disk);
    set_hard_state(&mut log, b"");
    check(&log);
    drop(log);
    assert_eq!(open(&disk).1.hard_state.as_deref(), Some(b"".as_slice()));
}

#[test]
fn trimmed_segments_are_used_again() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for index in 1..500 {
        append(&mut log, index, index + 1, 0, 700);
        log.trim_prefix(index.saturating_sub(20));
    }
    prepare(&mut log);
    let expected = versions(log.first_index()..500, 0, 700);
    expect(&log, &expected);
    // Hardly more files than the entries need, and all but the first few are recycled.
    assert!(disk.names().len() <= 6, "{:?}", disk.names());
    let before = disk.operations();
    append(&mut log, 500, 501, 0, 700);
    assert_eq!(disk.operations(), before + 1, "one write is one operation");
    drop(log);
    let (log, recovered) = open(&disk);
    assert!(recovered.first <= 480 && recovered.last == 500);
    check(&log);
}

#[test]
fn as_many_spares_are_kept_as_the_last_trim_freed() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    // Each entry takes a segment.
    let mut spares_after = |entries: u64| {
        let first = log.last_index() + 1;
        for index in first..first + entries {
            append(&mut log, index, index + 1, 0, 9000);
        }
        prepare(&mut log);
        log.trim_prefix(log.last_index());
        prepare(&mut log);
        check(&log);
        disk.names().iter().filter(|name| name.ends_with(".spare")).count()
    };
    assert_eq!([7, 6, 30, 1].map(&mut spares_after), [6, 6, 10, 2]);
}

#[test]
fn trimming_beyond_the_end_jumps_over_a_gap() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for first in [1, 11, 20] {
        append(&mut log, first, first + 10, 0, 700);
    }
    log.trim_prefix(1001);
    assert_eq!((log.first_index(), log.last_index()), (1001, 1000));
    check(&log);
    let (_, recovered) = open(&disk.copy());
    assert_eq!(
        (recovered.first, recovered.last),
        (1, 29),
        "it becomes durable with the next write"
    );
    set_hard_state(&mut log, b"state");
    check(&log);
    let (_, recovered) = open(&disk.copy());
    assert_eq!((recovered.first, recovered.last), (1001, 1000));
    assert_eq!(recovered.hard_state, Some(b"state".to_vec()));
    append(&mut log, 1001, 1010, 1, 700);
    let expected = versions(1001..1010, 1, 700);
    expect(&log, &expected);
    prepare(&mut log);
    drop(log);
    let (mut log, recovered) = open(&disk);
    assert_eq!((recovered.first, recovered.last), (1001, 1009));
    expect(&log, &expected);
    append(&mut log, 1010, 1011, 1, 700);
    check(&log);
}

/// Installing a snapshot of another history drops all old entries, before and after its index.
#[test]
fn a_restart_drops_all_old_entries() {
    for index in [0, 3, 14, 29, 30, 1000] {
        let disk = MemoryDisk::new(BLOCK);
        let (mut log, _) = open(&disk);
        for first in [1, 11, 21] {
            append(&mut log, first, first + 9, 0, 700);
            append(&mut log, first + 9, first + 10, 0, 700);
        }
        let files = disk.names();
        log.restart(index);
        assert_eq!((log.first_index(), log.last_index()), (index + 1, index));
        // Until the restart is durable, a crash brings all old entries back.
        log.trim_prefix(index + 1);
        prepare(&mut log);
        assert!(files.iter().all(|name| disk.names().contains(name)));
        assert_eq!(open(&disk.copy()).1.last, 30);
        if index % 2 == 0 {
            set_hard_state(&mut log, b"state");
            let (copy, recovered) = open(&disk.copy());
            assert_eq!((recovered.first, recovered.last), (index + 1, index));
            check(&copy);
        }
        append(&mut log, index + 1, index + 4, 1, 700);
        let expected = versions(index + 1..index + 4, 1, 700);
        expect(&log, &expected);
        check(&log);
        block_on(log.close()).expect("closes");
        let (mut log, recovered) = open(&disk);
        assert_eq!((recovered.first, recovered.last), (index + 1, index + 3));
        expect(&log, &expected);
        append(&mut log, index + 4, index + 50, 1, 100);
        log.trim_prefix(index + 40);
        check(&log);
    }
}

#[test]
fn a_restart_alone_is_durable_when_the_log_is_closed() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    append(&mut log, 1, 10, 0, 700);
    log.restart(5);
    block_on(log.close()).expect("closes");
    let (log, recovered) = open(&disk);
    assert_eq!((recovered.first, recovered.last), (6, 5));
    check(&log);
}

#[test]
fn a_new_log_may_begin_anywhere() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    log.trim_prefix(5000);
    append(&mut log, 5000, 5003, 0, 10);
    expect(&log, &versions(5000..5003, 0, 10));
    drop(log);
    let (_, recovered) = open(&disk);
    assert_eq!((recovered.first, recovered.last), (5000, 5002));
}

#[test]
fn reads_are_bounded_and_report_missing_entries() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for index in 1..50 {
        append(&mut log, index, index + 1, 0, 700);
    }
    let read = |lo, hi, bytes| log.read(lo, hi, bytes).map(|entries| entries.len());
    assert_eq!(read(1, 50, 0).expect("reads"), 1);
    assert_eq!(read(1, 50, 700).expect("reads"), 1);
    assert_eq!(read(1, 50, 701).expect("reads"), 2);
    assert_eq!(read(1, 50, 7000).expect("reads"), 10);
    assert_eq!(read(1, 50, usize::MAX).expect("reads"), 49);
    assert_eq!(read(10, 12, usize::MAX).expect("reads"), 2);
    assert_eq!(read(10, 10, 100).expect("reads"), 0);
    assert_eq!(read(49, 90, usize::MAX).expect("reads"), 1);
    assert!(matches!(read(50, 51, 1), Err(ReadError::Beyond { index: 50, last: 49 })));
    log.trim_prefix(20);
    let read = |lo| log.read(lo, 50, 1).map(|entries| entries[0].0);
    assert_eq!(read(20).expect("reads"), 20);
    assert!(matches!(read(19), Err(ReadError::Trimmed { index: 19, first: 20 })));
}

#[test]
#[should_panic(expected = "an append at 3 to a log of entries 1..=1")]
fn a_gap_panics() {
    let (mut log, _) = open(&MemoryDisk::new(BLOCK));
    append(&mut log, 1, 2, 0, 1);
    append(&mut log, 3, 4, 0, 1);
}

#[test]
#[should_panic(expected = "an append at 4 to a log of entries 5..=9")]
fn an_append_before_the_first_entry_panics() {
    let (mut log, _) = open(&MemoryDisk::new(BLOCK));
    append(&mut log, 1, 10, 0, 1);
    log.trim_prefix(5);
    append(&mut log, 4, 5, 0, 1);
}

#[test]
fn options_out_of_bounds_are_refused() {
    let sizes = [(512, 1 << 12), (512, (16 << 10) + 1), (4096, 16 << 10), (512, (1 << 30) + 512)];
    for (block, segment_bytes) in sizes {
        let options = LogOptions { segment_bytes, ..options() };
        let Err(OpenError::Unusable(why)) = block_on(Log::open(MemoryDisk::new(block), options))
        else {
            panic!("opened with segments of {segment_bytes} bytes");
        };
        assert!(why.contains("must be a multiple of"), "{why}");
    }
}

/// A log written on a device with small blocks is continued on one with large ones, and back, and
/// with segments of another size.
#[test]
fn blocks_and_segments_may_change_between_openings() {
    let mut disk = MemoryDisk::new(512);
    let mut last = 0;
    for (block, segment_bytes) in
        [(512, 16 << 10), (4096, 64 << 10), (65536, 1 << 20), (512, 32 << 10)]
    {
        let next = MemoryDisk::new(block);
        for name in disk.names() {
            next.put(&name, disk.bytes(&name));
        }
        disk = next;
        let options = LogOptions { segment_bytes, ..options() };
        let (mut log, recovered) = block_on(Log::open(disk.clone(), options)).expect("opens");
        assert_eq!(recovered.last, last);
        for _ in 0..20 {
            append(&mut log, last + 1, last + 2, 0, 700);
            last += 1;
        }
        expect(&log, &versions(1..last + 1, 0, 700));
        log.trim_prefix(1);
    }
}

#[test]
fn the_next_segment_is_filled_in_step_with_the_appends() {
    let disk = MemoryDisk::new(BLOCK);
    let options = LogOptions { segment_bytes: 2 << 20, ..options() };
    let (mut log, _) = block_on(Log::open(disk.clone(), options)).expect("opens");
    let is_filling = || disk.names().iter().any(|name| name.ends_with(".fill"));
    let append_32_kib = |log: &mut Log<MemoryDisk>| {
        let next = log.last_index() + 1;
        append(log, next, next + 1, 0, 32 << 10);
        prepare(log);
    };
    // The first three segments take 3, 3 and 15 of them.
    for _ in 0..3 + 3 + 15 + 16 {
        append_32_kib(&mut log);
    }
    assert!(is_filling(), "a quarter of the segment is used");
    for _ in 0..16 {
        append_32_kib(&mut log);
    }
    assert!(!is_filling(), "half of it is");

    for _ in 0..33 {
        append_32_kib(&mut log);
    }
    assert!(is_filling(), "the next segment has begun");
    let most = log.append_bytes_max() - 4096;
    assert!(!log.has_space(most));
    prepare(&mut log);
    assert!(log.has_space(most), "an append that waits gets the segment at once");

    for _ in 0..66 {
        append_32_kib(&mut log);
    }
    assert!(is_filling());
    block_on(log.close()).expect("closes");
    assert!(!is_filling());
}

#[test]
fn a_start_writes_few_zeros_and_a_large_append_still_gets_a_segment() {
    let disk = MemoryDisk::new(BLOCK);
    let options = LogOptions { segment_bytes: 8 << 20, ..options() };
    let (mut log, _) = block_on(Log::open(disk.clone(), options)).expect("opens");
    let segments = || disk.names().iter().filter(|name| name.ends_with(".segment")).count();
    append(&mut log, 1, 2, 0, 100);
    prepare(&mut log);
    assert_eq!(segments(), 1, "the next one is not filled yet");

    append(&mut log, 2, 3, 0, 300 << 10);
    prepare(&mut log);
    assert!(segments() == 2 && log.has_space(400 << 10));
    assert!(!log.has_space(3 << 20), "the ready segment has 512 KiB");
    let replacement = log.prepare().expect("a larger one is needed");
    assert!(log.has_space(400 << 10), "space that was promised stays");
    log.finish_preparation(block_on(replacement.run())).expect("prepares");
    assert!(segments() == 3 && log.has_space(3 << 20));
    append(&mut log, 3, 4, 0, 3 << 20);
    assert_eq!(segments(), 2);
    check(&log);
}

#[test]
fn a_light_load_writes_at_most_twice_as_many_zeros_as_entries() {
    let disk = MemoryDisk::new(BLOCK);
    let options = LogOptions { segment_bytes: 4 << 20, ..options() };
    let (mut log, _) = block_on(Log::open(disk.clone(), options)).expect("opens");
    let mut sizes = Vec::new();
    for index in 1..20_000 {
        append(&mut log, index, index + 1, 0, 100);
        prepare(&mut log);
        let names = disk.names();
        for name in names.iter().filter(|name| name.ends_with(".segment")).skip(sizes.len()) {
            sizes.push(disk.bytes(name).len() as u64);
            let zeros: u64 = sizes[1..].iter().sum();
            // The first segments get their zeros in one step.
            let zeros_max = 2 * index * u64::from(BLOCK) + sizes[0];
            assert!(zeros <= zeros_max, "{sizes:?} at {index}");
        }
    }
    assert_eq!(sizes.last(), Some(&(4 << 20)), "the segments that can be reused");
}

#[test]
fn segments_shrink_with_the_free_space() {
    for (capacity, next_bytes) in [(24 << 20, 2 << 20), (12 << 20, 1 << 20), (4 << 20, 512 << 10)] {
        let disk = MemoryDisk::new(BLOCK);
        disk.set_capacity(capacity);
        let options = LogOptions { segment_bytes: 8 << 20, ..options() };
        let (mut log, _) = block_on(Log::open(disk.clone(), options)).expect("opens");
        let free_bytes = || block_on(crate::disk::Disk::free_bytes(&disk));
        let before = free_bytes();
        prepare(&mut log);
        assert_eq!(before - free_bytes(), next_bytes);
    }
}

#[test]
fn a_new_segment_leaves_the_space_that_the_owner_needs() {
    let disk = MemoryDisk::new(BLOCK);
    disk.set_capacity(5 << 19);
    let options = LogOptions { segment_bytes: 8 << 20, ..options() };
    let (mut log, _) = block_on(Log::open(disk.clone(), options)).expect("opens");
    let mut prepare_leaving = |bytes| {
        let job = log.prepare().expect("there is no next segment").leaving_free(bytes);
        log.finish_preparation(block_on(job.run()))
    };
    assert!(prepare_leaving(2 << 20).expect_err("1.5 MiB would be left").is_full());
    prepare_leaving(1 << 20).expect("prepares");
}
