//! The conversion of a B+tree keeps all data, also if the power fails or the disk is full.
//!
//! `samples` has the trees, as a checkpoint and as the stream of the same pages. `first-release`
//! was written by commit `e6bda01`, and has two checkpoints and free pages. `long-keys` has keys of
//! 1,005 to 5,000 bytes, values in overflow pages and a compacted history. `empty.stream` is from an
//! archive of commit `09a1923`. The tests in `urd-start` cover the other conversions.

use std::pin::pin;

use futures_lite::future::{block_on, poll_once};
use urd_base::ids::Revision;
use urd_engine::{CHECKPOINT_FILE, Engine, EngineError};
use urd_store::Store;
use urd_wal::disk::memory::{MemoryDisk, Survival};

use crate::store::{UNREADABLE_TREE, convert_in_steps};
use crate::{BaseImport, CheckpointFile, convert_store, read_checkpoint_file, read_store};

/// Small enough that a conversion takes several steps.
const STEP_BYTES: u64 = 2000;

struct Sample {
    tree: &'static [u8],
    stream: &'static [u8],
    /// The revision and its `HashKV`, as release 0.5.0 reports them.
    state: (i64, u32),
}

const FIRST_RELEASE: Sample = Sample {
    tree: include_bytes!("samples/first-release.tree"),
    stream: include_bytes!("samples/first-release.stream"),
    state: (116, 1_822_051_597),
};
const LONG_KEYS: Sample = Sample {
    tree: include_bytes!("samples/long-keys.tree"),
    stream: include_bytes!("samples/long-keys.stream"),
    state: (492, 4_034_015_993),
};

impl Sample {
    fn disk(&self) -> MemoryDisk {
        let disk = MemoryDisk::new(512);
        disk.put(CHECKPOINT_FILE, self.tree.to_vec());
        disk
    }
}

fn state(engine: Engine) -> (i64, u32) {
    let store = Store::open(engine).unwrap();
    assert_eq!(store.check(), []);
    let hash = store.view().hash_kv(Revision(0)).unwrap().unwrap();
    (hash.revision.0, hash.hash)
}

fn convert_and_open(disk: &MemoryDisk) -> Engine {
    block_on(convert_in_steps(disk, u64::MAX, STEP_BYTES)).unwrap();
    block_on(urd_engine::open(disk)).unwrap()
}

fn import(disk: &MemoryDisk, stream: &[u8]) -> Result<Engine, EngineError> {
    let mut import = BaseImport::new(disk.clone());
    for (data, number) in stream.chunks(30_000).zip(0_u64..) {
        import = block_on(import.write(&[&number.to_le_bytes(), data].concat()))?;
    }
    block_on(block_on(import.finish())?.install())
}

/// Runs `work` until the disk crashes. False if it has ended before.
fn crashes<T>(disk: &MemoryDisk, work: impl Future<Output = T>) -> bool {
    let mut work = pin!(work);
    while !disk.crashed() {
        if block_on(poll_once(&mut work)).is_some() {
            return false;
        }
    }
    true
}

#[test]
fn files_and_streams_keep_all_data() {
    for sample in [FIRST_RELEASE, LONG_KEYS] {
        let disk = sample.disk();
        let read = block_on(read_store(&disk, &mut Vec::new())).unwrap();
        let CheckpointFile::Whole(lone) =
            block_on(read_checkpoint_file(&disk, CHECKPOINT_FILE)).unwrap()
        else {
            panic!("a tree has all data");
        };
        assert!(disk.bytes(CHECKPOINT_FILE) == sample.tree, "reading changes nothing");
        let imported = import(&MemoryDisk::new(512), sample.stream).unwrap();
        for engine in [read, *lone, imported, convert_and_open(&disk), convert_and_open(&disk)] {
            assert_eq!(state(engine), sample.state);
        }
    }
}

#[test]
fn a_damaged_or_incomplete_stream_is_refused_and_leaves_no_files() {
    let whole = LONG_KEYS.stream;
    let flipped = [0, 30, 100, whole.len() / 2, whole.len() - 10, whole.len() - 1].map(|at| {
        let mut stream = whole.to_vec();
        stream[at] ^= 1;
        stream
    });
    let cut = [0, 50, 84 + 4096, whole.len() - 1].map(|len| whole[..len].to_vec());
    for stream in flipped.iter().chain(&cut) {
        let disk = MemoryDisk::new(512);
        assert!(matches!(import(&disk, stream), Err(EngineError::Refused(_))));
        assert_eq!(disk.names(), [""; 0]);
    }
}

#[test]
fn a_power_cut_in_a_conversion_loses_nothing() {
    for cut in 0.. {
        let disk = LONG_KEYS.disk();
        disk.crash_at(cut);
        if !crashes(&disk, convert_in_steps(&disk, u64::MAX, STEP_BYTES)) {
            assert!(cut > 4, "{cut} operations");
            break;
        }
        for survival in Survival::ALL {
            let engine = convert_and_open(&disk.after_crash(survival, cut));
            assert_eq!(state(engine), LONG_KEYS.state, "operation {cut}, {survival:?}");
        }
    }
}

#[test]
fn a_tree_without_meta_pages_is_kept() {
    let mut tree = FIRST_RELEASE.tree.to_vec();
    tree[..2 * 4096].fill(0);
    let disk = MemoryDisk::new(512);
    disk.put(CHECKPOINT_FILE, tree.clone());
    for _start in 0..2 {
        assert_eq!(convert_and_open(&disk).statistics().checkpoint, 0);
        assert!(disk.bytes(UNREADABLE_TREE) == tree);
    }
}

#[test]
fn a_conversion_says_how_much_space_it_needs() {
    let disk = FIRST_RELEASE.disk();
    let failure = block_on(convert_store(&disk, 10)).unwrap_err();
    assert!(matches!(failure, EngineError::Full { .. }), "{failure}");
    assert!(failure.to_string().contains("needs up to 1 MB, and 0 MB are free"), "{failure}");
    assert!(disk.names() == [CHECKPOINT_FILE] && disk.bytes(CHECKPOINT_FILE) == FIRST_RELEASE.tree);
    // Most of this tree is one large value, which needs its space only once.
    block_on(convert_store(&disk, FIRST_RELEASE.tree.len() as u64)).unwrap();
}
