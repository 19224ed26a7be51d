//! Single decisions. The simulator's disasters run them together.

use std::time::Duration;

use urd_base::history::{DirectoryId, LogId, Origin, Timeline};
use urd_base::identity::{InitialMember, MemberIdentity};
use urd_base::ids::{ClusterId, Index, MemberId, Revision};
use urd_store::Store;
use urd_store::history::{TERM_NONCES_MAX, TermNonce};
use urd_store::members::Member;

use super::rejoin::{RejoinChange, RejoinLeader, RejoinRefusal, RejoinRequest};
use super::*;
use crate::published::Published;

const LOG: LogId = LogId { origin: Origin(1), timeline: Timeline(2), assigned_by_upgrade: false };

fn urls(id: u64) -> Vec<String> {
    vec![format!("http://127.0.0.1:{id}")]
}

fn identity(log: Option<LogId>, directory_ids: &[(u64, u64)]) -> HandshakeIdentity {
    let directory_ids = directory_ids
        .iter()
        .map(|(member, directory_id)| (MemberId(*member), DirectoryId(*directory_id)));
    HandshakeIdentity {
        log,
        directory_ids: directory_ids.collect(),
        ..HandshakeIdentity::default()
    }
}

fn nonces(applied: u64, term: u64, newest: &[(u64, u64, u64)]) -> TermNonces {
    let newest = newest.iter().map(|&(index, term, number)| TermNonce { index, term, number });
    TermNonces { applied, term, newest: newest.collect() }
}

/// The plan of member `id` in a cluster of three.
fn plan(id: u64, rejoins: bool) -> NewcomerPlan {
    let bootstrap_peer = |id| InitialMember { id, name: format!("m{id}"), peer_urls: urls(id) };
    NewcomerPlan {
        identity: MemberIdentity { cluster: ClusterId(9), member: MemberId(id) },
        bootstrap_peers: [1, 2, 3].map(bootstrap_peer).into(),
        role: NewcomerRole::BootstrapPeer,
        rejoins,
        expects_data: false,
        patience: Duration::ZERO,
    }
}

fn newcomer(id: u64, directory_id: u64, rejoins: bool) -> Newcomer {
    Newcomer::new(
        plan(id, rejoins),
        DirectoryIdentity::new(DirectoryId(directory_id)),
        directory_id,
    )
}

/// Sends the request of `step` to those of `others` (members 2 and 3) that it names.
fn ask(own: &mut Newcomer, step: NewcomerStep, others: &mut [Newcomer]) -> NewcomerStep {
    let NewcomerStep::Ask { peers, request } = step else { panic!("{step:?}") };
    let reply = |peer: &Vec<String>| {
        let other = others.get_mut(usize::from(*peer == urls(3))).ok_or("silent")?;
        Ok(other.respond(&request))
    };
    own.receive(peers.iter().map(reply).collect(), Duration::ZERO, |_| None)
}

fn attempt(own: &mut Newcomer, others: &mut [Newcomer]) -> NewcomerStep {
    let mut step = own.begin();
    while matches!(step, NewcomerStep::Ask { .. }) {
        step = ask(own, step, others);
    }
    step
}

fn store(learner: Option<u64>) -> Store {
    let member = |id| Member {
        id,
        name: format!("m{id}"),
        peer_urls: urls(id),
        is_learner: learner == Some(id),
        ..Member::default()
    };
    let mut store = Store::new();
    store.bootstrap(&[1, 2, 3].map(member)).unwrap();
    store.record_bootstrap(LOG).unwrap();
    store
}

/// The response of the running member `id`, which knows `disks`.
fn running(id: u64, directory_ids: &[(u64, u64)]) -> AdmissionReply {
    let record = DirectoryIdentity {
        log: Some(LOG),
        directory_ids: identity(None, directory_ids).directory_ids,
        ..DirectoryIdentity::new(DirectoryId(id))
    };
    let identity = MemberIdentity { cluster: ClusterId(9), member: MemberId(id) };
    Ok(AdmissionResponse::Running(RunningMember::new(
        identity,
        &record,
        &Published::of_store(&store(None)),
    )))
}

fn after(rejoins: bool, replies: [AdmissionReply; 2]) -> NewcomerStep {
    let mut own = newcomer(1, 10, rejoins);
    own.begin();
    own.receive(replies.into(), Duration::ZERO, |_| None)
}

