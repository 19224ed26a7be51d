//! Target `state`: the B+tree in an old archive's base, edited before it is restored.
//!
//! Installing it must fail, or give the store that was sent. With corrected checksums the contents
//! can be different, and there must only be no panic.

use futures_lite::future::block_on;
use urd_base::ids::Index;
use urd_engine::EngineError;
use urd_store::Store;
use urd_upgrade::BaseImport;
use urd_wal::disk::memory::MemoryDisk;

use super::checkpoint::{check, fix_page_checksums, places};
use super::edits::{EditedFile, Edits, FileTarget};
use super::{FuzzOutcome, samples};

const BLOCK: u32 = 4096;

/// From `FORMAT.md`: the number before a chunk, the header of the stream and its end.
const CHUNK_HEAD_BYTES: usize = 8;
const HEADER_BYTES: usize = 84;
const END_BYTES: usize = 20;
const CHUNK_BYTES: usize = 512 << 10;

pub struct SnapshotSample {
    /// Each chunk is a file for the edits.
    chunks: Vec<EditedFile>,
    state: (Index, u32),
}

/// Creates the snapshots that inputs edit.
pub fn target() -> FileTarget<SnapshotSample> {
    FileTarget {
        name: "state",
        about: "edits of a snapshot: which snapshot, flags (1: correct checksums), then 12 bytes for each edit",
        sets: vec![
            sample(include_bytes!("../../../../src/upgrade/samples/empty.stream")),
            sample(include_bytes!("../../../../src/upgrade/samples/first-release.stream")),
            sample(include_bytes!("../../../../src/upgrade/samples/long-keys.stream")),
        ],
        run,
    }
}

fn sample(stream: &[u8]) -> SnapshotSample {
    let bytes = [&[0; CHUNK_HEAD_BYTES], stream].concat();
    let import = async {
        let import = BaseImport::new(MemoryDisk::new(BLOCK)).write(&bytes).await?;
        import.finish().await?.install().await
    };
    let store = Store::open(block_on(import).expect("a sound stream")).expect("a sound store");
    let chunks = vec![EditedFile { name: "0000".to_owned(), bytes }];
    SnapshotSample { chunks, state: samples::digest(&store.view()) }
}

fn run(set: &SnapshotSample, edits: &Edits<'_>) -> FuzzOutcome {
    let mut chunks = set.chunks.clone();
    edits.apply(&mut chunks, |file| {
        let mut all = vec![0, CHUNK_HEAD_BYTES];
        all.extend(places(&file.bytes, CHUNK_HEAD_BYTES + HEADER_BYTES));
        all.push(file.bytes.len().saturating_sub(END_BYTES));
        all
    });
    if edits.fixes_checksums {
        fix_checksums(&mut chunks);
    }
    let mut outcome = FuzzOutcome::default();
    let state = (!edits.can_forge()).then_some(set.state);
    block_on(install(&chunks, state, &mut outcome));
    outcome
}

/// Installs a snapshot. `state` is the digest of the store that was sent; `None` accepts any.
pub(super) async fn install(
    chunks: &[EditedFile],
    state: Option<(Index, u32)>,
    outcome: &mut FuzzOutcome,
) {
    let disk = MemoryDisk::new(BLOCK);
    let mut import = BaseImport::new(disk.clone());
    for chunk in chunks {
        import = match import.write(&chunk.bytes).await {
            Ok(import) => import,
            Err(failure) => return rejected(&disk, &failure, outcome),
        };
    }
    let incoming = match import.finish().await {
        Ok(incoming) => incoming,
        Err(failure) => return rejected(&disk, &failure, outcome),
    };
    let engine = incoming.install().await.expect("a complete snapshot can be opened");
    outcome.add_word("installed");
    let states = state.map(|state| [state]);
    check(engine, states.as_ref().map(|states| &states[..]), outcome);
}

fn rejected(disk: &MemoryDisk, failure: &EngineError, outcome: &mut FuzzOutcome) {
    outcome.text(failure);
    assert_eq!(disk.names(), Vec::<String>::new(), "a rejected snapshot must leave no files");
}

/// Corrects the checksums of the header, the pages and the end, if the snapshot is only one chunk.
fn fix_checksums(chunks: &mut [EditedFile]) {
    let [EditedFile { bytes, .. }] = chunks else { return };
    let pages = CHUNK_HEAD_BYTES + HEADER_BYTES;
    if bytes.len() < pages + END_BYTES || bytes.len() > CHUNK_BYTES {
        return;
    }
    let put = |bytes: &mut [u8], from: usize, at: usize| {
        let crc = crc32fast::hash(&bytes[from..at]);
        bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
    };
    put(bytes, CHUNK_HEAD_BYTES, pages - 4);
    fix_page_checksums(bytes, pages);
    let end = bytes.len() - 4;
    put(bytes, CHUNK_HEAD_BYTES, end);
}
