//! Damaged bytes are reported wherever a later sync marker covers them. They are never returned as
//! data, and never cut silently.

use std::io::Write;

use super::*;
use crate::disk::memory::InjectedFault;
use crate::format::{Frame, FrameKind, LogPosition, SegmentHeader, SegmentId, WriteHead};
use crate::{OpenError, salvage};

fn segments(disk: &MemoryDisk) -> Vec<String> {
    disk.names().into_iter().filter(|name| name.ends_with(".segment")).collect()
}

/// Offset and length of each write of a segment, without padding.
fn writes(disk: &MemoryDisk, name: &str) -> Vec<(usize, usize)> {
    let bytes = disk.bytes(name);
    let header = SegmentHeader::decode(&bytes).expect("a header");
    let mut writes = Vec::new();
    let mut at = format::first_write_offset(header.block_bytes) as usize;
    while let Ok(frame) = Frame::decode(&bytes[at.min(bytes.len())..], header.salt) {
        let head = WriteHead::decode(&frame).expect("a head");
        writes.push((at, head.bytes as usize));
        at += format::padded(head.bytes as usize, header.block_bytes);
    }
    writes
}

fn try_open(disk: &MemoryDisk) -> Result<(Log<MemoryDisk>, Recovered), OpenError> {
    block_on(Log::open(disk.clone(), options()))
}

fn damage(disk: &MemoryDisk) -> crate::LogDamage {
    match try_open(disk) {
        Err(OpenError::Damaged(damage)) => damage,
        Err(error) => panic!("{error}"),
        Ok((_, recovered)) => panic!("opened: {recovered:?}"),
    }
}

/// Several segments with a dozen writes each.
fn filled(close: bool) -> MemoryDisk {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    for index in 1..40 {
        append(&mut log, index, index + 1, 0, 700);
    }
    check(&log);
    if close {
        block_on(log.close()).expect("closes");
    }
    disk
}

#[test]
fn any_flipped_bit_before_the_last_write_is_refused() {
    let disk = filled(true);
    let names = segments(&disk);
    let mut tried = 0;
    for (nth, name) in names.iter().enumerate() {
        let mut all = writes(&disk, name);
        if nth + 1 == names.len() {
            // The last segment is prepared but unused; the one before it ends with the closing
            // write.
            assert_eq!(all.len(), 0);
            continue;
        }
        if nth + 2 == names.len() {
            all.pop();
        }
        for (at, bytes) in all {
            for offset in [0, 5, 9, 12, 14, 17, 25, 33, 41, 46, bytes / 2, bytes - 1] {
                let copy = disk.copy();
                copy.corrupt(name, at + offset.min(bytes - 1), 1 << (offset % 8));
                let damage = damage(&copy);
                assert_eq!((&damage.file, damage.offset), (name, at as u64), "{damage}");
                assert!(damage.expected.contains("durable up to"), "{damage}");
                tried += 1;
            }
        }
    }
    assert!(tried > 400, "{tried}");
}

#[test]
fn the_segments_of_an_open_log_are_verified_up_to_their_durable_end() {
    let disk = filled(false);
    let (log, _) = open(&disk);
    let end = log.durable_parts()[0];
    let name = &segments(&disk)[0];
    let verify = |bytes: &[u8]| {
        let mut chunks = bytes.chunks(1000);
        let read = |buffer: &mut Vec<u8>| buffer.write(chunks.next().unwrap_or_default());
        salvage::verify(name, end, read).map_err(|damage| damage.offset as usize)
    };
    let (last, length) = writes(&disk, name).pop().expect("a write");
    let sound = disk.bytes(name);
    assert_eq!(verify(&sound[..end.offset as usize]), Ok(()));
    assert_eq!(verify(&sound[..last]), Err(last), "the file is too short");
    disk.corrupt(name, last + length - 1, 1);
    assert_eq!(verify(&disk.bytes(name)), Err(last));
}

#[test]
fn padding_is_zero_and_not_part_of_the_log() {
    let disk = filled(true);
    let name = &segments(&disk)[0];
    for (at, bytes) in writes(&disk, name) {
        let padding = at + bytes..at + format::padded(bytes, BLOCK);
        assert!(disk.bytes(name)[padding.clone()].iter().all(|byte| *byte == 0));
        if let Some(offset) = padding.into_iter().next_back() {
            let copy = disk.copy();
            copy.corrupt(name, offset, 0x10);
            let (log, recovered) = try_open(&copy).expect("opens");
            assert_eq!(recovered.last, 39);
            check(&log);
        }
    }
}

