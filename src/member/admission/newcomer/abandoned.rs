//! Decides whether a repeated restore has abandoned the cluster of an earlier one that still runs.
//!
//! The rule is about a log, not about what one of its members knows of this process. So newcomers
//! with the same replies decide alike: either all of them begin a new log, or none does.

use std::collections::BTreeMap;

use urd_base::history::DirectoryId;
use urd_base::ids::MemberId;

use super::joining::have_same_log;
use super::{AdmissionReply, Newcomer};
use crate::admission::messages::{AdmissionResponse, RunningMember};

impl Newcomer {
    /// The running members whose log can never have a quorum again, because its other voters have
    /// been restored from this newcomer's backup.
    pub(super) fn members_of_abandoned_logs(&self, replies: &[AdmissionReply]) -> Vec<MemberId> {
        let Some(backup) = self.record.restored_from else { return Vec::new() };
        let mut restored = BTreeMap::from([(self.plan.identity.member, self.record.directory_id)]);
        let mut running = Vec::new();
        for response in replies.iter().flatten() {
            match response {
                AdmissionResponse::BootstrapPeer(peer) if peer.restored_from == Some(backup) => {
                    restored.insert(peer.id(), peer.directory_id);
                }
                AdmissionResponse::Running(member) if self.reason_not_to_join(member).is_none() => {
                    let own_directory = member.handshake_identity.directory_ids.get(&member.member);
                    restored.extend(own_directory.map(|it| (member.member, *it)));
                    running.push(member);
                }
                _ => {}
            }
        }
        let is_of_abandoned_log = |member: &&&RunningMember| {
            let of_log: Vec<_> =
                running.iter().copied().filter(|other| have_same_log(member, other)).collect();
            is_abandoned(&of_log, &restored)
        };
        running.iter().filter(is_of_abandoned_log).map(|member| member.member).collect()
    }
}

/// Whether the running `members` of a log have met half of its voters with other directories than
/// the `restored` ones that those have now.
fn is_abandoned(members: &[&RunningMember], restored: &BTreeMap<MemberId, DirectoryId>) -> bool {
    let is_lost = |id: &MemberId| {
        let mut known = members.iter().filter_map(|it| it.handshake_identity.directory_ids.get(id));
        restored.get(id).is_some_and(|now| known.any(|it| it != now))
            && members.iter().all(|it| it.member != *id)
    };
    let most_advanced = members.iter().max_by_key(|member| member.applied_index());
    let listed = most_advanced.into_iter().flat_map(|it| &it.members);
    let voters: Vec<_> = listed.filter(|it| !it.is_learner).map(|it| MemberId(it.id)).collect();
    // A member without a snapshot lists no voters, so any lost member suffices then.
    restored.keys().any(is_lost)
        && 2 * voters.iter().filter(|id| is_lost(id)).count() >= voters.len()
        && !members.iter().any(|member| member.has_leader)
}
