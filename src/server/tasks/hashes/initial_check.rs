//! The feature gate `InitialCorruptCheck`: a member compares its data with those of the other
//! members before it serves clients.
//!
//! etcd compares before raft starts, so members that start together compare nothing. Here the check
//! runs beside raft, and waits for a majority. It compares the data that the start has found. If
//! the other members have compacted that revision or lack it, it compares again once this member
//! has caught up. If a majority has the same other data, the member replaces its own. Otherwise the
//! process exits, unless more members agree with this one, itself included, than differ from it.

use std::cmp::Ordering;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use urd_api::node::{StateAccess, linearizable};
use urd_base::ids::{Index, MemberId, Revision};
use urd_peer::PeerTransport;
use urd_runtime::sleep;
use urd_shard::ServerShard;
use urd_start::RunError;
use urd_store::View;

use super::comparer::{Comparer, OwnHash};
use crate::tasks::member_reports;
use crate::tasks::publish::lists_name_and_client_urls;

/// Most attempts at startup to compare data hashes with a majority. Peers that lag or are still
/// starting may need a retry.
const ATTEMPTS_MAX: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The revision of an empty store, which has nothing to compare.
const EMPTY_REVISION: Revision = Revision(1);

/// The result of comparing this member's data hash with its peers'. Peers that could not be
/// compared are not counted.
struct Tally {
    revision: Revision,
    /// Number of members whose hash equals this member's, itself included.
    agreeing_count: usize,
    differing_members: Vec<MemberId>,
}

/// A peer's data, compared with this member's.
enum PeerData {
    Same,
    Different,
    /// The peer has sent no hash, and has only reached this earlier revision.
    Lagging(Revision),
    Unknown,
}

/// How far a member's store has come.
#[derive(Clone, Copy)]
struct StorePosition {
    applied: Index,
    /// 0 if the peer has sent no report.
    revision: Revision,
}

impl StorePosition {
    /// Whether one of two stores has a higher revision without a higher applied index. This detects
    /// a member restored from an older backup, whose hashes still match.
    fn contradicts(self, other: Self) -> bool {
        let revision_order = self.revision.cmp(&other.revision);
        other.revision != Revision(0)
            && revision_order != Ordering::Equal
            && revision_order != self.applied.cmp(&other.applied)
    }
}

/// Compares this member's data with its peers', and returns once it may serve clients.
/// `startup_view` is the store before raft started.
///
/// # Errors
/// This member's data differ from those of other members.
pub async fn run(
    shard: &Rc<ServerShard>,
    comparer: &Comparer,
    startup_view: View,
) -> Result<(), RunError> {
    // After a migration, the member that exits might have the only right copy. The conversion check
    // raises the alarm instead.
    if comparer.conversion.is_unconfirmed() {
        drop(startup_view);
        while !comparer.conversion.has_compared.get() {
            sleep(POLL_INTERVAL).await;
        }
        return Ok(());
    }
    match compare_until_conclusive(shard, comparer, startup_view).await {
        Some(tally) => judge(comparer.own_id, tally),
        // There is nothing to compare: this is the only member, or a migration from etcd still
        // changes the data.
        None => Ok(()),
    }
}

/// Repeats the comparison with the peers until a majority or all members have taken part, or the
/// attempts are used up. Restarts the process if most voters agree on other data. `None` if the
/// check is skipped.
async fn compare_until_conclusive(
    shard: &Rc<ServerShard>,
    comparer: &Comparer,
    startup_view: View,
) -> Option<Tally> {
    // A store that was empty at startup is compared only after it has caught up.
    let mut startup_view = Some(startup_view).filter(|view| view.revision() > EMPTY_REVISION);
    let mut attempt = 1;
    loop {
        let view = match &startup_view {
            Some(view) => {
                await_majority(shard, &comparer.transport, view).await;
                view.clone()
            }
            None => await_caught_up_view(shard).await,
        };
        let member_count = view.members().len();
        if member_count == 1 || !view.has_comparable_revisions() {
            return None;
        }
        let tally = compare_with_peers(comparer, &view).await;
        let compared_count = tally.agreeing_count + tally.differing_members.len();
        let has_majority = tally.agreeing_count.max(tally.differing_members.len())
            > view.members().voters().count() / 2;
        let is_tied = tally.agreeing_count == tally.differing_members.len();
        if (has_majority && !is_tied) || compared_count == member_count {
            if tally.differing_members.len() > tally.agreeing_count
                && comparer.is_outvoted(&view).await
            {
                comparer.restarter.restart_to_replace_data();
            }
            return Some(tally);
        }
        // Too few peers could be compared at the start's revision. Begin again once this member has
        // caught up.
        if tally.differing_members.is_empty() && startup_view.take().is_some() {
            attempt = 1;
            continue;
        }
        if attempt == ATTEMPTS_MAX {
            return Some(tally);
        }
        attempt += 1;
        sleep(shard.host().shared.limits.election_timeout).await;
    }
}

