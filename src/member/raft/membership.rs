//! The leader's checks before it proposes a membership change: the cluster must keep a quorum.
//!
//! The rules are etcd's: those of `--strict-reconfig-check`, and that a learner is promoted only
//! after it has caught up. They need connections and progress, which only the leader knows. So they
//! are not part of the replicated state machine, which has rules in `store::members` that may still
//! reject the change when it is applied.

use std::time::Duration;

use urd_base::error::Unavailable;
use urd_base::ids::{Index, MemberId};
use urd_base::limits;
use urd_proto::etcdserverpb::Member;
use urd_store::command::Command;
use urd_store::members::{Members, is_started};

/// Another member, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerStatus {
    pub(crate) member: MemberId,
    /// How long the member has been connected to the leader. `None` while it is disconnected.
    pub(crate) connected_for: Option<Duration>,
    /// Last entry known to be the same in the member's log and the leader's.
    pub(crate) matched: Index,
}

/// The leader's knowledge of the cluster, against which it checks a membership change by etcd's
/// rules.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReconfigCheck<'a> {
    pub(crate) leader: MemberId,
    /// Last durable entry in the leader's log.
    pub(crate) leader_matched: Index,
    pub(crate) members: &'a Members,
    /// The other members. Missing ones count as not connected.
    pub(crate) peers: &'a [PeerStatus],
    /// Whether changes that endanger the quorum are refused (`--strict-reconfig-check`).
    pub(crate) is_strict: bool,
}

