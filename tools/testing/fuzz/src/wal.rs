//! Target `wal`: a log whose files were edited before it is opened.
//!
//! Opening must fail, or return the entries up to some write: a damaged end without a sync marker
//! is cut off. With corrected checksums ([`fix_checksums`]) the entries can be different, and there
//! must only be no panic. The offsets are from `wal/FORMAT.md`.

use std::collections::BTreeMap;

use fastrand::Rng;
use futures_lite::future::block_on;
use urd_wal::disk::memory::MemoryDisk;
use urd_wal::{Log, LogOptions, NewEntry, Recovered};

use super::FuzzOutcome;
use super::edits::{EditedFile, Edits, FileTarget};

const BLOCK: u32 = 512;
const SEGMENT_BYTES: u32 = 16 << 10;
const OPTIONS: LogOptions = LogOptions { segment_bytes: SEGMENT_BYTES, salt: 7 };

/// Offsets and kinds from `FORMAT.md`.
const DATA_AT: usize = 4096;
const SEGMENT_CRC_AT: usize = 32;
const SALT_AT: usize = 28;
const FRAME_HEAD_BYTES: usize = 32;
const PREVIOUS_AT: usize = 4;
const LENGTH_AT: usize = 8;
const KIND_AT: usize = 12;
const KIND_WRITE: u8 = 1;
/// Offset of a write's length in its frame.
const WRITE_BYTES_AT: usize = FRAME_HEAD_BYTES + 12;

type Entries = BTreeMap<u64, Vec<u8>>;

/// The files of a log, and its contents after each write.
pub struct LogSample {
    files: Vec<EditedFile>,
    states: Vec<(Option<Vec<u8>>, Entries)>,
}

/// Creates the logs that inputs edit.
pub fn target() -> FileTarget<LogSample> {
    let mut sets = Vec::new();
    for nth in 0..5 {
        let mut writer = Writer::new();
        writer.write(nth);
        sets.push(writer.finish(nth % 2 == 0));
    }
    FileTarget {
        name: "wal",
        about: "edits of a log's files: which log, flags (1: correct checksums), then 12 bytes for each edit",
        sets,
        run,
    }
}

fn run(set: &LogSample, edits: &Edits<'_>) -> FuzzOutcome {
    let mut files = set.files.clone();
    edits.apply(&mut files, |file| frames(&file.bytes));
    if edits.fixes_checksums {
        fix_checksums(&mut files);
    }
    let disk = MemoryDisk::new(BLOCK);
    for EditedFile { name, bytes } in files {
        disk.put(&name, bytes);
    }
    let mut outcome = FuzzOutcome::default();
    match block_on(Log::open(disk.clone(), OPTIONS)) {
        Err(error) => outcome.text(&error),
        Ok((log, recovered)) => {
            check(log, &recovered, set, edits.can_forge(), &mut outcome);
            append_and_reopen(&disk, &recovered, &mut outcome);
        }
    }
    outcome
}

/// Reads the log, and compares it with what was written.
fn check(
    log: Log<MemoryDisk>,
    recovered: &Recovered,
    set: &LogSample,
    is_fixed: bool,
    outcome: &mut FuzzOutcome,
) {
    outcome.add_word("open");
    for warning in &recovered.warnings {
        outcome.text(warning);
    }
    let checked = block_on(log.check());
    let mut found = Entries::new();
    let mut next = recovered.first;
    while next <= recovered.last {
        match log.read(next, recovered.last + 1, 4096) {
            Ok(entries) => {
                next += entries.len() as u64;
                found.extend(entries);
            }
            Err(error) => {
                assert!(is_fixed, "cannot read an entry of the log: {error}");
                return outcome.text(&error);
            }
        }
    }
    outcome.count("entries", found.len());
    if is_fixed {
        return outcome.result("check", &checked);
    }
    checked.expect("an opened log is valid");
    let is_state = |(hard_state, entries): &(Option<Vec<u8>>, Entries)| {
        let last = entries.keys().next_back().copied();
        let is_last = last.is_none_or(|last| last == recovered.last);
        let kept = entries.range(recovered.first..);
        is_last && kept.eq(&found) && (*hard_state == recovered.hard_state)
    };
    assert!(
        set.states.iter().any(is_state),
        "the log has entries {} to {} and hard state {:?}, as after none of its writes",
        recovered.first,
        recovered.last,
        recovered.hard_state,
    );
}

/// Appends an entry. The log must have it when it is opened again.
fn append_and_reopen(disk: &MemoryDisk, recovered: &Recovered, outcome: &mut FuzzOutcome) {
    let (mut log, again) = match block_on(Log::open(disk.clone(), OPTIONS)) {
        Ok(opened) => opened,
        Err(error) => panic!("the log cannot be opened again: {error}"),
    };
    assert_eq!(
        (again.first, again.last, &again.hard_state),
        (recovered.first, recovered.last, &recovered.hard_state),
        "opening again must give the same"
    );
    let Some(index) = recovered.last.checked_add(1) else { return };
    let entry = NewEntry { index, payload: [b"one ", b"more"] };
    match log.append(None, &[entry]) {
        Err(error) => return outcome.text(&error),
        Ok(write) => {
            let completed = block_on(write.done).expect("a disk that works");
            log.finish_write(completed);
        }
    }
    let (_, reopened) =
        block_on(Log::open(disk.clone(), OPTIONS)).expect("the log can be opened again");
    assert_eq!(reopened.last, index, "the log must have the acknowledged entry");
}