#[test]
fn closing_writes_a_sync_marker() {
    let disk = filled(true);
    let names = segments(&disk);
    let name = &names[names.len() - 2];
    let all = writes(&disk, name);
    let [.., (at, bytes), (_, closing)] = all[..] else {
        panic!("an entry and the closing write");
    };
    assert_eq!(closing, format::frame_bytes(format::WRITE_HEAD_BYTES));
    disk.corrupt(name, at + bytes - 1, 0x40);
    assert_eq!(damage(&disk).offset, at as u64);
}

/// Damage to the last entries is detected without a close, once the idle log has written its sync
/// marker.
#[test]
fn an_idle_log_writes_a_sync_marker() {
    // The last write is in the middle of a segment, at its end, or at its beginning.
    let mut ends = [0; 3];
    for count in 1..60 {
        let disk = MemoryDisk::new(BLOCK);
        let (mut log, _) = open(&disk);
        assert!(log.sync_marker().is_none(), "the opening has written one");
        for index in 1..=count {
            append(&mut log, index, index + 1, 0, 700);
        }
        let names = segments(&disk);
        let used = |name: &&String| !writes(&disk, name).is_empty();
        let name = names.iter().rfind(used).expect("a segment in use").clone();
        let (at, bytes) = *writes(&disk, &name).last().expect("a write");
        let marker = log.sync_marker().expect("the last write has an entry");
        assert!(log.sync_marker().is_none(), "it is in flight");
        finish(&mut log, marker);
        assert!(log.sync_marker().is_none(), "a marker needs no marker");
        let is_last = *writes(&disk, &name).last().expect("a write") == (at, bytes);
        let is_first = at == format::first_write_offset(BLOCK) as usize;
        let case = match (is_first, is_last) {
            (false, false) => 0,
            (false, true) => 1,
            (true, _) => 2,
        };
        ends[case] += 1;
        for offset in [0, 17, 33, bytes / 2, bytes - 1] {
            let copy = disk.copy();
            copy.corrupt(&name, at + offset, 0x40);
            let damage = damage(&copy);
            assert_eq!((&damage.file, damage.offset), (&name, at as u64), "{damage}");
            assert!(damage.expected.contains("durable up to"), "{damage}");
        }
        // After another entry it needs another marker.
        append(&mut log, count + 1, count + 2, 0, 700);
        assert!(log.sync_marker().is_some());
        drop(log);
        let (log, recovered) = try_open(&disk.copy()).expect("opens");
        assert_eq!((recovered.last, recovered.warnings), (count + 1, Vec::new()));
        check(&log);
    }
    assert!(ends.iter().all(|count| *count > 0), "{ends:?}");
}

/// A sync marker has no entries, so damage to it loses nothing.
#[test]
fn damage_to_a_sync_marker_loses_nothing() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    append(&mut log, 1, 9, 0, 100);
    let names = segments(&disk);
    let before = writes(&disk, &names[0]).len();
    let marker = log.sync_marker().expect("the last write has entries");
    finish(&mut log, marker);
    let (at, bytes) = *writes(&disk, &names[0]).last().expect("a write");
    assert_eq!(writes(&disk, &names[0]).len(), before + 1);
    for offset in 0..bytes {
        let copy = disk.copy();
        copy.corrupt(&names[0], at + offset, 0x40);
        let (log, recovered) = try_open(&copy).expect("opens");
        assert_eq!((recovered.first, recovered.last), (1, 8));
        check(&log);
    }
}

/// On a full disk, the remaining space is kept for hard states.
#[test]
fn a_log_without_space_writes_no_sync_marker() {
    let disk = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&disk);
    let payload = [0; 700];
    for index in 1.. {
        let entry = NewEntry { index, payload: [&payload, &[]] };
        match log.append(None, &[entry]) {
            Ok(write) => finish(&mut log, write),
            Err(error) => {
                assert_eq!(error, crate::AppendError::NotReady);
                break;
            }
        }
    }
    // The rest may be too small for an entry, but large enough for a marker.
    let mut markers = 0;
    while let Some(marker) = log.sync_marker() {
        finish(&mut log, marker);
        markers += 1;
    }
    assert!(markers <= 1);
    let write = log.append(Some(b"a vote"), &[]).expect("space is kept");
    finish(&mut log, write);
    check(&log);
}