impl ReconfigCheck<'_> {
    /// Whether the leader may propose `change` now. Other commands than membership changes pass.
    ///
    /// # Errors
    /// etcd's reason against the change.
    pub(crate) fn check(&self, change: &Command) -> Result<(), Unavailable> {
        match change {
            // The learner that takes a member's place does not count for the quorum.
            Command::MemberAdd(request) if request.replaces != 0 => {
                self.check_remove(MemberId(request.replaces))
            }
            Command::MemberAdd(request) => self.check_add(request.is_learner),
            Command::MemberRemove(request) => self.check_remove(MemberId(request.id)),
            Command::MemberPromote(request) => self.check_promote(MemberId(request.id)),
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compaction(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseCheckpoints(_)
            | Command::LeaseExpiry(_)
            | Command::Alarm(_)
            | Command::MemberUpdate(_)
            | Command::MemberPublish(_)
            | Command::V2(_)
            | Command::V2Expiry(_)
            | Command::ClusterVersion(_)
            | Command::Auth(_)
            | Command::Migration(_)
            | Command::Downgrade(_)
            | Command::CompressedPut(_)
            | Command::CompressedTxn(_)
            | Command::Identify(_) => Ok(()),
        }
    }

    /// etcd's `--strict-reconfig-check` for a new member: the enlarged cluster must have a quorum
    /// without it.
    fn check_add(&self, is_learner: bool) -> Result<(), Unavailable> {
        if !self.is_strict {
            return Ok(());
        }
        let (voters, started_voters) = count_voters_and_started(self.members.voters());
        // A sole member may add a second one, although that one has not started yet.
        let adds_second_member = voters == 1 && started_voters == 1;
        if !is_learner && !adds_second_member && started_voters < quorum(voters + 1) {
            return Err(Unavailable::NotEnoughStarted);
        }
        // The connected voters alone must be a quorum of the enlarged cluster, since the new member
        // may be down at first. As in etcd, this check counts a new learner like a voter. A sole
        // voter may always add members.
        if voters > 1 && self.connected_voters() < quorum(voters + 1) {
            return Err(Unavailable::Unhealthy);
        }
        Ok(())
    }

    /// etcd's `--strict-reconfig-check` for a removal: the remaining voters must have a quorum.
    fn check_remove(&self, id: MemberId) -> Result<(), Unavailable> {
        if !self.is_strict || self.members.is_learner(id) {
            return Ok(());
        }
        let (remaining_voters, started_voters) =
            count_voters_and_started(self.members.voters().filter(|voter| voter.id != id.0));
        if started_voters < quorum(remaining_voters) {
            return Err(Unavailable::NotEnoughStarted);
        }
        // A member that is down may be removed without a count of the connected voters, since their
        // number stays the same.
        let is_down =
            id != self.leader && self.peer(id).is_none_or(|peer| peer.connected_for.is_none());
        let voters = self.members.voters().count();
        // The connected voters must be a quorum of the rest without the removed member, which is
        // the `+ 1`.
        if !is_down && self.connected_voters() < quorum(voters.saturating_sub(1)) + 1 {
            return Err(Unavailable::Unhealthy);
        }
        Ok(())
    }

    /// Checks that the learner `id` has caught up with the leader's log and, with
    /// `--strict-reconfig-check`, that the enlarged cluster has a quorum of started voters.
    fn check_promote(&self, id: MemberId) -> Result<(), Unavailable> {
        // Only a learner's progress is checked. The promotion of any other id fails when it is
        // applied.
        if self.members.is_learner(id) {
            let learner_matched = self.peer(id).map_or(0, |peer| peer.matched.0);
            let is_lagging = u128::from(learner_matched) * 100
                < u128::from(self.leader_matched.0) * u128::from(limits::LEARNER_READY_PERCENT);
            if is_lagging {
                return Err(Unavailable::LearnerNotReady);
            }
        }
        let (voters, started_voters) = count_voters_and_started(self.members.voters());
        // Started voters must be a quorum after the promotion. Each `+ 1` is the promoted learner,
        // which counts as started.
        if self.is_strict && started_voters + 1 < quorum(voters + 1) {
            return Err(Unavailable::NotEnoughStarted);
        }
        Ok(())
    }

    /// The number of voters that have been connected to the leader for at least `HEALTH_INTERVAL`,
    /// including the leader itself.
    fn connected_voters(&self) -> usize {
        let is_connected = |id: MemberId| {
            let connected_for = self.peer(id).and_then(|peer| peer.connected_for);
            id == self.leader
                || connected_for.is_some_and(|duration| duration >= limits::HEALTH_INTERVAL)
        };
        self.members.voter_ids().filter(|id| is_connected(*id)).count()
    }

    fn peer(&self, id: MemberId) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.member == id)
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn count_voters_and_started<'a>(voters: impl Iterator<Item = &'a Member>) -> (usize, usize) {
    voters.fold((0, 0), |(all, started), voter| (all + 1, started + usize::from(is_started(voter))))
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::{Member, MemberPromoteRequest, MemberRemoveRequest};
    use urd_store::Store;
    use urd_store::command::MemberAdd;

    use super::*;

    const LONG: Option<Duration> = Some(Duration::from_secs(5));
    const SHORT: Option<Duration> = Some(Duration::from_secs(4));

    /// Members from id 1 on. Each pair says whether the member has started, and whether it is a
    /// learner.
    fn members(of: &[(bool, bool)]) -> Store {
        let members = of.iter().zip(1..).map(|(&(is_started, is_learner), id)| Member {
            id,
            name: if is_started { "started" } else { "" }.to_owned(),
            is_learner,
            ..Member::default()
        });
        let mut store = Store::new();
        store.bootstrap(&members.collect::<Vec<_>>()).unwrap();
        store
    }

    const VOTER: (bool, bool) = (true, false);
    const UNSTARTED: (bool, bool) = (false, false);
    const LEARNER: (bool, bool) = (true, true);

    fn add(is_learner: bool) -> Command {
        Command::MemberAdd(MemberAdd { id: 9, is_learner, ..MemberAdd::default() })
    }

    fn remove(id: u64) -> Command {
        Command::MemberRemove(MemberRemoveRequest { id })
    }

    fn promote(id: u64) -> Command {
        Command::MemberPromote(MemberPromoteRequest { id })
    }

    /// The leader is member 1; `connected` is for the members from id 2 on.
    fn check(
        of: &[(bool, bool)],
        connected: &[Option<Duration>],
        change: &Command,
    ) -> Result<(), Unavailable> {
        let store = members(of);
        let peers = connected.iter().zip(2..).map(|(&connected, id)| PeerStatus {
            member: MemberId(id),
            connected_for: connected,
            matched: Index(if connected.is_some() { 100 } else { 0 }),
        });
        let peers: Vec<PeerStatus> = peers.collect();
        let strict = ReconfigCheck {
            leader: MemberId(1),
            leader_matched: Index(100),
            members: store.members(),
            peers: &peers,
            is_strict: true,
        };
        let lax = ReconfigCheck { is_strict: false, ..strict };
        if !matches!(change, Command::MemberPromote(_)) {
            assert_eq!(lax.check(change), Ok(()), "a check that is not strict");
        }
        strict.check(change)
    }

    const NOT_ENOUGH: Result<(), Unavailable> = Err(Unavailable::NotEnoughStarted);
    const UNHEALTHY: Result<(), Unavailable> = Err(Unavailable::Unhealthy);
    const NOT_READY: Result<(), Unavailable> = Err(Unavailable::LearnerNotReady);

    /// etcd 3.7's results while some voters are down. All voters have started.
    #[test]
    fn a_change_needs_a_quorum_of_connected_voters() {
        const OK: Result<(), Unavailable> = Ok(());
        let table = [
            // voters, down, [add a voter, add a learner, remove a connected voter, remove one that
            // is down, promote]
            (1, 0, [OK, OK, NOT_ENOUGH, OK, OK]),
            (2, 0, [OK, OK, OK, OK, OK]),
            (2, 1, [UNHEALTHY, UNHEALTHY, UNHEALTHY, OK, OK]),
            (3, 0, [OK, OK, OK, OK, OK]),
            (3, 1, [UNHEALTHY, UNHEALTHY, UNHEALTHY, OK, OK]),
            (4, 0, [OK, OK, OK, OK, OK]),
            (4, 1, [OK, OK, OK, OK, OK]),
            (4, 2, [UNHEALTHY, UNHEALTHY, UNHEALTHY, OK, OK]),
            (5, 0, [OK, OK, OK, OK, OK]),
            (5, 1, [OK, OK, OK, OK, OK]),
            (5, 2, [UNHEALTHY, UNHEALTHY, UNHEALTHY, OK, OK]),
            (7, 2, [OK, OK, OK, OK, OK]),
            (7, 3, [UNHEALTHY, UNHEALTHY, UNHEALTHY, OK, OK]),
        ];
        for (voters, down, expected) in table {
            let mut of = vec![VOTER; voters];
            of.push(LEARNER);
            let others = (2..=voters).map(|id| if id <= voters - down { LONG } else { None });
            let connected: Vec<_> = others.chain([LONG]).collect();
            let last = voters as u64;
            let learner = voters as u64 + 1;
            // If all are connected, remove an unknown id. These rules allow that; the table of
            // members rejects it.
            let dead = if down == 0 { 99 } else { last };
            let changes = [add(false), add(true), remove(1), remove(dead), promote(learner)];
            let results = changes.map(|change| check(&of, &connected, &change));
            assert_eq!(results, expected, "{down} of {voters} are down");
        }
    }

    #[test]
    fn a_member_is_added_if_a_quorum_has_started_and_is_connected() {
        let voter = add(false);
        let learner = add(true);
        assert_eq!(check(&[VOTER], &[], &voter), Ok(()), "the second member");
        assert_eq!(check(&[VOTER, UNSTARTED], &[None], &voter), NOT_ENOUGH);
        assert_eq!(check(&[VOTER, UNSTARTED], &[None], &learner), UNHEALTHY);
        assert_eq!(check(&[VOTER, VOTER], &[LONG], &voter), Ok(()));
        assert_eq!(check(&[VOTER, VOTER], &[SHORT], &voter), UNHEALTHY);
        assert_eq!(check(&[VOTER, VOTER, VOTER], &[LONG, None], &voter), UNHEALTHY);
        assert_eq!(check(&[VOTER, VOTER, VOTER], &[LONG, None], &learner), UNHEALTHY);
        assert_eq!(check(&[VOTER, VOTER, UNSTARTED], &[LONG, None], &voter), NOT_ENOUGH);
        // Learners do not count.
        assert_eq!(check(&[VOTER, VOTER, LEARNER], &[LONG, None], &voter), Ok(()));
        assert_eq!(check(&[VOTER, UNSTARTED, LEARNER], &[None, LONG], &voter), NOT_ENOUGH);
    }

    #[test]
    fn a_member_is_removed_if_the_others_keep_a_quorum() {
        assert_eq!(check(&[VOTER], &[], &remove(1)), NOT_ENOUGH, "the sole member");
        assert_eq!(check(&[VOTER, UNSTARTED], &[None], &remove(2)), Ok(()));
        assert_eq!(check(&[VOTER, UNSTARTED], &[None], &remove(1)), NOT_ENOUGH);
        assert_eq!(check(&[VOTER, VOTER, UNSTARTED], &[LONG, None], &remove(2)), NOT_ENOUGH);
        let three = [VOTER, VOTER, VOTER];
        for id in 1..=3 {
            assert_eq!(check(&three, &[LONG, LONG], &remove(id)), Ok(()), "{id}");
        }
        assert_eq!(check(&three, &[LONG, None], &remove(3)), Ok(()), "a member that is down");
        assert_eq!(check(&three, &[LONG, None], &remove(2)), UNHEALTHY);
        assert_eq!(check(&three, &[LONG, None], &remove(1)), UNHEALTHY);
        assert_eq!(check(&three, &[LONG, SHORT], &remove(3)), UNHEALTHY);
        assert_eq!(check(&[VOTER, VOTER, LEARNER], &[None, None], &remove(3)), Ok(()));
        // An unknown id is rejected when the change is applied.
        assert_eq!(check(&three, &[LONG, LONG], &remove(7)), Ok(()));
    }

    #[test]
    fn a_learner_is_promoted_after_it_has_caught_up() {
        assert_eq!(check(&[VOTER, LEARNER], &[LONG], &promote(2)), Ok(()));
        assert_eq!(check(&[VOTER, LEARNER], &[None], &promote(2)), NOT_READY);
        assert_eq!(check(&[VOTER, LEARNER], &[], &promote(2)), NOT_READY);
        let four = [VOTER, UNSTARTED, UNSTARTED, LEARNER];
        assert_eq!(check(&four, &[None, None, LONG], &promote(4)), NOT_ENOUGH);
        // These are rejected when the change is applied.
        assert_eq!(check(&[VOTER], &[], &promote(1)), Ok(()));
        assert_eq!(check(&[VOTER], &[], &promote(7)), Ok(()));

        let store = members(&[VOTER, LEARNER]);
        for (matched, outcome) in [(89, NOT_READY), (90, Ok(()))] {
            let connected = LONG;
            let peers = [PeerStatus {
                member: MemberId(2),
                connected_for: connected,
                matched: Index(matched),
            }];
            let lax = ReconfigCheck {
                leader: MemberId(1),
                leader_matched: Index(100),
                members: store.members(),
                peers: &peers,
                is_strict: false,
            };
            assert_eq!(lax.check(&promote(2)), outcome, "{matched}");
        }
    }
}
