//! Target `checkpoint`: the tree of an earlier release that was edited before it is converted.
//!
//! The conversion must fail, or give the store that was written. Without a valid meta page the tree
//! is empty. With corrected checksums the pages can have other contents, and there must only be no
//! panic. The offsets are from `src/upgrade/FORMAT.md`.

use futures_lite::future::block_on;
use urd_base::ids::Index;
use urd_engine::Engine;
use urd_store::Store;
use urd_upgrade::read_store;
use urd_wal::disk::memory::MemoryDisk;

use super::edits::{EditedFile, Edits, FileTarget};
use super::{FuzzOutcome, samples};

const BLOCK: u32 = 4096;
const NAME: &str = "checkpoint";

/// Sizes and offsets from `FORMAT.md`.
pub(super) const PAGE_BYTES: usize = 4096;
const CRC_AT: usize = PAGE_BYTES - 4;
const META_PAGES: usize = 2;
const HEADER_BYTES: usize = 26;
const SLOT_BYTES: usize = 6;
const KIND_RUN: u8 = 3;
const RUN_HEAD_BYTES: usize = 16;
const TRAILER_BYTES: usize = 16;

pub struct CheckpointSample {
    file: EditedFile,
    /// The digests that are valid: of an empty store, and of each checkpoint in the file.
    states: Vec<(Index, u32)>,
}

/// Creates the files that inputs edit.
pub fn target() -> FileTarget<CheckpointSample> {
    FileTarget {
        name: "checkpoint",
        about: "edits of a checkpoint file: which file, flags (1: correct checksums), then 12 bytes for each edit",
        sets: vec![
            sample(include_bytes!("../../../../src/upgrade/samples/first-release.tree"), 2),
            sample(include_bytes!("../../../../src/upgrade/samples/long-keys.tree"), 1),
        ],
        run,
    }
}

fn run(set: &CheckpointSample, edits: &Edits<'_>) -> FuzzOutcome {
    let mut files = vec![set.file.clone()];
    edits.apply(&mut files, |file| places(&file.bytes, 0));
    let disk = MemoryDisk::new(BLOCK);
    for mut file in files {
        if edits.fixes_checksums {
            fix_checksums(&mut file.bytes);
        }
        disk.put(&file.name, file.bytes);
    }
    let mut outcome = FuzzOutcome::default();
    let mut warnings = Vec::new();
    let states = (!edits.can_forge()).then_some(&set.states[..]);
    match block_on(read_store(&disk, &mut warnings)) {
        Err(error) => outcome.text(&error),
        Ok(engine) => check(engine, states, &mut outcome),
    }
    for warning in &warnings {
        outcome.text(warning);
    }
    outcome
}

/// Reads all data. `states` has the valid digests; `None` accepts any.
pub(super) fn check(engine: Engine, states: Option<&[(Index, u32)]>, outcome: &mut FuzzOutcome) {
    if let Err(damage) = engine.check() {
        return outcome.text(&damage.what);
    }
    let store = match Store::open(engine) {
        Ok(store) => store,
        Err(fault) => return outcome.text(&fault),
    };
    outcome.add_word("open");
    let faults = store.check();
    if let Some(fault) = faults.first() {
        outcome.text(fault);
    }
    if let Some(states) = states {
        assert!(faults.is_empty(), "the store is inconsistent: {faults:?}");
        let found = samples::digest(&store.view());
        assert!(states.contains(&found), "the store has the contents of no checkpoint: {found:?}");
    }
}

/// If the newer of a file's two checkpoints is damaged, the older one counts.
fn sample(bytes: &[u8], checkpoints: usize) -> CheckpointSample {
    let mut states = vec![samples::digest(&Store::new().view())];
    for erased_page in 0..checkpoints {
        let mut file = bytes.to_vec();
        file[erased_page * PAGE_BYTES..][..PAGE_BYTES].fill(0);
        let disk = MemoryDisk::new(BLOCK);
        disk.put(NAME, file);
        let engine = block_on(read_store(&disk, &mut Vec::new())).expect("a sound tree");
        states.push(samples::digest(&Store::open(engine).expect("a sound store").view()));
    }
    CheckpointSample { file: EditedFile { name: NAME.to_owned(), bytes: bytes.to_vec() }, states }
}

/// Returns the offsets of pages and cells. The first page is at `begin`.
pub(super) fn places(bytes: &[u8], begin: usize) -> Vec<usize> {
    let mut places = Vec::new();
    for (at, page) in pages(bytes, begin) {
        places.push(at);
        if !matches!(page.first(), Some(1 | 2)) || (begin == 0 && at < META_PAGES * PAGE_BYTES) {
            continue;
        }
        let cells = page.get(HEADER_BYTES..CRC_AT).unwrap_or_default().as_chunks::<SLOT_BYTES>().0;
        let count =
            page.get(2..4).map_or(0, |count| usize::from(count[0]) | usize::from(count[1]) << 8);
        for [.., low, high] in cells.iter().take(count.min(40)) {
            places.push(at + (usize::from(*low) | usize::from(*high) << 8));
        }
        places.push(at + CRC_AT - 12);
    }
    places
}

/// Returns all pages with their offsets. A run can have several pages.
fn pages(bytes: &[u8], begin: usize) -> Vec<(usize, &[u8])> {
    let mut pages = Vec::new();
    let mut at = begin;
    while at + PAGE_BYTES <= bytes.len() {
        let mut length = PAGE_BYTES;
        if bytes[at] == KIND_RUN {
            let data = bytes[at + 4..].first_chunk::<4>().map_or(0, |it| u32::from_le_bytes(*it));
            let whole =
                (RUN_HEAD_BYTES + data as usize + TRAILER_BYTES).next_multiple_of(PAGE_BYTES);
            length = if at + whole <= bytes.len() { whole } else { PAGE_BYTES };
        }
        pages.push((at, &bytes[at..at + length]));
        at += length;
    }
    pages
}

fn fix_checksums(bytes: &mut [u8]) {
    fix_page_checksums(bytes, 0);
}

/// Corrects the checksums of the pages from `begin` on.
pub(super) fn fix_page_checksums(bytes: &mut [u8], begin: usize) {
    let places: Vec<(usize, usize)> =
        pages(bytes, begin).iter().map(|(at, page)| (*at, page.len())).collect();
    for (at, length) in places {
        let page = &mut bytes[at..at + length];
        // A page of zeros is unused and has no checksum.
        if page.iter().any(|byte| *byte != 0) {
            let (covered, field) = page.split_at_mut(length - 4);
            field.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
        }
    }
}
