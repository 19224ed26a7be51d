//! Meetings of two sides. The member with id N has the address N.

use urd_base::history::{DirectoryId, LogId, Origin};
use urd_store::history::TermNonce;

use super::*;
use crate::admission::TermNonces;
use crate::supersession::SupersessionCause::{ForeignData, OldCopy, Recovery};

fn address(id: u64) -> AddressHash {
    AddressHash::of(&[format!("http://10.0.0.{id}:2380")])
}

fn seat(id: u64) -> Seat {
    Seat { id: MemberId(id), address: address(id), is_voter: true, is_started: true, sighted: None }
}

#[derive(Clone)]
struct Process {
    standing: Standing,
    nonces: Vec<TermNonce>,
    encounters: Encounters,
}

/// A serving member of timeline 1 that has verified its address.
fn member(id: u64, voters: &[u64]) -> Process {
    let standing = Standing {
        member: MemberId(id),
        has_leader: true,
        has_caught_up: true,
        whereabouts: Whereabouts { verified: Some(address(id)), ..Whereabouts::default() },
        generation: 2 * voters.len() as u64,
        timeline: Some(Timeline(1)),
        seats: voters.iter().copied().map(seat).collect(),
        ..Standing::default()
    };
    let nonces = vec![TermNonce { index: 2, term: 2, number: 1 }];
    Process { standing, nonces, encounters: Encounters::default() }
}

impl Process {
    fn handshake_identity(&self) -> HandshakeIdentity {
        let mut standing = self.standing.clone();
        standing.is_superseded = self.encounters.superseded.is_some();
        standing.ancestors.extend(&self.encounters.overruled);
        for seat in &mut standing.seats {
            seat.sighted = self.encounters.sighted(seat.id, seat.address);
        }
        let log = |timeline| LogId { origin: Origin(1), timeline, assigned_by_upgrade: false };
        HandshakeIdentity {
            log: standing.timeline.map(log),
            directory_ids: self
                .encounters
                .sightings
                .keys()
                .map(|id| (*id, DirectoryId(id.0)))
                .collect(),
            nonces: TermNonces {
                applied: self.nonces.last().unwrap().index,
                term: 3,
                newest: self.nonces.clone(),
            },
            standing: Some(Box::new(standing)),
        }
    }

    /// Receives the identity of `peer`, by dialling it if it runs at a listed address.
    fn meet(&mut self, peer: &Self) -> Option<SupersessionCause> {
        let mut bytes = Vec::new();
        peer.handshake_identity().encode(peer.standing.member, &mut bytes);
        let handshake_identity = HandshakeIdentity::decode(&bytes).unwrap();
        assert_eq!(handshake_identity, peer.handshake_identity());
        let mut others = self.standing.seats.iter().filter(|it| it.id != self.standing.member);
        let dialled = others.find(|it| Some(it.address) == peer.standing.whereabouts.verified);
        let peer_id = dialled.map_or(peer.standing.member, |it| it.id);
        self.encounters.meet(
            &self.handshake_identity(),
            peer_id,
            &handshake_identity,
            dialled.is_some(),
        );
        self.encounters.superseded.map(|it| it.cause)
    }

    fn with(mut self, change: impl FnOnce(&mut Standing)) -> Self {
        change(&mut self.standing);
        self
    }

    fn having_met_all(mut self) -> Self {
        let ids: Vec<_> = self.standing.seats.iter().map(|seat| seat.id.0).collect();
        for id in &ids {
            assert_eq!(self.meet(&member(*id, &ids)), None);
        }
        self
    }

    fn elsewhere(self) -> Self {
        self.with(|it| it.whereabouts.verified = None)
    }

    fn elected(mut self, number: u64) -> Self {
        self.nonces.push(TermNonce { index: 10, term: 3, number });
        self
    }

    fn restored(self, timeline: u64) -> Self {
        self.with(|it| it.ancestors.extend(it.timeline.replace(Timeline(timeline))))
    }

    fn forced(mut self, timeline: u64) -> Self {
        self.encounters = self.encounters.after_forcing();
        let Standing { member, seats, removed, .. } = &mut self.standing;
        removed.extend(seats.extract_if(.., |seat| seat.id != *member).map(|seat| seat.id));
        self.restored(timeline)
    }

    fn adding_learner_at(self, at: u64) -> Self {
        let added = Seat { id: MemberId(99), is_voter: false, is_started: false, ..seat(at) };
        self.with(|it| it.seats.push(added))
    }
}

fn of_three(id: u64) -> Process {
    member(id, &[1, 2, 3]).having_met_all()
}