/// The files of two members were mixed up.
#[test]
fn a_segment_of_another_log_is_refused() {
    let disk = filled(false);
    let other = MemoryDisk::new(BLOCK);
    let (mut log, _) = open(&other);
    for index in 1..40 {
        append(&mut log, index, index + 1, 1, 700);
    }
    for name in &segments(&disk)[..4] {
        assert_eq!(writes(&disk, name), writes(&other, name));
        let copy = disk.copy();
        copy.put(name, other.bytes(name));
        damage(&copy);
    }
}

/// See "What stays undetected" in FORMAT.md.
#[test]
fn a_flipped_bit_in_the_last_write_is_taken_for_a_torn_tail() {
    let disk = filled(false);
    let names = segments(&disk);
    let name = &names[names.len() - 2];
    let (at, bytes) = *writes(&disk, name).last().expect("a write");
    disk.corrupt(name, at + bytes - 1, 0x40);
    let (log, recovered) = try_open(&disk).expect("opens");
    assert_eq!((recovered.first, recovered.last), (1, 38));
    let warning = recovered.warnings.first().expect("a warning");
    assert!(warning.contains(name) && warning.contains(&at.to_string()), "{warning}");
    check(&log);
    // The opening has written a sync marker, so the warning does not come back.
    let (_, recovered) = try_open(&disk).expect("opens");
    assert_eq!((recovered.last, recovered.warnings), (38, Vec::new()));
}

#[test]
fn a_write_reported_durable_and_dropped_is_refused() {
    for fault in [InjectedFault::Drop, InjectedFault::Misdirect(4096)] {
        let disk = MemoryDisk::new(BLOCK);
        let (mut log, _) = open(&disk);
        prepare(&mut log);
        append(&mut log, 1, 2, 0, 100);
        disk.fail_at(disk.operations(), fault);
        append(&mut log, 2, 3, 0, 100);
        let end = log.check();
        assert!(block_on(end).is_err(), "the full check sees it at once");
        append(&mut log, 3, 4, 0, 100);
        append(&mut log, 4, 5, 0, 100);
        let damage = damage(&disk);
        assert_eq!(damage.offset, 4096 + 3 * 512 - 512, "{damage}");
    }
}

#[test]
fn a_segment_missing_in_the_middle_is_refused() {
    let disk = filled(false);
    let names = segments(&disk);
    assert!(names.len() > 4);
    for missing in 1..names.len() - 2 {
        let copy = disk.copy();
        copy.take(&names[missing]);
        let damage = damage(&copy);
        assert_eq!(damage.file, names[missing - 1]);
        assert!(damage.found.contains("follows checksum"), "{damage}");
    }
}

/// Only the owner of the snapshot knows whether the front was trimmed or lost.
#[test]
fn a_segment_missing_at_the_front_raises_the_first_index() {
    let disk = filled(false);
    disk.take(&segments(&disk)[0]);
    let (log, recovered) = try_open(&disk).expect("opens");
    assert!(recovered.first > 1);
    assert_eq!(recovered.last, 39);
    check(&log);
}

#[test]
fn a_segment_put_back_is_refused() {
    let disk = filled(false);
    let names = segments(&disk);
    // A copy of a segment under another name.
    let copy = disk.copy();
    let other = "00000000000000ff.segment";
    copy.put(other, disk.bytes(&names[1]));
    let found = damage(&copy);
    assert_eq!((found.file.as_str(), found.offset), (other, 16));
    assert!(found.expected.contains("file's name"), "{found}");
    // Two segments that continue the same one: the older was cut off, and restored later.
    let header = SegmentHeader::decode(&disk.bytes(&names[2])).expect("a header");
    let twin = SegmentHeader { id: SegmentId(0xfe), ..header };
    let copy = disk.copy();
    copy.put("00000000000000fe.segment", rewritten(&disk.bytes(&names[2]), twin));
    let found = damage(&copy);
    assert!(found.found.contains("00000000000000fe"), "{found}");
}

