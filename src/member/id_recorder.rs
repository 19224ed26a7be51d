//! The leader writes the members' directory ids to the log, and assigns a history to a log of an
//! earlier release or of etcd.

use urd_base::history::{ClusterHistory, DirectoryId, LogId, Origin, Timeline};
use urd_base::ids::{Index, MemberId, Term};
use urd_base::random::SplitMix64;
use urd_base::version::Feature;
use urd_store::command::Command;
use urd_store::history::Identify;
use urd_store::members::Members;
use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;
use crate::world::World;

/// Whether a majority comes from etcd without any trace of an earlier takeover.
pub(super) fn is_first_takeover(world: &impl World, own: MemberId, members: &Members) -> bool {
    world.comes_from_etcd()
        && members.has_majority(|id| is_present(world, own, id) && world.log_of(id).is_none())
}

/// The id that some members have kept through a revert, since a second one would lock them out.
/// However, an apparent first takeover may run on older copies. A new id then protects the data of
/// the absent members.
fn former_log(world: &impl World, own: MemberId, members: &Members) -> Option<LogId> {
    let ids = || members.iter().map(|member| MemberId(member.id));
    if is_first_takeover(world, own, members) && !ids().all(|id| is_present(world, own, id)) {
        return None;
    }
    ids().find_map(|id| world.log_of(id))
}

fn is_present(world: &impl World, own: MemberId, id: MemberId) -> bool {
    id == own || world.connection(id).is_some()
}

/// Proposes what the store does not record yet, one entry at a time.
#[derive(Debug, Default)]
pub(super) struct IdRecorder {
    random: SplitMix64,
    last_proposed: Option<(Term, Index)>,
}

impl IdRecorder {
    /// `seed` must be unpredictable, because a log id may be drawn from it.
    pub(super) fn new(seed: u64) -> Self {
        Self { random: SplitMix64::new(seed), ..Self::default() }
    }

    /// Called at each tick, so a refused proposal is retried.
    pub(super) fn propose_missing_ids(
        &mut self,
        world: &impl World,
        own: MemberId,
        driver: &mut MemberDriver<impl Disk>,
    ) {
        let term = driver.node().term();
        let is_pending = |(proposed_term, index): (Term, Index)| {
            proposed_term == term && driver.applied() < index
        };
        if !driver.node().leads() || self.last_proposed.is_some_and(is_pending) {
            return;
        }
        let Some(request) = self.request_for_missing_ids(world, own, driver.members()) else {
            return;
        };
        if let Ok(index) = driver.propose_untracked(&Command::Identify(request)) {
            self.last_proposed = Some((term, index));
        }
    }

    /// `None` if nothing is missing, or the cluster version is too low.
    fn request_for_missing_ids(
        &mut self,
        world: &impl World,
        own: MemberId,
        members: &Members,
    ) -> Option<Identify> {
        if !members.version().has(Feature::Histories) {
            return None;
        }
        let ids = members.iter().map(|member| MemberId(member.id));
        let recorded = &members.recorded().directory_ids;
        let new_disks: Vec<(MemberId, DirectoryId)> = ids
            .filter_map(|id| Some((id, world.disk_of(id)?)))
            .filter(|(id, disk)| recorded.get(id).is_none_or(|it| disk.succeeds(*it)))
            .collect();
        if members.log().is_some() {
            if new_disks.is_empty() {
                return None;
            }
            return Some(Identify::default().with_directory_ids(new_disks));
        }
        // The log has no id yet. The store may still have a history, if its data were restored from
        // a backup.
        let timeline = Timeline::from_random(self.random.draw());
        let new_history = match (former_log(world, own, members), members.history()) {
            (Some(log), _) => ClusterHistory::new(log.origin, log.timeline),
            // Restored data keep their origin.
            (None, Some(restored)) => ClusterHistory { timeline, ..restored.clone() },
            (None, None) => ClusterHistory::new(Origin::from_random(self.random.draw()), timeline),
        };
        Some(Identify::history(members.history(), &new_history).with_directory_ids(new_disks))
    }
}
