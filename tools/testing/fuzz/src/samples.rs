//! Valid requests of every kind, and stores that have applied them.

use bytes::Bytes;
use prost::Message;
use urd_base::ids::{Index, Term};
use urd_base::version::SUPPORTED_VERSIONS;
use urd_proto::authpb::Permission;
use urd_proto::etcdserverpb::compare::TargetUnion;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    AlarmRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, CompactionRequest, Compare, DeleteRangeRequest, DowngradeRequest,
    HashKvRequest, LeaseCheckpoint, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest,
};
use urd_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use urd_proto::v3lockpb::{LockRequest, UnlockRequest};
use urd_rpc::Method;
use urd_store::command::{
    Batch, BatchBuilder, ClusterVersion, Command, Downgrade, LeaseCheckpoints, LeaseExpiry,
    MemberAdd,
};
use urd_store::v2::{self, Expiry, WriteAction};
use urd_store::{Store, StoreHash, View, auth};

/// The members of the samples: voters 1 to 3.
pub fn members() -> Vec<Member> {
    let member = |id: u64| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://127.0.0.1:{}", 2380 + id)],
        ..Member::default()
    };
    (1..=3).map(member).collect()
}

pub fn put(key: &str, value: &[u8], lease: i64) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value),
        lease,
        ..PutRequest::default()
    }
}

fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    let key = key.into();
    let range_end = range_end.into();
    DeleteRangeRequest { key, range_end, prev_kv: true }
}

/// Returns a transaction with all kinds of comparisons and operations, and a nested transaction.
pub fn txn() -> TxnRequest {
    let compare = |target: i32, union| Compare {
        target,
        key: "a".into(),
        target_union: Some(union),
        ..Compare::default()
    };
    let op = |request| RequestOp { request: Some(request) };
    let nested = TxnRequest {
        success: vec![op(Request::RequestPut(put("n", b"nested", 0)))],
        ..TxnRequest::default()
    };
    TxnRequest {
        compare: vec![
            compare(0, TargetUnion::Version(1)),
            compare(1, TargetUnion::CreateRevision(2)),
            compare(2, TargetUnion::ModRevision(2)),
            compare(3, TargetUnion::Value("v".into())),
            compare(4, TargetUnion::Lease(0)),
        ],
        success: vec![
            op(Request::RequestRange(range("a", "z"))),
            op(Request::RequestPut(put("b", b"w", 0))),
            op(Request::RequestDeleteRange(delete("c", "d"))),
            op(Request::RequestTxn(nested.clone())),
        ],
        failure: vec![op(Request::RequestTxn(nested)), op(Request::RequestPut(put("e", b"", 7)))],
    }
}

/// Returns commands of every kind that can share an entry.
pub fn commands() -> Vec<Command> {
    vec![
        Command::Put(put("a", b"v", 0)),
        Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }),
        Command::Put(put("leased", b"x", 7)),
        Command::Put(PutRequest { ignore_value: true, prev_kv: true, ..put("a", b"", 0) }),
        Command::Put(PutRequest { ignore_lease: true, ..put("leased", b"y", 0) }),
        Command::Txn(txn()),
        Command::DeleteRange(delete("a", "\0")),
        Command::Put(put("a", &[b'l'; 3000], 7)),
        Command::LeaseCheckpoints(LeaseCheckpoints {
            as_of: 2,
            checkpoints: vec![LeaseCheckpoint { id: 7, remaining_ttl: 30 }],
        }),
        Command::Alarm(AlarmRequest { action: 1, member_id: 1, alarm: 1 }),
        Command::Alarm(AlarmRequest { action: 2, member_id: 1, alarm: 1 }),
        Command::Compaction(CompactionRequest { revision: 3, physical: true }),
        Command::LeaseExpiry(LeaseExpiry { as_of: 9, leases: vec![7, 8] }),
        Command::LeaseGrant(LeaseGrantRequest { id: -1, ttl: i64::MAX }),
        Command::LeaseRevoke(LeaseRevokeRequest { id: -1 }),
        Command::MemberUpdate(MemberUpdateRequest {
            id: 2,
            peer_urls: vec!["http://127.0.0.1:9".to_owned()],
        }),
        Command::MemberPublish(Member { id: 3, name: "third".to_owned(), ..Member::default() }),
        node("/a/b", WriteAction::Set, Some(2_000_000_000_000_000_000)),
        node("/q", WriteAction::CreateInOrder, None),
        node("/a", WriteAction::Update, None),
        node("/a/b", WriteAction::CompareAndSwap, None),
        node("/a/b", WriteAction::Delete, None),
        Command::V2Expiry(Expiry { cutoff: i64::MAX, nodes_max: 10, history: 3 }),
        Command::ClusterVersion(ClusterVersion::new(SUPPORTED_VERSIONS.highest)),
        Command::Downgrade(Downgrade { target: "3.6.0".to_owned(), version: "3.7".to_owned() }),
        Command::Auth(auth::AuthRequest::RoleAdd(AuthRoleAddRequest { name: "reader".to_owned() })),
        Command::Auth(auth::AuthRequest::RoleGrantPermission(AuthRoleGrantPermissionRequest {
            name: "reader".to_owned(),
            perm: Some(Permission { perm_type: 0, key: "a".into(), range_end: "z".into() }),
        })),
        Command::Auth(auth::AuthRequest::UserAdd(AuthUserAddRequest {
            name: "ann".to_owned(),
            hashed_password: "aGFzaA==".to_owned(),
            ..AuthUserAddRequest::default()
        })),
        Command::Auth(auth::AuthRequest::UserGrantRole(AuthUserGrantRoleRequest {
            user: "ann".to_owned(),
            role: "reader".to_owned(),
        })),
    ]
}

