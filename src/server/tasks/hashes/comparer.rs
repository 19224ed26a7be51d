//! Collects the members' hashes of a revision. The callers decide what follows from a difference.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_base::ids::{MemberId, Revision};
use urd_member::peer_request::{HistoryHash, PeerRequestKind};
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_start::repair::restart::Restarter;
use urd_store::View;

use super::conversion::state::ConversionState;
use super::hasher::Hasher;

/// Time that peers get to apply a revision before this member asks for their hashes of it.
const PEER_APPLY_DELAY: Duration = Duration::from_millis(200);

/// Computes this member's HashKV, and requests those of its peers. Used on the log shard's
/// executor.
#[derive(Clone)]
pub struct Comparer {
    pub own_id: MemberId,
    pub request_timeout: Duration,
    pub transport: Rc<PeerTransport>,
    pub hasher: Rc<Hasher>,
    pub restarter: Arc<Restarter>,
    pub conversion: Rc<ConversionState>,
}

/// This member's hash of a revision, with which those of its peers are compared.
#[derive(Clone, Copy)]
pub struct OwnHash {
    pub history: HistoryHash,
    /// The time that hashing took. Each peer needs about as long.
    pub took: Duration,
}

/// The members' hashes of one revision.
pub struct HashPoll {
    pub own_hash: u32,
    /// Each member's HashKV, this member's first. Omits peers that are silent, lack the revision,
    /// or differ in compaction.
    pub hashes: Vec<(MemberId, u32)>,
    /// The hash that a majority of all voters has. `None` if no hash has such a majority, and
    /// while this member's converted data are [unconfirmed](ConversionState::is_unconfirmed).
    pub majority: Option<u32>,
}

impl Comparer {
    /// Hashes `view` up to `revision`. `None` if the revision is compacted, or in the future.
    pub async fn own_hash(&self, view: &View, revision: Revision) -> Option<OwnHash> {
        let begun = Instant::now();
        let history = self.hasher.hash(view.clone(), revision).await.ok()?;
        Some(OwnHash { history, took: begun.elapsed() })
    }

    /// Requests a peer's hash of the revision that this member has hashed. `None` if the peer does
    /// not respond, lacks the revision, or has another compacted revision.
    pub async fn request_peer_hash(&self, member: MemberId, own_hash: OwnHash) -> Option<u32> {
        let timeout = self.request_timeout + 2 * own_hash.took;
        let own = own_hash.history;
        let Revision(revision) = own.revision;
        let body = Bytes::copy_from_slice(&revision.to_le_bytes());
        let peer = match self
            .transport
            .request(member, PeerRequestKind::Hash as u8, body, timeout)
            .await
        {
            Ok(response) => HistoryHash::decode(&response)?,
            Err(error) => {
                tracing::debug!(%member, revision, "no hash to compare with: {error}");
                return None;
            }
        };
        if peer.revision != own.revision || peer.compacted != own.compacted {
            return None;
        }
        if peer.hash != own.hash {
            tracing::warn!(%member, revision, own = own.hash, other = peer.hash, "the hashes of the keys differ");
        }
        Some(peer.hash)
    }

    /// Collects the members' hashes of `revision`. `None` if this member cannot hash it, or if
    /// the hashes could not be compared.
    pub async fn poll(&self, view: &View, revision: Revision) -> Option<HashPoll> {
        if !view.has_comparable_revisions() {
            return None;
        }
        let own_hash = self.own_hash(view, revision).await?;
        // Give the peers time to apply the revision. The time that hashing took counts towards it.
        runtime::sleep(PEER_APPLY_DELAY.saturating_sub(own_hash.took)).await;
        let mut hashes = vec![(self.own_id, own_hash.history.hash)];
        let members = view.members().iter().map(|member| MemberId(member.id));
        for member in members.filter(|member| *member != self.own_id) {
            if let Some(hash) = self.request_peer_hash(member, own_hash).await {
                hashes.push((member, hash));
            }
        }
        let voters: Vec<MemberId> = view.members().voter_ids().collect();
        let majority =
            majority_hash(&hashes, &voters).filter(|_| !self.conversion.is_unconfirmed());
        Some(HashPoll { own_hash: own_hash.history.hash, hashes, majority })
    }

    /// Whether a majority of the voters agrees on a hash of the view's revision that differs from
    /// this member's.
    pub async fn is_outvoted(&self, view: &View) -> bool {
        let Some(poll) = self.poll(view, view.revision()).await else { return false };
        poll.majority.is_some_and(|hash| hash != poll.own_hash)
    }
}

/// The hash that more than half of all `voters` have.
fn majority_hash(hashes: &[(MemberId, u32)], voters: &[MemberId]) -> Option<u32> {
    let votes = |wanted: u32| {
        hashes.iter().filter(|(member, hash)| *hash == wanted && voters.contains(member)).count()
    };
    hashes.iter().map(|(_, hash)| *hash).find(|hash| votes(*hash) > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_counts_silent_voters_and_no_learners() {
        let voters = [MemberId(1), MemberId(2), MemberId(3)];
        let majority = |hashes: &[(MemberId, u32)]| majority_hash(hashes, &voters);
        assert_eq!(majority(&[(MemberId(1), 7), (MemberId(2), 8), (MemberId(3), 8)]), Some(8));
        assert_eq!(majority(&[(MemberId(1), 7)]), None);
        assert_eq!(majority(&[(MemberId(1), 7), (MemberId(4), 7)]), None);
    }
}
