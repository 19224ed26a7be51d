//! Reading a closed log offline gives the same as the next opening, and changes nothing.

use super::*;
use crate::{Offline, OpenError, ReadError};

fn files(disk: &MemoryDisk) -> Vec<(String, Vec<u8>)> {
    disk.names().into_iter().map(|name| (name.clone(), disk.bytes(&name))).collect()
}

/// Writes entries 10..60 in several segments, and a hard state.
fn filled(disk: &MemoryDisk) -> Log<MemoryDisk> {
    let (mut log, _) = open(disk);
    for index in 1..60 {
        append(&mut log, index, index + 1, 0, 700);
    }
    let write = log.append(Some(b"state"), &[]).expect("appends");
    finish(&mut log, write);
    log.trim_prefix(10);
    prepare(&mut log);
    check(&log);
    log
}

#[test]
fn reading_offline_equals_the_next_opening() {
    let disk = MemoryDisk::new(BLOCK);
    let written = read_all(&filled(&disk));
    let before = files(&disk);
    let offline = block_on(Offline::open(disk.clone())).expect("opens");
    assert_eq!(files(&disk), before, "nothing is changed");
    let entries = offline.entries();
    let read = entries.read(entries.first(), entries.last() + 1, usize::MAX).expect("reads");
    let checked = offline.summary();
    assert!(checked.segments > 1 && offline.bytes() > u64::from(SEGMENT_BYTES));
    assert_eq!((checked.first, checked.last), (entries.first(), 59));

    let (log, recovered) = open(&disk);
    assert_eq!(offline.hard_state(), recovered.hard_state.as_deref());
    assert_eq!(offline.warnings(), &recovered.warnings[..]);
    assert_eq!((entries.first(), entries.last()), (recovered.first, recovered.last));
    assert_eq!(read, read_all(&log));
    assert_eq!(read[read.len() - written.len()..], written[..]);
    check(&log);
}

#[test]
fn reads_of_missing_entries_fail() {
    let disk = MemoryDisk::new(BLOCK);
    drop(filled(&disk));
    let offline = block_on(Offline::open(disk)).expect("opens");
    let entries = offline.entries();
    let first = entries.first();
    let last = entries.last();
    let trimmed = entries.read(first - 1, last, 1);
    assert!(matches!(trimmed, Err(ReadError::Trimmed { index, .. }) if index == first - 1));
    let beyond = entries.read(last + 1, last + 2, 1);
    assert!(matches!(beyond, Err(ReadError::Beyond { index, .. }) if index == last + 1));
}

#[test]
fn damage_is_reported_and_not_changed() {
    let disk = MemoryDisk::new(BLOCK);
    drop(filled(&disk));
    let name = disk.names().into_iter().find(|name| name.ends_with(".segment")).expect("a segment");
    let offset = format::first_write_offset(BLOCK) as usize;
    disk.corrupt(&name, offset + 20, 1);
    let before = files(&disk);
    match block_on(Offline::open(disk.clone())) {
        Err(OpenError::Damaged(damage)) => assert_eq!(damage.file, name),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("damage was not detected"),
    }
    assert_eq!(files(&disk), before);
}

#[test]
fn an_older_copy_does_not_reach_the_known_end() {
    let disk = MemoryDisk::new(BLOCK);
    let mut log = filled(&disk);
    let older = disk.after_kill(0);
    let reached = log.durable_end();
    append(&mut log, 60, 61, 0, 700);
    let known = log.durable_end();

    let offline = block_on(Offline::open(older.clone())).expect("it looks sound");
    assert_eq!(offline.check_end(reached), Ok(()));
    let lost = offline.check_end(known).expect_err("entry 60 is missing");
    assert_eq!((lost.found, lost.last), (reached, 59));
    let before = files(&older);
    let opened = block_on(Log::open_reaching(older.clone(), options(), known));
    assert!(matches!(opened, Err(OpenError::LostEnd(error)) if error == lost));
    assert_eq!(files(&older), before, "the next attempt must fail, too");
}