fn node(path: &str, action: WriteAction, expiration: Option<i64>) -> Command {
    Command::V2(v2::V2Request {
        action: action.into(),
        path: path.to_owned(),
        value: "v".into(),
        expiration,
        now: 1_700_000_000_000_000_000,
        history: 3,
        ..v2::V2Request::default()
    })
}

/// Returns membership changes, which need separate entries.
pub fn changes() -> Vec<Command> {
    let add = MemberAdd {
        id: 9,
        peer_urls: vec!["http://127.0.0.1:2389".to_owned()],
        is_learner: true,
        learners_max: 1,
        auto_promotes: true,
        ..MemberAdd::default()
    };
    vec![
        Command::MemberAdd(add),
        Command::MemberPromote(MemberPromoteRequest { id: 9 }),
        Command::MemberRemove(MemberRemoveRequest { id: 9 }),
    ]
}

pub fn batch(commands: &[Command]) -> Bytes {
    let mut batch = BatchBuilder::default();
    commands.iter().for_each(|command| batch.append_command(command));
    batch.finish()
}

/// Creates the store of a new cluster.
pub fn first_store() -> Store {
    let mut store = Store::new();
    store.bootstrap(&members()).expect("the files are sound");
    store
}

/// Applies the commands as one entry.
pub fn apply(store: &mut Store, commands: &[Command]) {
    let batch = Batch::decode(batch(commands)).expect("the batch is valid");
    store
        .apply(store.applied().next(), store.term().max(Term(2)), &batch)
        .expect("the files are sound");
    store.publish();
}

/// Fills an empty store with history, long keys and values, leases, and several levels of the tree.
pub fn fill(store: &mut Store, entries: usize) {
    store.bootstrap(&members()).expect("the files are sound");
    apply(store, &[Command::LeaseGrant(LeaseGrantRequest { id: 5, ttl: 60 })]);
    for nth in 0..entries {
        let key = if nth % 17 == 0 { "k".repeat(1500) } else { format!("key {nth:04}") };
        let value = vec![b'v'; if nth % 13 == 0 { 5000 } else { 20 + nth % 50 }];
        let lease = if nth % 5 == 0 { 5 } else { 0 };
        apply(store, &[Command::Put(put(&key, &value, lease))]);
    }
    for command in commands() {
        apply(store, &[command]);
    }
    for change in changes() {
        apply(store, &[change]);
    }
}

/// Returns the index and a hash of a view, for comparisons.
pub fn digest(view: &View) -> (Index, u32) {
    let hash = StoreHash::new(view.clone()).step(usize::MAX).expect("the files are sound");
    (view.applied(), hash.expect("the budget is unbounded"))
}