fn verdicts(one: &Process, other: &Process) -> [Option<SupersessionCause>; 2] {
    [one.clone().meet(other), other.clone().meet(one)]
}

#[test]
fn former_members_yield_to_a_recovery_only_at_a_members_address() {
    for recovered in [
        of_three(1).forced(2),
        of_three(1).forced(2).forced(3),
        of_three(1).forced(2).adding_learner_at(2),
        member(1, &[1]).restored(2),
        member(1, &[1, 2, 3]).restored(2),
        member(7, &[7, 8, 9]).restored(2).with(|it| it.whereabouts.verified = Some(address(1))),
    ] {
        assert_eq!(verdicts(&of_three(2), &recovered), [Some(Recovery), None]);
        assert_eq!(of_three(2).meet(&recovered.elsewhere()), None);
    }
}

#[test]
fn a_verdict_does_not_spread_and_can_be_overruled() {
    let survivor = of_three(1).forced(2).adding_learner_at(2);
    let mut former = of_three(2);
    former.meet(&survivor);
    assert_eq!(of_three(3).meet(&former), None);
    assert_eq!(survivor.clone().meet(&former), None);
    // Forcing the superseded member reverses the decision.
    assert_eq!(verdicts(&survivor, &former.forced(3)), [Some(Recovery), None]);
}

#[test]
fn a_drill_with_a_members_address_in_another_network_supersedes_nobody() {
    let mut real = of_three(2);
    real.encounters.meet(
        &real.handshake_identity(),
        MemberId(1),
        &of_three(1).restored(2).handshake_identity(),
        false,
    );
    assert_eq!(real.encounters.superseded, None);
}

#[test]
fn copies_yield_to_one_later_member_only_if_they_are_no_majority_with_it() {
    let fourth = member(4, &[1, 2, 3, 4]).having_met_all().elected(7);
    assert_eq!(verdicts(&of_three(1).elected(8), &fourth), [None, None]);
    let second = member(2, &[1, 2]).having_met_all().elected(7);
    assert_eq!(
        verdicts(&member(1, &[1]).elected(8), &second),
        [Some(OldCopy { generation: 4 }), None]
    );
}

#[test]
fn exactly_one_of_two_survivors_yields() {
    let one = of_three(1).forced(2).adding_learner_at(2);
    let other = of_three(2).forced(3);
    assert_eq!(verdicts(&one, &other), [None, Some(Recovery)]);
    assert_eq!(verdicts(&one, &other.clone().adding_learner_at(1)), [Some(Recovery), None]);
    let grown = other.clone().with(|it| it.seats.push(seat(8)));
    assert_eq!(verdicts(&one, &grown), [Some(Recovery), None]);
    assert_eq!(other.clone().meet(&one.elsewhere()), None);
}

#[test]
fn an_old_copy_yields_once_it_has_its_own_leader() {
    let outdated = Some(OldCopy { generation: 10 });
    for witness in [3, 5] {
        let current = member(witness, &[1, 2, 3, 4, 5]).having_met_all().elected(7);
        let mut lagging = of_three(2).with(|it| it.has_caught_up = false);
        assert_eq!(verdicts(&lagging, &current), [None, None]);
        for copy in [member(1, &[1]), of_three(1).elected(8)] {
            assert_eq!(verdicts(&copy, &current), [outdated, None]);
        }
        let mut copy = of_three(1).elected(8);
        copy.meet(&current);
        assert_eq!(lagging.meet(&copy), None);
        assert_eq!(current.clone().meet(&copy), None);
    }
}

#[test]
fn an_old_copy_yields_although_it_has_grown_further_or_lists_an_earlier_address() {
    let grown = member(1, &[1, 6, 7, 8, 9]).having_met_all();
    let moved = member(1, &[1]).with(|it| {
        it.seats[0].address = address(77);
        it.whereabouts.advertised = Some(address(1));
    });
    for copy in [grown, moved] {
        let verdicts = verdicts(&copy.elected(8), &of_three(2).elected(7));
        assert_eq!(verdicts, [Some(OldCopy { generation: 6 }), None]);
    }
}

#[test]
fn copies_that_still_have_the_right_voters_keep_their_quorum() {
    let mut current = of_three(3);
    current.meet(&of_three(1).with(|it| it.generation += 3));
    assert_eq!(verdicts(&of_three(1).elected(8), &current.elected(7)), [None, None]);
}

#[test]
fn an_old_copy_of_a_removed_member_yields() {
    let copy = member(1, &[1, 2]).with(|it| it.seats[1].is_voter = false).elected(8);
    let current = member(2, &[2]).elected(7).with(|it| {
        it.removed.push(MemberId(1));
        it.generation = 5;
    });
    assert_eq!(verdicts(&copy, &current), [Some(OldCopy { generation: 5 }), None]);
}