#[test]
fn both_members_judge_their_identities_alike() {
    let upgraded = LogId { assigned_by_upgrade: true, ..LOG };
    let other = LogId { timeline: Timeline(3), ..LOG };
    let judge = |one: &HandshakeIdentity, two: &HandshakeIdentity| {
        let verdict = one.check(MemberId(1), MemberId(2), two);
        assert_eq!(verdict.is_ok(), two.check(MemberId(2), MemberId(1), one).is_ok());
        verdict
    };
    assert_eq!(
        judge(&identity(Some(LOG), &[(1, 1), (2, 2)]), &identity(Some(LOG), &[(2, 2), (3, 3)])),
        Ok(())
    );
    assert_eq!(judge(&identity(Some(upgraded), &[]), &identity(None, &[])), Ok(()));
    for log in [None, Some(other)] {
        assert!(matches!(
            judge(&identity(Some(LOG), &[]), &identity(log, &[])),
            Err(IdentityMismatch::History { .. })
        ));
    }
    let replaced = IdentityMismatch::Disk {
        member: MemberId(2),
        known: DirectoryId(2),
        found: DirectoryId(7),
    };
    assert_eq!(judge(&identity(None, &[(2, 2)]), &identity(None, &[(2, 7)])), Err(replaced));
    assert!(matches!(
        judge(&identity(None, &[(3, 3)]), &identity(None, &[(3, 7)])),
        Err(IdentityMismatch::Split { .. })
    ));
}

#[test]
fn only_a_whole_identity_is_decoded_and_it_always_has_the_own_disk() {
    let mut bytes = Vec::new();
    let small = HandshakeIdentity {
        nonces: nonces(9, 3, &[(3, 2, 7)]),
        ..identity(Some(LOG), &[(1, 1), (2, 2)])
    };
    small.encode(MemberId(2), &mut bytes);
    assert_eq!(HandshakeIdentity::decode(&bytes), Some(small));
    assert!((0..bytes.len()).all(|length| HandshakeIdentity::decode(&bytes[..length]).is_none()));

    let many: Vec<(u64, u64)> = (1..5000).map(|id| (id, id)).collect();
    bytes.clear();
    identity(Some(LOG), &many).encode(MemberId(4999), &mut bytes);
    assert!(bytes.len() <= HandshakeIdentity::BYTES_MAX);
    assert!(HandshakeIdentity::decode(&bytes).unwrap().directory_ids.contains_key(&MemberId(4999)));
}

#[test]
fn nonces_tell_a_fork_from_a_member_that_lags() {
    let ahead = nonces(30, 3, &[(3, 2, 7), (21, 3, 8)]);
    for lagging in [TermNonces::default(), nonces(19, 2, &[(3, 2, 7)]), nonces(20, 3, &[(3, 2, 7)])]
    {
        assert_eq!((ahead.fork(&lagging), lagging.fork(&ahead)), (None, None));
    }
    let same_term = nonces(30, 3, &[(3, 2, 7), (21, 3, 9)]);
    let unapplied = nonces(19, 3, &[(3, 2, 7), (21, 3, 9)]);
    for forked in [same_term, unapplied, nonces(25, 2, &[(3, 2, 7)])] {
        assert_eq!((ahead.fork(&forked), forked.fork(&ahead)), (Some(Index(21)), Some(Index(21))));
    }
    let many: Vec<_> =
        (100..).take(TERM_NONCES_MAX).map(|number| (2 * number, number, 1)).collect();
    assert_eq!(nonces(9999, 999, &many).fork(&ahead), None, "the older nonces are forgotten");
}

#[test]
fn a_new_leader_that_lacks_applied_entries_is_a_fork_before_it_commits() {
    let elected = nonces(9, 3, &[(3, 2, 7), (11, 3, 8)]);
    assert_eq!(elected.fork(&nonces(24, 2, &[(3, 2, 7)])), Some(Index(11)));
    let overtaken_by = nonces(24, 4, &[(3, 2, 7), (20, 4, 9)]);
    assert_eq!(elected.fork(&overtaken_by), None, "a later leader has replaced the entry");
}

