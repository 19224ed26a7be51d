//! HTTP requests about v2's keys, from a client beside each member, and a check that no
//! acknowledged change is lost.
//!
//! The data of v2 are compared like those of v3 ([`truth`](super::truth)). Each process has a Unix
//! clock that starts at the same time. The leader's clock decides which nodes expire. Members must
//! have equal data although their clocks differ.

pub(super) mod invalid;
pub(super) mod reads;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use fastrand::Rng;
use http::{Method, Request, Response};
use serde_json::{Map, Value, json};
use urd_api::node::StateAccess;
use urd_api::shard::Shard;
use urd_base::rfc3339::Rfc3339Time;
use urd_rpc::{Body, ClientInfo, Scope};
use urd_store::View;
use urd_store::auth::ROOT;
use urd_store::v2::{EventNode, V2Event};

use crate::host::SteppedHost;
use crate::memory::link::connect;

/// All events are kept, so that each acknowledged one can be found; unless there is a quota.
pub(super) const HISTORY: u64 = 1 << 20;

/// Upper bound of the requests in one tick.
const REQUESTS_MAX: usize = 4;
/// The Unix time at which a process begins, in nanoseconds.
const BEGIN: i64 = 1_800_000_000_000_000_000;

const PATHS: &[&str] = &["/a", "/a/b", "/a/_c", "/d", "/d/e/f", "/q"];

/// The methods and conditions of requests. `prevValue` gets a random value.
const ACTIONS: &[(Method, &str)] = &[
    (Method::PUT, ""),
    (Method::PUT, ""),
    (Method::PUT, "&prevExist=false"),
    (Method::POST, ""),
    (Method::PUT, "&prevExist=true"),
    (Method::PUT, PREV_VALUE),
    (Method::DELETE, ""),
    (Method::DELETE, PREV_VALUE),
];
const PREV_VALUE: &str = "&prevValue=";

/// The Unix time of a process that began at `begin`, in nanoseconds.
pub(super) fn unix(begin: Instant, now: Instant) -> i64 {
    let since = now.saturating_duration_since(begin).as_nanos();
    BEGIN.saturating_add(i64::try_from(since).unwrap_or(i64::MAX))
}

/// The requests of one tick.
pub(super) fn requests(rng: &mut Rng) -> Vec<Request<Bytes>> {
    (0..rng.usize(..REQUESTS_MAX)).map(|_| any_request(rng)).collect()
}

fn any_request(rng: &mut Rng) -> Request<Bytes> {
    let (method, condition) = &ACTIONS[rng.usize(..ACTIONS.len())];
    let path = PATHS[rng.usize(..PATHS.len())];
    let mut query = format!("recursive={}&dir={}{condition}", rng.bool(), rng.u8(..5) == 0);
    if *condition == PREV_VALUE {
        query += &rng.u8(..3).to_string();
    }
    let value = rng.u8(..3);
    let ttl = rng.u8(..3);
    query += &match rng.u8(..8) {
        0 => format!("&refresh=true&ttl={ttl}"),
        1 | 2 => format!("&value={value}&ttl={ttl}"),
        _ => format!("&value={value}"),
    };
    request(method, path, &query)
}

/// Sets a value that is long enough to need a grant, as do the listings that include it.
pub(super) fn long_write() -> Request<Bytes> {
    request(&Method::PUT, "/d/long", &format!("value={}", "x".repeat(4200)))
}

/// Requests that delete all nodes.
pub(super) fn delete_all() -> impl Iterator<Item = Request<Bytes>> {
    let top_level = PATHS.iter().filter(|path| path.matches('/').count() == 1);
    top_level.map(|path| request(&Method::DELETE, path, "dir=true&recursive=true"))
}

fn request(method: &Method, path: &str, query: &str) -> Request<Bytes> {
    let request = Request::builder().method(method).uri(format!("/v2/keys{path}?{query}"));
    request.body(Bytes::new()).expect("the URI is valid")
}

/// Serves a request with the certificate of `root`.
pub(super) async fn serve_as_root(
    shard: &Rc<Shard<SteppedHost>>,
    request: Request<Bytes>,
) -> Response<Body> {
    let account = connect(shard.state().account.pool());
    let client =
        ClientInfo { common_name: Some(Arc::from(ROOT)), account, ..ClientInfo::default() };
    urd_api::http::serve(shard, Scope::Clients, &Rc::new(client), request).await
}

/// The response to a change that has succeeded.
#[derive(Debug)]
pub(super) struct AcknowledgedChange {
    index: u64,
    event: Value,
}

impl AcknowledgedChange {
    /// `None` if the response is an error.
    pub(super) fn of(response: &Response<Body>) -> Option<Self> {
        if !response.status().is_success() {
            return None;
        }
        let Body::Whole(body) = response.body() else { panic!("only a watch responds in pieces") };
        let index = response.headers()["x-etcd-index"].to_str().ok().and_then(|it| it.parse().ok());
        let event = serde_json::from_slice(body).expect("a response is JSON");
        Some(Self { index: index.expect("an index is a number"), event })
    }
}

/// An event as etcd's documentation shows it.
fn event_json(event: &V2Event) -> Value {
    let mut json = json!({"action": event.action.name(), "node": node_json(&event.node)});
    if let Some(before) = &event.prev_node {
        json["prevNode"] = node_json(before);
    }
    json
}

/// A node without its children. Fields with a default value are left out.
fn node_json(node: &EventNode) -> Value {
    let fields = [
        ("key", if node.key.is_empty() { Value::Null } else { json!(node.key) }),
        ("value", json!(node.value.as_deref().map(String::from_utf8_lossy))),
        ("dir", json!(node.dir)),
        ("expiration", json!(node.expiration.map(|time| Rfc3339Time(time).to_string()))),
        ("ttl", json!(node.ttl)),
        ("modifiedIndex", json!(node.modified_index)),
        ("createdIndex", json!(node.created_index)),
    ];
    let defaults = [Value::Null, json!(false), json!(0)];
    let shown = fields.into_iter().filter(|(_, value)| !defaults.contains(value));
    Value::Object(shown.map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>())
}

/// Checks that a view has all acknowledged events, of which the last `history` are kept.
pub(super) fn check(
    view: &View,
    answered: &[AcknowledgedChange],
    history: u64,
) -> Result<(), String> {
    let mut events = Vec::new();
    let first = (view.v2_index() + 1).saturating_sub(history).max(1);
    view.v2_for_each_event(first, usize::MAX, |seen| {
        events.push(seen.event());
        true
    })
    .map_err(|damage| damage.to_string())?
    .map_err(|error| format!("v2's events are not kept: {error}"))?;
    for change in answered.iter().filter(|change| change.index >= first) {
        let found = events.binary_search_by_key(&change.index, |event| event.index).ok();
        let found = found.map(|at| event_json(&events[at]));
        if found.as_ref() != Some(&change.event) {
            return Err(format!("v2 answered {change:?}, and has {found:?} there"));
        }
    }
    Ok(())
}
