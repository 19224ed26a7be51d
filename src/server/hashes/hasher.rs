//! Hashes the history of the keys, for comparisons between members. That reads all data, so it runs on a background thread.

use std::sync::Arc;

use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_base::limits;
use urd_member::peer_request::HistoryHash;
use urd_runtime::Pool;
use urd_store::{HashScan, View};

/// Hashes the history of the keys on a background thread, one request at a time.
pub struct Hasher(Pool);

impl Hasher {
    pub fn new(cpus: &[usize]) -> Self {
        Self(Pool::in_background("urd-hash", 1, cpus.to_vec()))
    }

    /// Hashes `view` up to `revision`. Dropping the future ends the work.
    ///
    /// # Errors
    /// The revision is compacted, or in the future.
    pub fn hash(
        &self,
        view: View,
        revision: Revision,
    ) -> impl Future<Output = Result<HistoryHash, Rejected>> + use<> {
        let waiter = Arc::new(());
        let is_awaited = Arc::downgrade(&waiter);
        let hashed = HashScan::new(view, revision).map(|mut scan| {
            self.0.run(move || {
                std::iter::from_fn(|| is_awaited.upgrade())
                    .find_map(|_| scan.step(limits::HASH_SLICE_BYTES))
            })
        });
        async move {
            let hash = hashed?.await.expect("invariant: the work goes on while it is awaited");
            drop(waiter);
            let compacted = hash.compact_revision;
            let revision = hash.revision;
            Ok(HistoryHash { hash: hash.hash, compacted, revision })
        }
    }
}
