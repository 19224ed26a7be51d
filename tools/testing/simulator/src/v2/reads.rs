//! Reads of v2's keys, and waits for their events. In the end each response is compared with one
//! that the events imply.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_lite::FutureExt;
use http::Method;
use serde_json::{Value, json};
use urd_api::node::StateAccess;
use urd_api::node::Tasks;
use urd_api::shard::Shard;
use urd_memory::Kind;
use urd_rpc::Body;
use urd_store::View;
use urd_store::v2::{EventAction, EventNode, V2Event};

use super::{HISTORY, PATHS, event_json, node_json, request, serve_as_root};
use crate::Settings;
use crate::host::SteppedHost;

/// Paths that are read besides those that are written.
const OTHER_PATHS: [&str; 3] = ["/", "/d/e", "/a/b/none"];
/// etcd's error codes.
const KEY_NOT_FOUND: u64 = 100;
const NOT_A_DIRECTORY: u64 = 104;
const INDEX_CLEARED: u64 = 401;

#[derive(Debug)]
pub(crate) struct V2Read {
    path: &'static str,
    is_recursive: bool,
    is_quorum: bool,
    /// `Some` for a wait: its `waitIndex`.
    since: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct AnsweredV2Read {
    read: V2Read,
    /// The header `X-Etcd-Index`.
    index: u64,
    /// `Null` if a wait got no event in time.
    body: Value,
}

impl V2Read {
    /// A read at a member whose newest event has `index`. If members keep a short `history`, it is
    /// a wait: the tree is unknown.
    pub(crate) fn draw(index: u64, history: u64, rng: &mut Rng) -> Self {
        let paths = if rng.u32(0..3) == 0 { &OTHER_PATHS } else { PATHS };
        let waits = history < HISTORY || rng.u32(0..3) == 0;
        let since = (index + 3).saturating_sub(rng.u64(0..20)).max(1);
        Self {
            path: paths[rng.usize(..paths.len())],
            is_recursive: rng.bool(),
            is_quorum: !waits && rng.bool(),
            since: waits.then_some(since),
        }
    }

    /// Sends the request as `root`. `None` if the member cannot serve it. A wait ends after
    /// `patience`.
    pub(crate) async fn send(
        self,
        shard: &Rc<Shard<SteppedHost>>,
        patience: Duration,
    ) -> Option<AnsweredV2Read> {
        let mut query = format!("recursive={}&quorum={}", self.is_recursive, self.is_quorum);
        if let Some(since) = self.since {
            query += &format!("&wait=true&waitIndex={since}");
        }
        let response = serve_as_root(shard, request(&Method::GET, self.path, &query)).await;
        let index = response.headers().get("x-etcd-index")?.to_str().ok()?.parse().ok()?;
        let text = match response.into_body() {
            Body::Whole(text) => text,
            Body::Pieces(mut pieces) => {
                let timeout = async {
                    shard.sleep(patience).await;
                    // A long event may still wait for memory.
                    (shard.state().account.pool().waiting(Kind::Work) == 0).then(|| "null".into())
                };
                poll_fn(|context| pieces.poll_piece(context)).or(timeout).await?
            }
        };
        let body: Value = serde_json::from_slice(&text).expect("a response is JSON");
        match body["errorCode"].as_u64() {
            None | Some(KEY_NOT_FOUND | NOT_A_DIRECTORY | INDEX_CLEARED) => {
                Some(AnsweredV2Read { read: self, index, body })
            }
            Some(_) => None,
        }
    }
}

/// The events that a member keeps, each with whether it only refreshed a TTL.
pub(crate) struct V2Model {
    events: Vec<(V2Event, bool)>,
    /// `--v2-history`.
    history: u64,
    /// The index of a newly bootstrapped cluster. There are no events up to it.
    bootstrap_index: u64,
}

impl V2Model {
    pub(crate) fn of(view: &View, settings: &Settings) -> Result<Self, String> {
        let history = settings.space.v2_history;
        let mut events = Vec::new();
        view.v2_for_each_event(oldest(view.v2_index(), history), usize::MAX, |seen| {
            events.push((seen.event(), seen.is_refresh()));
            true
        })
        .map_err(|damage| damage.to_string())?
        .map_err(|error| error.to_string())?;
        // etcd makes two changes for each member, and one for the version.
        Ok(Self { events, history, bootstrap_index: 2 * settings.members + 1 })
    }

