//! Elects a leader before the election timeout, if the former one is gone or silent.
//!
//! A follower suspects its leader if that has closed its connection and accepts no new one, or has
//! responded to no ping for some heartbeats. The follower then forgets the leader, and so grants
//! pre-votes. The voters ask for them in the order of their [`Rank`], some round trips apart, and
//! repeat the request, since a voter that does not suspect yet ignores it.
//!
//! Safety rests on none of this. An election still needs the pre-votes of a majority, so one wrong
//! suspicion changes no term. If there is no leader after an election timeout, raft's own timers
//! take over.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use raft::eraftpb::Message;
use urd_base::coverage::RarePath;
use urd_base::ids::{MemberId, Term};
use urd_wal::disk::Disk;

use crate::condition::{Condition, DiskState, Rank};
use crate::raft::{Fatal, RaftNode};
use crate::settings::MemberSettings;
use crate::waiters::MemberDriver;
use crate::world::{World, responsive_connection};

/// Interval at which a member repeats its request for pre-votes.
const PRE_VOTE_INTERVAL: Duration = Duration::from_millis(5);
/// A member campaigns this long, and two round trips, after the one with the next higher rank.
const TURN_BASE: Duration = Duration::from_millis(10);
/// Number of turns for which a member leaves an election to another candidate, before any doubling.
const TURNS_OF_AN_ELECTION: u32 = 6;
/// The tolerated silence doubles with each false alarm, at most this many times.
const DOUBLINGS_MAX: u32 = 3;
/// After this long without a false alarm, the tolerated silence is the shortest again.
const FALSE_ALARMS_RESET_AFTER: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct FailureDetector {
    search: Option<LeaderSearch>,
    /// Whether this process has known a leader, or has looked for its first one.
    has_known_or_sought_leader: bool,
    last_tick_at: Option<Instant>,
    /// The leader whose pongs are missing, and for how many ticks. Ticks count, and not time: this
    /// process may have been paused.
    missing_pongs: Option<(MemberId, u32)>,
    /// The last leader that was suspected for its silence, and when it will be clear whether it
    /// lives.
    silent_suspect: Option<(MemberId, Instant)>,
    /// The number of recent false alarms, up to [`DOUBLINGS_MAX`].
    false_alarms: u32,
    last_false_alarm_at: Option<Instant>,
}

/// The search for the successor of a suspected leader.
struct LeaderSearch {
    /// The suspected leader and its term. `None` in the first election after a start.
    suspect: Option<(MemberId, Term)>,
    /// The newest term that this member has seen.
    term: Term,
    deadline: Instant,
    campaign_at: Instant,
    turn_length: Duration,
    /// The time for which another candidate's election is left alone. It doubles with each term
    /// that has no winner.
    wait_for_other_candidate: Duration,
    /// The voters that campaign before this member.
    better_voters: Vec<MemberId>,
}

impl LeaderSearch {
    /// Plans an election. The voters campaign in turns, the highest rank first, so that they do not
    /// split the votes.
    fn new(
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
        suspect: Option<MemberId>,
        own_condition: Condition,
    ) -> Self {
        // Ignore how many voters each member reaches: they notice the loss of the leader at
        // different times, and so would compute different orders.
        let order_key = |condition, priority, id| {
            (Rank::new(Condition { reached_voters: 0, ..condition }, priority), id)
        };
        let own_key = order_key(own_condition, settings.failover.priority, settings.member);
        let mut better_voters = Vec::new();
        let mut longest_round_trip = Duration::ZERO;
        let mut has_slow_voter = own_condition.disk == DiskState::Slow;
        for id in
            driver.members().voter_ids().filter(|id| *id != settings.member && Some(*id) != suspect)
        {
            let Some(peer) = responsive_connection(world, settings, id) else { continue };
            longest_round_trip = longest_round_trip.max(peer.round_trip);
            has_slow_voter |= peer.condition.is_some_and(|it| it.disk == DiskState::Slow);
            if order_key(peer.condition.unwrap_or_default(), peer.priority, id) > own_key {
                better_voters.push(id);
            }
        }
        let now = world.now();
        let turn_length = TURN_BASE + 2 * longest_round_trip;
        let mut search = Self {
            suspect: suspect.map(|id| (id, driver.node().term())),
            term: driver.node().term(),
            deadline: now + settings.election_timeout,
            campaign_at: now,
            turn_length,
            // An election takes two writes in a row, and a second candidate would split the votes
            // meanwhile.
            wait_for_other_candidate: if has_slow_voter {
                settings.election_timeout
            } else {
                turn_length * TURNS_OF_AN_ELECTION
            },
            better_voters,
        };
        search.schedule_campaign_after_better_voters(now);
        search
    }

