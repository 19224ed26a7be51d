//! The permissions that requests need, with etcd's errors.

use urd_base::ids::LeaseId;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    Member, MemberRemoveRequest, PutRequest, TxnRequest,
};

use super::*;
use crate::command::{ClusterVersion, LeaseCheckpoints, LeaseExpiry};
use crate::tests::{compact, delete, op, put, range, txn_of};
use crate::{CommandResponse, v2};

const DENIED: Option<Rejected> = Some(Rejected::PermissionDenied);

fn put_in(key: &str, lease: i64) -> Command {
    Command::Put(PutRequest { lease, ..put(key, "1") })
}

fn lease(id: i64) -> Command {
    Command::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })
}

fn revocation(id: i64) -> Command {
    Command::LeaseRevoke(LeaseRevokeRequest { id })
}

fn compare(key: &str, range_end: &str) -> Compare {
    Compare { key: bytes(key), range_end: bytes(range_end), ..Compare::default() }
}

#[test]
fn keys_need_their_permissions() {
    let mut feed = guarded();
    let with_prev = |key: &str| Command::Put(PutRequest { prev_kv: true, ..put(key, "1") });
    let kept = |key: &str| Command::Put(PutRequest { ignore_value: true, ..put(key, "") });
    let deletion = |key: &str, end: &str, prev_kv| {
        Command::DeleteRange(DeleteRangeRequest { prev_kv, ..delete(key, end) })
    };
    let txn = |compare: &[Compare], ops: Vec<Op>, is_taken: bool| {
        let ops: Vec<_> = ops.into_iter().map(op).collect();
        let (success, failure) = if is_taken { (ops, vec![]) } else { (vec![], ops) };
        Command::Txn(TxnRequest { compare: compare.to_vec(), success, failure })
    };
    let nested = |inner: Vec<Op>| Op::RequestTxn(txn_of(inner));
    for (command, refusal) in [
        (Command::Put(put("c", "1")), None),
        (Command::Put(put("o", "1")), None),
        (Command::Put(put("b", "1")), DENIED),
        (Command::Put(put("p", "1")), DENIED),
        (with_prev("c"), None),
        // The caller may write `n`, but not read it.
        (with_prev("n"), DENIED),
        // The response does not show the value.
        (kept("o"), None),
        (deletion("c", "", false), None),
        // Two permissions together cover the range.
        (deletion("c", "p", false), None),
        (deletion("c", "p\0", false), DENIED),
        (deletion("c", "\0", false), DENIED),
        (deletion("c", "m", true), None),
        (deletion("c", "n", true), DENIED),
        (txn(&[compare("a", "m")], vec![], true), None),
        (txn(&[compare("a", "n")], vec![], true), DENIED),
        (txn(&[], vec![Op::RequestRange(range("a", ""))], true), None),
        (txn(&[], vec![Op::RequestRange(range("m", ""))], true), DENIED),
        (txn(&[], vec![Op::RequestPut(put("d", "1"))], true), None),
        // The other branch needs permissions, too.
        (txn(&[], vec![Op::RequestPut(put("a", "1"))], false), DENIED),
        (txn(&[], vec![Op::RequestDeleteRange(delete("a", "d"))], false), DENIED),
        (txn(&[], vec![nested(vec![Op::RequestPut(put("e", "1"))])], true), None),
        (txn(&[], vec![nested(vec![Op::RequestPut(put("a", "1"))])], false), DENIED),
    ] {
        assert_eq!(feed.refusal("ann", &command), refusal, "{command:?}");
        assert_eq!(feed.refusal("root", &command), None, "{command:?}");
        // A request without a caller has no revision either.
        assert_eq!(feed.apply(&command), Err(Rejected::UserNameEmpty), "{command:?}");
        assert_eq!(feed.refusal("eve", &command), DENIED, "{command:?}");
    }
    feed.finish();
}

/// A transaction without keys needs no permission, as in etcd.
#[test]
fn an_empty_transaction_needs_nothing() {
    assert!(guarded().apply(&Command::Txn(TxnRequest::default())).is_ok());
}

#[test]
fn a_lease_needs_the_permissions_of_its_keys() {
    let mut feed = guarded();
    feed.manage(&[lease(1), lease(2), put_in("d", 1), put_in("k", 1), put_in("a", 2)]);
    // Lease 2 has a key that `ann` may not write. So she may neither revoke it nor attach another
    // key.
    assert_eq!(feed.refusal("ann", &revocation(2)), DENIED);
    assert_eq!(feed.refusal("ann", &put_in("d", 2)), DENIED);
    assert_eq!(feed.refusal("ann", &put_in("e", 1)), None);
    let unknown = Some(Rejected::LeaseNotFound);
    assert_eq!(feed.refusal("ann", &put_in("e", 3)), unknown);
    assert_eq!(feed.refusal("ann", &revocation(3)), unknown);

    let view = feed.view();
    let ann = caller(&feed, "ann");
    let root = caller(&feed, "root");
    let check = |caller: Option<&Caller>, id| {
        let id = LeaseId(id);
        let keys = view.permit_lease_keys(caller, id).unwrap().err();
        (keys, view.permit_lease_renewal(caller, id).unwrap().err())
    };
    assert_eq!(check(Some(&ann), 1), (None, None));
    assert_eq!(check(Some(&ann), 2), (None, DENIED));
    assert_eq!(check(Some(&root), 2), (None, None));
    assert_eq!(check(None, 2), (Some(Rejected::UserNameEmpty), Some(Rejected::UserNameEmpty)));

    assert_eq!(feed.refusal("ann", &revocation(1)), None);
    assert_eq!(feed.apply(&revocation(2)), Err(Rejected::UserNameEmpty));
    // Anybody may revoke a lease without keys.
    feed.manage(&[lease(4)]);
    assert!(feed.apply(&revocation(4)).is_ok());
    feed.finish();
}

