//! The requests of the table: those for keys, watches and leases, and the list of all.

use bytes::Bytes;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_rpc::Method;
use urd_rpc::method::Streaming;

use super::{rows_of_locks, rows_of_root as of_root};
use crate::harness::grpc::{Raw, get_request, put_request};

/// A request that all users send.
#[derive(Clone, Debug)]
pub(super) struct RequestRow {
    pub path: &'static str,
    pub streaming: Streaming,
    /// The heading in the record.
    pub what: &'static str,
    pub request: Raw,
}

/// A request and its description.
pub(super) type DescribedRequest = (&'static str, Raw);

pub(super) fn all() -> Vec<RequestRow> {
    let rows = Method::ALL.iter().flat_map(|method| {
        let path = method.path();
        let streaming = method.streaming();
        of(*method).into_iter().map(move |(what, request)| RequestRow {
            path,
            streaming,
            what,
            request,
        })
    });
    rows.collect()
}

/// The requests of a method. A new method needs an arm here and a new recording.
fn of(method: Method) -> Vec<DescribedRequest> {
    match method {
        Method::Range | Method::RangeStream => ranges(),
        Method::Put => puts(),
        Method::DeleteRange => deletes(),
        Method::Txn => transactions(),
        Method::Compact => of_root::compact(),
        Method::Watch => watches(),
        Method::LeaseGrant => {
            let chosen_by_the_server = pb::LeaseGrantRequest { ttl: 1000, id: 0 };
            vec![("a lease", Raw::new(&chosen_by_the_server))]
        }
        Method::LeaseRevoke => of_leases(|id| Raw::new(&pb::LeaseRevokeRequest { id })),
        Method::LeaseKeepAlive => of_leases(|id| Raw::new(&pb::LeaseKeepAliveRequest { id })),
        Method::LeaseTimeToLive => times_to_live(),
        Method::LeaseLeases => {
            vec![("while leases have keys of root", Raw::new(&pb::LeaseLeasesRequest {}))]
        }
        Method::MemberAdd => of_root::member_add(),
        Method::MemberRemove => of_root::member_remove(),
        Method::MemberUpdate => of_root::member_update(),
        Method::MemberPromote => of_root::member_promote(),
        Method::MemberList => of_root::member_list(),
        Method::Alarm => of_root::alarm(),
        Method::Defragment => of_root::defragment(),
        Method::Status => of_root::status(),
        Method::Hash => of_root::hash(),
        Method::HashKv => of_root::hash_kv(),
        Method::Snapshot => of_root::snapshot(),
        Method::MoveLeader => of_root::move_leader(),
        Method::Downgrade => of_root::downgrade(),
        Method::AuthEnable => of_root::auth_enable(),
        Method::AuthDisable => of_root::auth_disable(),
        Method::AuthStatus => of_root::auth_status(),
        Method::Authenticate => of_root::authenticate(),
        Method::AuthUserAdd => of_root::user_add(),
        Method::AuthUserGet => of_root::user_get(),
        Method::AuthUserList => of_root::user_list(),
        Method::AuthUserDelete => of_root::user_delete(),
        Method::AuthUserChangePassword => of_root::user_change_password(),
        Method::AuthUserGrantRole => of_root::user_grant_role(),
        Method::AuthUserRevokeRole => of_root::user_revoke_role(),
        Method::AuthRoleAdd => of_root::role_add(),
        Method::AuthRoleGet => of_root::role_get(),
        Method::AuthRoleList => of_root::role_list(),
        Method::AuthRoleDelete => of_root::role_delete(),
        Method::AuthRoleGrantPermission => of_root::role_grant_permission(),
        Method::AuthRoleRevokePermission => of_root::role_revoke_permission(),
        Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Leader
        | Method::Observe
        | Method::Resign => rows_of_locks::of(method),
        // etcd does not have these methods. `migration::access` tests them.
        Method::MigrationStatus
        | Method::MigrationFinish
        | Method::MigrationAbort
        | Method::MigrationRelease
        | Method::RepairHashKv
        | Method::Scrub => Vec::new(),
        // etcd does not have this method. `urdctl::progress` tests it.
        Method::Progress => Vec::new(),
        // etcd does not have these methods. The case `du_and_top` tests them.
        Method::Usage | Method::Load => Vec::new(),
        // etcd has no reflection. The case `reflection` tests it.
        Method::Reflection | Method::ReflectionAlpha => Vec::new(),
        Method::HealthCheck | Method::HealthList | Method::HealthWatch => {
            vec![("the whole server", Raw::default())]
        }
    }
}

/// Ranges of keys: those of the roles `read` and `write`, and others.
const RANGES: [(&str, &str, &str); 10] = [
    ("a key of the role", "a/1", ""),
    ("the role's prefix", "a/", "a0"),
    ("a part of the prefix", "a/1", "a/2"),
    ("the prefix and more", "a/", "b"),
    ("from before the prefix", "a", "a0"),
    ("from a key of the role to the last key", "a/1", "\0"),
    ("all keys", "\0", "\0"),
    ("another key", "z", ""),
    ("another range", "y", "zz"),
    ("no key", "", ""),
];

fn in_ranges(request: impl Fn(Bytes, Bytes) -> Raw) -> Vec<DescribedRequest> {
    let of =
        |(what, key, end): (_, &'static str, &'static str)| (what, request(key.into(), end.into()));
    RANGES.map(of).into()
}

fn range(key: Bytes, range_end: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, range_end, ..Default::default() }
}

