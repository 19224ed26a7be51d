//! The feature gate `InitialCorruptCheck`: a member compares its data with those of the other members before it serves clients.
//!
//! etcd compares before raft starts, so members that start together compare nothing. Here the check runs beside raft, and waits
//! for a majority. It compares the data that the start has found. If the other members have compacted that revision or lack it,
//! it compares again once this member has caught up. If a majority has the same other data, the member replaces its own.
//! Otherwise the process exits, unless more members agree with this one, itself included, than differ from it.

use std::cmp::Ordering;
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_api::node::{State, linearizable};
use urd_base::ids::MemberId;
use urd_peer::Transport;
use urd_runtime::{self as runtime, sleep};
use urd_store::View;

use super::hasher::hash_of;
use crate::error::RunError;
use crate::repair::divergence::{self, Comparer};
use crate::repair::restart::{self, Cause};
use crate::shard::Shard;
use crate::tasks::member_reports;
use crate::tasks::publish::is_published;

/// Most attempts at startup to compare data hashes with a majority. Peers that lag or are still starting may need a retry.
const ATTEMPTS: u32 = 3;
/// How often the corruption check at startup polls while it waits for a majority or a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of comparing this member's data hash with its peers'. Peers that could not be compared are not counted.
struct Tally {
    revision: i64,
    /// Number of members whose hash equals this member's, itself included.
    same: usize,
    different: Vec<MemberId>,
}

/// Compares this member's data with its peers', and returns once it may serve clients. `opened` is the store before raft started.
///
/// # Errors
/// This member's data differ from those of other members.
pub async fn run(comparer: &Comparer, opened: View) -> Result<(), RunError> {
    let Comparer { shard, transport, .. } = comparer;
    // A store that was empty at startup (revision 1) has nothing to compare. Its hash is checked after catching up instead.
    let mut opened = Some(opened).filter(|view| view.revision().0 > 1);
    let mut attempt = 1;
    let Tally { revision, same, different } = loop {
        let view = match &opened {
            Some(view) => {
                await_majority(shard, transport, view).await;
                view.clone()
            }
            None => current_view(shard).await,
        };
        let members = view.members().len();
        // Skip the check without peers, and during a migration from etcd, in which data change without a new revision.
        if members == 1 || view.mirror().is_some() {
            return Ok(());
        }
        let tally = compare(comparer, &view).await;
        let compared = tally.same + tally.different.len();
        let has_majority =
            tally.same.max(tally.different.len()) > view.members().conf().0.len() / 2;
        let is_tied = tally.same == tally.different.len();
        if (has_majority && !is_tied) || compared == members {
            if tally.different.len() > tally.same && divergence::is_outvoted(comparer, &view).await
            {
                restart::now(Cause::Differs, divergence::REASON);
            }
            break tally;
        }
        if tally.different.is_empty() && opened.take().is_some() {
            attempt = 1;
            continue;
        }
        if attempt == ATTEMPTS {
            break tally;
        }
        attempt += 1;
        sleep(shard.shared().limits.election_timeout).await;
    };
    let members = different.iter().map(MemberId::to_string).collect::<Vec<_>>().join(", ");
    if different.len() >= same {
        return Err(RunError::OtherData { own: shard.shared().identity.member, members, revision });
    }
    if !different.is_empty() {
        tracing::error!(members, revision, "other members have other data than most: replace them");
    } else if same == 1 {
        tracing::warn!(
            revision,
            "initial corruption check skipped: no other member could be compared"
        );
    } else {
        tracing::info!(revision, same, "initial corruption check passed");
    }
    Ok(())
}

/// Waits until this member is connected to a majority of the voters in `view`, or to the leader. A known leader is not enough:
/// its entries can arrive before both directions are connected, and only fully connected peers are asked for their hash.
async fn await_majority(shard: &Shard, transport: &Transport, view: &View) {
    let own = shard.shared().identity.member;
    let voters = view.members().conf().0;
    let is_connected = |id: MemberId| id == own || transport.connected_since(id).is_some();
    while 2 * voters.iter().filter(|id| is_connected(**id)).count() <= voters.len()
        && !shard.published().leader.is_some_and(is_connected)
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until this member has caught up with a leader, and returns this member's newest published view.
async fn current_view(shard: &Rc<Shard>) -> View {
    loop {
        let has_joined = {
            let published = shard.published();
            published.leader.is_some() && is_published(&published, &shard.shared().advertised)
        };
        if has_joined && linearizable(shard).await.is_ok() {
            return shard.published().view.clone();
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn compare(Comparer { shard, transport, hasher }: &Comparer, view: &View) -> Tally {
    let begun = Instant::now();
    let applied = view.applied().0;
    let revision = view.revision().0;
    let mut tally = Tally { revision, same: 1, different: Vec::new() };
    let Ok(own) = hasher.hash(view.clone(), revision).await else { return tally };
    // Extend the timeout by twice this member's hashing time, since each peer needs about as long.
    let timeout = shard.shared().limits.request_timeout() + 2 * begun.elapsed();
    let members = view.members().iter().map(|member| MemberId(member.id));
    let others = members.filter(|member| transport.connected_since(*member).is_some());
    let ask = |member| {
        let transport = Rc::clone(transport);
        let response = runtime::spawn_local(async move {
            let other = member_reports::request(&transport, member).await.unwrap_or_default();
            let is_same = match contradict((applied, revision), (other.applied, other.revision)) {
                true => Some(false),
                false => {
                    hash_of(&transport, member, own, timeout).await.map(|hash| hash == own.hash)
                }
            };
            (is_same, other.revision)
        });
        (member, response)
    };
    let mut lagging = Vec::new();
    for (member, response) in others.map(ask).collect::<Vec<_>>() {
        match response.await {
            (Some(true), _) => tally.same += 1,
            (Some(false), _) => tally.different.push(member),
            (None, reached) => {
                lagging.extend((2..revision).contains(&reached).then_some((member, reached)))
            }
        }
    }
    // If no peer has a matching hash, also compare with each lagging peer at that peer's revision. The peers may only seem to
    // lag, if this member was restored from a different backup with a higher revision.
    for (member, reached) in lagging.into_iter().filter(|_| tally.same == 1) {
        if let Ok(own) = hasher.hash(view.clone(), reached).await
            && hash_of(transport, member, own, timeout).await.is_some_and(|hash| hash != own.hash)
        {
            tally.different.push(member);
        }
    }
    tally
}

/// Whether two members' `(applied index, revision)` contradict: one has a higher revision without a higher index. This detects a
/// member restored from an older backup, whose hashes still match. Revision 0 means unknown (older releases).
fn contradict(own: (u64, i64), other: (u64, i64)) -> bool {
    let revisions = own.1.cmp(&other.1);
    other.1 != 0 && revisions != Ordering::Equal && revisions != own.0.cmp(&other.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_revision_needs_a_later_entry() {
        for other in [(10, 5), (9, 5), (9, 4), (11, 5), (11, 9), (10, 0)] {
            assert!(!contradict((10, 5), other), "{other:?}");
        }
        for other in [(10, 4), (10, 6), (9, 6), (11, 4)] {
            assert!(contradict((10, 5), other), "{other:?}");
        }
    }
}
