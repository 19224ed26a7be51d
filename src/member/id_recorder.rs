//! The leader writes the members' directory ids to the log, and assigns a history to a log of an
//! earlier release or of etcd.

use urd_base::history::{ClusterHistory, DirectoryId, Origin, Timeline};
use urd_base::ids::{Index, MemberId, Term};
use urd_base::random::SplitMix64;
use urd_store::command::Command;
use urd_store::history::Identify;
use urd_store::members::{Member, Members, has_run};
use urd_wal::disk::Disk;

use crate::waiters::MemberDriver;
use crate::world::World;

/// Whether the log must wait for its id. After a revert, an absent member may know the former id,
/// and a new one would lock it out.
pub(super) fn awaits_former_id(world: &impl World, own_id: MemberId, members: &Members) -> bool {
    let is_absent = |member: &Member| {
        has_run(member) && member.id != own_id.0 && world.connection(MemberId(member.id)).is_none()
    };
    members.log().is_none()
        && world.knows_of_revert()
        && world.known_log_id().is_none()
        && members.iter().any(is_absent)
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
        driver: &mut MemberDriver<impl Disk>,
    ) {
        let term = driver.node().term();
        let is_pending = |(proposed_term, index): (Term, Index)| {
            proposed_term == term && driver.applied() < index
        };
        if !driver.node().leads() || self.last_proposed.is_some_and(is_pending) {
            return;
        }
        let Some(request) = self.request_for_missing_ids(world, driver.members()) else { return };
        if let Ok(index) = driver.propose_untracked(&Command::Identify(request)) {
            self.last_proposed = Some((term, index));
        }
    }

    /// `None` if nothing is missing.
    fn request_for_missing_ids(
        &mut self,
        world: &impl World,
        members: &Members,
    ) -> Option<Identify> {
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
        let new_history = match (world.known_log_id(), members.history()) {
            // A second id would lock out the members that have missed a revert.
            (Some(log), _) => ClusterHistory::new(log.origin, log.timeline),
            // Restored data keep their origin.
            (None, Some(restored)) => ClusterHistory { timeline, ..restored.clone() },
            (None, None) => ClusterHistory::new(Origin::from_random(self.random.draw()), timeline),
        };
        Some(Identify::history(members.history(), &new_history).with_directory_ids(new_disks))
    }
}
