//! Many requests at once, which etcd serves. Urd lets them wait for their turn or for memory, and
//! refuses none.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::task::JoinSet;
use tonic::{Code, Streaming};
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::v3electionpb::{CampaignRequest, LeaderRequest, LeaderResponse};

use super::large_responses::{begin, call, connect};
use crate::auth::fixture::{PASSWORD, add_role, add_user, do_it, give_role};
use crate::harness::grpc::{get_request, prefix_request, put_request};
use crate::harness::http::{self, RawRequest};
use crate::harness::{
    Client, Launch, Program, READY_TIMEOUT, Server, only_urd, process, subject_is_etcd,
};

/// Urd has its smallest memory limit, and so a pool of 28 MiB.
fn launch() -> Launch {
    let launch = Launch::new(Program::Subject);
    if subject_is_etcd() { launch } else { launch.argument("--memory-limit=64MiB") }
}

/// Runs `count` tasks on the connection of `client`.
fn at_once<F: Future<Output: Send> + Send + 'static>(
    client: &Client,
    count: usize,
    task: impl Fn(Client, usize) -> F,
) -> JoinSet<F::Output> {
    (0..count).map(|nth| task(client.clone(), nth)).collect()
}

async fn start_with_auth(bcrypt_cost: u32, users: usize) -> (Server, Client) {
    let server = launch().argument(format!("--bcrypt-cost={bcrypt_cost}")).start();
    let mut client = Client::connect(&server.endpoint()).await;
    let add = async |mut client, nth| add_user(&mut client, &format!("user-{nth}")).await;
    at_once(&client, users, add).join_all().await;
    add_user(&mut client, "root").await;
    add_role(&mut client, "root").await;
    give_role(&mut client, "root", "root").await;
    do_it(&mut client, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
    (server, client)
}

#[tokio::test]
async fn many_users_are_added_and_log_in_at_once() {
    const USERS: usize = 300;
    let (_server, client) = start_with_auth(4, USERS).await;
    let logins = at_once(&client, USERS, async |client, nth| {
        client.log_in(&format!("user-{nth}"), PASSWORD).await.expect("a login");
    });
    logins.join_all().await;
}

#[tokio::test]
async fn a_flood_of_logins_does_not_delay_another_client() {
    const FLOOD: usize = 1000;
    if only_urd("etcd compares all passwords at once") {
        return;
    }
    let (server, flooder) = start_with_auth(9, 0).await;
    let other = Client::connect(&server.endpoint()).await;
    let answered = Arc::new(AtomicUsize::new(0));
    let mut flood = at_once(&flooder, FLOOD, |client, nth| {
        let answered = Arc::clone(&answered);
        async move {
            let refusal = client.log_in("root", &nth.to_string()).await.expect_err("a guess");
            assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
            answered.fetch_add(1, Relaxed);
        }
    });
    flood.join_next().await.expect("a flood").expect("a wrong password");
    // The connection's requests are read in order, so the whole flood has arrived after this.
    flooder.log_in("nobody", "").await.expect_err("an unknown user");
    let before = answered.load(Relaxed);
    other.log_in("root", PASSWORD).await.expect("a login");
    let passed = answered.load(Relaxed) - before;
    assert!(passed < FLOOD / 4, "{passed} logins of the flood were first");
    while let Some(ended) = flood.try_join_next() {
        ended.expect("a wrong password");
    }
}

#[test]
fn an_http_login_ends_if_its_client_leaves_while_it_waits() {
    if only_urd("etcd compares all passwords at once") {
        return;
    }
    // The first password keeps the only shard's bcrypt busy for days.
    let server = launch().argument("--shards=1").argument("--bcrypt-cost=31").start();
    let body = r#"{"name":"user","password":"secret"}"#;
    let head =
        format!("POST /v3/auth/user/add HTTP/1.1\r\nHost: urd\r\nContent-Length: {}", body.len());
    for _ in 0..2 {
        let mut socket = TcpStream::connect(server.endpoint()).expect("connect");
        socket.set_read_timeout(Some(READY_TIMEOUT)).expect("a socket of ours");
        write!(socket, "{head}\r\n\r\n{body}").expect("send the request");
        socket.shutdown(Shutdown::Write).expect("a socket of ours");
        assert_eq!(socket.read(&mut [0]).expect("the server closes the connection"), 0);
    }
}

#[tokio::test]
async fn many_streamed_ranges_wait_on_one_connection() {
    if only_urd("etcd 3.4 has no RangeStream") {
        return;
    }
    let server = Launch::new(Program::Subject).start();
    let client = Client::connect(&server.endpoint()).await;
    let reads = at_once(&client, 8000, async |mut client, _| {
        let path = "/etcdserverpb.KV/RangeStream";
        let pieces: Vec<pb::RangeStreamResponse> =
            client.collect(path, get_request("key")).await.expect("a range");
        assert_eq!(pieces.len(), 1);
    });
    reads.join_all().await;
}

/// Needs a grant of 64 KiB.
fn reading_txn(key: &str) -> pb::TxnRequest {
    let read = pb::RequestOp { request: Some(Request::RequestRange(get_request(key))) };
    pb::TxnRequest { success: vec![read; 128], ..Default::default() }
}

#[tokio::test]
async fn transactions_wait_for_memory_and_pass_those_of_a_client_that_does_not_read() {
    let server = launch().start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    client.put(put_request("key", &[b'v'; 4000])).await.expect("a put");
    let (mut stalled, connection) = connect(&endpoint, 0).await;
    tokio::spawn(connection);
    let message = prost::Message::encode_to_vec(&reading_txn("key"));
    let mut unread = Vec::new();
    for _ in 0..500 {
        stalled = stalled.ready().await.expect("a stream");
        unread.push(call(&mut stalled, &endpoint, "/etcdserverpb.KV/Txn", &message));
    }
    let _begun = unread.remove(0).await.expect("the head of a response");
    let read = async |mut client: Client, _| {
        assert_eq!(client.txn(reading_txn("none")).await.expect("a txn").responses.len(), 128);
    };
    at_once(&client, 20, read).join_all().await;
    drop(unread);
    at_once(&client, 600, read).join_all().await;
}

#[tokio::test]
async fn a_heavy_transaction_does_not_wait_long_for_those_that_are_never_read() {
    // Most of its operations are in the branch that is not taken, so its response needs little memory.
    let heavy = |key| pb::TxnRequest {
        failure: vec![reading_txn(key).success.remove(0); 10_000],
        ..reading_txn(key)
    };
    let server = launch().argument("--max-txn-ops=10000").start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    client.put(put_request("key", &[b'v'; 4000])).await.expect("a put");
    let (mut stalled, connection) = connect(&endpoint, 0).await;
    tokio::spawn(connection);
    let message = prost::Message::encode_to_vec(&heavy("key"));
    stalled = stalled.ready().await.expect("a stream");
    let response = call(&mut stalled, &endpoint, "/etcdserverpb.KV/Txn", &message);
    let _unread = response.await.expect("the head of a response");
    let served = tokio::time::timeout(Duration::from_secs(60), client.txn(heavy("none"))).await;
    assert_eq!(served.expect("in time").expect("a txn").responses.len(), 128);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observers_of_long_values_miss_none_beside_stalled_ones() {
    const SIZES: [usize; 6] = [300_000, 10, 3000, 60_000, 300_000, 20_000];
    if only_urd("etcd has no memory limit") {
        return;
    }
    let path = |method| format!("/v3electionpb.Election/{method}").leak() as &str;
    let server = Launch::new(Program::Subject).argument("--memory-limit=128MiB").start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    client.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 1 }).await.expect("a grant");
    let request = CampaignRequest { name: "e".into(), lease: 1, value: vec![7; 200_000].into() };
    client.call::<_, ()>(path("Campaign"), request).await.expect("a campaign");
    let name = LeaderRequest { name: "e".into() };
    let (mut stalled, connection) = connect(&endpoint, 100).await;
    tokio::spawn(connection);
    let mut unread = Vec::new();
    for method in ["Observe", "Leader"].repeat(800) {
        stalled = stalled.ready().await.expect("a stream");
        unread.push(call(
            &mut stalled,
            &endpoint,
            path(method),
            &prost::Message::encode_to_vec(&name),
        ));
    }
    let observing = client.converse(path("Observe"), tokio_stream::once(name.clone()));
    let mut leaders: Streaming<LeaderResponse> = observing.await.expect("a stream");
    let value_bytes = |leader: LeaderResponse| leader.kv.expect("a key").value.len();
    let mut next = async || value_bytes(leaders.message().await.expect("news").expect("a leader"));
    assert_eq!(next().await, 200_000);
    for bytes in SIZES {
        // Unlike a large Campaign, a put waits while memory is short.
        let put = pb::PutRequest { lease: 1, ..put_request("e/1", &vec![7; bytes]) };
        client.put(put).await.expect("a put");
        assert_eq!(
            value_bytes(client.call(path("Leader"), name.clone()).await.expect("a leader")),
            bytes
        );
    }
    for bytes in SIZES {
        assert_eq!(next().await, bytes);
    }
    let used = process::anonymous_bytes(server.pid());
    assert!(used < 128 << 20, "{:.0} MiB", process::mib(used));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_long_values_never_use_up_the_budget_and_others_get_theirs_whole() {
    if only_urd("etcd has no memory limit") {
        return;
    }
    const OBSERVE: &str = "/v3electionpb.Election/Observe";
    const LEADER: &str = "/v3electionpb.Election/Leader";
    const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
    let server = launch().start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    let value: Vec<u8> = (0..500_000).map(|nth| (nth % 251) as u8).collect();
    for key in ["e/1", "e/2"] {
        client.put(put_request(key, &value)).await.expect("a put");
    }
    let name = LeaderRequest { name: "e".into() };
    let list = prefix_request("e/");
    let requests = [
        (OBSERVE, prost::Message::encode_to_vec(&name)),
        (LEADER, prost::Message::encode_to_vec(&name)),
        (RANGE_STREAM, prost::Message::encode_to_vec(&list)),
    ];
    let mut unread = Vec::new();
    for (path, request) in requests.iter().cycle().take(150) {
        let mut body = begin(&endpoint, path, request, 65_535).await;
        body.data().await.expect("the start of a message").expect("no reset");
        unread.push(body);
    }
    let held = http::metric(&endpoint, "urd_memory_requests_bytes");
    let budget = http::metric(&endpoint, "urd_memory_requests_limit_bytes");
    assert!(held > budget / 16.0 && held < budget / 4.0, "{held} of {budget} bytes");

    let leader: LeaderResponse = client.call(LEADER, name.clone()).await.expect("a leader");
    assert!(leader.kv.as_ref().is_some_and(|kv| kv.value == value));
    let observing = client.converse(OBSERVE, tokio_stream::once(name));
    let mut leaders: Streaming<LeaderResponse> = observing.await.expect("a stream");
    assert!(leaders.message().await.expect("news") == Some(leader));
    let pieces: Vec<pb::RangeStreamResponse> =
        client.collect(RANGE_STREAM, list.clone()).await.expect("a range");
    let streamed = pieces.into_iter().filter_map(|it| it.range_response).flat_map(|it| it.kvs);
    assert!(streamed.eq(client.range(list).await.expect("a range").kvs));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observers_of_long_names_stay_within_the_memory_limit() {
    if only_urd("etcd has no memory limit") {
        return;
    }
    let server = Launch::new(Program::Subject).argument("--memory-limit=128MiB").start();
    let client = Client::connect(&server.endpoint()).await;
    let name = LeaderRequest { name: vec![b'n'; 1_000_000].into() };
    let mut observers = at_once(&client, 150, |mut client, _| {
        let request = tokio_stream::once(name.clone());
        async move {
            let observing = client.converse("/v3electionpb.Election/Observe", request);
            let mut leaders: Streaming<LeaderResponse> = observing.await?;
            leaders.message().await
        }
    });
    // An election without a candidate has no news, so only refused calls end.
    for _ in 0..100 {
        let ended = tokio::time::timeout(Duration::from_secs(120), observers.join_next()).await;
        ended.expect("a refusal").expect("an observer").expect("a task").expect_err("no news");
    }
    let used = process::anonymous_bytes(server.pid());
    assert!(used < 128 << 20, "{:.0} MiB", process::mib(used));
}

#[tokio::test]
async fn sorts_wait_for_each_other_but_not_for_snapshots_that_are_never_read() {
    let server = launch().start();
    let mut client = Client::connect(&server.endpoint()).await;
    for nth in 0..8 {
        client
            .put(put_request(&format!("key/{nth}"), &vec![9 - nth; 1_000_000]))
            .await
            .expect("put");
    }
    let (mut stalled, connection) = connect(&server.endpoint(), 0).await;
    tokio::spawn(connection);
    let mut unread = Vec::new();
    for _ in 0..5 {
        stalled = stalled.ready().await.expect("a stream");
        let snapshot =
            call(&mut stalled, &server.endpoint(), "/etcdserverpb.Maintenance/Snapshot", &[]);
        unread.push(snapshot.await.expect("the head of a response"));
    }
    let sorts = at_once(&client, 6, async |mut client, _| {
        let by_value = pb::RangeRequest {
            sort_target: SortTarget::Value.into(),
            sort_order: SortOrder::Ascend.into(),
            ..prefix_request("key/")
        };
        let kvs = client.range(by_value).await.expect("a sort").kvs;
        assert_eq!((kvs.len(), &kvs[0].key[..]), (8, &b"key/7"[..]));
    });
    tokio::time::timeout(Duration::from_secs(120), sorts.join_all()).await.expect("all sorts end");
}

#[test]
fn v2_listings_that_fit_one_by_one_wait_for_each_other() {
    if only_urd("etcd 3.7 has no v2 API") {
        return;
    }
    let server = launch().start();
    let endpoint = &server.endpoint();
    let body = format!("value={}", "v".repeat(200_000));
    for nth in 0..16 {
        let request = RawRequest {
            method: "PUT",
            path: &format!("/v2/keys/dir/{nth}"),
            headers: &[("Content-Type", "application/x-www-form-urlencoded")],
            body: body.as_bytes(),
        };
        assert_eq!(http::exchange(endpoint, READY_TIMEOUT, &request).expect("a write").status, 201);
    }
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let listing = http::get(endpoint, "/v2/keys/dir").expect("a listing");
                assert_eq!(listing.status, 200, "{}", listing.body);
                assert_eq!(listing.body.matches("\"value\"").count(), 16);
            });
        }
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_lease_listings_are_complete() {
    const LEASES: usize = 6000;
    const KEYS: usize = 600;
    let server = launch().start();
    let endpoint = server.endpoint();
    let mut client = Client::connect(&endpoint).await;
    let grants = at_once(&client, LEASES, async |mut client, nth| {
        let request = pb::LeaseGrantRequest { ttl: 600, id: i64::MAX - nth as i64 };
        client.lease_grant(request).await.expect("a grant").id
    });
    let mut ids = grants.join_all().await;
    ids.sort_unstable();
    let key = |nth: usize| format!("{nth:03}{}", "k".repeat(2000));
    let puts = at_once(&client, KEYS, |mut client, nth| {
        let put = pb::PutRequest { lease: i64::MAX, ..put_request(&key(nth), b"") };
        async move { client.put(put).await.expect("a put") }
    });
    puts.join_all().await;

    let leases = client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").leases;
    let mut listed: Vec<_> = leases.iter().map(|lease| lease.id).collect();
    listed.sort_unstable();
    assert!(listed == ids);
    let request = pb::LeaseTimeToLiveRequest { id: i64::MAX, keys: true };
    let mut lease = client.lease_time_to_live(request).await.expect("a lease");
    lease.keys.sort_unstable();
    assert!(lease.granted_ttl == 600 && lease.keys == (0..KEYS).map(key).collect::<Vec<_>>());

    let body = format!(r#"{{"ID":"{}","keys":true}}"#, i64::MAX);
    for (path, body, field, count) in [
        ("/v3/lease/leases", "{}", "leases", LEASES),
        ("/v3/lease/timetolive", &body, "keys", KEYS),
    ] {
        let request = RawRequest { method: "POST", path, headers: &[], body: body.as_bytes() };
        let answer = http::exchange(&endpoint, READY_TIMEOUT, &request).expect("a listing");
        let json: serde_json::Value = serde_json::from_str(&answer.body).expect("JSON");
        assert_eq!(json[field].as_array().map(Vec::len), Some(count), "{path}");
    }
}
