//! Learners that become voters by themselves: those that were added so
//! (`urdctl member add --learner --auto-promote`), and all of them with
//! `--feature-gates=AutoPromoteLearners=true`.
//!
//! The leader promotes one learner at a time, with the entry that `MemberPromote` proposes, and
//! under the same conditions: the learner has caught up, and with its vote the cluster keeps a
//! quorum. The learner must also have started, be connected, and have a disk that works. Changes
//! that clients request come first. `--auto-promote` is stored in the member's record, so it
//! survives a leader change.

use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::{Member as MemberRecord, MemberPromoteRequest};
use urd_store::command::{BatchBuilder, Command};
use urd_store::members::is_started;
use urd_wal::disk::Disk;

use crate::change_check::check_change;
use crate::settings::MemberSettings;
use crate::waiters::{BatchOwner, MemberDriver, Proposal};
use crate::world::World;

/// Time between two attempts to promote a learner, so that a failing promotion is not proposed
/// again in every pass.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Paces the automatic promotion of learners.
#[derive(Default)]
pub(super) struct Promotion {
    retry_at: Option<Instant>,
}

impl Promotion {
    /// On the leader, proposes to promote one learner that has caught up, if automatic promotion is
    /// on for it.
    pub(super) fn promote(
        &mut self,
        now: Instant,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
    ) {
        if !driver.node().leads()
            || driver.node().has_pending_change()
            || driver.node().is_transferring()
            || self.retry_at.is_some_and(|at| now < at)
        {
            return;
        }
        let is_promotable = |member: &&MemberRecord| {
            member.is_learner
                && (settings.promotes_learners || member.urd_auto_promote)
                && is_healthy_learner(world, driver, member)
                // This check also refuses a learner that has not caught up.
                && check_change(world, settings, driver, &promotion_batch(member.id)).is_ok()
        };
        let Some(&MemberRecord { id, .. }) = driver.members().iter().find(is_promotable) else {
            return;
        };
        self.retry_at = Some(now + RETRY_DELAY);
        let context = driver
            .register_change(&promotion_batch(id), Proposal::of_change(BatchOwner::Promotion));
        match driver.propose_change(context.clone()) {
            Ok(()) => {
                tracing::info!(member = %MemberId(id), "a learner has caught up: promoting it to a voting member");
            }
            // No client waits for this promotion. It is tried again after `RETRY_DELAY`.
            Err(_) => _ = driver.unregister_change(&context),
        }
    }
}

fn promotion_batch(id: u64) -> Bytes {
    BatchBuilder::of_command(&Command::MemberPromote(MemberPromoteRequest { id })).finish()
}

fn is_healthy_learner(
    world: &impl World,
    driver: &MemberDriver<impl Disk>,
    learner: &MemberRecord,
) -> bool {
    let id = MemberId(learner.id);
    is_started(learner)
        && world.connection(id).is_some()
        && driver.node().follower(id).is_some_and(|follower| follower.is_active)
        && driver.disks().is_fast(id)
}