/// Encodes the writes in `bytes` again, for the segment of `header`.
fn rewritten(bytes: &[u8], header: SegmentHeader) -> Vec<u8> {
    let old = SegmentHeader::decode(bytes).expect("a header");
    let mut new = vec![0; bytes.len()];
    new[..format::SEGMENT_HEADER_BYTES].copy_from_slice(&header.encode());
    let mut at = format::first_write_offset(old.block_bytes) as usize;
    let mut previous = None;
    while let Ok(head) = Frame::decode(&bytes[at..], old.salt) {
        let length = WriteHead::decode(&head).expect("a head").bytes as usize;
        let stamp = format::WriteStamp { segment: header.id, salt: header.salt };
        let previous_crc = previous.unwrap_or(head.previous_crc);
        let mut encoder = format::Encoder::new(&mut new[at..at + length], stamp, previous_crc);
        let mut inner = at;
        while inner < at + length {
            let frame = Frame::decode(&bytes[inner..], old.salt).expect("a frame");
            let mut payload = frame.payload.to_vec();
            if frame.kind == FrameKind::Write {
                // Sync markers for the old segment become markers for the new one.
                let mut head = WriteHead::decode(&frame).expect("a head");
                if head.durable_end.segment == old.id {
                    head.durable_end.segment = header.id;
                }
                payload = head.encode().to_vec();
            }
            encoder.push_frame(frame.kind, frame.index, [&payload, &[]]);
            inner += frame.bytes();
        }
        previous = Some(encoder.finish());
        at += format::padded(length, old.block_bytes);
    }
    new
}

#[test]
fn a_header_is_refused_by_magic_then_version_then_checksum() {
    let disk = filled(false);
    let name = &segments(&disk)[1];
    let header = SegmentHeader::decode(&disk.bytes(name)).expect("a header");
    let with = |change: &dyn Fn(&mut Vec<u8>)| {
        let copy = disk.copy();
        let mut bytes = disk.bytes(name);
        change(&mut bytes);
        copy.put(name, bytes);
        try_open(&copy).err().expect("refused").to_string()
    };
    // A later version may have another layout after the version, so its checksum may differ, too.
    let magic = with(&|bytes| bytes[0..40].fill(b'x'));
    assert!(magic.contains("offset 0: found \"xxxxxxxx\"; expected \"urd-wal\\n\""), "{magic}");
    let version = with(&|bytes| {
        bytes[8] = 9;
        bytes[17] = 9;
    });
    assert!(
        version.contains("log format 9") && version.contains(urd_base::version::NEWER),
        "{version}"
    );
    let flipped = with(&|bytes| bytes[8] = 9);
    assert!(flipped.contains("offset 32: found checksum"), "{flipped}");
    let no_version = with(&|bytes| bytes[8] = 0);
    assert!(no_version.contains("offset 32: found checksum"), "{no_version}");
    let checksum = with(&|bytes| bytes[17] ^= 1);
    assert!(checksum.contains("offset 32: found checksum"), "{checksum}");
    let encode = |header: SegmentHeader| {
        with(&|bytes| bytes[..format::SEGMENT_HEADER_BYTES].copy_from_slice(&header.encode()))
    };
    let block = encode(SegmentHeader { block_bytes: 768, ..header });
    assert!(block.contains("offset 12: found blocks of 768 bytes"), "{block}");
    let bytes = encode(SegmentHeader { bytes: 4096, ..header });
    assert!(bytes.contains("offset 24: found a segment of 4096 bytes"), "{bytes}");
    let id = encode(SegmentHeader { id: SegmentId(77), ..header });
    assert!(id.contains("found segment id 000000000000004d"), "{id}");
    let longer = with(&|bytes| bytes.truncate(SEGMENT_BYTES as usize - 512));
    assert!(longer.contains("found a file of 15872 bytes; expected 16384"), "{longer}");
    let short = with(&|bytes| bytes.truncate(20));
    assert!(short.contains("found 20 bytes; expected a header of 36"), "{short}");
}

