//! A restored newcomer also asks the members that were added after an earlier restore of its backup.
//!
//! `--initial-cluster` omits them, yet their cluster may be alive while all initial members are
//! down or restored again. They dial this member's address, so even a new process hears from them.

use urd_base::ids::MemberId;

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

    /// Those of the later members' `replies` that this newcomer must not ignore.
    pub(super) fn running_later_members(
        &self,
        replies: impl Iterator<Item = AdmissionReply>,
        abandoned: &[MemberId],
    ) -> Vec<RunningMember> {
        let running = replies.flatten().filter_map(|response| match response {
            AdmissionResponse::Running(member) => Some(member),
            _ => None,
        });
        running
            .filter(|it| !abandoned.contains(&it.member) && self.reason_not_to_join(it).is_none())
            .collect()
    }
}
