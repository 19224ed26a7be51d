//! The decision table of recovery covers every case once, is the documented one, and each of its
//! rows is reached by a real run where possible.

use super::*;
use crate::HARD_STATE_BYTES_MAX;
use crate::OpenError;
use crate::disk::memory::InjectedFault;
use crate::format::{
    Encoder, FrameKind, LogPosition, SegmentHeader, SegmentId, StartFrame, WriteHead, WriteStamp,
};
use crate::recover::{
    self, DECISION_TABLE, LaterWrites, NextSegmentLink, RecoveryVerdict, TailFindings,
};
use crate::scan::TrailingBytes;

/// Up to the end of the segment.
const WRITE_BYTES: usize = SEGMENT_BYTES as usize - END;
const PLACES: [TrailingBytes; 4] = [
    TrailingBytes::Blank,
    TrailingBytes::Leftover,
    TrailingBytes::Torn,
    TrailingBytes::Contradiction,
];
const NEXTS: [NextSegmentLink; 4] = [
    NextSegmentLink::Absent,
    NextSegmentLink::FirstWriteLost,
    NextSegmentLink::Follows,
    NextSegmentLink::Astray,
];
const LATERS: [LaterWrites; 3] =
    [LaterWrites::Nothing, LaterWrites::NoProofOfLoss, LaterWrites::ProofOfLoss];

#[test]
fn every_case_has_exactly_one_row() {
    for place in PLACES {
        for next in NEXTS {
            for later in LATERS {
                let case = TailFindings { trailing: place, next_link: next, later_writes: later };
                let rows: Vec<_> = DECISION_TABLE.iter().filter(|row| row.covers(case)).collect();
                assert_eq!(rows.len(), 1, "{case:?}");
                assert_eq!(rows[0].why, case.recovery_rule().why);
            }
        }
    }
}

/// Nothing before a later sync marker is ever cut.
#[test]
fn no_verdict_cuts_before_a_later_marker() {
    for row in DECISION_TABLE {
        let loses = matches!(row.verdict, RecoveryVerdict::End | RecoveryVerdict::Cut);
        assert!(!loses || !row.later_writes.contains(&LaterWrites::ProofOfLoss), "{}", row.why);
        let silent = row.verdict == RecoveryVerdict::End;
        assert!(!silent || row.later_writes == [LaterWrites::Nothing], "{}", row.why);
        let continues = row.verdict == RecoveryVerdict::Continue;
        assert!(!continues || row.next_link == [NextSegmentLink::Follows], "{}", row.why);
    }
}

