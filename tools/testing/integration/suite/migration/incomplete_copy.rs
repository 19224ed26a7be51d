//! A cluster without a complete copy of an etcd with authentication: guests get nothing, root can
//! end it, and no probe says that it is ready.

use tonic::Code;
use urd_proto::etcdserverpb as pb;
use urd_proto::grpc_health_v1::health_check_response::ServingStatus;
use urd_proto::grpc_health_v1::{HealthCheckRequest, HealthCheckResponse};
use urd_rpc::method::{Method, Streaming};

use super::pair::{follower_of, migrate, probe, until, wait_until_ready};
use super::users::{PASSWORD, start_etcd};
use crate::harness::{Client, Server, http, only_urd};

async fn assert_not_ready(urd: &Server) {
    for path in ["/readyz", "/readyz/serializable_read", "/health", "/health?serializable=true"] {
        assert_eq!(probe(urd, path), 503, "{path}");
    }
    assert_eq!(probe(urd, "/livez"), 200);
    let mut client = Client::connect(&urd.endpoint()).await;
    let checked = client.call(Method::HealthCheck.path(), HealthCheckRequest::default()).await;
    let checked: HealthCheckResponse = checked.expect("a health check");
    assert_eq!(checked.status(), ServingStatus::NotServing);
    let console = http::get(&urd.endpoint(), "/console/status").expect("a response").body;
    assert!(
        console.contains(r#""refusal":"the "#) && console.contains(r#""members":null"#),
        "{console}"
    );
}

/// Calls every method with an empty request. `refusals` are the errors that are not about the
/// request.
async fn assert_refused(client: &mut Client, refusals: &[&str]) {
    for method in Method::ALL {
        if method.path().starts_with("/grpc.") || *method == Method::Authenticate {
            continue;
        }
        let response = match method.streaming() {
            Streaming::Unary => client.call::<(), ()>(method.path(), ()).await,
            _ => client.first::<(), ()>(method.path(), ()).await,
        };
        let status = response.expect_err(method.path());
        assert!(
            refusals.iter().any(|text| status.message().contains(text)),
            "{method:?}: {status}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn only_root_of_etcd_is_admitted_until_the_users_are_copied() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = start_etcd().await;
    // Without a login it cannot take a snapshot, so it never gets the users.
    let urd = follower_of(&etcd.endpoint()).argument("--enable-console").start();
    let mut guest = Client::connect(&urd.endpoint()).await;
    assert_refused(&mut guest, &["no complete copy", "user name is empty"]).await;
    assert_refused(&mut guest.with_token("forged.1"), &["no complete copy", "invalid auth token"])
        .await;
    let mut writer = guest.log_in("writer", PASSWORD).await.expect("etcd checks the password");
    assert_refused(&mut writer, &["no complete copy", "permission denied"]).await;
    for (method, path) in [("POST", "/v2/members"), ("GET", "/v2/members"), ("GET", "/v2/keys")] {
        let response = http::request(&urd.endpoint(), method, path).expect("a response");
        assert_eq!(response.status, 503, "{method} {path}");
    }
    let level = http::request(&urd.endpoint(), "PUT", "/config/local/log").expect("a response");
    assert_eq!(level.status, 401);
    assert_not_ready(&urd).await;

    let mut root = guest.log_in("root", PASSWORD).await.expect("etcd checks the password");
    let listed = root.call(Method::MemberList.path(), pb::MemberListRequest::default()).await;
    let listed: pb::MemberListResponse = listed.expect("root may list the members");
    assert_eq!(listed.members.len(), 1);
    let user = format!("--user=root:{PASSWORD}");
    let status = migrate(&urd, &["status", &user]).await.expect("a status");
    assert!(status.starts_with("Copying"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn an_aborted_migration_gives_no_data_to_anybody() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = start_etcd().await;
    let urd = follower_of(&etcd.endpoint())
        .argument("--enable-console")
        .argument("--migrate-from-user=root")
        .environment("ETCD_MIGRATE_FROM_PASSWORD", PASSWORD)
        .start();
    wait_until_ready(&urd).await;
    migrate(&urd, &["abort"]).await.expect_err("a guest may not abort");
    migrate(&urd, &["abort", &format!("--user=root:{PASSWORD}")]).await.expect("abort");
    until("it is not ready", async || probe(&urd, "/readyz") == 503).await;
    assert_not_ready(&urd).await;
    let guest = Client::connect(&urd.endpoint()).await;
    let mut root = guest.log_in("root", PASSWORD).await.expect("log in");
    for method in [Method::Snapshot, Method::Hash, Method::HashKv, Method::Range] {
        let refused = root.first::<(), ()>(method.path(), ()).await.expect_err(method.path());
        assert_eq!(refused.code(), Code::Unavailable, "{method:?}: {refused}");
    }
}