#[test]
fn a_drill_that_has_grown_does_not_stop_a_sole_member() {
    for timeline in [None, Some(2)] {
        let drill =
            |id| timeline.into_iter().fold(member(id, &[1, 8, 9]).elected(8), Process::restored);
        let mut added = drill(8);
        added.meet(&drill(1).elsewhere());
        assert_eq!(member(1, &[1]).elected(7).meet(&added), None);
        assert_eq!(member(1, &[1]).elected(7).adding_learner_at(8).meet(&added), None);
    }
}

#[test]
fn a_sighting_at_a_host_name_needs_a_quorum_of_the_other_side() {
    for (timeline, cause) in [(1, OldCopy { generation: 10 }), (9, ForeignData)] {
        let other = |id| {
            let other = member(id, &[1, 2, 3, 4, 5]).having_met_all().elected(7);
            other.with(|it| it.timeline = Some(Timeline(timeline)))
        };
        let mut named = of_three(1).elected(8).with(|it| it.whereabouts.has_host_name = true);
        assert_eq!(named.meet(&of_three(2).elected(8)), None);
        assert_eq!(named.meet(&other(4)), None);
        assert_eq!(named.meet(&other(5)), None, "member 2 is on this side");
        assert_eq!(named.meet(&other(3)), Some(cause));

        let mut sole = member(1, &[1]).elected(8).with(|it| it.whereabouts.has_host_name = true);
        assert_eq!(sole.meet(&other(4)), Some(cause));
    }
}

#[test]
fn a_lab_that_shares_one_host_name_supersedes_nobody() {
    let lab = |id| member(id, &[1, 8, 9]).having_met_all().elected(7);
    let mut named = of_three(1).elected(8).with(|it| it.whereabouts.has_host_name = true);
    assert_eq!([named.meet(&lab(8)), named.meet(&lab(9))], [None, None]);
}

#[test]
fn a_cluster_does_not_yield_to_its_twin_with_other_data() {
    let staging = of_three(1).with(|it| it.timeline = Some(Timeline(9)));
    assert_eq!(verdicts(&of_three(2), &staging), [None, None]);
}

#[test]
fn a_cluster_can_reuse_a_machine_of_a_running_drill() {
    let drill = member(8, &[7, 8, 9]).having_met_all().elected(8);
    let mut added = member(4, &[4, 1, 2]).elected(7).with(|it| it.seats[0].address = address(7));
    assert_eq!(added.meet(&drill), None);
}

#[test]
fn unrelated_data_yield_to_a_working_cluster_unless_they_are_forced_against_it() {
    let unrelated = |it: &mut Standing| it.timeline = Some(Timeline(9));
    let mut wiped = member(1, &[1]).with(unrelated);
    assert_eq!(wiped.meet(&of_three(2).with(|it| it.has_leader = false)), None);
    assert_eq!(verdicts(&wiped, &of_three(2)), [Some(ForeignData), None]);
    wiped.meet(&of_three(2));
    assert_eq!(verdicts(&wiped.forced(10), &of_three(2)), [None, Some(Recovery)]);
    let wiped_majority = member(2, &[1, 2, 3]).with(unrelated);
    assert_eq!(verdicts(&wiped_majority, &of_three(1).forced(2)), [Some(Recovery), None]);
}

#[test]
fn a_restore_by_etcds_tools_counts_once_it_has_had_a_quorum() {
    let restored = |timeline| Process {
        encounters: Encounters::after_restoring(Timeline(1)),
        ..member(1, &[1]).with(|it| it.timeline = timeline)
    };
    assert_eq!(verdicts(&of_three(2), &restored(None)), [None, None]);
    assert_eq!(verdicts(&of_three(2), &restored(Some(Timeline(2)))), [Some(Recovery), None]);
}

#[test]
fn a_restore_by_etcds_tools_does_not_join_a_cluster_that_was_taken_over() {
    let mut cluster = of_three(2).handshake_identity();
    cluster.log.as_mut().unwrap().assigned_by_upgrade = true;
    let lagging = member(1, &[1, 2, 3]).with(|it| it.timeline = None);
    assert_eq!(cluster.check(MemberId(2), MemberId(1), &lagging.handshake_identity()), Ok(()));

    let encounters = Encounters::after_restoring(Timeline(1));
    let restored = Process { encounters, ..lagging }.handshake_identity();
    assert!(cluster.check(MemberId(2), MemberId(1), &restored).is_err());
    assert!(restored.check(MemberId(1), MemberId(2), &cluster).is_err());
}