/// Turns `ProofOfLoss` into `proof of loss`.
fn in_words(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push(' ');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

fn words<T: std::fmt::Debug>(set: &[T], all: usize) -> String {
    if set.len() == all {
        return "any".to_owned();
    }
    let words: Vec<_> = set.iter().map(|value| in_words(&format!("{value:?}"))).collect();
    words.join(", ")
}

#[test]
fn the_table_is_the_one_in_format_md() {
    let mut table =
        "| at the place | next segment | later writes | verdict | why |\n|---|---|---|---|---|\n"
            .to_owned();
    for row in DECISION_TABLE {
        table += &format!(
            "| {} | {} | {} | **{}** | {} |\n",
            words(row.trailing, PLACES.len()),
            words(row.next_link, NEXTS.len()),
            words(row.later_writes, LATERS.len()),
            format!("{:?}", row.verdict).to_lowercase(),
            row.why,
        );
    }
    documented(&table);
}

/// The content of a disk, and the expected decision.
struct Scenario {
    name: &'static str,
    disk: MemoryDisk,
    case: (TrailingBytes, NextSegmentLink, LaterWrites),
    verdict: RecoveryVerdict,
    /// The last entry after the opening, if it succeeds.
    last: u64,
}

/// A log of a few entries that fills most of its first segment, with a second one ready.
fn begun() -> (MemoryDisk, Log<MemoryDisk>) {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for index in 1..=5 {
        append(&mut log, index, index + 1, 0, 1500);
    }
    prepare(&mut log);
    (disk, log)
}

/// Writes one entry each. All are encoded before the first is made, so that no sync marker covers
/// another of them. Those in `lost` never reach the disk.
fn in_flight(log: &mut Log<MemoryDisk>, disk: &MemoryDisk, bytes: &[usize], lost: &[usize]) {
    let mut writes = Vec::new();
    for bytes in bytes {
        let index = log.last_index() + 1;
        let payload = payload(index, 0, *bytes);
        let write = log.append(None, &[NewEntry { index, payload: [&payload, &[]] }]);
        writes.push(write.expect("accepted").done);
    }
    for (nth, write) in writes.into_iter().enumerate() {
        if lost.contains(&nth) {
            disk.fail_at(disk.operations(), InjectedFault::Drop);
        }
        let _unacknowledged = block_on(write).expect("writes");
    }
}

const FIRST: &str = "0000000000000001.segment";
const SECOND: &str = "0000000000000002.segment";
/// Where the first segment of [`begun`] ends: its first write and five of four blocks.
const END: usize = 4096 + 512 + 5 * 2048;

fn scenarios() -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    let mut add = |name, disk: &MemoryDisk, case, verdict, last| {
        scenarios.push(Scenario { name, disk: disk.copy(), case, verdict, last });
    };
    let place = TrailingBytes::Blank;
    let next = NextSegmentLink::Absent;
    let later = LaterWrites::Nothing;

    let (disk, _log) = begun();
    add("a process that died at rest", &disk, (place, next, later), RecoveryVerdict::End, 5);
    let empty = MemoryDisk::new(BLOCK);
    add("an empty directory", &empty, (place, next, later), RecoveryVerdict::End, 0);

    let (disk, mut log) = begun();
    log.trim_prefix(5);
    for index in 6..40 {
        append(&mut log, index, index + 1, 0, 1500);
        log.trim_prefix(index);
    }
    let case = (TrailingBytes::Leftover, next, later);
    add("the same in a recycled segment", &disk, case, RecoveryVerdict::End, 39);

    let (disk, mut log) = begun();
    in_flight(&mut log, &disk, &[300, 300], &[0]);
    let case = (place, next, LaterWrites::NoProofOfLoss);
    add("the first of two in flight was lost", &disk, case, RecoveryVerdict::Cut, 5);

    let (disk, mut log) = begun();
    in_flight(&mut log, &disk, &[900, 100], &[]);
    let mut bytes = disk.bytes(FIRST);
    bytes[END + 512..END + 1024].fill(0);
    disk.put(FIRST, bytes.clone());
    let case = (TrailingBytes::Torn, next, LaterWrites::NoProofOfLoss);
    add("the first of two in flight was torn", &disk, case, RecoveryVerdict::Cut, 5);
    bytes[END..END + 512].copy_from_slice(&[0; 512]);
    bytes[END + 16] = 1;
    disk.put(FIRST, bytes);
    add("and its head is not a head", &disk, case, RecoveryVerdict::Cut, 5);

    let (disk, mut log) = begun();
    in_flight(&mut log, &disk, &[900], &[]);
    let mut bytes = disk.bytes(FIRST);
    bytes[END + 40] ^= 1;
    disk.put(FIRST, bytes);
    let case = (TrailingBytes::Torn, next, later);
    add("a single write in flight was torn", &disk, case, RecoveryVerdict::Cut, 5);

    let (disk, mut log) = begun();
    in_flight(&mut log, &disk, &[300, 4000], &[0]);
    let case = (place, NextSegmentLink::Astray, LaterWrites::NoProofOfLoss);
    add(
        "the last of a segment was lost, not the first of the next",
        &disk,
        case,
        RecoveryVerdict::Cut,
        5,
    );

    let (disk, mut log) = begun();
    in_flight(&mut log, &disk, &[4000, 300], &[0]);
    let case = (place, NextSegmentLink::FirstWriteLost, LaterWrites::NoProofOfLoss);
    add("the first of a segment was lost, not the second", &disk, case, RecoveryVerdict::Cut, 5);

    let (disk, mut log) = begun();
    append(&mut log, 6, 7, 0, 4000);
    append(&mut log, 7, 8, 0, 4000);
    let case = (place, next, later);
    add("a segment that follows", &disk, case, RecoveryVerdict::End, 7);
    let copy = disk.copy();
    copy.take(FIRST);
    add("and the first one was trimmed", &copy, case, RecoveryVerdict::End, 7);
    let copy = disk.copy();
    copy.corrupt(FIRST, END - 2000, 1);
    let case = (TrailingBytes::Torn, NextSegmentLink::Astray, LaterWrites::ProofOfLoss);
    add("a bit flipped in an earlier segment", &copy, case, RecoveryVerdict::Damaged, 0);
    let copy = disk.copy();
    copy.corrupt(SECOND, 4096 + 60, 1);
    let case = (place, NextSegmentLink::FirstWriteLost, LaterWrites::ProofOfLoss);
    add(
        "a bit flipped in the first write of a later segment",
        &copy,
        case,
        RecoveryVerdict::Damaged,
        0,
    );
    scenarios
}

