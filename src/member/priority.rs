//! Transfers leadership to the healthy voter with the highest `--leader-priority`.
//!
//! A voter is healthy while it is connected, serves clients, and has acknowledged what was committed an election timeout ago.
//! It has to stay so for a while. That time doubles with each transfer, so leadership does not flap if the voter keeps giving
//! it back.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use urd_base::ids::{Index, MemberId};
use urd_store::members::is_started;

use crate::settings::Settings;
use crate::waiters::MemberDriver;
use crate::world::{World, priority_of};

/// How long a voter must be healthy before leadership is first transferred to it, in election timeouts.
const WAIT: u32 = 5;
/// The wait before a leadership transfer doubles with each transfer, at most this many times.
const DOUBLINGS_MAX: u32 = 7;
/// After this long without a leadership transfer, the backoff before the next transfer is reset to `WAIT`.
const CALM: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Priorities {
    /// For each healthy voter with a higher `--leader-priority` than this member, the time since which it has been healthy.
    healthy: BTreeMap<MemberId, Instant>,
    /// An older and a newer sample of the commit index, an election timeout apart. A healthy voter must have reached the older
    /// one. The newer one has the time at which it was taken.
    marks: (Index, Option<(Index, Instant)>),
    /// How often this member has recently transferred leadership because of `--leader-priority`, and when it last did.
    transfers: Option<(u32, Instant)>,
}

impl Priorities {
    /// Transfers leadership to a voter with a higher priority, once it has been healthy long enough. Called at each tick.
    pub(super) fn transfer<W: World>(
        &mut self,
        now: Instant,
        world: &W,
        settings: &Settings,
        driver: &mut MemberDriver<W::Disk>,
    ) {
        let (own, timeout) = (settings.priority, settings.election_timeout);
        let before = std::mem::take(&mut self.healthy);
        if !driver.node().leads() {
            return;
        }
        let (reached, next) = &mut self.marks;
        if next.is_none_or(|(_, since)| now >= since + timeout) {
            *reached = next.replace((driver.node().committed(), now)).map_or(*reached, |it| it.0);
        }
        let (reached, mut best) = (*reached, None);
        let recent = self.transfers.filter(|(_, last)| now < *last + CALM);
        let count = recent.map_or(0, |(count, _)| count);
        let wait = timeout * (WAIT << count.min(DOUBLINGS_MAX));
        for voter in driver.members().voters().filter(|voter| is_started(voter)) {
            let id = MemberId(voter.id);
            let Some(priority) = priority_of(world, id).filter(|it| *it > own) else {
                continue;
            };
            let follower = driver.node().follower(id).filter(|it| it.matched >= reached);
            let Some(follower) = follower.filter(|_| driver.disks().is_fast(id)) else {
                continue;
            };
            let since = before.get(&id).copied().unwrap_or(now);
            self.healthy.insert(id, since);
            // Choose only a voter that responds now: a leadership transfer stops all writes until its target has the whole log.
            if follower.is_active && (own == 0 || now >= since + wait) {
                best = best.max(Some((priority, follower.matched, id)));
            }
        }
        // Leave three election timeouts between leadership transfers, since a failed one blocks writes for an election timeout.
        let has_paused = recent.is_none_or(|(_, last)| now >= last + 3 * timeout);
        if let Some((priority, _, to)) =
            best.filter(|_| has_paused && !driver.node().is_transferring())
        {
            tracing::info!(%to, priority, "transferring leadership to a member with a higher priority");
            self.transfers = Some((count + 1, now));
            self.healthy.clear();
            driver.transfer_leader(to);
        }
    }
}
