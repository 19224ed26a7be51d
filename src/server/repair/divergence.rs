//! Finds the members whose data differ from those of a majority. Such a member replaces its data.

use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_api::node::State;
use urd_base::ids::MemberId;
use urd_peer::Transport;
use urd_runtime as runtime;
use urd_store::View;
use urd_system::stop::Stop;

use super::restart::{self, Cause};
use crate::hashes::hasher::{Hasher, hash_of};
use crate::shard::Shard;

/// Time that peers get to apply a revision before this member asks for their hashes of it.
const LAG: Duration = Duration::from_millis(200);

/// Handles for computing this member's HashKV and requesting those of its peers. Used on the log shard's executor.
#[derive(Clone)]
pub struct Comparer {
    pub shard: Rc<Shard>,
    pub transport: Rc<Transport>,
    pub hasher: Rc<Hasher>,
}

/// The members' hashes of one revision.
pub struct Poll {
    /// Each member's HashKV, this member's first. Omits peers that are silent, lack the revision, or differ in compaction.
    pub hashes: Vec<(MemberId, u32)>,
    /// The hash that a majority of all voters has. `None` if no hash has such a majority.
    pub majority: Option<u32>,
}

/// Collects the members' hashes of `revision`. `None` if this member cannot hash it, and during a migration from etcd.
pub async fn poll(comparer: &Comparer, view: &View, revision: i64) -> Option<Poll> {
    let Comparer { shard, transport, hasher } = comparer;
    // Do not compare the members' hashes during a migration from etcd, in which data change without a new revision.
    view.mirror().is_none().then_some(())?;
    let begun = Instant::now();
    let id = shard.shared().identity.member;
    let own = hasher.hash(view.clone(), revision).await.ok()?;
    // Extend the timeout by twice this member's hashing time, since each peer needs about as long.
    let timeout = shard.shared().limits.request_timeout() + 2 * begun.elapsed();
    runtime::sleep(LAG.saturating_sub(begun.elapsed())).await;
    let mut hashes = vec![(id, own.hash)];
    for member in view.members().iter().map(|member| MemberId(member.id)).filter(|it| *it != id) {
        hashes.extend(hash_of(transport, member, own, timeout).await.map(|hash| (member, hash)));
    }
    let voters = view.members().conf().0;
    let votes = |hash| hashes.iter().filter(|it| it.1 == hash && voters.contains(&it.0)).count();
    let majority = hashes.iter().map(|it| it.1).find(|hash| votes(*hash) > voters.len() / 2);
    Some(Poll { hashes, majority })
}

/// Whether a majority of the voters agrees on a hash of the view's revision that differs from this member's.
pub async fn is_outvoted(comparer: &Comparer, view: &View) -> bool {
    let poll = poll(comparer, view, view.revision().0).await;
    poll.is_some_and(|poll| poll.majority.is_some_and(|hash| hash != poll.hashes[0].1))
}

/// Compares the hash of the newest revision with the other members', and stops for a repair if a majority differs.
pub async fn check_own(comparer: &Comparer, stop: &Stop) {
    let view = comparer.shard.published().view.clone();
    if view.members().len() > 2 && is_outvoted(comparer, &view).await {
        replace_own(stop);
    }
}

/// Marks this member's data as differing from the majority's, and stops it. The restart replaces the data.
pub fn replace_own(stop: &Stop) {
    restart::record(Cause::Differs, REASON);
    stop.request();
}

pub const REASON: &str = "its keys differ from those of most members";