#[test]
fn two_of_three_bootstrap_a_cluster_only_without_the_flag() {
    assert!(matches!(
        attempt(&mut newcomer(1, 10, false), &mut [newcomer(2, 20, false)]),
        NewcomerStep::Admitted(_)
    ));
    let NewcomerStep::Wait(wait) =
        attempt(&mut newcomer(1, 10, true), &mut [newcomer(2, 20, true)])
    else {
        panic!("it does not wait");
    };
    assert!(wait.to_string().ends_with("m3 at http://127.0.0.1:3 is missing (silent)"), "{wait}");
}

#[test]
fn a_second_attempt_keeps_the_log_that_a_majority_has_accepted() {
    let mut others = [newcomer(2, 20, false)];
    let mut first = newcomer(1, 10, false);
    attempt(&mut first, &mut others);
    // The member has lost its disk, so the accepted decision names its former directory.
    let mut second = newcomer(1, 11, false);
    assert_eq!(attempt(&mut second, &mut others), NewcomerStep::Wait(Wait::Briefly));
    let accepted = second.record().bootstrap_vote.clone().unwrap().accepted.unwrap().1;
    assert_eq!(Some(accepted.log), first.record().log);
}

#[test]
fn a_disk_that_is_exchanged_between_two_requests_does_not_count() {
    let mut own = newcomer(1, 10, true);
    let mut others = [newcomer(2, 20, true), newcomer(3, 30, true)];
    let status = own.begin();
    let prepare = ask(&mut own, status, &mut others);
    others[1] = newcomer(3, 31, true);
    assert_eq!(ask(&mut own, prepare, &mut others), NewcomerStep::Wait(Wait::Briefly));
}

#[test]
fn an_empty_disk_takes_no_id_that_is_known_with_another_one() {
    let replies = || [running(2, &[]), running(3, &[(1, 7)])];
    assert_eq!(after(false, replies()), NewcomerStep::KnownWithOtherDirectory(MemberId(1)));
    let NewcomerStep::Rejoin { request, .. } = after(true, replies()) else { panic!("no rejoin") };
    assert_eq!((request.member, request.directory_id, request.is_first_directory), (1, 10, false));
    assert!(matches!(
        after(true, [running(2, &[(1, 10)]), Err(String::new())]),
        NewcomerStep::Admitted(_)
    ));
}

#[test]
fn a_bootstrap_peer_does_not_join_another_cluster() {
    let mut own = newcomer(1, 10, false);
    let Ok(AdmissionResponse::Running(member)) = running(2, &[]) else { panic!("it does not run") };
    let foreign = AdmissionResponse::Running(RunningMember { cluster: ClusterId(8), ..member });
    own.begin();
    let step = own.receive(vec![Ok(foreign), Err(String::new())], Duration::ZERO, |_| None);
    let NewcomerStep::Wait(wait) = step else { panic!("{step:?}") };
    assert_eq!(wait.cluster_mismatch(), Some("cluster ID mismatch"));
}

#[test]
fn a_restored_member_does_not_join_a_log_with_other_data() {
    let record = DirectoryIdentity::of_restored(DirectoryId(10), &store(None)).unwrap();
    let mut own = Newcomer::new(plan(1, false), record, 10);
    own.begin();
    let step = own.receive(vec![running(2, &[]), running(3, &[])], Duration::ZERO, |_| None);
    let NewcomerStep::Wait(wait) = step else { panic!("{step:?}") };
    assert!(wait.to_string().contains("it runs with other data"), "{wait}");
}

#[test]
fn with_the_flag_an_unknown_disk_needs_all_voters_or_the_leader() {
    assert!(matches!(after(true, [running(2, &[]), running(3, &[])]), NewcomerStep::Admitted(_)));
    let one_is_silent = || [running(2, &[]), Err(String::new())];
    assert!(
        matches!(after(true, one_is_silent()), NewcomerStep::Rejoin { request, .. } if request.is_first_directory)
    );
    assert!(matches!(after(false, one_is_silent()), NewcomerStep::Admitted(_)));
}

