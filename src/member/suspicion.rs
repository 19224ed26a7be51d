//! Elects a leader before the election timeout, if the former one is gone or silent.
//!
//! A follower suspects its leader if that has closed its connection and accepts no new one, or has sent no message or no pong for
//! some heartbeats. The follower then forgets the leader, and so grants pre-votes. The voters ask for them in the order of their
//! [`Rank`], some round trips apart, and repeat the request, since a voter that does not suspect yet ignores it.
//!
//! Safety rests on none of this. An election still needs the pre-votes of a majority, so one wrong suspicion changes no term. If
//! there is no leader after an election timeout, raft's own timers take over.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use raft::eraftpb::Message;
use urd_base::coverage::RarePath;
use urd_base::ids::{MemberId, Term};
use urd_wal::disk::Disk;

use crate::condition::{Condition, Rank};
use crate::raft::Fatal;
use crate::settings::MemberSettings;
use crate::waiters::MemberDriver;
use crate::world::{World, reached};

/// Interval at which a member repeats its request for pre-votes.
const REPEAT: Duration = Duration::from_millis(5);
/// A member campaigns this long, and two round trips, after the one with the next higher rank.
const TURN: Duration = Duration::from_millis(10);
/// Number of turns for which a member leaves an election to another candidate, before any doubling.
const TURNS_OF_AN_ELECTION: u32 = 6;
/// The tolerated silence doubles with each false alarm, at most this many times.
const DOUBLINGS_MAX: u32 = 3;
/// After this long without a false alarm, the tolerated silence is the shortest again.
const CALM: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Suspicion {
    search: Option<Search>,
    /// Whether this process has known a leader, or has looked for its first one.
    has_begun: bool,
    /// The time of the last tick.
    ticked: Option<Instant>,
    /// The leader whose pongs are missing, and for how many ticks. Ticks count, and not time: this process may have been paused.
    deaf: Option<(MemberId, u32)>,
    /// The last leader that was suspected for its silence, and when it will be clear whether it lives.
    silent: Option<(MemberId, Instant)>,
    /// The number of recent false alarms, and the time of the last one.
    false_alarms: Option<(u32, Instant)>,
}

/// The search for the successor of a suspected leader.
struct Search {
    /// The newest term that this member has seen.
    term: Term,
    until: Instant,
    campaign_at: Instant,
    turn: Duration,
    /// The time for which another candidate's election is left alone. It doubles with each term that has no winner.
    election: Duration,
    /// The voters that campaign before this member.
    earlier: Vec<MemberId>,
}

impl Search {
    /// Plans the election after the loss of the leader `suspect`. The voters campaign one after another (in turns), the best
    /// suited first, so that they do not split the votes. `own` is the state of this member's disk and space.
    fn new(
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
        suspect: MemberId,
        own: Condition,
    ) -> Self {
        // The voters notice the loss of the leader at different times, so their reach would give each another order.
        let place = |condition, priority, id| {
            (Rank::new(Condition { reach: 0, ..condition }, priority), id)
        };
        let own = place(own, settings.failover.priority, settings.member);
        let mut earlier = Vec::new();
        let mut round_trip = Duration::ZERO;
        for id in driver.members().voter_ids().filter(|id| *id != suspect) {
            let Some(peer) = reached(world, settings, id) else { continue };
            round_trip = round_trip.max(peer.round_trip);
            if place(peer.condition.unwrap_or_default(), peer.priority, id) > own {
                earlier.push(id);
            }
        }
        let now = world.now();
        let turn = TURN + 2 * round_trip;
        let mut search = Self {
            term: driver.node().term(),
            until: now + settings.election_timeout,
            campaign_at: now,
            turn,
            election: turn * TURNS_OF_AN_ELECTION,
            earlier,
        };
        search.wait_for_turn(now);
        search
    }

    fn wait_for_turn(&mut self, first_at: Instant) {
        let turns = u32::try_from(self.earlier.len()).expect("invariant: a cluster has few voters");
        self.campaign_at = first_at + self.turn * turns;
    }
}

fn reaches_majority(
    world: &impl World,
    settings: &MemberSettings,
    driver: &MemberDriver<impl Disk>,
) -> bool {
    let is_reached = |id: MemberId| id == settings.member || reached(world, settings, id).is_some();
    driver.members().has_majority(is_reached)
}