    fn schedule_campaign_after_better_voters(&mut self, first_turn_at: Instant) {
        let turns =
            u32::try_from(self.better_voters.len()).expect("invariant: a cluster has few voters");
        self.campaign_at = first_turn_at + self.turn_length * turns;
    }
}

fn reaches_majority(
    world: &impl World,
    settings: &MemberSettings,
    driver: &MemberDriver<impl Disk>,
) -> bool {
    let is_reached = |id: MemberId| {
        id == settings.member || responsive_connection(world, settings, id).is_some()
    };
    driver.members().has_majority(is_reached)
}

impl FailureDetector {
    /// The leader as clients see it. A suspected one still counts until the search ends or a new
    /// term begins, because calls that require a leader must not fail on a mere suspicion.
    pub(super) fn presumed_leader(&self, node: &RaftNode) -> Option<MemberId> {
        node.leader().or_else(|| {
            let (suspect, term) = self.search.as_ref()?.suspect?;
            (term == node.term()).then_some(suspect)
        })
    }

    /// Returns when to call again, if a search for a leader is under way.
    pub(super) fn campaign_if_leader_lost(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        own_condition: Condition,
    ) -> Result<Option<Instant>, Fatal> {
        self.has_known_or_sought_leader |= driver.node().leader().is_some();
        if !driver.node().may_campaign_early() {
            self.search = None;
            return Ok(None);
        }
        // Members that start together need not wait for a timeout before their first election.
        if !self.has_known_or_sought_leader
            && settings.failover.campaigns_at_start
            && reaches_majority(world, settings, driver)
        {
            self.has_known_or_sought_leader = true;
            self.search = Some(LeaderSearch::new(world, settings, driver, None, own_condition));
        }
        if let Some(leader) = driver.node().leader() {
            if !self.suspects(world, settings, driver, leader) {
                self.search = None;
                return Ok(None);
            }
            // Without a known leader, this follower grants pre-votes at once.
            driver.forget_leader();
            // The last messages of a leader may arrive after its connection has ended. They do not
            // restart the search.
            if self.search.as_ref().is_none_or(|search| search.term != driver.node().term()) {
                let cause =
                    if world.is_gone(leader) { "accepts no connections" } else { "is silent" };
                tracing::info!(%leader, "the leader {cause}: looking for another one");
                self.search =
                    Some(LeaderSearch::new(world, settings, driver, Some(leader), own_condition));
            }
        }
        self.continue_search(world, settings, driver, own_condition)
    }

    /// Asks for pre-votes once `campaign_at` has come. Returns when to ask next, or `None` if the
    /// search is over.
    fn continue_search(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        own_condition: Condition,
    ) -> Result<Option<Instant>, Fatal> {
        let Some(search) = &mut self.search else { return Ok(None) };
        let now = world.now();
        // From the deadline on, raft's own election timer takes over.
        if now >= search.deadline || own_condition.is_stopping {
            self.search = None;
            return Ok(None);
        }
        // An election has begun in a new term. It gets time to end, and twice as much after each
        // term without a winner.
        if search.term != driver.node().term() {
            search.term = driver.node().term();
            search.schedule_campaign_after_better_voters(now + search.wait_for_other_candidate);
            search.wait_for_other_candidate =
                (2 * search.wait_for_other_candidate).min(settings.election_timeout);
        }
        // If most voters seem gone, no election can succeed, and the likely cause is the restart of
        // a shared proxy. The followers must not depose their leader just because they reconnect to
        // each other first.
        if driver.members().has_majority(|id| world.is_gone(id)) {
            search.campaign_at = search.deadline;
            driver.withdraw_pre_vote_request();
        }
        if now >= search.campaign_at {
            search.campaign_at = now + PRE_VOTE_INTERVAL;
            driver.campaign()?;
        }
        Ok(Some(search.campaign_at))
    }

