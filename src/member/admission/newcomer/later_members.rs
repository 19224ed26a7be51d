//! A restored newcomer also asks the members that were added after an earlier restore of its backup.
//!
//! `--initial-cluster` omits them, yet they may have a quorum with an initial member that is down.
//! They dial this member's address, so even a new process hears from them. They can only make it
//! wait, and not once all initial members take part: the operator has then replaced their cluster.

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

    /// The later members among `replies` whose log is neither abandoned nor that of a `running`
    /// initial member.
    pub(super) fn later_members_of_other_logs(
        &self,
        replies: impl Iterator<Item = AdmissionReply>,
        running: &[RunningMember],
        abandoned: &[MemberId],
    ) -> Vec<Member> {
        let responders = replies.flatten().filter_map(|response| match response {
            AdmissionResponse::Running(member) => Some(member),
            _ => None,
        });
        responders
            .filter(|it| !abandoned.contains(&it.member) && self.reason_not_to_join(it).is_none())
            .filter(|it| !running.iter().any(|initial| have_same_log(it, initial)))
            .filter_map(|it| it.members.into_iter().find(|own| own.id == it.member.0))
            .collect()
    }
}
