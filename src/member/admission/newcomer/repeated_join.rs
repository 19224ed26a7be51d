//! Decides whether a member that has never served may forget the votes and entries of its former
//! directory, and join again under the same id.

use std::collections::BTreeMap;

use urd_base::ids::MemberId;
use urd_store::members::{Member, has_run};

use crate::admission::messages::RunningMember;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forgetting {
    Safe,
    /// It will be safe once the other voters have caught up.
    Later,
    Unsafe,
}

#[derive(Debug, Default)]
pub(super) struct RepeatedJoin {
    /// Each voter's term, and the end of its log when it first responded in that term. The former
    /// directory cannot have acknowledged more to it.
    log_ends: BTreeMap<MemberId, (u64, u64)>,
}

impl RepeatedJoin {
    pub(super) fn judge(
        &mut self,
        own: &Member,
        most_advanced: &RunningMember,
        responders: &[RunningMember],
    ) -> Forgetting {
        let others = most_advanced.members.iter().filter(|it| !it.is_learner && it.id != own.id);
        let other_count = others.clone().count();
        let voters: Vec<&RunningMember> = others
            .filter_map(|voter| responders.iter().find(|it| it.member.0 == voter.id))
            .collect();
        let all_respond = voters.len() == other_count;
        // A silent voter may hold this member's vote. For a learner, a quorum shows that it was not
        // promoted.
        if has_run(own) || !(all_respond || own.is_learner && 2 * voters.len() > other_count) {
            return Forgetting::Unsafe;
        }
        // With an even number of voters, any two quorums share another member too. This needs no
        // leader, which a pair does not have without this member.
        if all_respond && (own.is_learner || other_count % 2 == 1) {
            return Forgetting::Safe;
        }
        // A cluster that has never had a leader may have to be bootstrapped again, so waiting for
        // it to settle would hide the remedy.
        if !voters.iter().any(|it| it.has_had_leader()) {
            return Forgetting::Unsafe;
        }
        if self.have_settled(&voters) { Forgetting::Safe } else { Forgetting::Later }
    }

    /// Whether every election in which the former directory has voted is over, and all `voters` have
    /// every entry that it has acknowledged.
    fn have_settled(&mut self, voters: &[&RunningMember]) -> bool {
        let term = |voter: &RunningMember| voter.handshake_identity.nonces.term;
        let mut longest_log = 0;
        for voter in voters {
            let current = (term(voter), voter.last_index);
            let first = self.log_ends.entry(voter.member).or_insert(current);
            if first.0 != current.0 {
                *first = current;
            }
            // A leader may have replaced the end of that log since.
            longest_log = longest_log.max(first.1.min(current.1));
        }
        voters.iter().all(|it| {
            it.has_leader && term(it) == term(voters[0]) && it.applied_index() >= longest_log
        })
    }
}
