//! The leader writes the members' disks to the log, and gives a log of an earlier release or of etcd its history.

use urd_base::history::{ClusterHistory, DiskId, Origin, Timeline};
use urd_base::ids::{Index, MemberId, Term};
use urd_base::random::SplitMix64;
use urd_base::version::Feature;
use urd_store::command::Command;
use urd_store::history::Identify;
use urd_store::members::Members;
use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;
use crate::world::World;

/// Proposes what the store does not record yet, one entry at a time.
#[derive(Debug, Default)]
pub(super) struct Identifier {
    random: SplitMix64,
    /// The last entry that this member has proposed for that.
    proposed: Option<(Term, Index)>,
}

impl Identifier {
    /// `seed` must be unpredictable: an origin is drawn from it.
    pub(super) fn new(seed: u64) -> Self {
        Self { random: SplitMix64::new(seed), ..Self::default() }
    }

    /// On the leader, proposes an entry with the ids of disks and of the log that the store lacks. Called at each tick, so a
    /// proposal that is refused is tried again.
    pub(super) fn propose(&mut self, world: &impl World, driver: &mut MemberDriver<impl Disk>) {
        let term = driver.node().term();
        let is_pending = |(of, index): (Term, Index)| of == term && driver.applied() < index;
        if !driver.node().leads() || self.proposed.is_some_and(is_pending) {
            return;
        }
        let Some(request) = self.missing(world, driver.members()) else { return };
        if let Ok(index) = driver.propose_unnamed(&Command::Identify(request)) {
            self.proposed = Some((term, index));
        }
    }

    /// The request that records what the store lacks: the ids of the members' disks that this member has met, and, for a log
    /// without an id, a random origin and timeline. `None` if nothing is missing, or the cluster version is too low.
    fn missing(&mut self, world: &impl World, members: &Members) -> Option<Identify> {
        if !members.version().has(Feature::Histories) {
            return None;
        }
        let ids = members.iter().map(|member| MemberId(member.id));
        let unrecorded = ids.filter(|id| !members.recorded().disks.contains_key(id));
        let disks: Vec<(MemberId, DiskId)> =
            unrecorded.filter_map(|id| Some((id, world.disk_of(id)?))).collect();
        if members.log().is_some() {
            if disks.is_empty() {
                return None;
            }
            return Some(Identify::default().with_disks(disks));
        }
        let timeline = Timeline::from_random(self.random.draw());
        let next = match members.history() {
            // Restored data whose directory has lost its record, so that no founding has given them a timeline.
            Some(pending) => ClusterHistory { timeline, ..pending.clone() },
            None => ClusterHistory::new(Origin::from_random(self.random.draw()), timeline),
        };
        Some(Identify::history(members.history(), &next).with_disks(disks))
    }
}
