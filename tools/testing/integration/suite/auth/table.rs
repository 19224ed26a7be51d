//! The permissions of each kind of user for each method, compared with those of etcd 3.7.1.
//!
//! [`rows`](super::rows) has the requests. A method without requests does not compile.

use tokio_stream::StreamExt;
use tonic::{Code, Status};
use urd_proto::etcdserverpb as pb;
use urd_rpc::Method;
use urd_rpc::method::Streaming;

use super::fixture::{self, PASSWORD};
use super::record::ResponseRecord;
use super::rows::{self, RequestRow};
use crate::harness::Client;
use crate::harness::grpc::Raw;

const ABOUT: &str = "\
Who may call what: answers of etcd 3.7.1, recorded by `auth::table` of the test suite. Do not edit.

guest has no token, wrong has an invalid one. plain has no role. reader may READ the prefix `a/`, writer may WRITE it;
other keys, such as `z`, belong to root alone. Lease 7 has a key below `a/`, lease 8 has `z`, lease 9 has none.
`ok` means allowed; an error that is not about permissions shows that the request passed the check.";

/// From the least to the most powerful: root's requests may remove what the others need.
const CALLERS: [&str; 6] = ["guest", "wrong", "plain", "reader", "writer", "root"];

#[tokio::test]
async fn each_method_allows_and_refuses_the_users_that_etcd_does() {
    let Some((server, mut root)) = fixture::start().await else { return };
    let mut record = ResponseRecord::default();
    // After `AuthDisable` nothing is refused.
    let (last, others): (Vec<RequestRow>, Vec<RequestRow>) =
        rows::all().into_iter().partition(|row| row.path == Method::AuthDisable.path());
    for row in others.into_iter().chain(last) {
        let mut answers: Vec<(String, Vec<&str>)> = Vec::new();
        for caller in CALLERS {
            if caller == CALLERS[0] || row.path == Method::LeaseRevoke.path() {
                fixture::restore(&mut root).await;
            }
            // A change of users may invalidate tokens.
            let mut client = connect(&root, caller).await;
            let found = ask(&mut client, &row, &server.peer_endpoint()).await;
            match answers.iter_mut().find(|(answer, _)| *answer == found) {
                Some((_, callers)) => callers.push(caller),
                None => answers.push((found, vec![caller])),
            }
        }
        let lines =
            answers.iter().map(|(answer, callers)| format!("{}: {answer}", callers.join(" ")));
        record.push(heading(&row), lines.collect());
    }
    record.check("table.txt", ABOUT);
}

/// Such as `KV/Put: another key`.
fn heading(row: &RequestRow) -> String {
    let (_, method) = row.path.rsplit_once('.').expect("a path begins with a package");
    if row.what.is_empty() { method.to_owned() } else { format!("{method}: {}", row.what) }
}

async fn connect(root: &Client, caller: &str) -> Client {
    match caller {
        "guest" => root.without_token(),
        "wrong" => root.with_token("wrong.7"),
        user => {
            root.log_in(user, PASSWORD).await.unwrap_or_else(|status| panic!("{user}: {status}"))
        }
    }
}

async fn ask(client: &mut Client, row: &RequestRow, peer: &str) -> String {
    let request = row.request.clone();
    let answer: Result<String, Status> = match row.streaming {
        _ if row.path == Method::MemberAdd.path() => {
            // The member's own address is in use, so nothing changes.
            let request = pb::MemberAddRequest {
                peer_urls: vec![format!("http://{peer}")],
                ..Default::default()
            };
            client.call(row.path, Raw::new(&request)).await.map(ok)
        }
        Streaming::Unary => client.call(row.path, request).await.map(ok),
        Streaming::Answers => client.first(row.path, request).await.map(ok),
        Streaming::Both if row.path == Method::Watch.path() => watch(client, row).await,
        Streaming::Both => converse(client, row).await.map(ok),
    };
    answer.unwrap_or_else(|status| refusal(&status))
}

fn ok(_: Raw) -> String {
    "ok".to_owned()
}

fn refusal(status: &Status) -> String {
    // The names of the enumeration are those of gRPC's documentation.
    let code: Code = status.code();
    format!("{code:?}, {}", status.message())
}

/// The first response on a stream whose caller sends one request and does not end the stream.
async fn converse<A: prost::Message + Default + 'static>(
    client: &mut Client,
    row: &RequestRow,
) -> Result<A, Status> {
    let requests = tokio_stream::once(row.request.clone()).chain(tokio_stream::pending());
    let mut answers = client.converse(row.path, requests).await?;
    answers.message().await.map(|answer| answer.expect("an answer before the end"))
}

async fn watch(client: &mut Client, row: &RequestRow) -> Result<String, Status> {
    let answer: pb::WatchResponse = converse(client, row).await?;
    Ok(match (answer.created, answer.canceled) {
        (true, false) => ok(Raw::default()),
        (created, _) => format!(
            "created {created} and canceled, watch id {}, reason {:?}",
            answer.watch_id, answer.cancel_reason
        ),
    })
}