#[test]
fn the_leader_replaces_a_silent_member_in_one_entry_and_keeps_a_learner_one() {
    let decide = |learner, member, connected: &[MemberId]| {
        let store = store(learner);
        let leader = RejoinLeader {
            own: MemberId(2),
            leads: true,
            rejoins: true,
            members: store.members(),
            handshake_identity: &HandshakeIdentity::default(),
            connected,
            unix_seconds: 1,
        };
        leader.plan_change(&RejoinRequest {
            member,
            name: "m1".to_owned(),
            peer_urls: urls(1),
            directory_id: 10,
            is_first_directory: false,
        })
    };
    for learner in [None, Some(1)] {
        let Ok(RejoinChange::Replace(add)) = decide(learner, 1, &[MemberId(3)]) else {
            panic!("no entry")
        };
        assert_eq!((add.replaces, add.directory_id, add.is_learner), (1, 10, true));
        assert_eq!(add.auto_promotes, learner.is_none());
    }
    assert_eq!(
        decide(None, 1, &[MemberId(1), MemberId(3)]),
        Err(RejoinRefusal::StillConnected(MemberId(1)))
    );
    assert_eq!(decide(None, 1, &[]), Err(RejoinRefusal::NoQuorum));
    assert_eq!(decide(None, 77, &[MemberId(3)]), Err(RejoinRefusal::UrlsTaken(MemberId(1))));
}

#[test]
fn a_quorum_stops_waiting_for_a_peer_that_hangs() {
    let silent = || Err(String::new());
    let waits_end = |mut own: Newcomer, replies: &[AdmissionReply]| {
        own.begin();
        assert!(!own.has_enough_replies(replies, Duration::from_secs(9)));
        own.has_enough_replies(replies, Duration::from_secs(12))
    };
    let founder = Ok(newcomer(2, 20, false).respond(&AdmissionRequest::Status));
    for reply in [founder, running(2, &[])] {
        let replies = [reply, silent()];
        assert!(waits_end(newcomer(1, 10, false), &replies));
        assert!(!waits_end(newcomer(1, 10, true), &replies), "--auto-rejoin needs all");
        let restorer = NewcomerPlan { role: NewcomerRole::Restorer, ..plan(1, false) };
        let record = DirectoryIdentity::new(DirectoryId(10));
        assert!(!waits_end(Newcomer::new(restorer, record, 1), &replies));
    }
    assert!(!waits_end(newcomer(1, 10, false), &[Ok(AdmissionResponse::Joining), silent()]));
}

#[test]
fn a_bootstrap_peer_that_no_quorum_has_met_may_begin_again_empty() {
    let mut former = newcomer(1, 7, false);
    attempt(&mut former, &mut [newcomer(2, 2, false), newcomer(3, 3, false)]);
    assert!(former.record().directory_ids.is_empty());
    let founded = |id, met: &[(u64, u64)]| {
        let Ok(AdmissionResponse::Running(member)) = running(id, met) else { unreachable!() };
        let bootstrap = former.record().bootstrap.clone();
        Ok(AdmissionResponse::Running(RunningMember { bootstrap, ..member }))
    };
    assert!(matches!(after(false, [founded(2, &[]), founded(3, &[])]), NewcomerStep::Admitted(_)));
    for third in [Err(String::new()), founded(3, &[(1, 7)])] {
        assert_eq!(
            after(false, [founded(2, &[]), third]),
            NewcomerStep::KnownWithOtherDirectory(MemberId(1))
        );
    }
}

#[test]
fn a_restore_may_be_repeated_only_if_no_former_directory_can_have_led() {
    let restored = |id, directory_id| {
        let record = DirectoryIdentity::of_restored(DirectoryId(directory_id), &store(None));
        Newcomer::new(plan(id, false), record.unwrap(), directory_id)
    };
    let mut former = restored(1, 7);
    attempt(&mut former, &mut [restored(2, 2), restored(3, 3)]);
    let second = |last_index| {
        let Ok(AdmissionResponse::Running(member)) = running(2, &[]) else { unreachable!() };
        let bootstrap = former.record().bootstrap.clone();
        Ok(AdmissionResponse::Running(RunningMember { bootstrap, last_index, ..member }))
    };
    let status = |mut peer: Newcomer| Ok(peer.respond(&AdmissionRequest::Status));
    let step = |mut own: Newcomer, replies: [AdmissionReply; 2]| {
        own.begin();
        own.receive(replies.into(), Duration::ZERO, |_| None)
    };
    let admitted = step(restored(1, 10), [second(1), status(restored(3, 30))]);
    assert!(matches!(admitted, NewcomerStep::Admitted(_)), "{admitted:?}");
    for replies in [
        [second(1), Err(String::new())],
        [second(1), status(newcomer(3, 30, false))],
        [second(2), status(restored(3, 30))],
    ] {
        assert_eq!(step(restored(1, 10), replies), NewcomerStep::Wait(Wait::RepeatedRestore));
    }
    assert_eq!(
        step(newcomer(1, 10, false), [second(1), status(newcomer(3, 30, false))]),
        NewcomerStep::KnownWithOtherDirectory(MemberId(1))
    );
}

