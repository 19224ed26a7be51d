//! A migration does not copy v2 data, so a switch must not leave any behind unless it is told to.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::forwarder::Forwarder;
use super::pair::{first_alarm, follower_of, migrate, until, wait_until_ready};
use super::users::{PASSWORD, enable_authentication};
use crate::harness::{Client, Launch, Program, Server, built, http, only_urd, put_request};

const DRY_RUN: [&str; 2] = ["finish", "--dry-run"];

async fn start_source(program: Program) -> Server {
    let source = Launch::new(program).argument("--enable-v2=true").start();
    Client::connect(&source.endpoint()).await.put(put_request("a", b"1")).await.expect("put");
    source
}

fn v2(server: &Server, method: &str, path: &str) {
    let response = http::request(&server.endpoint(), method, path).expect("a response");
    assert!(response.status < 300, "{method} {path}: {}", response.body);
}

fn curl_put(server: &Server, path: &str, body: &str) {
    let url = format!("http://{}{path}", server.endpoint());
    let status = std::process::Command::new("curl")
        .args(["-fsXPUT", "-o/dev/null", "-d", body, &url])
        .status();
    assert!(status.expect("run curl").success(), "PUT {path}");
}

async fn assert_refused(urd: &Server, reason: &str) {
    let refusal = migrate(urd, &["finish"]).await.expect_err("a refusal");
    assert!(refusal.contains(reason) && refusal.contains("etcd was not stopped"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and curl"]
async fn keys_and_users_of_etcd_prevent_a_switch() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = start_source(Program::Etcd).await;
    let urd = follower_of(&etcd.endpoint()).start();
    wait_until_ready(&urd).await;
    for (key, reason) in [("a", "has v2 keys"), ("_a%20b", "has hidden v2 keys")] {
        v2(&etcd, "PUT", &format!("/v2/keys/{key}/b?value=1"));
        assert_refused(&urd, reason).await;
        v2(&etcd, "DELETE", &format!("/v2/keys/{key}?recursive=true"));
    }
    let tried = migrate(&urd, &DRY_RUN).await.expect("the keys are deleted");
    assert!(tried.contains("ok: v2 data: none"), "{tried}");

    curl_put(&etcd, "/v2/auth/users/root", r#"{"user":"root","password":"a"}"#);
    assert_refused(&urd, "has v2 users").await;
    curl_put(&etcd, "/v2/auth/enable", "");
    assert_refused(&urd, "requires a login for v2").await;
    migrate(&urd, &["finish", "--without-v2"]).await.expect("finish");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_stalled_search_does_not_rule_out_hidden_keys() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    let etcd = start_source(Program::Etcd).await;
    v2(&etcd, "PUT", "/v2/keys/_hidden?value=1");
    let link = Forwarder::to(etcd.endpoint()).await;
    let urd = follower_of(&link.endpoint).start();
    wait_until_ready(&urd).await;
    link.lose_requests_with(b"wait=true");
    // Other watchers keep arriving, so etcd's count of them grows as if for ours.
    let add_watchers = async {
        let mut others = Vec::new();
        for _ in 0..200 {
            let mut other = TcpStream::connect(etcd.endpoint()).await.expect("connect");
            let watch = b"GET /v2/keys/other?wait=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
            other.write_all(watch).await.expect("send a watch");
            others.push(other);
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    let refusal = tokio::select! {
        outcome = migrate(&urd, &DRY_RUN) => outcome.expect_err("a refusal"),
        () = add_watchers => panic!("the search does not end"),
    };
    assert!(refusal.contains("cannot tell") && refusal.contains("--without-v2"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn a_key_that_is_written_after_the_checks_undoes_the_switch() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    for program in [Program::Etcd, Program::Subject] {
        let source = start_source(program).await;
        let link = Forwarder::to(source.endpoint()).await;
        let urd = follower_of(&link.endpoint).start();
        wait_until_ready(&urd).await;
        let write = async { v2(&source, "PUT", "/v2/keys/late?value=1") };
        let interference = link.before(first_alarm(), write);
        let ((), outcome) = tokio::join!(interference, migrate(&urd, &["finish"]));
        let refusal = outcome.unwrap_err();
        assert!(refusal.contains("was aborted") && refusal.contains("has v2 keys"), "{refusal}");
        let mut client = Client::connect(&source.endpoint()).await;
        client.put(put_request("a", b"2")).await.expect("the source accepts writes again");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd and curl"]
async fn deleting_the_users_permits_the_switch() {
    if only_urd("etcd takes over from nobody") {
        return;
    }
    for program in [Program::Etcd, Program::Subject] {
        let source = start_source(program).await;
        let urd = follower_of(&source.endpoint()).start();
        wait_until_ready(&urd).await;
        curl_put(&source, "/v2/auth/users/a", r#"{"user":"a","password":"a"}"#);
        assert_refused(&urd, "the source has v2").await;
        v2(&source, "DELETE", "/v2/auth/users/a");
        migrate(&urd, &["finish"]).await.expect("finish");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_says_that_it_lacks_v2_data() {
    if only_urd("etcd follows nobody") {
        return;
    }
    // Authentication closes the source's v2 API to the standby.
    let source = Server::start_fresh(Program::Subject);
    Client::connect(&source.endpoint()).await.put(put_request("a", b"1")).await.expect("put");
    v2(&source, "PUT", "/v2/keys/_hidden?value=1");
    enable_authentication(&source).await;
    let standby = follower_of(&source.endpoint())
        .argument("--enable-v2=true")
        .argument("--migrate-from-user=root")
        .environment("ETCD_MIGRATE_FROM_PASSWORD", PASSWORD)
        .start();
    wait_until_ready(&standby).await;
    for path in ["/v2/keys/_hidden", "/v2/keys/", "/v2/keys/a?wait=true", "/v2/auth/users"] {
        let response = http::get(&standby.endpoint(), path).expect("a response");
        assert!(response.status >= 500 && response.body.contains("does not copy"), "{path}");
    }
    let user = format!("--user=root:{PASSWORD}");
    let refusal = migrate(&standby, &["finish", &user]).await.expect_err("a refusal");
    assert!(refusal.contains("the source has v2 keys"), "{refusal}");
    until("doctor reports the v2 data", async || {
        let mut doctor = std::process::Command::new(built("urdctl"));
        doctor.args(["--endpoints", &standby.endpoint(), &user, "doctor"]);
        String::from_utf8_lossy(&doctor.output().expect("run urdctl").stdout).contains("v2 keys")
    })
    .await;

    drop(source);
    let promoted = migrate(&standby, &["finish", "--source-lost", &user]).await.expect("finish");
    assert!(promoted.contains("v2 keys or v2 users, they are lost"), "{promoted}");
    v2(&standby, "PUT", "/v2/keys/a?value=1");
}
