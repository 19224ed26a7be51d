//! Invalid and unusual requests about leases, with the responses of etcd.

use urd_proto::etcdserverpb as pb;

use super::{Bench, PATIENCE, keep_alives};
use crate::harness::{Program, http, try_wait_for};

/// A response without the ids and the term.
type Answer = Result<(i64, i64, i64), (tonic::Code, String)>;

fn answer(outcome: Result<(Option<pb::ResponseHeader>, i64, i64), tonic::Status>) -> Answer {
    outcome
        .map(|(header, id, ttl)| (header.expect("a header").revision, id, ttl))
        .map_err(|status| (status.code(), status.message().to_owned()))
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn unusual_requests_get_the_responses_of_etcd() {
    let (mut etcd, mut urd) =
        tokio::join!(Bench::start(Program::Etcd), Bench::start(Program::Subject));
    let expected = answers(&mut etcd).await;
    let found = answers(&mut urd).await;
    assert_eq!(expected, found);
    assert!(expected.iter().filter(|(_, answer)| answer.is_err()).count() > 5, "{expected:#?}");
    let of_etcd = final_counters(&etcd);
    let of_urd = final_counters(&urd);
    assert_eq!(of_etcd, of_urd);
    assert!(of_etcd.len() >= 4, "{of_etcd:?}");
}

/// Four leases have the minimum TTL of 2 s, so the counters are final only after their expiry.
fn final_counters(bench: &Bench) -> Vec<String> {
    let is_final = |lines: &Vec<String>| {
        let has = |end: &str| lines.iter().any(|line| line.ends_with(end));
        has("expired_total 4") && has("revoked_total 5")
    };
    let lines = try_wait_for(PATIENCE, || Some(counters(bench)).filter(is_final));
    lines.unwrap_or_else(|| panic!("{:?}", counters(bench)))
}

/// The lines of `/metrics` that count leases.
fn counters(bench: &Bench) -> Vec<String> {
    let page = http::get(&bench.server.endpoint(), "/metrics").expect("the page of metrics");
    let names = ["granted_total ", "revoked_total ", "renewed_total ", "expired_total "];
    let lines = page.body.lines().filter(|line| {
        line.starts_with("etcd_debugging") && names.iter().any(|name| line.contains(name))
    });
    let mut lines: Vec<String> = lines.map(str::to_owned).collect();
    lines.sort();
    lines
}

async fn answers(bench: &mut Bench) -> Vec<(String, Answer)> {
    let mut answers = Vec::new();
    let grants = [
        (1, 0),
        (2, -5),
        (3, i64::MIN),
        (4, 1),
        (5, 100),
        (5, 100),
        (5, i64::MAX),
        (6, 9_000_000_000),
        (7, 9_000_000_001),
        (i64::MIN, 100),
        (-1, 100),
        (i64::MAX, 100),
    ];
    for (id, ttl) in grants {
        let granted = bench.client.lease_grant(pb::LeaseGrantRequest { id, ttl }).await;
        let granted = granted.map(|granted| (granted.header, granted.id, granted.ttl));
        answers.push((format!("grant {id} for {ttl}"), answer(granted)));
    }
    bench.put("k", -1).await;
    for id in [7, 0, -1, -1] {
        let revoked = bench.client.lease_revoke(pb::LeaseRevokeRequest { id }).await;
        answers.push((format!("revoke {id}"), answer(revoked.map(|it| (it.header, id, 0)))));
    }
    for id in [7, 0, -1, i64::MIN] {
        for keys in [false, true] {
            let request = pb::LeaseTimeToLiveRequest { id, keys };
            let asked = bench.client.lease_time_to_live(request).await;
            answers.push((
                format!("time to live of {id}"),
                answer(asked.map(|it| (it.header, it.id, it.granted_ttl + it.ttl.min(0)))),
            ));
        }
    }
    let (requests, mut stream) = keep_alives(&mut bench.client).await;
    for id in [7, 0, -1, i64::MIN, i64::MAX, 6] {
        requests.send(pb::LeaseKeepAliveRequest { id }).expect("the stream is open");
        let kept = stream.message().await.map(|it| it.expect("an answer"));
        let kept = kept.map(|it| (it.header, it.id, it.ttl));
        answers.push((format!("keep {id} alive"), answer(kept)));
    }
    answers
}

/// Also if clients have chosen ids before.
#[tokio::test]
async fn chosen_ids_are_positive_and_differ() {
    let mut bench = Bench::start(Program::Subject).await;
    let mut ids = std::collections::BTreeSet::new();
    for _ in 0..300 {
        let granted = bench.client.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 60 }).await;
        let id = granted.expect("a lease").id;
        assert!(id > 0 && ids.insert(id), "{id} after {ids:?}");
    }
    let listed = bench.client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("a list");
    assert_eq!(listed.leases.iter().map(|lease| lease.id).collect::<Vec<_>>().len(), ids.len());
    assert!(listed.leases.iter().all(|lease| ids.contains(&lease.id)));
}

/// The client disconnects in the middle of its stream.
#[tokio::test]
async fn the_stream_of_a_disconnected_client_is_removed() {
    let mut bench = Bench::start(Program::Subject).await;
    bench.grant(7, 60).await;
    for _ in 0..50 {
        let mut client = crate::harness::Client::connect(&bench.server.endpoint()).await;
        let (requests, answers) = keep_alives(&mut client).await;
        for _ in 0..100 {
            requests.send(pb::LeaseKeepAliveRequest { id: 7 }).expect("the stream is open");
        }
        drop((answers, client, requests));
    }
    assert_eq!(bench.keep_alive(7).await, 60);
    bench.server.assert_running("after clients that vanished");
}

/// The server must not read from a stream whose responses are not read, so that its memory stays
/// limited.
#[tokio::test]
async fn a_client_that_does_not_read_does_not_affect_others() {
    const KEEP_ALIVES: usize = 1_000_000;
    let mut bench = Bench::start(Program::Subject).await;
    bench.grant(7, 60).await;
    let mut rude = crate::harness::Client::connect(&bench.server.endpoint()).await;
    let (requests, mut answers) = keep_alives(&mut rude).await;
    let before = crate::harness::process::resident_bytes(bench.server.pid());
    for _ in 0..KEEP_ALIVES {
        requests.send(pb::LeaseKeepAliveRequest { id: 7 }).expect("the stream is open");
    }
    for _ in 0..100 {
        assert_eq!(bench.keep_alive(7).await, 60);
    }
    let grown = crate::harness::process::resident_bytes(bench.server.pid()).saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes more for a client that does not read");
    // More responses than the client's window of 2 MiB holds, so the server has to resume.
    for _ in 0..KEEP_ALIVES / 5 {
        let answer = answers.message().await.expect("an answer").expect("one");
        assert_eq!((answer.id, answer.ttl), (7, 60));
    }
}
