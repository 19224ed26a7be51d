//! Published vulnerabilities of etcd's permissions, one per test, which Urd must not have.
//!
//! The [table](super::table) has requests that are simply refused. The tests here need several
//! requests.

use std::path::Path;
use std::time::{Duration, Instant};

use tonic::{Code, Status};
use urd_proto::authpb::permission::Type;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::response_op::Response;
use urd_proto::v3electionpb::{LeaderRequest, LeaderResponse};

use super::fixture::{self, PASSWORD, add_role, add_user, do_it, give_role, grant};
use super::watcher::{Seen, Watcher};
use crate::harness::grpc::{Raw, get_request};
use crate::harness::{Client, Server, http, only_urd, put_request};

/// Time for an expected event.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time to wait for something that must not happen.
const SILENCE: Duration = Duration::from_millis(200);

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

fn watch(key: &'static str, range_end: &'static str) -> pb::WatchCreateRequest {
    let key = key.into();
    let range_end = range_end.into();
    pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() }
}

async fn until(watcher: &Watcher, what: &str, is: impl Fn(&Seen) -> bool) {
    let begin = Instant::now();
    while !is(&watcher.seen()) {
        assert!(begin.elapsed() < PATIENCE, "{what}: {:?}", watcher.seen());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn log_in(root: &Client, user: &str) -> Client {
    root.log_in(user, PASSWORD).await.expect("log in")
}

/// GHSA-xg4h-6gfc-h4m8: READ on one key allowed a watch of all keys after it.
#[tokio::test]
async fn a_watch_from_a_single_key_does_not_show_the_later_keys() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    add_role(&mut root, "single").await;
    grant(&mut root, "single", Type::Read, "m", "").await;
    give_role(&mut root, "plain", "single").await;
    let plain = log_in(&root, "plain").await;
    let later = Watcher::create(&plain, watch("m", "\0")).await;
    assert_eq!(later.seen().canceled.as_deref(), Some(DENIED));
    let own = Watcher::create(&plain, watch("m", "")).await;
    for key in ["z", "m"] {
        root.put(put_request(key, b"secret")).await.expect("put");
    }
    until(&own, "the event of its own key", |seen| !seen.events.is_empty()).await;
    tokio::time::sleep(SILENCE).await;
    assert_eq!(own.seen().events.len(), 1);
    assert_eq!(later.seen().events, []);
}

/// Changes that revoke a permission or invalidate a token.
#[derive(Clone, Copy, Debug)]
enum Loss {
    RoleOfTheUser,
    PermissionOfTheRole,
    Role,
    User,
    Password,
    /// The role keeps only WRITE.
    Reading,
}

async fn lose(root: &mut Client, loss: Loss) {
    const AUTH: [&str; 5] = [
        "/etcdserverpb.Auth/UserRevokeRole",
        "/etcdserverpb.Auth/RoleRevokePermission",
        "/etcdserverpb.Auth/RoleDelete",
        "/etcdserverpb.Auth/UserDelete",
        "/etcdserverpb.Auth/UserChangePassword",
    ];
    let name = "reader".to_owned();
    let role = "read".to_owned();
    match loss {
        Loss::RoleOfTheUser => {
            do_it(root, AUTH[0], pb::AuthUserRevokeRoleRequest { name, role }).await;
        }
        Loss::PermissionOfTheRole => {
            let key = "a/".into();
            let range_end = "a0".into();
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            do_it(root, AUTH[1], request).await;
        }
        Loss::Role => do_it(root, AUTH[2], pb::AuthRoleDeleteRequest { role }).await,
        Loss::User => do_it(root, AUTH[3], pb::AuthUserDeleteRequest { name }).await,
        Loss::Password => {
            let password = "other".to_owned();
            let hashed_password = String::new();
            let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password };
            do_it(root, AUTH[4], request).await;
        }
        Loss::Reading => grant(root, "read", Type::Write, "a/", "a0").await,
    }
}