impl Suspicion {
    /// Replaces a lost leader before the election timeout: forgets a leader that is gone or silent, and asks for pre-votes when
    /// the better suited voters have had their turn. Returns when to call again, if a search for a leader is under way.
    pub(super) fn act(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        own: Condition,
    ) -> Result<Option<Instant>, Fatal> {
        self.has_begun |= driver.node().leader().is_some();
        if !driver.node().may_suspect() {
            self.search = None;
            return Ok(None);
        }
        // Members that start together need not wait for a timeout before their first election.
        if !self.has_begun
            && settings.failover.campaigns_at_start
            && reaches_majority(world, settings, driver)
        {
            self.has_begun = true;
            self.search = Some(Search::new(world, settings, driver, settings.member, own));
        }
        if let Some(leader) = driver.node().leader() {
            if !self.suspects(world, settings, driver, leader) {
                self.search = None;
                return Ok(None);
            }
            driver.forget_leader();
            // The last messages of a leader may arrive after its connection has ended. They do not restart the search.
            if self.search.as_ref().is_none_or(|search| search.term != driver.node().term()) {
                let cause =
                    if world.is_gone(leader) { "accepts no connections" } else { "is silent" };
                tracing::info!(%leader, "the leader {cause}: looking for another one");
                self.search = Some(Search::new(world, settings, driver, leader, own));
            }
        }
        let Some(search) = &mut self.search else { return Ok(None) };
        let now = world.now();
        if now >= search.until || own.is_stopping {
            self.search = None;
            return Ok(None);
        }
        // An election has begun in a new term. It gets time to end, and twice as much after each term without a winner.
        if search.term != driver.node().term() {
            search.term = driver.node().term();
            search.wait_for_turn(now + search.election);
            search.election = (2 * search.election).min(settings.election_timeout);
        }
        if now >= search.campaign_at {
            search.campaign_at = now + REPEAT;
            driver.campaign()?;
        }
        Ok(Some(search.campaign_at))
    }

    /// Leaves the election to a member whose `request` for a pre-vote this one is about to grant.
    pub(super) fn observe_request(
        &mut self,
        now: Instant,
        driver: &mut MemberDriver<impl Disk>,
        request: &Message,
    ) {
        let Some(search) = &mut self.search else { return };
        let log = driver.node().compare_log(request);
        if request.term <= driver.node().term().0 || log == Ordering::Less {
            return;
        }
        search.wait_for_turn(now + search.election);
        // If two members ask at once, each grants the other's request. Exactly one of them withdraws.
        if log == Ordering::Greater || search.earlier.contains(&MemberId(request.from)) {
            RarePath::WithdrawnCampaign.mark();
            driver.withdraw();
        }
    }

    /// Counts the ticks in a row for which the leader has responded to no ping (`deaf`), and checks whether an earlier suspicion
    /// of a leader was a false alarm.
    pub(super) fn tick(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        leader: Option<MemberId>,
    ) {
        let now = world.now();
        let since_tick = self.ticked.replace(now).map_or(Duration::MAX, |last| now - last);
        let lacks_pong =
            |id: &MemberId| world.connection(*id).is_some_and(|it| it.silence > since_tick);
        // A leader that receives nothing still sends heartbeats, so a member goes on counting after it has forgotten the leader.
        let watched = leader.or(self.deaf.map(|(id, _)| id)).filter(lacks_pong);
        self.deaf = watched.map(|id| (id, self.deaf_ticks(id).saturating_add(1)));
        self.review(world, settings);
    }

    fn deaf_ticks(&self, leader: MemberId) -> u32 {
        self.deaf.filter(|(id, _)| *id == leader).map_or(0, |(_, ticks)| ticks)
    }

    /// Counts a false alarm if a leader that was suspected for its silence responds to pings again. Each one doubles the
    /// tolerated silence, up to a limit.
    fn review(&mut self, world: &impl World, settings: &MemberSettings) {
        let now = world.now();
        self.false_alarms.take_if(|(_, last)| now >= *last + CALM);
        let Some((suspect, _)) = self.silent.take_if(|(_, clear_at)| now >= *clear_at) else {
            return;
        };
        if reached(world, settings, suspect).is_some() {
            self.false_alarms = Some(((self.doublings() + 1).min(DOUBLINGS_MAX), now));
        }
    }

    fn doublings(&self) -> u32 {
        self.false_alarms.map_or(0, |(count, _)| count)
    }

    /// Whether this follower takes `leader` for lost before the election timeout: it accepts no connections, or has sent no
    /// message or no pong for too long. That time grows with recent false alarms, and with the leader's distance.
    fn suspects(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
        leader: MemberId,
    ) -> bool {
        if world.is_gone(leader) {
            return true;
        }
        let ticks = driver.node().silent_ticks().max(self.deaf_ticks(leader));
        let silence = settings.failover.heartbeat_interval * ticks;
        let shortest = settings.failover.silence_min;
        if silence < shortest {
            return false;
        }
        // TCP needs about two round trips to replace a lost packet. The shortest silence allows for those of a near leader.
        let round_trip = world.connection(leader).map_or(Duration::ZERO, |it| it.round_trip);
        let margin = (2 * round_trip).saturating_sub(settings.failover.heartbeat_interval / 2);
        if silence < shortest * (1 << self.doublings()) + margin {
            return false;
        }
        self.silent.get_or_insert((leader, world.now() + settings.election_timeout));
        true
    }
}