fn ranges() -> Vec<DescribedRequest> {
    let mut asked = in_ranges(|key, range_end| Raw::new(&range(key, range_end)));
    let own = get_request("a/1");
    let other = get_request("z");
    asked.extend([
        (
            "a key of the role, serializable",
            Raw::new(&pb::RangeRequest { serializable: true, ..own }),
        ),
        (
            "another key, serializable",
            Raw::new(&pb::RangeRequest { serializable: true, ..other.clone() }),
        ),
        ("another key, only the count", Raw::new(&pb::RangeRequest { count_only: true, ..other })),
        (
            "another key at a future revision",
            Raw::new(&pb::RangeRequest { revision: i64::MAX, ..get_request("z") }),
        ),
    ]);
    asked
}

fn put_options() -> Vec<(&'static str, pb::PutRequest)> {
    let own = put_request("a/1", b"new");
    let other = put_request("z", b"new");
    vec![
        ("a key of the role", own.clone()),
        ("a key of the role, with prev_kv", pb::PutRequest { prev_kv: true, ..own.clone() }),
        (
            "a key of the role, with ignore_value",
            pb::PutRequest { ignore_value: true, value: Bytes::new(), ..own.clone() },
        ),
        (
            "a key of the role, with a lease of a key of the role",
            pb::PutRequest { lease: 7, ..own.clone() },
        ),
        (
            "a key of the role, with a lease of another key",
            pb::PutRequest { lease: 8, ..own.clone() },
        ),
        (
            "a key of the role, with a lease without keys",
            pb::PutRequest { lease: 9, ..own.clone() },
        ),
        (
            "a key of the role, with a lease that does not exist",
            pb::PutRequest { lease: 99, ..own },
        ),
        ("another key", other.clone()),
        ("another key, with a lease that does not exist", pb::PutRequest { lease: 99, ..other }),
        ("no key", put_request("", b"")),
    ]
}

fn puts() -> Vec<DescribedRequest> {
    put_options().into_iter().map(|(what, put)| (what, Raw::new(&put))).collect()
}

fn deletes() -> Vec<DescribedRequest> {
    let delete = |prev_kv| {
        move |key, range_end| Raw::new(&pb::DeleteRangeRequest { key, range_end, prev_kv })
    };
    let mut asked = in_ranges(delete(false));
    asked.push(("a key of the role, with prev_kv", delete(true)("a/1".into(), Bytes::new())));
    asked
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn success(request: Request) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![op(request)], ..Default::default() }
}

fn failure(request: Request) -> pb::TxnRequest {
    pb::TxnRequest { failure: vec![op(request)], ..Default::default() }
}

fn compare(key: &'static str, range_end: &'static str) -> pb::TxnRequest {
    let compare =
        pb::Compare { key: key.into(), range_end: range_end.into(), ..Default::default() };
    pb::TxnRequest { compare: vec![compare], ..Default::default() }
}

fn transactions() -> Vec<DescribedRequest> {
    let get = |key| Request::RequestRange(get_request(key));
    let put = |put| Request::RequestPut(put);
    let delete = |key: &'static str, prev_kv| {
        Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            prev_kv,
            ..Default::default()
        })
    };
    let nested = |txn| success(Request::RequestTxn(txn));
    let own = || put_request("a/1", b"new");
    let transactions = [
        ("nothing", pb::TxnRequest::default()),
        ("compares a key of the role", compare("a/1", "")),
        ("compares another key", compare("z", "")),
        ("compares the prefix and more", compare("a/", "b")),
        ("compares another key in a nested transaction", nested(compare("z", ""))),
        ("gets a key of the role", success(get("a/1"))),
        ("gets another key", success(get("z"))),
        ("gets another key in the branch that is not taken", failure(get("z"))),
        ("gets another key in a nested transaction", nested(success(get("z")))),
        (
            "gets another key in a nested transaction's branch that is not taken",
            nested(failure(get("z"))),
        ),
        ("puts a key of the role", success(put(own()))),
        (
            "puts a key of the role, with prev_kv",
            success(put(pb::PutRequest { prev_kv: true, ..own() })),
        ),
        (
            "puts a key of the role, with a lease of another key",
            success(put(pb::PutRequest { lease: 8, ..own() })),
        ),
        ("puts another key in the branch that is not taken", failure(put(put_request("z", b"")))),
        ("deletes a key of the role", success(delete("a/1", false))),
        ("deletes a key of the role, with prev_kv", success(delete("a/1", true))),
        ("deletes another key in a nested transaction", nested(success(delete("z", false)))),
        ("puts without a key", success(put(put_request("", b"")))),
    ];
    transactions.into_iter().map(|(what, txn)| (what, Raw::new(&txn))).collect()
}

fn watches() -> Vec<DescribedRequest> {
    let watch = |create: pb::WatchCreateRequest| {
        Raw::new(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    };
    let mut asked = in_ranges(|key, range_end| {
        watch(pb::WatchCreateRequest { key, range_end, ..Default::default() })
    });
    let old = pb::WatchCreateRequest { key: "z".into(), start_revision: 1, ..Default::default() };
    asked.push(("another key's past", watch(old)));
    asked
}

fn of_leases(request: impl Fn(i64) -> Raw) -> Vec<DescribedRequest> {
    vec![
        ("a lease of a key of the role", request(7)),
        ("a lease of another key", request(8)),
        ("a lease without keys", request(9)),
        ("a lease that does not exist", request(99)),
    ]
}

fn times_to_live() -> Vec<DescribedRequest> {
    let mut asked = of_leases(|id| Raw::new(&pb::LeaseTimeToLiveRequest { id, keys: true }));
    let without_keys = pb::LeaseTimeToLiveRequest { id: 8, keys: false };
    asked.push(("a lease of another key, without its keys", Raw::new(&without_keys)));
    asked
}