    /// During a search for a new leader, postpones this member's campaign if it is about to grant
    /// `request`, another member's request for a pre-vote.
    pub(super) fn yield_to_pre_vote_request(
        &mut self,
        now: Instant,
        driver: &mut MemberDriver<impl Disk>,
        request: &Message,
    ) {
        let Some(search) = &mut self.search else { return };
        let requester_log = driver.node().compare_log(request);
        if request.term <= driver.node().term().0 || requester_log == Ordering::Less {
            return;
        }
        search.schedule_campaign_after_better_voters(now + search.wait_for_other_candidate);
        // If two members ask at once, each grants the other's request. The one with the older log
        // withdraws or, with equal logs, the one with the lower rank.
        if requester_log == Ordering::Greater
            || search.better_voters.contains(&MemberId(request.from))
        {
            RarePath::WithdrawnCampaign.mark_test_coverage();
            driver.withdraw_pre_vote_request();
        }
    }

    pub(super) fn tick(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
    ) {
        let leader = driver.node().leader();
        let now = world.now();
        let since_last_tick =
            self.last_tick_at.replace(now).map_or(Duration::MAX, |last| now - last);
        let lacks_pong =
            |id: &MemberId| world.connection(*id).is_some_and(|it| it.silence > since_last_tick);
        // A leader that receives nothing still sends heartbeats, so a member goes on counting after
        // it has forgotten the leader.
        let leader_without_pong =
            leader.or(self.missing_pongs.map(|(id, _)| id)).filter(lacks_pong);
        self.missing_pongs =
            leader_without_pong.map(|id| (id, self.ticks_without_pong(id).saturating_add(1)));
        // With a stalled disk, this member could depose a leader that has only paused, but not
        // replace it. A write in flight keeps it from asking for pre-votes, and from granting them.
        if matches!(self.missing_pongs, Some((_, 1)))
            && let Some(write) = driver.probe_disk()
        {
            world.write(write);
        }
        self.count_false_alarm(world, settings);
    }

    #[inline]
    fn ticks_without_pong(&self, leader: MemberId) -> u32 {
        self.missing_pongs.filter(|(id, _)| *id == leader).map_or(0, |(_, ticks)| ticks)
    }

    /// Counts a false alarm if a leader that was suspected for its silence responds to pings again.
    fn count_false_alarm(&mut self, world: &impl World, settings: &MemberSettings) {
        let now = world.now();
        if self.last_false_alarm_at.is_some_and(|at| now >= at + FALSE_ALARMS_RESET_AFTER) {
            self.false_alarms = 0;
        }
        let Some((suspect, _)) = self.silent_suspect.take_if(|(_, verdict_at)| now >= *verdict_at)
        else {
            return;
        };
        if responsive_connection(world, settings, suspect).is_some() {
            self.false_alarms = (self.false_alarms + 1).min(DOUBLINGS_MAX);
            self.last_false_alarm_at = Some(now);
        }
    }

    /// Whether `leader` accepts no connections, or has been silent for too long. That time grows
    /// with recent false alarms and with the round-trip time.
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
        // On an open connection only pings count: a live leader's heartbeats may wait behind a
        // large entry, or for its disk.
        let silent_ticks = match driver.node().silent_ticks() {
            ticks @ 1.. if world.connection(leader).is_none() => ticks,
            _ => self.ticks_without_pong(leader),
        };
        let silence = settings.failover.heartbeat_interval * silent_ticks;
        let silence_min = settings.failover.silence_min;
        if silence < silence_min {
            return false;
        }
        // TCP needs about two round trips to replace a lost packet. `silence_min` already allows
        // half a heartbeat interval for that.
        let round_trip = world.connection(leader).map_or(Duration::ZERO, |it| it.round_trip);
        let margin = (2 * round_trip).saturating_sub(settings.failover.heartbeat_interval / 2);
        if silence < silence_min * (1 << self.false_alarms) + margin {
            return false;
        }
        // One election timeout from now, the suspicion counts as a false alarm if this leader then
        // responds to pings.
        self.silent_suspect.get_or_insert((leader, world.now() + settings.election_timeout));
        true
    }
}