    pub(crate) fn check(&self, answered: &AnsweredV2Read) -> Result<(), String> {
        let AnsweredV2Read { read, index, body } = answered;
        let first_kept = self.events.first().map_or(1, |(event, _)| event.index);
        let expected = match read.since {
            None => self.get(read, *index),
            Some(since)
                if *index > self.bootstrap_index && since < oldest(*index, self.history) =>
            {
                let oldest = oldest(*index, self.history);
                let cause = format!("the requested history has been cleared [{oldest}/{since}]");
                json!({"errorCode": INDEX_CLEARED, "cause": cause, "index": index})
            }
            // The events were cleared later.
            Some(since) if since.max(self.bootstrap_index + 1) < first_kept => return Ok(()),
            Some(since) => match self.first_event(read, since, *index) {
                // A later event may have come after the client's patience.
                Some(event) if event.index <= *index || !body.is_null() => event_json(event),
                _ => Value::Null,
            },
        };
        if comparable(expected.clone()) == comparable(body.clone()) {
            return Ok(());
        }
        Err(format!("v2 had to respond with {expected}: {answered:?}"))
    }

    /// The first event from `since` on for a wait that began at `index`. As in etcd, only past
    /// events of hidden nodes count.
    fn first_event(&self, read: &V2Read, since: u64, index: u64) -> Option<&V2Event> {
        let concerns = |event: &&V2Event| {
            let key = &*event.node.key;
            let is_shown = |below: &str| event.index <= index || !below.contains("/_");
            key == read.path
                || (is_removal(event) && event.node.dir && below(key, read.path).is_some())
                || (read.is_recursive && below(read.path, key).is_some_and(is_shown))
        };
        let later = self.events.iter().filter(|(it, is_refresh)| it.index >= since && !is_refresh);
        later.map(|(event, _)| event).find(concerns)
    }

    fn get(&self, read: &V2Read, index: u64) -> Value {
        let nodes = self.nodes(index);
        let error = |code, cause| json!({"errorCode": code, "cause": cause, "index": index});
        for above in ancestors(read.path) {
            match nodes.get(above) {
                None => return error(KEY_NOT_FOUND, above),
                Some(node) if !node.dir => return error(NOT_A_DIRECTORY, above),
                Some(_) => {}
            }
        }
        let levels = if read.is_recursive { usize::MAX } else { 1 };
        match nodes.get(read.path) {
            Some(node) => json!({"action": "get", "node": listing(&nodes, node, levels)}),
            None => error(KEY_NOT_FOUND, read.path),
        }
    }

    /// All nodes after the event `index`, by their paths.
    fn nodes(&self, index: u64) -> BTreeMap<&str, EventNode> {
        let directory = |key: &str, index| EventNode {
            key: key.to_owned(),
            dir: true,
            created_index: index,
            modified_index: index,
            ..EventNode::default()
        };
        // The root is shown without a key.
        let mut nodes = BTreeMap::from([("/", directory("", 0))]);
        for (event, _) in self.events.iter().take_while(|(event, _)| event.index <= index) {
            let key = &*event.node.key;
            if is_removal(event) {
                nodes.retain(|path, _| *path != key && below(key, path).is_none());
                continue;
            }
            for above in ancestors(key) {
                nodes.entry(above).or_insert_with(|| directory(above, event.index));
            }
            let mut node = event.node.clone();
            // As in etcd, the update of a directory leaves its `modifiedIndex`.
            if let Some(before) = nodes.get(key).filter(|before| before.dir) {
                node.modified_index = before.modified_index;
            }
            nodes.insert(key, node);
        }
        nodes
    }
}

/// The index of the oldest event that is kept after the event `index`.
fn oldest(index: u64, history: u64) -> u64 {
    (index + 1).saturating_sub(history).max(1)
}

fn is_removal(event: &V2Event) -> bool {
    [EventAction::Delete, EventAction::CompareAndDelete, EventAction::Expire]
        .contains(&event.action)
}

/// The directories above `path`, from the top, without the root.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(at, _)| &path[..at])
}

/// The rest of `path`, from a slash on, if it is below `directory`.
fn below<'a>(directory: &str, path: &'a str) -> Option<&'a str> {
    let rest = path.strip_prefix(directory.trim_end_matches('/'))?;
    (rest.starts_with('/') && rest != "/").then_some(rest)
}

/// A node with `levels` of the nodes below it, without hidden ones.
fn listing(nodes: &BTreeMap<&str, EventNode>, node: &EventNode, levels: usize) -> Value {
    let mut json = node_json(node);
    if levels == 0 {
        return json;
    }
    let is_child = |rest: &str| rest.matches('/').count() == 1 && !rest.starts_with("/_");
    let children = nodes.iter().filter(|(path, _)| below(&node.key, path).is_some_and(is_child));
    let children: Vec<Value> = children.map(|(_, it)| listing(nodes, it, levels - 1)).collect();
    if !children.is_empty() {
        json["nodes"] = children.into();
    }
    json
}

/// A response without an error's message, and without TTLs, which depend on the member's clock.
/// Expirations stay.
fn comparable(json: Value) -> Value {
    match json {
        Value::Array(items) => items.into_iter().map(comparable).collect(),
        Value::Object(mut fields) => {
            fields.retain(|name, _| name != "ttl" && name != "message");
            fields.into_iter().map(|(name, value)| (name, comparable(value))).collect()
        }
        other => other,
    }
}