/// The check skips keys that the caller's ranges cover, however many there are.
#[test]
fn a_key_is_found_among_many_of_a_lease() {
    let mut feed = guarded();
    feed.manage(&[lease(1)]);
    for number in 0..300 {
        ok(feed.apply_as("ann", &put_in(&format!("d{number}"), 1)));
        ok(feed.apply_as("ann", &put_in(&format!("k{number}"), 1)));
    }
    assert_eq!(feed.refusal("ann", &put_in("c", 1)), None);
    feed.manage(&[put_in("p", 1)]);
    assert_eq!(feed.refusal("ann", &put_in("c", 1)), DENIED);
    feed.manage(&[grant("writer", Type::Write, "p", "\0")]);
    assert_eq!(feed.refusal("ann", &put_in("c", 1)), None);
    feed.manage(&[put_in("b", 1)]);
    assert_eq!(feed.refusal("ann", &put_in("c", 1)), DENIED);
}

/// The caller's credentials were verified before its permission was revoked.
#[test]
fn a_revocation_affects_requests_in_flight() {
    let mut feed = guarded();
    let before = caller(&feed, "ann");
    feed.manage(&[revoke_role("ann", "writer")]);
    let command = Command::Put(put("d", "1"));
    assert_eq!(feed.apply_by(&before, &command), Err(Rejected::AuthOldRevision));
    assert_eq!(feed.refusal("ann", &command), DENIED);

    let root = caller(&feed, "root");
    feed.manage(&[add_user("bob")]);
    assert_eq!(feed.apply_by(&root, &command), Err(Rejected::AuthOldRevision));
    // A request that needs only the role `root` is not rejected for its revision.
    assert!(feed.apply_by(&root, &delete_user("bob")).is_ok());
}

#[test]
fn requests_of_one_entry_have_their_own_callers() {
    let mut feed = guarded();
    let mut batch = BatchBuilder::default();
    batch.append_caller(&caller(&feed, "ann"));
    batch.append_command(&Command::Put(put("d", "1")));
    batch.append_command(&Command::Put(put("d", "1")));
    batch.append_caller(&caller(&feed, "eve"));
    batch.append_command(&Command::Put(put("d", "1")));
    let outcomes = feed
        .store
        .apply(feed.index.next(), Term(1), &Batch::decode(batch.finish()).unwrap())
        .unwrap();
    let refusals: Vec<_> = outcomes.into_iter().map(Result::err).collect();
    assert_eq!(refusals, [None, Some(Rejected::UserNameEmpty), DENIED]);
}

/// A member's own proposals have no caller, and are allowed.
#[test]
fn a_members_own_requests_need_no_permission() {
    let mut feed = guarded();
    feed.manage(&[lease(1), put_in("a", 1)]);
    let alarm = |action: AlarmAction| {
        let action = action as i32;
        let alarm = AlarmType::Nospace as i32;
        Command::Alarm(AlarmRequest { action, member_id: 1, alarm })
    };
    for command in [
        Command::LeaseCheckpoints(LeaseCheckpoints { as_of: 100, checkpoints: Vec::new() }),
        Command::LeaseExpiry(LeaseExpiry { as_of: 100, leases: vec![1] }),
        alarm(AlarmAction::Activate),
        alarm(AlarmAction::Deactivate),
        compact(2),
        Command::ClusterVersion(ClusterVersion::new(SUPPORTED_VERSIONS.highest)),
        Command::V2(v2::V2Request {
            action: v2::WriteAction::Set.into(),
            path: "/a".to_owned(),
            ..v2::V2Request::default()
        }),
        Command::V2Expiry(v2::Expiry { cutoff: 1, nodes_max: 1, history: 1 }),
    ] {
        assert!(feed.apply(&command).is_ok(), "{command:?}");
    }
    assert!(feed.store.publish().lease(LeaseId(1)).unwrap().is_none());
    let publish = Command::MemberPublish(Member::default());
    assert_eq!(feed.apply(&publish), Err(Rejected::MemberNotFound));
    feed.finish();
}