/// Returns a valid call of each unary method.
pub fn calls() -> Vec<(Method, Vec<u8>)> {
    let urls = || vec!["http://127.0.0.1:2389".to_owned()];
    let mut calls = vec![
        (Method::Range, range("a", "z").encode_to_vec()),
        (Method::Range, RangeRequest { serializable: true, ..range("a", "\0") }.encode_to_vec()),
        (Method::RangeStream, range("\0", "\0").encode_to_vec()),
        (Method::Put, put("a", b"v", 0).encode_to_vec()),
        (Method::Put, PutRequest { prev_kv: true, ..put("key 0003", b"w", 5) }.encode_to_vec()),
        (Method::DeleteRange, delete("a", "c").encode_to_vec()),
        (Method::Txn, txn().encode_to_vec()),
        (
            Method::Txn,
            TxnRequest {
                success: vec![RequestOp { request: Some(Request::RequestRange(range("a", "z"))) }],
                ..TxnRequest::default()
            }
            .encode_to_vec(),
        ),
        (Method::Compact, CompactionRequest { revision: 5, physical: false }.encode_to_vec()),
        (Method::Compact, CompactionRequest { revision: 6, physical: true }.encode_to_vec()),
        (Method::LeaseGrant, LeaseGrantRequest { id: 0, ttl: 10 }.encode_to_vec()),
        (Method::LeaseGrant, LeaseGrantRequest { id: 12, ttl: 10 }.encode_to_vec()),
        (Method::LeaseRevoke, LeaseRevokeRequest { id: 5 }.encode_to_vec()),
        (Method::LeaseTimeToLive, LeaseTimeToLiveRequest { id: 5, keys: true }.encode_to_vec()),
        (Method::LeaseLeases, Vec::new()),
        (
            Method::MemberAdd,
            MemberAddRequest { peer_urls: urls(), is_learner: true, urd_auto_promote: true }
                .encode_to_vec(),
        ),
        (Method::MemberRemove, MemberRemoveRequest { id: 3 }.encode_to_vec()),
        (Method::MemberUpdate, MemberUpdateRequest { id: 3, peer_urls: urls() }.encode_to_vec()),
        (Method::MemberPromote, MemberPromoteRequest { id: 3 }.encode_to_vec()),
        (Method::MemberList, MemberListRequest { linearizable: true }.encode_to_vec()),
        (Method::Alarm, AlarmRequest { action: 0, member_id: 0, alarm: 0 }.encode_to_vec()),
        (Method::Alarm, AlarmRequest { action: 1, member_id: 1, alarm: 1 }.encode_to_vec()),
        (Method::Defragment, Vec::new()),
        (Method::Status, Vec::new()),
        (Method::Hash, Vec::new()),
        (Method::HashKv, HashKvRequest { revision: 9 }.encode_to_vec()),
        (Method::MoveLeader, MoveLeaderRequest { target_id: 2 }.encode_to_vec()),
        (
            Method::Downgrade,
            DowngradeRequest { action: 1, version: "3.6.0".to_owned() }.encode_to_vec(),
        ),
        (Method::HealthCheck, Vec::new()),
        (Method::HealthWatch, Vec::new()),
        (Method::HealthList, Vec::new()),
        (Method::AuthStatus, Vec::new()),
        (Method::Authenticate, Vec::new()),
        (
            Method::AuthRoleGrantPermission,
            AuthRoleGrantPermissionRequest {
                name: "reader".to_owned(),
                perm: Some(Permission { perm_type: 0, key: "a".into(), range_end: "b".into() }),
            }
            .encode_to_vec(),
        ),
    ];
    calls.extend(queue_calls());
    calls
}

/// Returns calls of the Lock and Election services.
fn queue_calls() -> Vec<(Method, Vec<u8>)> {
    vec![
        (Method::Lock, LockRequest { name: "a".into(), lease: 5 }.encode_to_vec()),
        (Method::Unlock, UnlockRequest { key: "a/5".into() }.encode_to_vec()),
        (
            Method::Campaign,
            CampaignRequest { name: "e".into(), lease: 0, value: "v".into() }.encode_to_vec(),
        ),
        (Method::Leader, LeaderRequest { name: "e".into() }.encode_to_vec()),
        (Method::Observe, LeaderRequest { name: "e".into() }.encode_to_vec()),
        (
            Method::Proclaim,
            ProclaimRequest { leader: Some(leader_key()), value: "w".into() }.encode_to_vec(),
        ),
        (Method::Resign, ResignRequest { leader: Some(leader_key()) }.encode_to_vec()),
    ]
}

fn leader_key() -> LeaderKey {
    LeaderKey { name: "e".into(), key: "e/5".into(), rev: 7, lease: 5 }
}

/// Returns valid requests of each streaming method.
pub fn streams() -> Vec<(Method, Vec<Vec<u8>>)> {
    let watch = |request| WatchRequest { request_union: Some(request) }.encode_to_vec();
    let create = WatchCreateRequest {
        key: "a".into(),
        range_end: "z".into(),
        start_revision: 2,
        progress_notify: true,
        filters: vec![1],
        prev_kv: true,
        fragment: true,
        ..WatchCreateRequest::default()
    };
    let all = WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        watch_id: 9,
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    vec![
        (
            Method::Watch,
            vec![
                watch(RequestUnion::CreateRequest(create)),
                watch(RequestUnion::CreateRequest(all)),
                watch(RequestUnion::ProgressRequest(WatchProgressRequest {})),
                watch(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 9 })),
            ],
        ),
        (
            Method::LeaseKeepAlive,
            vec![
                LeaseKeepAliveRequest { id: 5 }.encode_to_vec(),
                LeaseKeepAliveRequest { id: 6 }.encode_to_vec(),
            ],
        ),
    ]
}
