//! Hashes the history of the keys, for comparisons between members. That reads all data, so it runs
//! on a background thread.

use std::sync::Arc;

use urd_base::error::{Error, Unavailable};
use urd_base::ids::Revision;
use urd_base::limits;
use urd_member::peer_request::HistoryHash;
use urd_runtime::Pool;
use urd_start::repair::restart::Restarter;
use urd_store::{HashScan, View};

/// Hashes the history of the keys on a background thread, one request at a time.
pub struct Hasher {
    pool: Pool,
    restarter: Arc<Restarter>,
}

impl Hasher {
    pub fn new(cpus: &[usize], restarter: Arc<Restarter>) -> Self {
        Self { pool: Pool::in_background("urd-hash", /* threads */ 1, cpus.to_vec()), restarter }
    }

    /// Hashes `view` up to `revision`. Dropping the future ends the work.
    ///
    /// # Errors
    /// The revision is compacted, or in the future.
    pub fn hash(
        &self,
        view: View,
        revision: Revision,
    ) -> impl Future<Output = Result<HistoryHash, Error>> + use<> {
        // The future owns `waiter`. The thread checks before each slice that it still exists.
        let waiter = Arc::new(());
        let weak_waiter = Arc::downgrade(&waiter);
        let hashing = HashScan::new(view, revision).map(|mut scan| {
            self.pool.run(move || {
                std::iter::from_fn(|| weak_waiter.upgrade())
                    .find_map(|_| scan.step(limits::HASH_SLICE_BYTES).transpose())
            })
        });
        let restarter = Arc::clone(&self.restarter);
        async move {
            let outcome = hashing?.await.expect("invariant: the work goes on while it is awaited");
            drop(waiter);
            let hash = outcome.map_err(|damage| {
                restarter.restart_after_failed_read(&damage);
                Unavailable::Stopped
            })?;
            Ok(HistoryHash {
                hash: hash.hash,
                compacted: hash.compact_revision,
                revision: hash.revision,
            })
        }
    }
}