/// etcd continues the watches of a user who may not read the keys any more.
#[tokio::test]
async fn a_watch_ends_when_its_user_loses_the_permission() {
    if only_urd("etcd checks the permission for a watch only when the watch is created") {
        return;
    }
    for loss in
        [Loss::RoleOfTheUser, Loss::PermissionOfTheRole, Loss::Role, Loss::User, Loss::Reading]
    {
        let Some((_server, mut root)) = fixture::start().await else { return };
        let reader = log_in(&root, "reader").await;
        let mut others = root.clone();
        let ranges = [("a/1", ""), ("a/", "a0"), ("a/1", "a/2")];
        let mut watchers = Vec::new();
        for (key, range_end) in ranges {
            watchers.push(Watcher::create(&reader, watch(key, range_end)).await);
        }
        let of_root = Watcher::create(&root, watch("a/", "a0")).await;
        others.put(put_request("a/1", b"before")).await.expect("put");
        for watcher in &watchers {
            until(watcher, "the event before", |seen| seen.events.len() == 1).await;
        }
        lose(&mut root, loss).await;
        others.put(put_request("a/1", b"secret")).await.expect("put");
        until(&of_root, "root's events", |seen| seen.events.len() == 2).await;
        for watcher in &watchers {
            until(watcher, &format!("{loss:?}, the end"), |seen| seen.ended.is_some()).await;
        }
        tokio::time::sleep(SILENCE).await;
        for watcher in &watchers {
            let seen = watcher.seen();
            assert_eq!(
                (seen.events.len(), seen.canceled.as_deref()),
                (1, Some(DENIED)),
                "{loss:?}"
            );
            assert!(seen.ended.is_some_and(|status| status.contains("permission denied")));
        }
        assert_eq!(of_root.seen().canceled, None);
    }
}

/// A watch of old revisions ends as soon as the permission is revoked.
#[tokio::test]
async fn a_watch_of_old_revisions_ends_too() {
    if only_urd("etcd checks the permission for a watch only when the watch is created") {
        return;
    }
    let Some((_server, mut root)) = fixture::start().await else { return };
    for number in 0..200_u8 {
        root.put(put_request("a/1", &vec![number; 200_000])).await.expect("put");
    }
    let mut reader = log_in(&root, "reader").await;
    let request = pb::WatchCreateRequest { start_revision: 1, ..watch("a/1", "") };
    let union = pb::watch_request::RequestUnion::CreateRequest(request);
    let requests = tokio_stream::StreamExt::chain(
        tokio_stream::once(pb::WatchRequest { request_union: Some(union) }),
        tokio_stream::pending(),
    );
    let mut responses: tonic::Streaming<pb::WatchResponse> =
        reader.converse("/etcdserverpb.Watch/Watch", requests).await.expect("a watch");
    // The client does not read yet, so most events wait in the server.
    tokio::time::sleep(SILENCE).await;
    lose(&mut root, Loss::RoleOfTheUser).await;
    let mut events = 0;
    loop {
        let response = tokio::time::timeout(PATIENCE, responses.message()).await;
        let response = response.expect("the end of the watch").expect("a stream").expect("its end");
        events += response.events.len();
        if response.canceled {
            assert_eq!(response.cancel_reason, DENIED);
            break;
        }
    }
    println!("{events} of 200 events came before the end");
    assert!(events < 200, "nothing was held back");
}

