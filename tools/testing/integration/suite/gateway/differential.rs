//! Random requests to the JSON gateways of etcd and the subject.
//!
//! [`crate::differential`] has the generator and the rules for comparisons. Reads are also sent to
//! the subject over gRPC: the gateway must return that response as JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;
use urd_proto::etcdserverpb as pb;

use super::{mask, post};
use crate::differential::canonical;
use crate::differential::generator::{GeneratedRequest, Generator};
use crate::differential::{ComparableResponse, Message, ask};
use crate::harness::{Client, Program, Server};

const SEED: u64 = 23;
const STEPS: usize = 600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn random_requests_get_etcds_json() {
    let etcd = Server::start_fresh(Program::Etcd);
    let subject = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&subject.endpoint()).await;
    let mut generator = Generator::new(SEED);
    let mut equal_texts = 0;
    for step in 0..STEPS {
        let operation = generator.operation();
        // Its result differs between versions while etcd compacts.
        if matches!(operation, GeneratedRequest::HashKv(_)) {
            continue;
        }
        let Some((expected, expected_text)) = send(&etcd.endpoint(), &operation) else { continue };
        let Some((found, text)) = send(&subject.endpoint(), &operation) else { continue };
        generator.learn(&operation, &found);
        equal_texts += usize::from(mask(&text) == mask(&expected_text));
        assert_eq!(
            canonical::answer(&operation, found),
            canonical::answer(&operation, expected),
            "step {step} of seed {SEED}: {operation:?}\netcd: {expected_text}\nsubject: {text}"
        );
        if let GeneratedRequest::Range(_) = &operation
            && let Ok(Message::Range(range)) = ask(&mut client, operation).await
        {
            assert_eq!(text, serde_json::to_string(&range).expect("write a message"));
        }
    }
    // The rest are errors, which etcd's versions write differently, and results in undefined order.
    assert!(equal_texts > STEPS / 2, "{equal_texts} of {STEPS} texts are equal");
}

/// Sends a request as JSON. Returns the response and its text. `None` if a number in the request
/// has no name in JSON.
fn send(endpoint: &str, operation: &GeneratedRequest) -> Option<(ComparableResponse, String)> {
    match operation {
        GeneratedRequest::Range(request) => one(endpoint, "kv/range", request, Message::Range),
        GeneratedRequest::Put(request) => one(endpoint, "kv/put", request, Message::Put),
        GeneratedRequest::DeleteRange(request) => {
            one(endpoint, "kv/deleterange", request, Message::DeleteRange)
        }
        GeneratedRequest::Txn(request) => one(endpoint, "kv/txn", request, Message::Txn),
        GeneratedRequest::Compact(request) => {
            one(endpoint, "kv/compaction", request, Message::Compact)
        }
        GeneratedRequest::HashKv(request) => {
            one(endpoint, "maintenance/hashkv", request, Message::HashKv)
        }
        GeneratedRequest::LeaseGrant(request) => {
            one(endpoint, "lease/grant", request, Message::LeaseGrant)
        }
        GeneratedRequest::LeaseRevoke(request) => {
            one(endpoint, "lease/revoke", request, Message::LeaseRevoke)
        }
        GeneratedRequest::LeaseTimeToLive(request) => {
            one(endpoint, "lease/timetolive", request, Message::LeaseTimeToLive)
        }
        GeneratedRequest::LeaseLeases(request) => {
            one(endpoint, "lease/leases", request, Message::LeaseLeases)
        }
        GeneratedRequest::LeaseKeepAlive(request) => {
            let unwrap =
                |line: Line<pb::LeaseKeepAliveResponse>| Message::LeaseKeepAlive(line.result);
            one(endpoint, "lease/keepalive", request, unwrap)
        }
    }
}

/// A line of a stream.
#[derive(serde::Deserialize)]
struct Line<T> {
    result: T,
}

fn one<T: DeserializeOwned>(
    endpoint: &str,
    path: &str,
    request: &impl Serialize,
    wrap: impl FnOnce(T) -> Message,
) -> Option<(ComparableResponse, String)> {
    let json = serde_json::to_string(request).ok()?;
    let answer = post(endpoint, &format!("/v3/{path}"), &json);
    let text = answer.body;
    if answer.status == 200 {
        let message = serde_json::from_str(&text)
            .unwrap_or_else(|error| panic!("{path} {json}: {error} in {text}"));
        return Some((Ok(wrap(message)), text));
    }
    let error: serde_json::Value = serde_json::from_str(&text)
        .unwrap_or_else(|error| panic!("{path} {json}: {error} in {text}"));
    let code = i32::try_from(error["code"].as_i64().unwrap_or(-1)).unwrap_or(-1);
    let message = error["message"].as_str().unwrap_or_default().to_owned();
    Some((Err((tonic::Code::from_i32(code), message)), text))
}