#[test]
fn a_member_that_has_met_a_former_restore_is_heard_unless_a_quorum_starts_over() {
    let restored = |id, directory_id| {
        let record = DirectoryIdentity::of_restored(DirectoryId(directory_id), &store(None));
        Newcomer::new(plan(id, false), record.unwrap(), directory_id)
    };
    // The bootstrap does not know the directory of member 1, which started late.
    let mut former = restored(1, 7);
    attempt(&mut former, &mut [restored(2, 2), restored(3, 3)]);
    let mut bootstrap = former.record().bootstrap.clone();
    bootstrap.as_mut().unwrap().directory_ids.remove(&MemberId(1));
    let member = |id, met: &[(u64, u64)], has_leader| {
        let Ok(AdmissionResponse::Running(member)) = running(id, met) else { unreachable!() };
        let bootstrap = bootstrap.clone();
        Ok(AdmissionResponse::Running(RunningMember { bootstrap, has_leader, ..member }))
    };
    let step = |replies: [AdmissionReply; 2]| {
        let mut own = restored(1, 10);
        own.begin();
        own.receive(replies.into(), Duration::ZERO, |_| None)
    };
    let restored_again = || Ok(restored(3, 30).respond(&AdmissionRequest::Status));
    let refusal = NewcomerStep::Wait(Wait::RepeatedRestore);
    assert_eq!(step([member(2, &[(1, 7)], false), member(3, &[], false)]), refusal);
    assert_eq!(step([member(2, &[(1, 7)], false), restored_again()]), refusal);
    let both = [(1, 7), (3, 3)];
    assert_eq!(step([member(2, &both, true), restored_again()]), refusal);
    assert!(matches!(step([member(2, &both, false), restored_again()]), NewcomerStep::Ask { .. }));

    // The cluster has grown to five, so it can elect a leader without the restored members.
    let Ok(AdmissionResponse::Running(mut grown)) = member(2, &both, false) else { unreachable!() };
    grown.members.extend([4, 5].map(|id| Member { id, peer_urls: urls(id), ..Member::default() }));
    let mut own = restored(1, 10);
    own.hear_from(&grown);
    let silent = || Err("silent".to_owned());
    let replies =
        vec![Ok(AdmissionResponse::Running(grown.clone())), restored_again(), silent(), silent()];
    assert_eq!(own.receive(replies, Duration::ZERO, |_| None), refusal);

    // Member 2 is down, and an added member announces itself during an attempt.
    let mut added = RunningMember { member: MemberId(4), ..grown };
    let mut own = restored(1, 10);
    own.begin();
    own.hear_from(&added);
    let interrupted = own.receive(vec![silent(), restored_again()], Duration::ZERO, |_| None);
    assert_eq!(interrupted, NewcomerStep::Wait(Wait::Briefly));
    let mut waiting = restored(1, 10);
    waiting.hear_from(&added);
    let of_added = || Ok(AdmissionResponse::Running(added.clone()));
    waiting.receive(vec![silent(), silent(), of_added(), silent()], Duration::ZERO, |_| None);
    let ballot = bootstrap::Ballot { round: 1, proposer: DirectoryId(30) };
    waiting.respond(&AdmissionRequest::Prepare { cluster: ClusterId(9), ballot });
    assert_eq!(waiting.record().bootstrap_vote.as_ref().unwrap().promised, None);

    // Only the added member has met the former directory.
    let replies = vec![member(2, &[], false), silent(), of_added(), silent()];
    assert_eq!(waiting.receive(replies, Duration::ZERO, |_| None), refusal);

    // An initial member runs another restore, which needs this member for a quorum.
    let Ok(AdmissionResponse::Running(mut new)) = member(3, &[], false) else { unreachable!() };
    new.handshake_identity = identity(Some(LogId { timeline: Timeline(8), ..LOG }), &[(3, 30)]);
    let of_new = || Ok(AdmissionResponse::Running(new.clone()));
    let replies = vec![silent(), of_new(), of_added(), silent()];
    let joined = waiting.receive(replies, Duration::ZERO, |_| None);
    assert!(matches!(joined, NewcomerStep::Admitted(_)), "{joined:?}");

    let mut step_with = |of_member_2, of_member_4| {
        let peers = [2, 3, 4, 5].map(urls).into();
        assert_eq!(own.begin(), NewcomerStep::Ask { peers, request: AdmissionRequest::Status });
        let replies = vec![of_member_2, restored_again(), of_member_4, silent()];
        own.receive(replies, Duration::ZERO, |_| None)
    };
    let waits = NewcomerStep::Wait(Wait::LaterMembers(vec![added.members[3].clone()]));
    assert_eq!(step_with(silent(), Ok(AdmissionResponse::Running(added.clone()))), waits);
    let all_stopped = step_with(silent(), silent());
    assert!(matches!(all_stopped, NewcomerStep::Ask { .. }), "{all_stopped:?}");
    added.has_leader = true;
    let of_member_2 = Ok(restored(2, 20).respond(&AdmissionRequest::Status));
    let all_restored = step_with(of_member_2, Ok(AdmissionResponse::Running(added)));
    assert!(matches!(all_restored, NewcomerStep::Ask { .. }), "{all_restored:?}");

    // Member 3 runs the new log already, and has no leader until this member joins it.
    let joined = step([member(2, &both, false), of_new()]);
    assert!(matches!(joined, NewcomerStep::Admitted(_)), "{joined:?}");
}

