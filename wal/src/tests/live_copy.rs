//! Copies that were made file by file while the log was written.

use futures_lite::future::block_on;

use super::{BLOCK, append, check, open, options};
use crate::disk::memory::MemoryDisk;
use crate::segment::segment_name;
use crate::{KnownEnd, Log, LogPosition, OpenError};

/// A log's directory after entry 3 and after a roll into the next segment, and its end at both
/// times.
struct Moments {
    early: MemoryDisk,
    early_end: LogPosition,
    late: MemoryDisk,
    late_end: LogPosition,
}

fn moments() -> Moments {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for index in 1..4 {
        append(&mut log, index, index + 1, 0, 700);
    }
    let early = disk.copy();
    let early_end = log.durable_end();
    while log.durable_end().segment == early_end.segment {
        let index = log.last_index() + 1;
        append(&mut log, index, index + 1, 0, 700);
    }
    Moments { early, early_end, late: disk.copy(), late_end: log.durable_end() }
}

/// The last index of a copy, which must open again afterwards.
fn last(copy: &MemoryDisk, position: LogPosition, is_of_live_copy: bool) -> Result<u64, OpenError> {
    let known_end = KnownEnd { position, is_of_live_copy };
    let copy = copy.copy();
    let (log, recovered) = block_on(Log::open_reaching(copy.clone(), options(), known_end))?;
    check(&log);
    assert_eq!(open(&copy).1.last, recovered.last);
    Ok(recovered.last)
}

#[test]
fn the_known_end_may_have_been_copied_later() {
    let Moments { early, early_end, late_end, .. } = moments();
    for known in [LogPosition { offset: early_end.offset + BLOCK, ..early_end }, late_end] {
        assert_eq!(last(&early, known, true).unwrap(), 3);
        assert!(matches!(last(&early, known, false), Err(OpenError::LostEnd(_))));
    }
}

#[test]
fn the_next_segment_may_have_been_copied_later() {
    let Moments { early, early_end, late, late_end } = moments();
    let name = segment_name(early_end.segment);
    late.put(&name, early.bytes(&name));
    for known in [early_end, late_end] {
        assert_eq!(last(&late, known, true).unwrap(), 3);
        assert!(matches!(last(&late, known, false), Err(OpenError::Damaged(_))));
    }
}

#[test]
fn a_missing_file_and_a_flipped_bit_are_refused() {
    let Moments { early, early_end, late, late_end } = moments();
    let without = |disk: &MemoryDisk, end: LogPosition| {
        let rest = MemoryDisk::new(BLOCK);
        let kept = disk.names().into_iter().filter(|name| *name != segment_name(end.segment));
        for name in kept {
            rest.put(&name, disk.bytes(&name));
        }
        rest
    };
    assert!(last(&without(&late, late_end), late_end, true).is_err());
    assert!(last(&without(&early, early_end), late_end, true).is_err());
    for disk in [early, late] {
        disk.corrupt(&segment_name(early_end.segment), (early_end.offset - BLOCK) as usize, 1);
        assert!(last(&disk, early_end, true).is_err());
    }
}