/// Without authentication, a client without a token may watch.
#[tokio::test]
async fn a_watch_without_a_user_ends_when_authentication_is_enabled() {
    if only_urd("etcd checks the permission for a watch only when the watch is created") {
        return;
    }
    let Some((_server, mut root)) = fixture::start().await else { return };
    do_it(&mut root, "/etcdserverpb.Auth/AuthDisable", pb::AuthDisableRequest {}).await;
    let mut guest = root.without_token();
    let watcher = Watcher::create(&guest, watch("a/1", "")).await;
    guest.put(put_request("a/1", b"before")).await.expect("put");
    until(&watcher, "the event before", |seen| seen.events.len() == 1).await;
    do_it(&mut guest, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
    let reason = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    until(&watcher, "the end", |seen| seen.canceled.as_deref() == Some(reason)).await;
}

/// Changes of other users and roles do not end a watch. In etcd it also outlives its token.
#[tokio::test]
async fn a_watch_continues_when_others_lose_permissions() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    let reader = log_in(&root, "reader").await;
    let watcher = Watcher::create(&reader, watch("a/", "a0")).await;
    add_user(&mut root, "new").await;
    give_role(&mut root, "new", "read").await;
    grant(&mut root, "read", Type::Read, "b", "").await;
    let name = "writer".to_owned();
    do_it(&mut root, "/etcdserverpb.Auth/UserDelete", pb::AuthUserDeleteRequest { name }).await;
    root.put(put_request("a/1", b"after")).await.expect("put");
    until(&watcher, "the event after", |seen| seen.events.len() == 1).await;
    assert_eq!(watcher.seen().canceled, None);
}

#[tokio::test]
async fn a_new_password_ends_neither_a_watch_nor_an_observer() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    let mut reader = log_in(&root, "reader").await;
    let watcher = Watcher::create(&reader, watch("a/e/", "a/e0")).await;
    root.put(put_request("a/e/1", b"before")).await.expect("put");
    let mut leaders = observe(&mut reader, "a/e").await;
    lose(&mut root, Loss::Password).await;
    root.put(put_request("a/e/1", b"after")).await.expect("put");
    until(&watcher, "the event after", |seen| seen.events.len() == 2).await;
    let leader = leaders.message().await.expect("no error").expect("no end");
    assert_eq!(leader.kv.expect("a leader").value, "after");
}

#[tokio::test]
async fn an_observer_that_loses_its_permission_gets_an_error() {
    if only_urd("etcd checks the permission for a watch only when the watch is created") {
        return;
    }
    let Some((_server, mut root)) = fixture::start().await else { return };
    let mut reader = log_in(&root, "reader").await;
    root.put(put_request("a/e/1", b"before")).await.expect("put");
    let mut leaders = observe(&mut reader, "a/e").await;
    lose(&mut root, Loss::RoleOfTheUser).await;
    let error = leaders.message().await.expect_err("an error");
    assert!(error.message().contains("permission denied"), "{error}");
}

/// Observes an election until its present leader is reported.
async fn observe(client: &mut Client, name: &'static str) -> tonic::Streaming<LeaderResponse> {
    let request = tokio_stream::once(LeaderRequest { name: name.into() });
    let opened = client.converse("/v3electionpb.Election/Observe", request).await;
    let mut leaders = opened.expect("a stream");
    leaders.message().await.expect("no error").expect("a leader");
    leaders
}

fn refused<T: std::fmt::Debug>(answer: Result<T, Status>) {
    let status = answer.expect_err("it must be refused");
    let denied = (Code::PermissionDenied, "etcdserver: permission denied");
    assert_eq!((status.code(), status.message()), denied);
}

fn txn(request: Request) -> pb::TxnRequest {
    let op = pb::RequestOp { request: Some(request) };
    pb::TxnRequest { success: vec![op], ..Default::default() }
}

/// GHSA-x35m-3gp4-4fh5: in transactions, `prev_kv` returned values to users with only WRITE, and
/// puts could use leases of others.
#[tokio::test]
async fn a_put_in_a_transaction_needs_permissions_for_prev_kv_and_lease() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    let mut writer = log_in(&root, "writer").await;
    let put = put_request("a/1", b"new");
    for put in [
        pb::PutRequest { prev_kv: true, ..put.clone() },
        // The user cannot revoke this lease, which deletes its keys.
        pb::PutRequest { lease: 8, ..put },
    ] {
        refused(writer.put(put.clone()).await);
        refused(writer.txn(txn(Request::RequestPut(put.clone()))).await);
        let nested = txn(Request::RequestTxn(txn(Request::RequestPut(put))));
        refused(writer.txn(nested).await);
    }
    let found = root.range(get_request("a/1")).await.expect("get").kvs;
    assert_eq!((&found[0].value[..], found[0].lease), (&b"value"[..], 0));
}

