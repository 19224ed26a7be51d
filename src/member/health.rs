//! Finds this member's [`Condition`], reports it to the peers, and decides whether clients are sent
//! to other members.
//!
//! A member sheds its clients only if it cannot serve them and another member can. So a stall of
//! all disks sheds nobody.

use std::collections::BTreeMap;
use std::time::Instant;

use urd_base::ids::MemberId;
use urd_store::members::Members;
use urd_wal::disk::Disk;

use crate::condition::{Condition, DiskState};
use crate::leases;
use crate::raft::{PeerSurvey, ReachedPeer};
use crate::serving::ServingState;
use crate::settings::MemberSettings;
use crate::upkeep::MemberUpkeep;
use crate::waiters::MemberDriver;
use crate::world::{PeerConnection, World, responsive_connection};

/// Ticks in a row at which clients would be better off elsewhere, before they are shed. A shared
/// disk recovers for one member first.
const TICKS_TO_SHED: u32 = 2;
/// Election timeouts for which a leader with a stuck disk keeps leading, provided that no request
/// waits for that disk.
const TOLERATED_STALL_TIMEOUTS: u32 = 5;

#[derive(Default)]
pub(super) struct Health {
    pub(super) condition: Condition,
    pub(super) serving: ServingState,
    /// Since when the changes in memory have been at their limit, and the last checkpoint by then.
    memory_full_since: Option<(Instant, u64)>,
    /// The limit has held for an election timeout, so the checkpoints do not merely lag.
    pub(super) is_out_of_memory: bool,
    /// A fault of this member has delayed its clients, and is not over.
    fault_delays_clients: bool,
    has_serving_peer: bool,
    /// Ticks in a row at which a fault of this member delayed its clients, and another member
    /// served.
    should_shed_ticks: u32,
    /// Too few voters have their reserve of space for a majority that can take deletions.
    pub(super) refuses_growth: bool,
    /// A voter could not time further leases if it became the leader.
    pub(super) refuses_leases: bool,
    /// The last memory limit that each other member has reported. It counts while that member is
    /// away too, because it will have to apply what it has missed.
    peer_memory_limits: BTreeMap<MemberId, u64>,
    /// Enough voters admit clients for the [time of leases](crate::lessor) to run.
    pub(super) can_renew_leases: bool,
}

impl Health {
    /// Whether this member fails its readiness check and asks its clients to reconnect.
    pub(super) fn sheds_clients(&self) -> bool {
        self.should_shed_ticks >= TICKS_TO_SHED
    }

    pub(super) fn smallest_memory_limit(&self, settings: &MemberSettings) -> u64 {
        self.peer_memory_limits.values().copied().fold(settings.bounds.memory_limit, u64::min)
    }

    pub(super) fn knows_all_memory_limits(&self, members: &Members) -> bool {
        self.peer_memory_limits.len() + 1 >= members.len()
    }

    /// Updates this member's condition, reports it to the peers, and gives the driver the
    /// conditions of all members.
    pub(super) fn update_condition<W: World>(
        &mut self,
        world: &W,
        settings: &MemberSettings,
        driver: &mut MemberDriver<W::Disk>,
        upkeep: &MemberUpkeep<W::Disk>,
    ) {
        let checkpoint = upkeep.is_memory_full(driver).then(|| driver.statistics().checkpoint);
        self.observe_memory(world.now(), settings, checkpoint);
        let survey = survey_peers(world, settings, driver.members());
        self.has_serving_peer =
            survey.reached.values().filter_map(|peer| peer.condition).any(|it| it.is_serving);
        let reported_limits = survey
            .reached
            .iter()
            .filter_map(|(id, peer)| Some((*id, peer.condition?.memory_limit?)));
        self.peer_memory_limits.extend(reported_limits);
        self.peer_memory_limits.retain(|id, _| driver.members().get(*id).is_some());
        let reached = || driver.members().voter_ids().filter(|id| !survey.unreached.contains(id));
        let is_starting = !self.serving.may_serve();
        // After a restart of all members, the first to serve must not count on the others.
        let lacks_own_reserve =
            upkeep.lacks_reserve(driver) || is_starting && upkeep.space.is_reserve_missing();
        let lacks_reserve = |id: &MemberId| match survey.reached.get(id) {
            Some(peer) => peer.condition.is_some_and(|it| it.lacks_reserve),
            // The survey lists all members but this one.
            None => lacks_own_reserve,
        };
        let reached_voters = reached().count() as u32;
        let reached_without_reserve = reached().filter(lacks_reserve).count() as u32;
        let voters = driver.members().voters().count() as u32;
        // Data may grow only while a majority has its reserve, so that deletions can still be
        // committed.
        self.refuses_growth =
            reached_without_reserve > 0 && reached_voters - reached_without_reserve <= voters / 2;
        let has_leases_max = leases::are_at_limit(settings, driver);
        let full_voter = reached().find(|id| match survey.reached.get(id) {
            Some(peer) => peer.condition.is_some_and(|it| it.has_leases_max),
            None => has_leases_max,
        });
        if let Some(member) = full_voter.filter(|_| !self.refuses_leases) {
            tracing::warn!(%member, "refusing new leases, which would exceed a voter's --memory-limit");
        }
        self.refuses_leases = full_voter.is_some();
        let Condition { is_stopping, .. } = self.condition;
        let is_closed = |id: &MemberId| match survey.reached.get(id) {
            Some(peer) => peer.condition.is_some_and(|it| it.is_starting || it.is_stopping),
            None => is_starting || is_stopping,
        };
        // A client may know only one member, so a minority does not suffice. Silence alone stops no
        // clock, because a leader without a quorum steps down anyway.
        let closed_voters = reached().filter(is_closed).count() as u32;
        self.can_renew_leases = closed_voters == 0 || reached_voters - closed_voters > voters / 2;
        let lacks_space = upkeep.space.is_log_full() || self.is_out_of_memory;
        let delays_clients = is_stopping || lacks_space || driver.disks().is_stalled();
        let takes_clients =
            settings.failover.takes_clients && !driver.members().is_learner(settings.member);
        self.condition = Condition {
            is_stopping,
            lacks_space,
            is_serving: takes_clients
                && self.serving.may_serve()
                && driver.node().can_read()
                && !delays_clients,
            lacks_reserve: lacks_own_reserve,
            is_starting,
            declines_snapshots: upkeep.space.declines_snapshots(world.now()),
            has_leases_max,
            disk: driver.disks().state(),
            reached_voters,
            memory_limit: Some(settings.bounds.memory_limit),
        };
        world.report_condition(self.condition);
        let tolerates_stall =
            driver.disks().is_own_stuck() && driver.node().leads() && !self.fault_delays_clients;
        driver.set_peer_survey(PeerSurvey {
            own_condition: self.condition,
            tolerates_stall,
            ..survey
        });
    }