#[test]
fn unknown_files_stay_and_unused_ones_are_removed() {
    let disk = filled(false);
    disk.put("notes.txt", b"keep me".to_vec());
    disk.put("0000000000000001.segment~", b"and me".to_vec());
    disk.put("000000000000004e.fill", vec![0; 100]);
    disk.put("000000000000004f.spare", vec![1; 100]);
    let (log, recovered) = try_open(&disk).expect("opens");
    assert_eq!(recovered.warnings.len(), 2, "{:?}", recovered.warnings);
    assert!(recovered.warnings[1].contains("notes.txt: ignored because it is not a log file"));
    assert_eq!(disk.bytes("notes.txt"), b"keep me");
    let names = disk.names();
    assert!(!names.iter().any(|name| name.ends_with(".fill") || name.ends_with(".spare")));
    // An id that a file may contain is not used again, even if the file is gone.
    assert!(segments(&disk).last().is_some_and(|name| name.as_str() > "000000000000004f"));
    check(&log);
}

/// Ids are bounded, so that adding to them cannot overflow.
#[test]
fn an_id_out_of_range_is_refused() {
    for name in ["fffffffffffffffe.spare", "ffffffffffffffff.spare", "4000000000000001.spare"] {
        let disk = filled(false);
        disk.put(name, vec![1; 100]);
        let Err(error) = try_open(&disk) else { panic!("{name}") };
        assert!(error.to_string().contains("id out of range"), "{error}");
    }
}

/// A value that looks like a write of the log at each of its blocks.
fn forged(segment: SegmentId, salt: u32) -> Vec<u8> {
    let durable = LogPosition { segment: SegmentId(u64::MAX), offset: u32::MAX };
    let mut value = vec![0; 5 * BLOCK as usize];
    for block in value.chunks_mut(BLOCK as usize) {
        let head = WriteHead { durable_end: durable, bytes: 48 };
        let mut encoder = format::Encoder::new(block, format::WriteStamp { segment, salt }, 0);
        encoder.push_frame(FrameKind::Write, 0, [&head.encode(), &[]]);
    }
    value
}

#[test]
fn every_segment_has_another_salt() {
    let mut salts = Vec::new();
    for salt in 0..20 {
        let disk = MemoryDisk::new(BLOCK);
        let opened = block_on(Log::open(disk.clone(), LogOptions { salt, ..options() }));
        let (mut log, _) = opened.expect("opens");
        prepare(&mut log);
        for name in segments(&disk) {
            salts.push(SegmentHeader::decode(&disk.bytes(&name)).expect("a header").salt);
        }
    }
    assert_eq!(salts.len(), 40);
    salts.sort_unstable();
    salts.dedup();
    assert_eq!(salts.len(), 40);
}

/// No value that a client stores may keep a member from starting. The salt ensures this: with the
/// right salt, the forgery would work.
#[test]
fn a_client_cannot_forge_sync_markers() {
    let open_with = |guess: &dyn Fn(u32) -> u32| {
        let disk = MemoryDisk::new(BLOCK);
        let (mut log, _) = open(&disk);
        append(&mut log, 1, 2, 0, 10);
        let name = segments(&disk)[0].clone();
        let salt = SegmentHeader::decode(&disk.bytes(&name)).expect("a header").salt;
        let value = forged(SegmentId(1), guess(salt));
        // Aligns the forged heads with blocks.
        let before = BLOCK as usize - 48 - 32;
        let write = log.append(None, &[NewEntry { index: 2, payload: [&vec![0; before], &value] }]);
        finish(&mut log, write.expect("appends"));
        let (at, _) = writes(&disk, &name)[2];
        // The write is torn: its first sector is missing.
        let mut bytes = disk.bytes(&name);
        bytes[at..at + BLOCK as usize].fill(0);
        disk.put(&name, bytes);
        try_open(&disk).map(|(_, recovered)| recovered.last)
    };
    assert_eq!(open_with(&|salt| salt ^ 1).expect("opens"), 1);
    assert!(open_with(&|salt| salt).is_err());
}

#[test]
fn a_damaged_entry_is_refused_when_it_is_read() {
    let disk = filled(false);
    let (log, _) = try_open(&disk).expect("opens");
    let name = &segments(&disk)[0];
    let (at, _) = writes(&disk, name)[3];
    disk.corrupt(name, at + 48 + 32 + 5, 4);
    let error = log.read(3, 4, 10).expect_err("refused");
    let expected = format!("{name}: damaged at offset {}", at + 48);
    assert!(error.to_string().starts_with(&expected), "{error}");
    assert!(log.read(4, 9, 10_000).is_ok());
    assert!(block_on(log.check()).is_err());
}
