//! Hashes the history of the keys, for comparisons between members. That reads all data, so it runs on a background thread.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use urd_base::error::Rejected;
use urd_base::ids::{MemberId, Revision};
use urd_base::limits;
use urd_member::peer_request::{HistoryHash, Kind};
use urd_peer::Transport;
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
        revision: i64,
    ) -> impl Future<Output = Result<HistoryHash, Rejected>> + use<> {
        let waiter = Arc::new(());
        let is_awaited = Arc::downgrade(&waiter);
        let hashed = HashScan::new(view, Revision(revision)).map(|mut scan| {
            self.0.run(move || {
                std::iter::from_fn(|| is_awaited.upgrade())
                    .find_map(|_| scan.step(limits::HASH_SLICE_BYTES))
            })
        });
        async move {
            let hash = hashed?.await.expect("invariant: the work goes on while it is awaited");
            drop(waiter);
            let compacted = hash.compact_revision.0;
            let revision = hash.revision.0;
            Ok(HistoryHash { hash: hash.hash, compacted, revision })
        }
    }
}

/// Requests a peer's hash of the revision that this member has hashed. `None` if the peer does not respond, lacks the revision,
/// or has another compacted revision.
pub async fn hash_of(
    transport: &Transport,
    member: MemberId,
    own: HistoryHash,
    timeout: Duration,
) -> Option<u32> {
    let revision = own.revision;
    let body = Bytes::copy_from_slice(&revision.to_le_bytes());
    let response = transport.request(member, Kind::Hash as u8, body, timeout).await;
    let response = response.inspect_err(
        |error| tracing::debug!(%member, revision, "no hash to compare with: {error}"),
    );
    let other = HistoryHash::decode(&response.ok()?)?;
    if (other.revision, other.compacted) != (revision, own.compacted) {
        return None;
    }
    if other.hash != own.hash {
        tracing::warn!(%member, revision, own = own.hash, other = other.hash, "the hashes of the keys differ");
    }
    Some(other.hash)
}