#[test]
fn each_scenario_reaches_its_row() {
    for Scenario { name, disk, case: (place, next, later), verdict, last } in scenarios() {
        let scan = block_on(recover::scan(&disk)).expect("reads");
        let (case, _) = recover::findings_at_end(&scan);
        assert_eq!(
            case,
            TailFindings { trailing: place, next_link: next, later_writes: later },
            "{name}"
        );
        assert_eq!(case.recovery_rule().verdict, verdict, "{name}");
        match (verdict, block_on(Log::open(disk.clone(), options()))) {
            (RecoveryVerdict::End | RecoveryVerdict::Cut, Ok((mut log, recovered))) => {
                assert_eq!(recovered.last, last, "{name}");
                let warned = !recovered.warnings.is_empty();
                assert_eq!(
                    warned,
                    verdict == RecoveryVerdict::Cut,
                    "{name}: {:?}",
                    recovered.warnings
                );
                // The lost entries are appended again, with the same bytes.
                for index in last + 1..last + 4 {
                    append(&mut log, index, index + 1, 0, 300);
                }
                check(&log);
            }
            (RecoveryVerdict::Damaged, Err(OpenError::Damaged(_))) => {}
            (_, Err(error)) => panic!("{name}: {error}"),
            (_, Ok((_, recovered))) => panic!("{name}: opened {recovered:?}"),
        }
    }
}

/// No run reaches this row: a sound write with impossible contents.
#[test]
fn contradictions_are_refused() {
    type Frames = Vec<(FrameKind, u64, Vec<u8>)>;
    let salt = |disk: &MemoryDisk| SegmentHeader::decode(&disk.bytes(FIRST)).expect("header").salt;
    let chain = |disk: &MemoryDisk| {
        let scan = block_on(recover::scan(disk)).expect("reads");
        scan.log_segments.last().expect("a segment").last_crc()
    };
    let refused_after = |last: u64, frames: Frames, durable: u32, previous: u32, expected: &str| {
        let (disk, _log) = begun();
        let segment = SegmentId(1);
        let length = frames.iter().map(|(_, _, payload)| format::frame_bytes(payload.len()));
        let head = WriteHead {
            durable_end: LogPosition { segment, offset: durable },
            bytes: length.sum::<usize>() as u32 + 48,
        };
        let mut write = vec![0; WRITE_BYTES];
        let stamp = WriteStamp { segment, salt: salt(&disk) };
        let mut encoder = Encoder::new(&mut write, stamp, chain(&disk) ^ previous);
        encoder.push_frame(FrameKind::Write, last, [&head.encode(), &[]]);
        for (kind, index, payload) in frames {
            encoder.push_frame(kind, index, [&payload, &[]]);
        }
        encoder.finish();
        let mut bytes = disk.bytes(FIRST);
        bytes[END..END + WRITE_BYTES].copy_from_slice(&write);
        disk.put(FIRST, bytes);
        let scan = block_on(recover::scan(&disk)).expect("reads");
        let (case, _) = recover::findings_at_end(&scan);
        assert_eq!(case.recovery_rule().verdict, RecoveryVerdict::Contradiction, "{expected}");
        match block_on(Log::open(disk, options())) {
            Err(OpenError::Damaged(damage)) => {
                assert_eq!((damage.file.as_str(), damage.offset), (FIRST, END as u64));
                assert!(damage.found.contains(expected), "{damage}");
            }
            Err(error) => panic!("{expected}: {error}"),
            Ok((_, recovered)) => panic!("{expected}: opened {recovered:?}"),
        }
    };
    let end = END as u32;
    refused_after(4, vec![], end, 0, "index 4 after index 5");
    let refused = |frames, durable, previous, expected| {
        refused_after(5, frames, durable, previous, expected);
    };
    let start = StartFrame { previous_end: LogPosition::default() }.encode().to_vec();
    refused(vec![(FrameKind::Entry, 7, vec![1])], end, 0, "index 7 after index 5");
    refused(vec![(FrameKind::Entry, 0, vec![1])], end, 0, "index 0 after index 5");
    let frames = vec![(FrameKind::Entry, 6, vec![1]), (FrameKind::Entry, 8, vec![1])];
    refused(frames, end, 0, "index 8 after index 6");
    refused(vec![(FrameKind::Start, 5, start)], end, 0, "a second start frame");
    refused(vec![(FrameKind::Write, 5, vec![0; 16])], end, 0, "a head inside a write");
    for beyond in [u64::MAX, (1 << 62) + 1] {
        refused_after(beyond, vec![], end, 0, "an index out of range");
        for kind in [FrameKind::Entry, FrameKind::Restart] {
            refused(vec![(kind, beyond, vec![1])], end, 0, "an index out of range");
        }
    }
    let long = vec![0; HARD_STATE_BYTES_MAX + 1];
    refused(vec![(FrameKind::HardState, 5, long)], end, 0, "a hard state that is too long");
    refused(vec![], end + 512, 0, "sync marker is after it");
    refused(vec![], end, 1, "a frame that follows checksum");
}
