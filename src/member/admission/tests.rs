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
        bootstrap_with: BootstrapWith::All,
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

/// A newcomer with `--bootstrap-with=majority`.
fn hasty(id: u64, directory_id: u64) -> Newcomer {
    let plan = NewcomerPlan { bootstrap_with: BootstrapWith::Majority, ..plan(id, false) };
    Newcomer::new(plan, DirectoryIdentity::new(DirectoryId(directory_id)), directory_id)
}

fn restored(id: u64, directory_id: u64) -> Newcomer {
    let record = DirectoryIdentity::of_restored(DirectoryId(directory_id), &store(None));
    Newcomer::new(plan(id, false), record.unwrap(), directory_id)
}

fn silent() -> AdmissionReply {
    Err("silent".to_owned())
}

fn status(mut peer: Newcomer) -> AdmissionReply {
    Ok(peer.respond(&AdmissionRequest::Status))
}

fn changed(reply: AdmissionReply, change: impl FnOnce(&mut RunningMember)) -> AdmissionReply {
    let Ok(AdmissionResponse::Running(mut member)) = reply else { panic!("it does not run") };
    change(&mut member);
    Ok(AdmissionResponse::Running(member))
}

fn step_after(own: &mut Newcomer, replies: impl Into<Vec<AdmissionReply>>) -> NewcomerStep {
    own.begin();
    own.receive(replies.into(), Duration::ZERO, |_| None)
}

