//! The engine without a server, on files: puts, gets and lists of random keys of 32 bytes with
//! values of 64.
//!
//! Checkpoints, compactions and merges run on the same thread, so the time of a put includes them.

use fastrand::Rng;
use futures_lite::future::block_on;
use tempfile::TempDir;
use urd_base::ids::Revision;
use urd_benches::micro::{Hash, Micro};
use urd_engine::{AllowedJobs, ChangeId, Engine, EngineSnapshot};
use urd_wal::disk::plain::PlainDisk;

const KEYS: u64 = 10_000_000;
const VALUE: [u8; 64] = [7; 64];
/// Puts between two publications, as many as in a batch of the log shard.
const BATCH: u64 = 500;
const CHECKPOINT_BYTES: u64 = 64 << 20;
/// Keys that the store looks up together.
const PREFETCHED: usize = 32;
const LIST_KEYS: usize = 100;

fn main() {
    let micro = Micro::from_arguments();
    micro.run("engine put, new keys", KEYS, |_| Data::new(), |mut data, puts| data.put(0..puts));
    micro.run("engine put, random", KEYS, Data::with_keys, |mut data, puts| {
        let mut rng = Rng::with_seed(1);
        data.put((0..puts).map(|_| rng.u64(..puts)))
    });
    micro.run("engine get, random", KEYS, Data::with_keys, |data, gets| {
        get(&data.engine.snapshot(), gets)
    });
    micro.run("engine list of 100 keys, per key", KEYS, Data::with_keys, |data, keys| {
        list(&data.engine.snapshot(), keys)
    });
}

/// Consecutive numbers give keys that are far apart.
fn key(number: u64) -> [u8; 32] {
    let mut key = [b'/'; 32];
    key[8..16].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes());
    key
}

struct Data {
    engine: Engine,
    disk: PlainDisk,
    revision: u64,
    _directory: TempDir,
}

impl Data {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = PlainDisk::open(directory.path()).expect("a directory");
        Self { engine: Engine::new(), disk, revision: 0, _directory: directory }
    }

    fn with_keys(keys: u64) -> Self {
        let mut data = Self::new();
        data.put(0..keys);
        data
    }

    /// Keeps the last half of the number of keys as revisions. Returns the number of keys.
    fn put(&mut self, numbers: impl Iterator<Item = u64>) -> u64 {
        let engine = &mut self.engine;
        let keys: Vec<_> = numbers.map(key).collect();
        for (index, key) in keys.iter().enumerate() {
            if index.is_multiple_of(PREFETCHED) {
                let found = engine
                    .look_up(
                        keys[index..].iter().take(PREFETCHED).map(|key| &key[..]),
                        urd_engine::Residence::Memory,
                    )
                    .expect("the files are sound");
                engine.cache_look_ups(found);
            }
            self.revision += 1;
            let place = engine.look_up_for_write(key).expect("the files are sound").0;
            engine.put(
                place,
                ChangeId::first_of(Revision(self.revision as i64)),
                key,
                &[0, 0, 1, 64],
                &VALUE,
            );
            if self.revision.is_multiple_of(BATCH) {
                engine.publish();
                if engine.statistics().unwritten_bytes >= CHECKPOINT_BYTES {
                    let compacted = (self.revision / (KEYS / 2)).saturating_sub(1) * (KEYS / 2);
                    let wanted = AllowedJobs {
                        checkpoint: true,
                        compact_until: Some(Revision(compacted as i64)),
                        merges: true,
                    };
                    block_on(engine.run_all_jobs(&self.disk, wanted)).expect("a disk with space");
                }
            }
        }
        engine.publish().live_keys()
    }
}

fn get(snapshot: &EngineSnapshot, gets: u64) -> u64 {
    let mut rng = Rng::with_seed(1);
    let found = (0..gets).filter_map(|_| {
        snapshot.find(&key(rng.u64(..gets)), ChangeId::MAX).expect("the files are sound")
    });
    found
        .filter_map(|entry| snapshot.change(entry.id).expect("the files are sound"))
        .map(|it| u64::from(it.value[0]))
        .sum()
}

fn list(snapshot: &EngineSnapshot, keys: u64) -> u64 {
    let mut rng = Rng::with_seed(1);
    let mut hash = Hash::default();
    for _ in 0..keys / LIST_KEYS as u64 {
        let mut cursor =
            snapshot.keys_from(&key(rng.u64(..keys)), ChangeId::MAX).expect("the files are sound");
        let found = std::iter::from_fn(|| cursor.try_next(None).expect("the files are sound"));
        let ids: Vec<_> = found.take(LIST_KEYS).filter_map(|(_, entry)| Some(entry?.id)).collect();
        snapshot.prefetch_changes(ids.iter().copied(), drop).expect("the files are sound");
        ids.iter()
            .filter_map(|id| snapshot.change(*id).expect("the files are sound"))
            .for_each(|it| hash.add(&it.key[8..16]));
    }
    hash.finish()
}
