//! Leases when the leader changes, whose clock decides their end.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use urd_proto::etcdserverpb as pb;

use crate::harness::{Cluster, Program, put_request};

const LEASES: i64 = 20;
const TTL: i64 = 3;
/// Longer than that, so that all have expired by the clock of the paused leader.
const SLEEP: Duration = Duration::from_millis(4_500);
const ROUNDS: usize = 2;

/// Keeps all leases alive through a member until `time` is over, and renews them at least once.
async fn keep_alive_for(cluster: &Cluster, by: &str, time: Duration) {
    let mut client = cluster.client(by).await;
    let until = Instant::now() + time;
    let (requests, receiver) = mpsc::unbounded_channel();
    requests.send(pb::LeaseKeepAliveRequest { id: 0 }).expect("the stream is open");
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    let mut answers: tonic::Streaming<pb::LeaseKeepAliveResponse> = client
        .converse(path, UnboundedReceiverStream::new(receiver))
        .await
        .expect("a stream of keep-alives");
    answers.message().await.expect("an answer").expect("one");
    loop {
        // All at once: on a busy machine, a round trip for each would take longer than the TTL.
        for id in 1..=LEASES {
            requests.send(pb::LeaseKeepAliveRequest { id }).expect("the stream is open");
        }
        for id in 1..=LEASES {
            let answer = answers.message().await.expect("an answer").expect("one");
            assert_eq!((answer.id, answer.ttl), (id, TTL), "it was renewed in time");
        }
        if Instant::now() >= until {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// When the former leader is resumed, all leases have expired by its clock. It must not revoke
/// them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_revokes_no_renewed_lease() {
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    for round in 0..ROUNDS {
        let old = cluster.wait_for_leader().await;
        let client = cluster.client(&old).await;
        let mut grants = JoinSet::new();
        for id in 1..=LEASES {
            let mut client = client.clone();
            grants.spawn(async move {
                client.lease_grant(pb::LeaseGrantRequest { id, ttl: TTL }).await.expect("grant");
                let put =
                    pb::PutRequest { lease: id, ..put_request(&format!("{round}/{id}"), b"") };
                client.put(put).await.expect("put");
            });
        }
        grants.join_all().await;
        keep_alive_for(&cluster, &old, Duration::ZERO).await;
        cluster.pause(&old);
        let new = cluster.wait_for_leader_but(&old).await;
        keep_alive_for(&cluster, &new, SLEEP).await;
        cluster.resume(&old);
        keep_alive_for(&cluster, &new, Duration::from_secs(1)).await;
        let mut client = cluster.client(&new).await;
        let range = pb::RangeRequest {
            key: format!("{round}/").into(),
            range_end: format!("{round}0").into(),
            count_only: true,
            ..pb::RangeRequest::default()
        };
        assert_eq!(client.range(range).await.expect("range").count, LEASES, "keys of leases");
        let mut revocations = JoinSet::new();
        for id in 1..=LEASES {
            let mut client = client.clone();
            revocations.spawn(async move {
                client.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("revoke");
            });
        }
        revocations.join_all().await;
    }
}
