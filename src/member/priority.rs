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

/// How long a voter must be healthy before the first transfer to it, in election timeouts.
const WAIT: u32 = 5;
/// The wait before a transfer doubles with each transfer, at most this many times.
const DOUBLINGS_MAX: u32 = 7;
/// After this long without a transfer, the wait before the next one is reset to `WAIT`.
const CALM: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Priorities {
    /// Since when the voters with a higher priority are healthy.
    healthy: BTreeMap<MemberId, Instant>,
    /// The commit index that a healthy voter must have reached, and the one that replaces it, with the time it was sampled.
    marks: (Index, Option<(Index, Instant)>),
    /// The number of recent transfers, and the time of the last one.
    transfers: Option<(u32, Instant)>,
}

impl Priorities {
    /// Updates which voters are healthy, and begins a transfer if one is due. Called at each tick.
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
            // A transfer stops all writes until the voter has the whole log, so it must respond now.
            if follower.is_active && (own == 0 || now >= since + wait) {
                best = best.max(Some((priority, follower.matched, id)));
            }
        }
        // A transfer that fails takes an election timeout.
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
