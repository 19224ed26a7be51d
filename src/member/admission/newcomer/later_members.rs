//! A restored newcomer also asks the members that were added after an earlier restore of its backup.
//!
//! `--initial-cluster` omits them, yet they may have a quorum with an initial member that is down.
//! They dial this member's address, so even a new process hears from them. By themselves they can
//! only make it wait, and not once all initial members take part, which replaces their cluster.

use urd_base::ids::MemberId;
use urd_store::members::Member;

use super::joining::have_same_log;
use super::{AdmissionReply, Newcomer};
use crate::admission::messages::{AdmissionResponse, RunningMember};

/// Far more than a cluster has. Any process that reaches the peer port can name members.
const LATER_MEMBERS_MAX: usize = 64;

impl Newcomer {
    /// Adds the members that `running` lists to those that each attempt asks, if its log began with
    /// this newcomer's backup. Call it for each announcement.
    pub fn hear_from(&mut self, running: &RunningMember) {
        if self.record.restored_from.is_none() || self.reason_not_to_join(running).is_some() {
            return;
        }
        for member in &running.members {
            let is_initial =
                self.plan.bootstrap_peers.iter().any(|it| it.peer_urls == member.peer_urls);
            if !is_initial && self.later_members.len() < LATER_MEMBERS_MAX {
                self.later_members.insert(member.peer_urls.clone());
            }
        }
    }

    /// Adds the later members among `replies` to the `running` initial members if they share a log.
    /// Returns those of other logs that are not abandoned.
    pub(super) fn sort_later_members(
        &self,
        replies: impl Iterator<Item = AdmissionReply>,
        abandoned: &[MemberId],
        running: &mut Vec<RunningMember>,
    ) -> Vec<Member> {
        let mut rivals = Vec::new();
        for response in replies.flatten() {
            let AdmissionResponse::Running(later) = response else { continue };
            if abandoned.contains(&later.member) || self.reason_not_to_join(&later).is_some() {
                continue;
            }
            if running.iter().any(|it| have_same_log(it, &later)) {
                running.push(later);
            } else {
                rivals.extend(later.members.into_iter().find(|it| it.id == later.member.0));
            }
        }
        rivals
    }
}