#[test]
fn a_member_that_has_skipped_its_restore_bootstraps_only_a_restored_cluster() {
    let skipping = |id| {
        let plan = NewcomerPlan { expects_data: true, ..plan(id, false) };
        Newcomer::new(plan, DirectoryIdentity::new(DirectoryId(id)), id)
    };
    let waits = |witness: &str| NewcomerStep::Wait(Wait::NoData { witness: witness.to_owned() });
    assert_eq!(attempt(&mut skipping(1), &mut [newcomer(2, 2, false)]), waits("m1"));
    let mut empty = newcomer(1, 1, true);
    assert_eq!(attempt(&mut empty, &mut [newcomer(2, 2, true), skipping(3)]), waits("m3"));
    assert_eq!(empty.record().bootstrap_vote.as_ref().unwrap().accepted, None);
    let after_its_restart = &mut [newcomer(2, 2, true), newcomer(3, 3, true)];
    assert_eq!(attempt(&mut empty, after_its_restart), waits("m3"));

    let record = DirectoryIdentity::of_restored(DirectoryId(1), &store(None)).unwrap();
    let step = attempt(&mut Newcomer::new(plan(1, false), record, 1), &mut [skipping(2)]);
    assert!(matches!(step, NewcomerStep::Admitted(_)), "{step:?}");
}

#[test]
fn members_that_restore_by_themselves_skip_to_one_revision() {
    let restored = || {
        let mut store = store(None);
        store.branch_off().unwrap();
        store
    };
    let restorer = |id, revision: Option<i64>| {
        let mut record = DirectoryIdentity::of_restored(DirectoryId(id), &restored()).unwrap();
        revision.inspect(|it| record.propose_revision(Revision(*it)));
        Newcomer::new(plan(id, false), record, id)
    };
    let mut own = restorer(1, Some(500));
    assert_eq!(
        attempt(&mut own, &mut [restorer(2, None)]),
        NewcomerStep::Wait(Wait::DifferentBackups)
    );
    assert!(matches!(attempt(&mut own, &mut [restorer(2, Some(700))]), NewcomerStep::Admitted(_)));
    let mut store = restored();
    own.record().write_bootstrap_to(&mut store).unwrap();
    let hash = store.view().hash_kv(Revision(0)).unwrap().unwrap();
    assert_eq!((hash.revision, hash.compact_revision), (Revision(700), Revision(700)));
}

#[test]
fn a_later_restore_of_any_backup_skips_further() {
    let at = |restored, seconds: u64| {
        bootstrap::revision_after_restore(Revision(restored), Duration::from_secs(seconds)).0
    };
    let now = 1_800_000_000;
    for restored in [1, at(1, now - 5), 1 << 50] {
        assert!(at(restored, now) > restored && at(restored, 0) > restored);
        assert_eq!(at(restored, now + 1) - at(restored, now), 100_000);
    }
}