fn text_of_wait(step: NewcomerStep) -> String {
    let NewcomerStep::Wait(wait) = step else { panic!("{step:?}") };
    wait.to_string()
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
    step_after(&mut newcomer(1, 10, rejoins), replies)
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
fn two_of_three_bootstrap_a_cluster_only_on_request() {
    let is_admitted =
        |mut own, other| matches!(attempt(&mut own, &mut [other]), NewcomerStep::Admitted(_));
    assert!(is_admitted(hasty(1, 10), hasty(2, 20)));
    assert!(is_admitted(restored(1, 10), restored(2, 20)));
    assert!(!is_admitted(restored(1, 10), newcomer(2, 20, false)));
    for rejoins in [false, true] {
        let text =
            text_of_wait(attempt(&mut newcomer(1, 10, rejoins), &mut [newcomer(2, 20, rejoins)]));
        assert!(text.contains("m3 at http://127.0.0.1:3 is missing (silent)"), "{text}");
        assert!(text.contains("--bootstrap-with=majority"), "{text}");
    }
}

#[test]
fn a_backup_is_restored_unattended_only_if_no_member_can_have_data() {
    let step = |bootstrap_with, third| {
        let plan = NewcomerPlan { role: NewcomerRole::Restorer, bootstrap_with, ..plan(1, false) };
        let mut own = Newcomer::new(plan, DirectoryIdentity::new(DirectoryId(10)), 1);
        step_after(&mut own, [Ok(AdmissionResponse::Restoring), third])
    };
    assert!(text_of_wait(step(BootstrapWith::All, silent())).contains("m3 at"));
    assert_eq!(step(BootstrapWith::All, status(restored(3, 30))), NewcomerStep::Restore);
    assert_eq!(step(BootstrapWith::All, running(3, &[])), NewcomerStep::SkipRestore);
    assert_eq!(step(BootstrapWith::Majority, silent()), NewcomerStep::Restore);
}

#[test]
fn a_second_attempt_keeps_the_log_that_a_majority_has_accepted() {
    let mut others = [hasty(2, 20)];
    let mut first = hasty(1, 10);
    attempt(&mut first, &mut others);
    // The member has lost its disk, so the accepted decision names its former directory.
    let mut second = hasty(1, 11);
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
    let served = |it: &mut RunningMember| it.members[0].client_urls = urls(9);
    let replies = || [changed(running(2, &[]), served), changed(running(3, &[(1, 7)]), served)];
    assert_eq!(after(false, replies()), NewcomerStep::KnownWithOtherDirectory(MemberId(1)));
    let NewcomerStep::Rejoin { request, .. } = after(true, replies()) else { panic!("no rejoin") };
    assert_eq!((request.member, request.directory_id, request.keeps_id), (1, 10, false));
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
fn a_restored_majority_names_the_member_that_runs_with_other_data() {
    let mut own = restored(1, 10);
    let text = text_of_wait(step_after(&mut own, [status(restored(2, 20)), running(3, &[])]));
    assert!(text.contains("stop m3 at http://127.0.0.1:3,"), "{text}");
    let ballot = bootstrap::Ballot { round: 1, proposer: DirectoryId(20) };
    own.respond(&AdmissionRequest::Prepare { cluster: ClusterId(9), ballot });
    assert_eq!(own.record().bootstrap_vote.as_ref().unwrap().promised, None);
    assert!(matches!(attempt(&mut own, &mut [restored(2, 20)]), NewcomerStep::Admitted(_)));
}

#[test]
fn an_unknown_disk_needs_all_voters_or_the_leader() {
    for rejoins in [false, true] {
        assert!(matches!(
            after(rejoins, [running(2, &[]), running(3, &[])]),
            NewcomerStep::Admitted(_)
        ));
        let text = text_of_wait(after(rejoins, [running(2, &[]), silent()]));
        assert!(text.contains("m3 at http://127.0.0.1:3 is missing (silent)"), "{text}");
        let led = changed(running(2, &[]), |it| it.has_leader = true);
        let step = after(rejoins, [led, silent()]);
        assert!(matches!(step, NewcomerStep::Rejoin { request, .. } if request.keeps_id));
    }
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
            keeps_id: false,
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
    let waits_end = |mut own: Newcomer, reply: AdmissionReply| {
        let replies = [reply, silent()];
        own.begin();
        assert!(!own.has_enough_replies(&replies, Duration::from_secs(9)));
        own.has_enough_replies(&replies, Duration::from_secs(12))
    };
    assert!(waits_end(newcomer(1, 10, false), running(2, &[])));
    assert!(waits_end(hasty(1, 10), status(hasty(2, 20))));
    assert!(!waits_end(newcomer(1, 10, false), status(hasty(2, 20))), "it needs all");
    assert!(!waits_end(hasty(1, 10), Ok(AdmissionResponse::Joining)));
    let restorer = NewcomerPlan { role: NewcomerRole::Restorer, ..plan(1, false) };
    let record = DirectoryIdentity::new(DirectoryId(10));
    assert!(!waits_end(Newcomer::new(restorer, record, 1), running(2, &[])));
}

#[test]
fn a_bootstrap_peer_that_nobody_has_met_may_begin_again_if_all_voters_run() {
    let mut former = newcomer(1, 7, false);
    attempt(&mut former, &mut [newcomer(2, 2, false), newcomer(3, 3, false)]);
    let founded =
        |id| changed(running(id, &[]), |it| it.bootstrap = former.record().bootstrap.clone());
    assert!(matches!(after(false, [founded(2), founded(3)]), NewcomerStep::Admitted(_)));
    for third in [silent(), status(newcomer(3, 30, false))] {
        let step = after(false, [founded(2), third]);
        assert!(matches!(step, NewcomerStep::Wait(Wait::Proof { .. })), "{step:?}");
    }
}

#[test]
fn a_repeated_restore_names_the_members_of_the_earlier_one() {
    let mut former = restored(1, 7);
    attempt(&mut former, &mut [restored(2, 2), restored(3, 3)]);
    let earlier = |client_urls| {
        changed(running(2, &[(1, 7)]), |it| {
            it.bootstrap = former.record().bootstrap.clone();
            it.members[0].client_urls = client_urls;
        })
    };
    for client_urls in [Vec::new(), urls(9)] {
        let replies = [earlier(client_urls), status(restored(3, 30))];
        let text = text_of_wait(step_after(&mut restored(1, 10), replies));
        assert!(text.contains("stop m2 at http://127.0.0.1:2,"), "{text}");
    }
}

#[test]
fn a_member_that_was_added_later_prevents_a_bootstrap() {
    let added = changed(running(4, &[(1, 7)]), |it| {
        it.members[0].client_urls = urls(9);
        it.members.push(Member {
            id: 4,
            name: "m4".into(),
            peer_urls: urls(4),
            ..Member::default()
        });
    });
    let Ok(AdmissionResponse::Running(announced)) = &added else { unreachable!() };
    let step = |mut own: Newcomer, peer: fn(u64, u64) -> Newcomer| {
        let initial = || [2, 3].map(|id| status(peer(id, id)));
        own.begin();
        own.hear_from(announced);
        let interrupted = own.receive(initial().into(), Duration::ZERO, |_| None);
        assert_eq!(interrupted, NewcomerStep::Wait(Wait::Briefly));
        step_after(&mut own, [&initial()[..], std::slice::from_ref(&added)].concat())
    };
    let refusal = NewcomerStep::KnownWithOtherDirectory(MemberId(1));
    assert_eq!(step(newcomer(1, 10, false), hasty), refusal);
    assert!(text_of_wait(step(restored(1, 10), restored)).contains("stop m4 at"));

    let mut own = newcomer(1, 10, true);
    own.hear_from(&RunningMember { cluster: ClusterId(8), ..announced.clone() });
    let peers = [2, 3].map(urls).into();
    assert_eq!(own.begin(), NewcomerStep::Ask { peers, request: AdmissionRequest::Status });
}

#[test]
fn a_member_that_has_skipped_its_restore_bootstraps_only_a_restored_cluster() {
    let skipping = |id| {
        let plan = NewcomerPlan { expects_data: true, ..plan(id, false) };
        Newcomer::new(plan, DirectoryIdentity::new(DirectoryId(id)), id)
    };
    let waits = |witness: &str| NewcomerStep::Wait(Wait::NoData { witness: witness.to_owned() });
    let others = &mut [newcomer(2, 2, false), newcomer(3, 3, false)];
    assert_eq!(attempt(&mut skipping(1), others), waits("m1"));
    let mut empty = newcomer(1, 1, true);
    assert_eq!(attempt(&mut empty, &mut [newcomer(2, 2, true), skipping(3)]), waits("m3"));
    assert_eq!(empty.record().bootstrap_vote.as_ref().unwrap().accepted, None);
    let after_its_restart = &mut [newcomer(2, 2, true), newcomer(3, 3, true)];
    assert_eq!(attempt(&mut empty, after_its_restart), waits("m3"));

    let step = attempt(&mut restored(1, 1), &mut [skipping(2), skipping(3)]);
    assert!(matches!(step, NewcomerStep::Admitted(_)), "{step:?}");
}

#[test]
fn a_stored_decision_with_a_first_revision_is_applied() {
    let mut own = restored(1, 1);
    attempt(&mut own, &mut [restored(2, 2)]);
    let mut record = own.record().clone();
    record.bootstrap.as_mut().unwrap().first_revision = Some(Revision(700));
    let mut store = store(None);
    store.branch_off().unwrap();
    record.write_bootstrap_to(&mut store).unwrap();
    let hash = store.view().hash_kv(Revision(0)).unwrap().unwrap();
    assert_eq!((hash.revision, hash.compact_revision), (Revision(700), Revision(700)));
}

#[test]
fn an_interrupted_join_is_repeated_on_a_successor_once_the_leader_has_committed_it() {
    let led = |id| changed(running(id, &[(1, 7)]), |it| it.has_leader = true);
    let mut own = newcomer(1, 10, false);
    let step = step_after(&mut own, [led(2), led(3)]);
    let NewcomerStep::Rejoin { request, .. } = step else { panic!("{step:?}") };
    let successor = DirectoryId(7).successor();
    assert_eq!((request.directory_id, own.record().directory_id), (successor.0, DirectoryId(10)));

    let store = store(None);
    let decide = |known: DirectoryId, connected: &[MemberId]| {
        let leader = RejoinLeader {
            own: MemberId(2),
            leads: true,
            rejoins: false,
            members: store.members(),
            handshake_identity: &identity(Some(LOG), &[(1, known.0)]),
            connected,
            unix_seconds: 1,
        };
        leader.plan_change(&request).map(drop)
    };
    assert_eq!(decide(DirectoryId(7), &[MemberId(3)]), Ok(()));
    assert_eq!(decide(DirectoryId(7), &[]), Err(RejoinRefusal::NoQuorum));
    assert_eq!(decide(successor, &[MemberId(3)]), Err(RejoinRefusal::DirectoryKnown(MemberId(1))));

    own.granted(&request);
    assert!(matches!(step_after(&mut own, [led(2), silent()]), NewcomerStep::Admitted(_)));
    assert_eq!(own.record().directory_id, successor);
}

#[test]
fn one_of_two_voters_starts_over_only_beside_one_that_has_served() {
    let step_beside = |client_urls| {
        let other = changed(running(2, &[(1, 7)]), |it| {
            it.members.truncate(2);
            it.members[1].client_urls = client_urls;
        });
        let mut own = newcomer(1, 10, false);
        (step_after(&mut own, [other, silent()]), own.record().directory_id)
    };
    let successor = DirectoryId(7).successor();
    assert!(matches!(step_beside(urls(9)), (NewcomerStep::Admitted(_), it) if it == successor));
    assert!(matches!(step_beside(Vec::new()).0, NewcomerStep::Wait(Wait::Proof { .. })));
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