/// GHSA-rfx7-8w68-q57q: permissions were not checked in nested transactions.
#[tokio::test]
async fn permissions_are_checked_in_nested_transactions() {
    let Some((_server, root)) = fixture::start().await else { return };
    let mut reader = log_in(&root, "reader").await;
    let get = |key| txn(Request::RequestRange(get_request(key)));
    for depth in 1..4 {
        let nest = |inner| (0..depth).fold(inner, |inner, _| txn(Request::RequestTxn(inner)));
        refused(reader.txn(nest(get("z"))).await);
        refused(reader.txn(nest(txn(Request::RequestPut(put_request("a/1", b""))))).await);
        let mut found = reader.txn(nest(get("a/1"))).await.expect("its own key");
        for _ in 0..depth {
            let Some(Response::ResponseTxn(inner)) = found.responses.remove(0).response else {
                panic!("no transaction in {found:?}")
            };
            found = inner;
        }
        assert!(
            matches!(&found.responses[0].response, Some(Response::ResponseRange(range)) if range.count == 1)
        );
    }
}

/// GHSA-3p4g-rcw5-8298: users could see the keys of a lease without READ.
#[tokio::test]
async fn leases_do_not_show_the_keys_of_others() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    let mut reader = log_in(&root, "reader").await;
    let put = pb::PutRequest { lease: 7, ..put_request("z2", b"") };
    let keys = |id| pb::LeaseTimeToLiveRequest { id, keys: true };
    let own = reader.lease_time_to_live(keys(7)).await.expect("the user may read the only key");
    assert_eq!(own.keys, ["a/leased"]);
    root.put(put).await.expect("put");
    refused(reader.lease_time_to_live(keys(7)).await);
    refused(reader.lease_time_to_live(keys(8)).await);
    refused(reader.lease_leases(pb::LeaseLeasesRequest {}).await);
    for id in [7, 8] {
        root.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("revoke");
    }
    let left = reader.lease_leases(pb::LeaseLeasesRequest {}).await.expect("no lease has keys");
    assert_eq!(left.leases, [pb::LeaseStatus { id: 9 }]);
}

/// GHSA-q8m4-xhhv-38mg: clients without authentication could change members, alarms, leases and
/// compactions.
#[tokio::test]
async fn clients_without_authentication_change_nothing() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    let mut guest = root.without_token();
    let alarm = |action| pb::AlarmRequest { action, member_id: 0, alarm: 1 };
    let revision = root.range(get_request("z")).await.expect("get").header.expect("a header");
    let compaction = pb::CompactionRequest { revision: revision.revision, physical: true };
    let refusals = [
        guest.alarm(alarm(1)).await.map(drop),
        guest.compact(compaction).await.map(drop),
        guest.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.map(drop),
        guest.lease_grant(pb::LeaseGrantRequest { id: 99, ttl: 10 }).await.map(drop),
        guest.defragment(pb::DefragmentRequest {}).await.map(drop),
        guest.call::<_, Raw>("/etcdserverpb.Cluster/MemberList", Raw::default()).await.map(drop),
    ];
    for (nth, refusal) in refusals.into_iter().enumerate() {
        let status = refusal.expect_err(&format!("request {nth} must be refused"));
        assert_eq!(status.message(), "etcdserver: user name is empty", "request {nth}");
    }
    assert_eq!(root.alarm(alarm(0)).await.expect("the alarms").alarms, []);
    let leases = root.lease_leases(pb::LeaseLeasesRequest {}).await.expect("the leases").leases;
    assert_eq!(leases.len(), 3);
    let old = pb::RangeRequest { revision: revision.revision - 1, ..get_request("a/1") };
    root.range(old).await.expect("nothing was compacted");
}