/// Returns the offsets of the frames in a segment.
fn frames(bytes: &[u8]) -> Vec<usize> {
    let mut frames = Vec::new();
    let mut at = DATA_AT;
    let mut write_end = at;
    while let (Some(length), Some(&kind)) = (number(bytes, at + LENGTH_AT), bytes.get(at + KIND_AT))
    {
        if kind == 0 || at + FRAME_HEAD_BYTES + length > bytes.len() {
            break;
        }
        frames.push(at);
        if kind == KIND_WRITE {
            write_end = at + number(bytes, at + WRITE_BYTES_AT).unwrap_or(0);
        }
        at += FRAME_HEAD_BYTES + length;
        if at >= write_end {
            at = at.next_multiple_of(BLOCK as usize);
        }
    }
    frames
}

fn number(bytes: &[u8], at: usize) -> Option<usize> {
    let bytes = bytes.get(at..)?.first_chunk::<4>()?;
    usize::try_from(u32::from_le_bytes(*bytes)).ok()
}

/// Corrects the checksums of headers and frames, and the checksum of the previous frame in each
/// frame.
fn fix_checksums(files: &mut [EditedFile]) {
    let mut names: Vec<usize> = (0..files.len()).collect();
    names.sort_by(|a, b| files[*a].name.cmp(&files[*b].name));
    let mut previous: Option<u32> = None;
    for nth in names {
        let EditedFile { name, bytes } = &mut files[nth];
        if !name.ends_with(".segment") || bytes.len() < DATA_AT {
            continue;
        }
        let crc = crc32fast::hash(&bytes[..SEGMENT_CRC_AT]);
        bytes[SEGMENT_CRC_AT..SEGMENT_CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
        let salt = number(bytes, SALT_AT).and_then(|salt| u32::try_from(salt).ok()).unwrap_or(0);
        for at in frames(bytes) {
            let length = number(bytes, at + LENGTH_AT).unwrap_or(0);
            let frame = &mut bytes[at..at + FRAME_HEAD_BYTES + length];
            if let Some(previous) = previous {
                frame[PREVIOUS_AT..PREVIOUS_AT + 4].copy_from_slice(&previous.to_le_bytes());
            }
            let mut hasher = crc32fast::Hasher::new_with_initial(salt);
            hasher.update(&frame[PREVIOUS_AT..]);
            let crc = hasher.finalize();
            frame[..PREVIOUS_AT].copy_from_slice(&crc.to_le_bytes());
            previous = Some(crc);
        }
    }
}

/// Writes a log, and saves its contents after each write.
struct Writer {
    disk: MemoryDisk,
    log: Log<MemoryDisk>,
    state: (Option<Vec<u8>>, Entries),
    states: Vec<(Option<Vec<u8>>, Entries)>,
}

impl Writer {
    fn new() -> Self {
        let disk = MemoryDisk::new(BLOCK);
        let (log, _) = block_on(Log::open(disk.clone(), OPTIONS)).expect("a fresh log");
        let state = (None, Entries::new());
        Self { disk, log, states: vec![state.clone()], state }
    }

    /// Makes one of five sequences of writes.
    fn write(&mut self, nth: usize) {
        match nth {
            0 => (1..6).for_each(|index| self.append(index, 1, 30)),
            // Several segments.
            1 => (1..40).for_each(|index| self.append(index, 1, 700)),
            // Replaced entries.
            2 => {
                (1..12).for_each(|index| self.append(index, 2, 200));
                (5..9).for_each(|index| self.append(index, 1, 90));
                self.append(3, 3, 1500);
            }
            // A trimmed log, and one that starts again at a higher index.
            3 => {
                (1..30).for_each(|index| self.append(index, 1, 600));
                self.log.trim_prefix(20);
                (30..40).for_each(|index| self.append(index, 1, 600));
                self.log.restart(100);
                self.state.1.clear();
                (101..105).for_each(|index| self.append(index, 1, 50));
            }
            // Several starts.
            _ => {
                for opening in 0..4 {
                    let first = 1 + opening * 4;
                    (first..first + 4).for_each(|index| self.append(index, 1, 400));
                    self.log = block_on(Log::open(self.disk.clone(), OPTIONS)).expect("it opens").0;
                }
            }
        }
    }

    fn append(&mut self, first: u64, count: u64, bytes: usize) {
        while let Some(work) = self.log.prepare() {
            self.log.finish_preparation(block_on(work.run())).expect("a disk that works");
        }
        let version = self.states.len();
        let payload = |index: u64| -> Vec<u8> {
            let mut random = Rng::with_seed(index << 16 | version as u64);
            (0..bytes).map(|_| random.u8(..)).collect()
        };
        let payloads: Vec<(u64, Vec<u8>)> =
            (first..first + count).map(|index| (index, payload(index))).collect();
        let hard_state = version.is_multiple_of(3).then(|| version.to_le_bytes().to_vec());
        let entries: Vec<NewEntry<'_>> = payloads
            .iter()
            .map(|(index, payload)| NewEntry {
                index: *index,
                payload: [&payload[..9], &payload[9..]],
            })
            .collect();
        let write = self.log.append(hard_state.as_deref(), &entries).expect("space");
        let completed = block_on(write.done).expect("a disk that works");
        self.log.finish_write(completed);
        self.state.1.split_off(&first);
        self.state.1.extend(payloads);
        self.state.0 = hard_state.or(self.state.0.take());
        self.states.push(self.state.clone());
    }

    fn finish(self, closes: bool) -> LogSample {
        if closes {
            block_on(self.log.close()).expect("a disk that works");
        }
        let names = self.disk.names().into_iter();
        let files = names.map(|name| EditedFile { bytes: self.disk.bytes(&name), name }).collect();
        LogSample { files, states: self.states }
    }
}