/// Logs the result of the initial corruption check, or returns the error with which the member
/// `own_id` exits.
fn judge(own_id: MemberId, tally: Tally) -> Result<(), RunError> {
    let Tally { revision, agreeing_count, differing_members } = tally;
    let differing_ids =
        differing_members.iter().map(MemberId::to_string).collect::<Vec<_>>().join(", ");
    if differing_members.len() >= agreeing_count {
        return Err(RunError::OtherData { own: own_id, members: differing_ids, revision });
    }
    let Revision(revision) = revision;
    if !differing_members.is_empty() {
        tracing::error!(
            members = differing_ids,
            revision,
            "the data of other members differs from the majority's: replace those members"
        );
    } else if agreeing_count == 1 {
        tracing::warn!(
            revision,
            "initial corruption check skipped: no other member could be compared"
        );
    } else {
        tracing::info!(revision, same = agreeing_count, "initial corruption check passed");
    }
    Ok(())
}

/// Waits until this member is connected to a majority of the voters in `view`, or to the leader. A
/// known leader is not enough: its entries can arrive before both directions are connected, and
/// only fully connected peers are asked for their hash.
async fn await_majority(shard: &ServerShard, transport: &PeerTransport, view: &View) {
    let own_id = shard.host().shared.identity.member;
    let is_connected = |id: MemberId| id == own_id || transport.connected_since(id).is_some();
    while !view.members().has_majority(is_connected)
        && !shard.published().leader.is_some_and(is_connected)
    {
        sleep(POLL_INTERVAL).await;
    }
}

async fn await_caught_up_view(shard: &Rc<ServerShard>) -> View {
    loop {
        let has_joined = {
            let published = shard.published();
            published.leader.is_some()
                && lists_name_and_client_urls(
                    &published.view,
                    &shard.host().shared.startup.advertised,
                )
        };
        if has_joined && linearizable(shard).await.is_ok() {
            return shard.published().view.clone();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Compares `view` with the data of the connected peers. Unlike [`Comparer::poll`], it asks them
/// all at once, and also finds peers whose hashes match, but whose revision does not fit their
/// applied index.
async fn compare_with_peers(comparer: &Comparer, view: &View) -> Tally {
    let revision = view.revision();
    let own_position = StorePosition { applied: view.applied(), revision };
    let mut tally = Tally { revision, agreeing_count: 1, differing_members: Vec::new() };
    let Some(own_hash) = comparer.own_hash(view, revision).await else { return tally };
    let members = view.members().iter().map(|member| MemberId(member.id));
    let connected = members.filter(|member| comparer.transport.connected_since(*member).is_some());
    let comparisons = connected.map(async |member| {
        (member, compare_with_peer(comparer, member, own_position, own_hash).await)
    });
    let mut lagging = Vec::new();
    for (member, data) in join_all(comparisons).await {
        match data {
            PeerData::Same => tally.agreeing_count += 1,
            PeerData::Different => tally.differing_members.push(member),
            PeerData::Lagging(peer_revision) => lagging.push((member, peer_revision)),
            PeerData::Unknown => {}
        }
    }
    if tally.agreeing_count > 1 {
        return tally;
    }
    // No peer has a matching hash, so also compare with each lagging peer at that peer's revision.
    // The peers may only seem to lag, if this member was restored from a different backup with a
    // higher revision.
    for (member, peer_revision) in lagging {
        let Some(own_earlier_hash) = comparer.own_hash(view, peer_revision).await else { continue };
        // The peer gets as much time as for the first request.
        let hash = comparer
            .request_peer_hash(member, OwnHash { took: own_hash.took, ..own_earlier_hash })
            .await;
        if hash.is_some_and(|hash| hash != own_earlier_hash.history.hash) {
            tally.differing_members.push(member);
        }
    }
    tally
}

async fn compare_with_peer(
    comparer: &Comparer,
    member: MemberId,
    own_position: StorePosition,
    own_hash: OwnHash,
) -> PeerData {
    // Without a report, the peer's revision is 0, which counts as unknown.
    let report = member_reports::request(&comparer.transport, member).await.unwrap_or_default();
    let peer_position =
        StorePosition { applied: Index(report.applied), revision: Revision(report.revision) };
    if own_position.contradicts(peer_position) {
        return PeerData::Different;
    }
    let is_lagging =
        peer_position.revision > EMPTY_REVISION && peer_position.revision < own_position.revision;
    match comparer.request_peer_hash(member, own_hash).await {
        Some(hash) if hash == own_hash.history.hash => PeerData::Same,
        Some(_) => PeerData::Different,
        None if is_lagging => PeerData::Lagging(peer_position.revision),
        None => PeerData::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_revision_needs_a_later_entry() {
        let at = |applied, revision| StorePosition {
            applied: Index(applied),
            revision: Revision(revision),
        };
        for (applied, revision) in [(10, 5), (9, 5), (9, 4), (11, 5), (11, 9), (10, 0)] {
            assert!(!at(10, 5).contradicts(at(applied, revision)), "{applied}, {revision}");
        }
        for (applied, revision) in [(10, 4), (10, 6), (9, 6), (11, 4)] {
            assert!(at(10, 5).contradicts(at(applied, revision)), "{applied}, {revision}");
        }
    }
}
