//! Hashes of the last compacted revisions, as the data were before the compaction. As in etcd, a
//! member still answers `HashKV` for these revisions, so that members can be compared there much
//! later.
//!
//! The first hash after a start reads all data, and each later one about what has changed since. A
//! background thread, which yields to the shards, hashes the view that was published with the
//! compaction. The hashes are in memory only. A compaction is not hashed if `HASHES_MAX` others are
//! already waiting, or if there are more than `STORE_BYTES_MAX` of data: scattered changes would make
//! it read far more than the compaction itself.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};

use urd_base::ids::Revision;
use urd_base::io_scheduler::{IoClass, ThreadIoMeter};
use urd_base::mutex::Mutex;
use urd_runtime as runtime;
use urd_store::{Damage, HashKv, HashScan, View};

/// Reports the damage that a read has met. The member restarts for a repair, but the call returns.
pub type OnDamage = Arc<dyn Fn(&Damage) + Send + Sync>;

/// Number of recent compactions whose hashes are kept. etcd keeps as many.
const HASHES_MAX: usize = 10;
/// Largest store that is hashed after a compaction. Hashing this much takes about a second.
const STORE_BYTES_MAX: u64 = 512 << 20;
/// Bytes of the store that the background thread hashes in one call of `HashScan::step`.
const STEP_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct CompactionHashes {
    scan_queue: OnceLock<SyncSender<HashScan>>,
    hashes: Arc<Mutex<Vec<HashKv>>>,
}

impl CompactionHashes {
    /// `view` must be the first one published with the compaction.
    pub fn hash_in_background(
        &self,
        view: &View,
        store_bytes: u64,
        cpus: &[usize],
        on_damage: &OnDamage,
    ) {
        let Revision(compacted) = view.compacted();
        // Never hash revision 0, which in a `HashKV` request means the newest revision.
        if compacted == 0 || store_bytes > STORE_BYTES_MAX {
            return;
        }
        // There is no scan if the compaction is from before this start, or may have removed
        // superseded changes already.
        let Some(scan) = HashScan::before_compaction(view.clone()) else { return };
        let sent =
            self.scan_queue.get_or_init(|| self.start_thread(cpus, on_damage)).try_send(scan);
        if let Err(TrySendError::Full(_)) = sent {
            tracing::debug!(compacted, "compactions arrive faster than they can be hashed");
        }
    }

    /// If the thread cannot start, no hashes are saved.
    fn start_thread(&self, cpus: &[usize], on_damage: &OnDamage) -> SyncSender<HashScan> {
        let (sender, receiver) = sync_channel(HASHES_MAX);
        let hashes = Arc::clone(&self.hashes);
        let cpus = cpus.to_vec();
        let on_damage = Arc::clone(on_damage);
        if let Err(error) = urd_base::thread::spawn("compaction-hash", move || {
            hash_scans(&receiver, &hashes, &cpus, &on_damage)
        }) {
            tracing::warn!(%error, "cannot start the thread that hashes compactions");
        }
        sender
    }

    /// `None` unless the compaction at `revision` is recent and has been hashed.
    pub fn get(&self, revision: Revision) -> Option<HashKv> {
        self.hashes.lock().iter().find(|hash| hash.revision == revision).copied()
    }
}

fn hash_scans(
    scans: &Receiver<HashScan>,
    hashes: &Mutex<Vec<HashKv>>,
    cpus: &[usize],
    on_damage: &OnDamage,
) {
    if let Err(error) = runtime::make_background(cpus) {
        tracing::debug!(%error, "the thread that hashes compactions runs at normal priority");
    }
    let mut meter = ThreadIoMeter::start();
    for mut scan in scans {
        let hash = loop {
            match scan.step(STEP_BYTES) {
                Ok(Some(hash)) => break hash,
                Ok(None) => std::thread::sleep(meter.charge(IoClass::Engine)),
                Err(damage) => return on_damage(&damage),
            }
        };
        drop(scan);
        let mut hashes = hashes.lock();
        hashes.push(hash);
        let surplus = hashes.len().saturating_sub(HASHES_MAX);
        hashes.drain(..surplus);
    }
}