/// CVE-2021-28235: debugging pages and logs had passwords.
#[tokio::test]
async fn no_password_or_token_is_shown_anywhere() {
    const SECRETS: [&str; 4] =
        ["tops3cret-one", "tops3cret-two", "tops3cret-wrong", "tops3cret-no"];
    let launch = fixture::launch(crate::harness::Program::Subject).argument("--log-level=debug");
    let mut server = launch.start();
    let mut client = Client::connect(&server.endpoint()).await;
    if fixture::is_old(&mut client).await {
        return;
    }
    let user = |name: &str, password: &str| pb::AuthUserAddRequest {
        password: password.to_owned(),
        ..fixture::new_user(name)
    };
    const ADD: &str = "/etcdserverpb.Auth/UserAdd";
    do_it(&mut client, ADD, user("root", SECRETS[0])).await;
    do_it(&mut client, ADD, user("amy", SECRETS[0])).await;
    add_role(&mut client, "root").await;
    give_role(&mut client, "root", "root").await;
    do_it(&mut client, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
    let mut root = client.log_in("root", SECRETS[0]).await.expect("log in");
    for (name, password) in [("amy", SECRETS[2]), ("nobody", SECRETS[2])] {
        client.log_in(name, password).await.expect_err("a wrong password");
    }
    let change = pb::AuthUserChangePasswordRequest {
        name: "amy".to_owned(),
        password: SECRETS[1].to_owned(),
        hashed_password: String::new(),
    };
    do_it(&mut root, "/etcdserverpb.Auth/UserChangePassword", change).await;
    let amy = client.log_in("amy", SECRETS[1]).await.expect("log in");
    refused(amy.clone().call::<_, Raw>(ADD, Raw::new(&user("eve", SECRETS[3]))).await);
    let tokens = [root.token().expect("a token"), amy.token().expect("a token")];
    let tokens = tokens.iter().map(String::as_str);
    find_none(&shown(&server), SECRETS.into_iter().chain(tokens));
    // A running server renames files.
    server.kill();
    // The log distributes tokens to the other members.
    find_none(&files(server.data_directory()), SECRETS.into_iter());
}

fn find_none<'a>(places: &[(String, Vec<u8>)], secrets: impl Iterator<Item = &'a str> + Clone) {
    assert!(places.iter().any(|(_, bytes)| !bytes.is_empty()), "there is nothing to search");
    for (place, bytes) in places {
        for secret in secrets.clone() {
            assert!(
                memchr::memmem::find(bytes, secret.as_bytes()).is_none(),
                "{secret} is in {place}"
            );
        }
    }
}

/// A server's log and pages.
fn shown(server: &Server) -> Vec<(String, Vec<u8>)> {
    let pages = ["/metrics", "/debug/vars", "/debug/requests", "/debug/pprof/cmdline", "/health"];
    let read = |page: &str| {
        let answer = http::get(&server.endpoint(), page).expect("an answer");
        (page.to_owned(), answer.body.into_bytes())
    };
    let mut shown: Vec<(String, Vec<u8>)> = pages.into_iter().map(read).collect();
    shown.push(("the log".to_owned(), server.log().into_bytes()));
    shown
}

/// All files below a directory.
fn files(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("read a directory of the server") {
        let path = entry.expect("an entry").path();
        if path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            files.extend(self::files(&path));
        } else {
            let bytes = std::fs::read(&path).expect("read a file of the server");
            files.push((path.display().to_string(), bytes));
        }
    }
    files
}

/// A user without a password cannot authenticate, not even with an empty one.
#[tokio::test]
async fn a_user_without_a_password_cannot_log_in() {
    let Some((_server, mut root)) = fixture::start().await else { return };
    let options = Some(urd_proto::authpb::UserAddOptions { no_password: true });
    let password = String::new();
    let name = "locked".to_owned();
    let request = pb::AuthUserAddRequest { name, password, options, ..Default::default() };
    do_it(&mut root, "/etcdserverpb.Auth/UserAdd", request).await;
    for password in ["", PASSWORD] {
        let status = root.log_in("locked", password).await.expect_err("no password is right");
        let text = "auth: authentication failed, password was given for no password user";
        assert_eq!((status.code(), status.message()), (Code::Unknown, text), "{password:?}");
    }
}