/// The member that proposed the write may have lagged.
#[test]
fn a_guest_of_v2_is_rejected_after_authentication_was_enabled() {
    let write = Command::V2(v2::V2Request {
        action: v2::WriteAction::Set.into(),
        path: "/a".to_owned(),
        is_guest: true,
        ..v2::V2Request::default()
    });
    let mut feed = guarded();
    assert_eq!(feed.apply(&write), Err(Rejected::UserNameEmpty));
    feed.manage(&[disable()]);
    assert!(matches!(feed.apply(&write), Ok(CommandResponse::V2(outcome)) if outcome.is_ok()));
    feed.finish();
}

#[test]
fn members_alarms_and_users_need_root() {
    let mut feed = guarded();
    let action = AlarmAction::Deactivate as i32;
    for (command, is_refused_later) in [
        (Command::MemberRemove(MemberRemoveRequest { id: 1 }), true),
        (Command::Alarm(AlarmRequest { action, member_id: 1, alarm: 1 }), false),
        (add_user("bob"), false),
        (disable(), false),
    ] {
        assert_eq!(feed.refusal("ann", &command), DENIED, "{command:?}");
        assert_eq!(feed.refusal("eve", &command), Some(Rejected::UserNotFound), "{command:?}");
        assert_eq!(feed.apply_as("root", &command).is_err(), is_refused_later, "{command:?}");
    }
    // Every user may list alarms.
    let action = AlarmAction::Get as i32;
    let list = Command::Alarm(AlarmRequest { action, ..AlarmRequest::default() });
    assert!(matches!(feed.apply_as("ann", &list), Ok(CommandResponse::Alarm(_))));
}

#[test]
fn a_caller_is_needed_to_change_users() {
    let mut feed = guarded();
    assert_eq!(feed.apply(&add_user("bob")), Err(Rejected::UserNameEmpty));
    assert_eq!(feed.apply(&disable()), Err(Rejected::UserNameEmpty));
    // A login has no caller yet.
    let revision = feed.store.auth().revision();
    assert!(feed.apply(&login("ann", "t", revision)).is_ok());
}

#[test]
fn reads_are_checked_against_their_own_view() {
    let mut feed = guarded();
    let view = feed.view();
    let ann = caller(&feed, "ann");
    let check = |view: &crate::View, caller: &Caller, key: &str, end: &str| {
        view.auth().check_range(Some(caller), key.as_bytes(), end.as_bytes()).err()
    };
    assert_eq!(check(&view, &ann, "a", ""), None);
    assert_eq!(check(&view, &ann, "a", "m"), None);
    assert_eq!(check(&view, &ann, "a", "m\0"), DENIED);
    assert_eq!(check(&view, &ann, "a", "\0"), DENIED);
    assert_eq!(view.auth().check_range(None, b"a", b""), Err(Rejected::UserNameEmpty));
    feed.manage(&[revoke("reader", "a", "m")]);
    let newer = feed.view();
    assert_eq!(check(&newer, &ann, "a", ""), Some(Rejected::AuthOldRevision));
    assert_eq!(check(&newer, &caller(&feed, "ann"), "a", ""), DENIED);
    // The view may be older than a revocation, so callers with a newer revision are rejected.
    assert_eq!(check(&view, &ann, "a", ""), None);
    assert_eq!(check(&view, &caller(&feed, "ann"), "a", ""), Some(Rejected::AuthOldRevision));
    let read = txn_of(vec![Op::RequestRange(range("a", ""))]);
    assert_eq!(view.permit_txn(Some(&ann), &read).unwrap(), Ok(()));
    assert_eq!(newer.permit_txn(Some(&ann), &read).unwrap(), Err(Rejected::AuthOldRevision));

    feed.manage(&[disable()]);
    assert_eq!(feed.view().auth().check_range(None, b"a", b"\0"), Ok(()));
    assert!(feed.apply(&Command::Put(put("z", "1"))).is_ok());
}

/// The ranges of roles are merged at the first check, even if the roles have changed since.
#[test]
fn an_earlier_view_keeps_its_permissions() {
    let mut feed = guarded();
    feed.manage(&[add_user("bob"), grant_role("bob", "reader"), grant_role("bob", "writer")]);
    let before = (feed.view(), caller(&feed, "ann"));
    feed.manage(&[revoke("reader", "a", "m"), grant("reader", Type::Read, "x", "")]);
    let after = (feed.view(), caller(&feed, "ann"));
    let may_read = |(view, ann): &(crate::View, Caller), key: &[u8]| {
        let bob = Caller { user: "bob".into(), ..ann.clone() };
        let both = [ann, &bob].map(|it| view.auth().check_range(Some(it), key, b"").is_ok());
        assert_eq!(both[0], both[1]);
        both[0]
    };
    assert!(may_read(&before, b"a") && !may_read(&after, b"a"));
    assert!(!may_read(&before, b"x") && may_read(&after, b"x"));
}

/// As in etcd, alarms are checked first.
#[test]
fn alarms_are_checked_before_permissions() {
    let mut feed = guarded();
    let action = AlarmAction::Activate as i32;
    let alarm = AlarmType::Nospace as i32;
    ok(feed.apply(&Command::Alarm(AlarmRequest { action, member_id: 1, alarm })));
    assert_eq!(feed.refusal("ann", &Command::Put(put("a", "1"))), Some(Rejected::NoSpace));
}
