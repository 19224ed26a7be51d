//! Target `files`: the files of the engine, or the chunks of their stream, edited before they are
//! read.
//!
//! Reading them must fail, or give the store that was written. With corrected checksums the
//! contents can be different, and there must only be no panic, also not in the jobs that follow.
//! The offsets are from `src/engine/FORMAT.md`.

use futures_lite::future::block_on;
use urd_base::ids::{Index, Revision};
use urd_store::Store;
use urd_upgrade::read_store;
use urd_wal::disk::memory::MemoryDisk;

use super::checkpoint::{PAGE_BYTES, check};
use super::edits::{EditedFile, Edits, FileTarget};
use super::{FuzzOutcome, samples, state};

const TRAILER_BYTES: usize = 16;
const CHUNK_HEAD_BYTES: usize = 32;

pub struct EngineSample {
    files: Vec<EditedFile>,
    /// The files are the chunks of a stream, each with a whole file.
    is_stream: bool,
    /// The digests of an empty store, and of the one that was written.
    states: [(Index, u32); 2],
}

pub fn target() -> FileTarget<EngineSample> {
    FileTarget {
        name: "files",
        about: "edits of the engine's files: which set, flags (1: correct checksums), then 12 bytes for each edit",
        sets: vec![write(3, false), write(40, false), write(40, true)],
        run,
    }
}

fn write(entries: usize, is_stream: bool) -> EngineSample {
    let disk = MemoryDisk::new(512);
    let mut store = Store::new();
    samples::fill(&mut store, entries);
    for command in samples::commands().into_iter().take(entries) {
        block_on(store.run_all_jobs(&disk)).expect("a disk that works");
        samples::apply(&mut store, &[command]);
    }
    block_on(store.run_all_jobs(&disk)).expect("a disk that works");
    block_on(store.write_checkpoint(&disk)).expect("a disk that works");
    let view = store.publish();
    let files = if is_stream {
        let mut export = view.export().with_offer();
        let chunks = std::iter::from_fn(|| export.next_chunk().expect("sound files"));
        chunks
            .zip(0..)
            .map(|(bytes, number)| EditedFile { name: format!("{number:04}"), bytes })
            .collect()
    } else {
        disk.names().into_iter().map(|name| EditedFile { bytes: disk.bytes(&name), name }).collect()
    };
    EngineSample {
        files,
        is_stream,
        states: [samples::digest(&Store::new().view()), samples::digest(&view)],
    }
}

fn run(set: &EngineSample, edits: &Edits<'_>) -> FuzzOutcome {
    let mut files = set.files.clone();
    let mut outcome = FuzzOutcome::default();
    let head = if set.is_stream { CHUNK_HEAD_BYTES } else { 0 };
    // The beginning of a file, the footer of its body, and its end.
    edits.apply(&mut files, |file| {
        let end = head + file.bytes.get(head..).and_then(body_bytes).unwrap_or(0);
        vec![0, head, end / 2, end.saturating_sub(80), end.saturating_sub(16), file.bytes.len()]
    });
    if edits.fixes_checksums {
        files.iter_mut().filter_map(|file| file.bytes.get_mut(head..)).for_each(fix_checksums);
    }
    let states = (!edits.can_forge()).then_some(&set.states[..]);
    if set.is_stream {
        block_on(state::install(&files, states.map(|states| states[1]), &mut outcome));
        return outcome;
    }
    let disk = MemoryDisk::new(512);
    for file in files {
        disk.put(&file.name, file.bytes);
    }
    match block_on(read_store(&disk, &mut Vec::new())) {
        Err(urd_engine::EngineError::Damaged(damage)) => outcome.text(&damage.what),
        Err(error) => outcome.text(&error),
        Ok(engine) => check(engine, states, &mut outcome),
    }
    if let Ok(mut engine) = block_on(read_store(&disk, &mut Vec::new()))
        && engine.check().is_ok()
    {
        engine.set_defragmenting(true);
        let wanted = urd_engine::AllowedJobs {
            checkpoint: true,
            compact_until: Some(Revision(1 << 40)),
            merges: true,
        };
        block_on(engine.run_all_jobs(&disk, wanted)).expect("files that are checked can be merged");
    }
    outcome
}

/// The length of a file's body, if its checksums fit into the file.
fn body_bytes(file: &[u8]) -> Option<usize> {
    let bytes = u64::from_le_bytes(*file.last_chunk::<TRAILER_BYTES>()?.first_chunk()?);
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes < file.len())?;
    let checksum_bytes = 4 * bytes.div_ceil(PAGE_BYTES);
    if bytes + checksum_bytes + TRAILER_BYTES > file.len() {
        return None;
    }
    Some(bytes)
}

fn fix_checksums(file: &mut [u8]) {
    let (body, checksums) = file.split_at_mut(body_bytes(file).unwrap_or(0));
    for (page, checksum) in body.chunks(PAGE_BYTES).zip(checksums.as_chunks_mut().0) {
        *checksum = crc32fast::hash(page).to_le_bytes();
    }
    // The other files must keep the fingerprints that the manifest lists.
    if body.starts_with(b"urd-tree") {
        let list = checksums.get(..4 * body.len().div_ceil(PAGE_BYTES)).unwrap_or_default();
        let fingerprint = crc32fast::hash(list);
        let end = checksums.len() - 4;
        checksums[end - 4..end].copy_from_slice(&fingerprint.to_le_bytes());
    }
}
