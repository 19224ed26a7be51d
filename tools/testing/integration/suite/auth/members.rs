//! Users, roles and tokens in a cluster: equal on all members, kept across restarts, and part of a
//! new member's snapshot.

use std::time::{Duration, Instant};

use tonic::Code;
use urd_proto::authpb::permission::Type;
use urd_proto::etcdserverpb as pb;

use super::fixture::{PASSWORD, add_role, add_user, do_it, give_role, grant, is_old};
use super::watcher::Watcher;
use crate::harness::grpc::get_request;
use crate::harness::{Client, Cluster, Program, SETTLE_TIMEOUT, only_urd, put_request};

/// amy may read and write the prefix `a/`.
async fn enable(client: &mut Client) {
    for user in ["root", "amy"] {
        add_user(client, user).await;
    }
    for role in ["root", "a"] {
        add_role(client, role).await;
    }
    grant(client, "a", Type::Readwrite, "a/", "a0").await;
    give_role(client, "root", "root").await;
    give_role(client, "amy", "a").await;
    do_it(client, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
}

/// Revokes amy's role.
async fn revoke(root: &mut Client) {
    let request = pb::AuthUserRevokeRoleRequest { name: "amy".to_owned(), role: "a".to_owned() };
    do_it(root, "/etcdserverpb.Auth/UserRevokeRole", request).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_of_one_member_is_valid_on_all_until_the_role_is_revoked() {
    let cluster = Cluster::start(Program::Subject, 3, &["--bcrypt-cost=4"]);
    let names = cluster.names();
    let mut first = cluster.client(&cluster.follower().await).await;
    enable(&mut first).await;
    let mut root = first.log_in("root", PASSWORD).await.expect("log in as root");
    let amy = first.log_in("amy", PASSWORD).await.expect("log in as amy");
    let token = amy.token().expect("a token");
    root.put(put_request("z", b"")).await.expect("put");
    let mut watchers = Vec::new();
    for name in &names {
        let mut client = cluster.client(name).await.with_token(&token);
        client.put(put_request("a/1", name.as_bytes())).await.expect("put with another's token");
        let refusal = client.range(get_request("z")).await.expect_err("a key of root");
        assert_eq!(refusal.code(), Code::PermissionDenied, "{name}: {refusal}");
        let key = "a/1".into();
        let request = pb::WatchCreateRequest { key, ..Default::default() };
        watchers.push((name, Watcher::create(&client, request).await));
    }
    revoke(&mut root).await;
    for name in &names {
        let mut client = cluster.client(name).await.with_token(&token);
        let refusal = client.range(get_request("a/1")).await.expect_err("no role");
        assert_eq!(refusal.code(), Code::PermissionDenied, "{name}: {refusal}");
    }
    if only_urd("etcd checks the permission for a watch only when the watch is created") {
        return;
    }
    for (name, watcher) in watchers {
        let begin = Instant::now();
        while watcher.seen().canceled.is_none() {
            assert!(begin.elapsed() < SETTLE_TIMEOUT, "{name}: the watch goes on");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_and_new_members_keep_users() {
    let mut cluster = Cluster::start(Program::Subject, 1, &["--bcrypt-cost=4"]);
    let name = cluster.names().remove(0);
    let mut client = cluster.client(&name).await;
    if is_old(&mut client).await {
        return;
    }
    enable(&mut client).await;
    cluster.kill(&name);
    cluster.restart(&name);
    let client = cluster.client(&name).await;
    let mut amy = client.log_in("amy", PASSWORD).await.expect("log in");
    amy.put(put_request("a/1", b"value")).await.expect("put");
    let refusal = amy.put(put_request("z", b"value")).await.expect_err("a key of root");
    assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    amy.without_token().range(get_request("a/1")).await.expect_err("a guest");

    // The harness adds members without credentials.
    let mut root = client.log_in("root", PASSWORD).await.expect("log in as root");
    do_it(&mut root, "/etcdserverpb.Auth/AuthDisable", pb::AuthDisableRequest {}).await;
    let new = cluster.add(&name, false).await;
    do_it(&mut root, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
    let mut amy = cluster.client(&new).await.log_in("amy", PASSWORD).await.expect("log in there");
    let found = amy.range(get_request("a/1")).await.expect("get");
    assert_eq!(found.kvs[0].value, "value");
    let refusal = amy.range(get_request("z")).await.expect_err("a key of root");
    assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
}
