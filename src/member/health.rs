//! Finds this member's [`Condition`], reports it to the peers, and decides whether clients are sent to other members.
//!
//! A member sheds its clients only if it cannot serve them and another member can. So a stall of all disks sheds nobody.

use std::time::Instant;

use urd_base::ids::MemberId;
use urd_wal::disk::Disk;

use crate::condition::{Condition, DiskState};
use crate::raft::PeerSurvey;
use crate::settings::MemberSettings;
use crate::upkeep::Upkeep;
use crate::waiters::MemberDriver;
use crate::world::{World, reached};

/// Ticks in a row at which clients would be better off elsewhere, before they are shed. A shared disk recovers for one member
/// first.
const TICKS_TO_SHED: u32 = 2;

#[derive(Default)]
pub(super) struct Health {
    pub(super) condition: Condition,
    /// Since when the changes in memory have been at their limit.
    full_since: Option<Instant>,
    /// The limit has held for an election timeout, so the checkpoints do not merely lag.
    is_out_of_memory: bool,
    /// A fault of this member has delayed its clients, and is not over.
    is_unable: bool,
    /// Whether another member reports that it serves.
    has_substitute: bool,
    /// Ticks in a row at which this member was unable, and had a substitute.
    unable_ticks: u32,
    /// Too few voters have their reserve of space for a majority that can take deletions.
    pub(super) refuses_growth: bool,
}

impl Health {
    pub(super) fn sheds_clients(&self) -> bool {
        self.unable_ticks >= TICKS_TO_SHED
    }

    /// Updates this member's condition (its disk, its space, and the number of voters that it reaches), and reports it to the
    /// peers. Gives the driver the conditions of all members, by which a leader chooses a better one.
    pub(super) fn update_condition<W: World>(
        &mut self,
        world: &W,
        settings: &MemberSettings,
        driver: &mut MemberDriver<W::Disk>,
        upkeep: &Upkeep<W::Disk>,
    ) {
        self.observe_memory(world.now(), settings, upkeep.is_memory_full(driver));
        let mut surroundings =
            PeerSurvey { priority: settings.failover.priority, ..PeerSurvey::default() };
        let mut reach = 0;
        let mut voters = 0;
        let mut without_reserve = 0;
        self.has_substitute = false;
        for member in driver.members().iter() {
            let id = MemberId(member.id);
            let mut lacks_reserve = upkeep.space.lacks_reserve();
            if !member.is_learner {
                voters += 1;
            }
            if let Some(peer) = reached(world, settings, id) {
                lacks_reserve = peer.condition.is_some_and(|it| it.lacks_reserve);
                surroundings.reached.insert(id, (peer.priority, peer.condition));
                self.has_substitute |= peer.condition.is_some_and(|it| it.serves);
            } else if id != settings.member {
                surroundings.unreached.push(id);
                continue;
            }
            if member.is_learner {
                continue;
            }
            reach += 1;
            if lacks_reserve {
                without_reserve += 1;
            }
        }
        // Data may grow only while a majority has its reserve: the disk space with which deletions can still be committed.
        self.refuses_growth = without_reserve > 0 && reach - without_reserve <= voters / 2;
        let Condition { is_stopping, .. } = self.condition;
        let lacks_space = upkeep.space.is_log_full() || self.is_out_of_memory;
        let is_delayed = is_stopping || lacks_space || driver.disks().is_stalled();
        let takes_clients =
            settings.failover.takes_clients && !driver.members().is_learner(settings.member);
        self.condition = Condition {
            is_stopping,
            lacks_space,
            serves: takes_clients && driver.node().can_read() && !is_delayed,
            lacks_reserve: upkeep.space.lacks_reserve(),
            disk: driver.disks().state(),
            reach,
        };
        world.report_condition(self.condition);
        driver.set_surroundings(PeerSurvey { own: self.condition, ..surroundings });
    }

    /// Decides at each tick whether to shed clients, that is, to send them to other members: only if a fault of this member
    /// delays them, and another member serves. `oldest_request` is when the longest waiting request has arrived.
    pub(super) fn decide_shedding(
        &mut self,
        now: Instant,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
        oldest_request: Option<Instant>,
    ) {
        let is_stuck = self.condition.disk == DiskState::Stuck;
        let is_overdue = oldest_request.is_some_and(|at| now >= at + settings.election_timeout / 2);
        // A leader with a stuck disk still serves. But it is about to transfer leadership, and cannot write the next term.
        let will_lag = is_stuck && driver.node().leads();
        let has_fault = is_stuck || self.condition.lacks_space;
        self.is_unable = has_fault && (self.is_unable || is_overdue || will_lag);
        let did_shed = self.sheds_clients();
        let should_shed = self.is_unable && self.has_substitute && settings.failover.sheds_clients;
        self.unable_ticks = if should_shed { self.unable_ticks.saturating_add(1) } else { 0 };
        if self.sheds_clients() && !did_shed {
            tracing::warn!(
                "this member cannot keep up with the cluster: sending clients to the others"
            );
        } else if did_shed && !self.sheds_clients() {
            tracing::info!("this member takes clients again");
        }
    }

    /// Counts this member as out of memory once its unwritten changes have been at their limit (`is_full`) for an election
    /// timeout. A shorter time only means that checkpoints lag.
    fn observe_memory(&mut self, now: Instant, settings: &MemberSettings, is_full: bool) {
        self.full_since = if is_full { self.full_since.or(Some(now)) } else { None };
        let was_out = self.is_out_of_memory;
        self.is_out_of_memory =
            self.full_since.is_some_and(|since| now >= since + settings.election_timeout);
        if self.is_out_of_memory && !was_out {
            tracing::error!(
                "the changes in memory have reached their limit, and no checkpoint completes: this member takes no writes; check \
                 the disk of its data directory"
            );
        } else if was_out && !self.is_out_of_memory {
            tracing::info!("a checkpoint has freed memory: this member takes writes again");
        }
    }
}