    /// Called at each tick. `defers_entries` is whether entries from other members are waiting for
    /// space here.
    pub(super) fn decide_shedding(
        &mut self,
        now: Instant,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
        oldest_request_at: Option<Instant>,
        defers_entries: bool,
    ) {
        let is_disk_stuck = self.condition.disk == DiskState::Stuck;
        let has_overdue_request =
            oldest_request_at.is_some_and(|at| now >= at + settings.election_timeout / 2);
        // A leader with a stuck disk still serves. If the stall lasts, or holds up its followers'
        // writes, it transfers leadership, and then cannot write the next term.
        let stall = settings.failover.heartbeat_interval * driver.disks().write_ticks();
        let must_transfer =
            defers_entries || stall >= settings.election_timeout * TOLERATED_STALL_TIMEOUTS;
        let will_lag = is_disk_stuck && driver.node().leads() && must_transfer;
        let has_fault = is_disk_stuck || self.condition.lacks_space;
        // Once a fault has delayed clients, that holds until the fault is over.
        self.fault_delays_clients =
            has_fault && (self.fault_delays_clients || has_overdue_request || will_lag);
        let was_shedding = self.sheds_clients();
        let should_shed =
            self.fault_delays_clients && self.has_serving_peer && settings.failover.sheds_clients;
        self.should_shed_ticks =
            if should_shed { self.should_shed_ticks.saturating_add(1) } else { 0 };
        if self.sheds_clients() && !was_shedding {
            tracing::warn!(
                "this member cannot keep up with the cluster: sending clients to the others"
            );
        } else if was_shedding && !self.sheds_clients() {
            tracing::info!("this member accepts clients again");
        }
    }

    /// `full_after` is the number of the last checkpoint, if memory is full.
    fn observe_memory(&mut self, now: Instant, settings: &MemberSettings, full_after: Option<u64>) {
        // Heavy writes may fill the memory again right after each checkpoint.
        let unchanged = self.memory_full_since.filter(|(_, number)| Some(*number) == full_after);
        self.memory_full_since = unchanged.or(full_after.map(|number| (now, number)));
        let was_out_of_memory = self.is_out_of_memory;
        // A shorter time only means that checkpoints lag.
        self.is_out_of_memory = self
            .memory_full_since
            .is_some_and(|(since, _)| now >= since + settings.election_timeout);
        if self.is_out_of_memory && !was_out_of_memory {
            tracing::error!(
                "the changes in memory have reached their limit, and no checkpoint completes: this member rejects writes; check \
                 the disk of its data directory"
            );
        } else if was_out_of_memory && !self.is_out_of_memory {
            tracing::info!("a checkpoint has freed memory: this member accepts writes again");
        }
    }
}

/// Sorts the other members by whether they respond to pings. The caller adds this member's
/// condition.
fn survey_peers(world: &impl World, settings: &MemberSettings, members: &Members) -> PeerSurvey {
    let mut survey =
        PeerSurvey { own_priority: settings.failover.priority, ..PeerSurvey::default() };
    for id in members.iter().map(|member| MemberId(member.id)) {
        if let Some(PeerConnection { priority, condition, .. }) =
            responsive_connection(world, settings, id)
        {
            survey.reached.insert(id, ReachedPeer { priority, condition });
        } else if id != settings.member {
            survey.unreached.push(id);
        }
    }
    survey
}