#[test]
fn an_interrupted_join_may_be_repeated_if_no_quorum_has_depended_on_it() {
    for (voters, is_learner, has_served, is_admitted) in [
        (1, false, false, true),
        (1, false, true, false),
        (2, false, false, false),
        (2, true, false, true),
        (2, true, true, false),
        (3, false, false, true),
    ] {
        let reply = |id| {
            let Ok(AdmissionResponse::Running(mut member)) = running(id, &[(1, 7)]) else {
                unreachable!()
            };
            member.members.push(Member { id: 4, ..Member::default() });
            member.members.truncate(1 + voters);
            member.members[0].is_learner = is_learner;
            member.members[0].client_urls = if has_served { urls(9) } else { Vec::new() };
            Ok(AdmissionResponse::Running(member))
        };
        let mut plan = plan(1, false);
        plan.bootstrap_peers.push(InitialMember { id: 4, name: String::new(), peer_urls: urls(4) });
        let mut own = Newcomer::new(plan, DirectoryIdentity::new(DirectoryId(10)), 1);
        own.begin();
        let step = own.receive((2..).take(voters).map(reply).collect(), Duration::ZERO, |_| None);
        assert_eq!(matches!(step, NewcomerStep::Admitted(_)), is_admitted, "{step:?}");
        assert_eq!(own.record().directory_id == DirectoryId(7).successor(), is_admitted);
        if voters > 1 {
            let step =
                after(false, [reply(2), if voters == 3 { reply(3) } else { Err(String::new()) }]);
            assert_eq!(
                step,
                NewcomerStep::KnownWithOtherDirectory(MemberId(1)),
                "a voter is silent"
            );
        }
    }
}

#[test]
fn a_third_voter_starts_over_once_the_others_have_all_that_it_has_acknowledged() {
    let reply = |id, (term, applied, last_index)| {
        let Ok(AdmissionResponse::Running(mut member)) = running(id, &[(1, 7)]) else {
            unreachable!()
        };
        member.handshake_identity.nonces = nonces(applied, term, &[]);
        let member = RunningMember { has_leader: true, last_index, ..member };
        Ok(AdmissionResponse::Running(member))
    };
    let mut own = newcomer(1, 10, false);
    let mut attempt = |leader, follower| {
        own.begin();
        own.receive(vec![reply(2, leader), reply(3, follower)], Duration::ZERO, |_| None)
    };
    for follower in [(4, 20, 20), (5, 18, 18), (5, 19, 20)] {
        assert_eq!(attempt((5, 20, 20), follower), NewcomerStep::Wait(Wait::LaggingVoters));
    }
    // Later writes do not postpone it.
    assert!(matches!(attempt((5, 28, 30), (5, 20, 25)), NewcomerStep::Admitted(_)));
    assert_eq!(own.record().directory_id, DirectoryId(7).successor());
}

#[test]
fn an_abandoned_directory_is_refused_by_those_who_know_its_successor() {
    let (old, new) = (u64::MAX, DirectoryId(u64::MAX).successor().successor().0);
    for (peer, known, presented, agrees) in
        [(1, old, new, true), (1, new, old, false), (3, old, new, true), (3, new, old, true)]
    {
        let [own, other] = [known, presented].map(|disk| identity(Some(LOG), &[(1, disk)]));
        assert_eq!(own.check(MemberId(2), MemberId(peer), &other).is_ok(), agrees);
        assert_eq!(other.check(MemberId(peer), MemberId(2), &own).is_ok(), agrees);
    }
}

#[test]
fn terms_of_etcd_lie_before_or_after_those_of_urd() {
    let urd = nonces(50, 9, &[(20, 4, 7), (30, 6, 8), (51, 9, 9)]);
    let has_forked = |index, term| LastEtcdEntry { index, term }.fork(&urd).is_some();
    assert!(!has_forked(15, 3), "it has missed the takeover");
    assert!(!has_forked(51, 7), "the other has missed a revert");
    for (index, term) in [(15, 4), (20, 3), (50, 7), (51, 6)] {
        assert!(has_forked(index, term), "{index} {term}");
    }
}
