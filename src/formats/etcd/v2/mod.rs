//! The store of etcd's v2 keys, as JSON in [`.snap`](super::snap) files.
//!
//! ```text
//! {"Root": NODE, "WatcherHub": {"EventHistory": {"Queue": {"Events": [..], "Size": n, "Front": n, "Back": n, "Capacity": n},
//!  "StartIndex": n, "LastIndex": n}}, "CurrentIndex": n, "Stats": {..}, "CurrentVersion": 2}
//!
//! NODE: {"Path": "/1/a", "CreatedIndex": n, "ModifiedIndex": n, "ExpireTime": time, "Value": "..",
//!        "Children": null or {name: NODE}}
//! ```
//!
//! Clients' nodes are below `/1`, v2's users and roles below `/2`. Below `/0` etcd keeps its members and the cluster version.
//! Their changes increment the index, too. The events are in a ring buffer, and `Front` is the index of the oldest one.
//!
//! - [`nodes`]: its nodes. [`events`]: events. [`mod@write`]: writes a store.
//! - [`request`]: v2 requests in the log.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use urd_base::rfc3339::Time;
use urd_store::v2::{Counts, Ends, Event, Node, Path};

pub(crate) mod events;
pub(crate) mod nodes;
pub mod request;
pub mod write;

/// The directory with members and the cluster version.
pub const CLUSTER: &str = "/0";
/// The directory with clients' nodes.
const CLIENTS: &str = "/1";
/// The directory with users and roles.
const AUTH: &str = "/2";

/// `ExpireTime` of a node that never expires: Go's zero time.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// An invalid store.
#[derive(Debug, thiserror::Error)]
#[error("v2's keys are not readable: {0}")]
pub struct Malformed(String);

impl Malformed {
    pub(super) fn new(what: impl fmt::Display) -> Self {
        Self(what.to_string())
    }
}

/// A store in a `.snap` file.
pub struct Contents<'a> {
    pub index: u64,
    /// The newest events, without a gap up to `index`. `None` is a change of etcd's own nodes.
    pub events: Vec<Option<(Event, IsRefresh)>>,
    pub counts: Counts,
    pub root: nodes::Stored<'a>,
}

/// Whether an event only extended a node's life.
pub type IsRefresh = bool;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Parts<'a> {
    #[serde(borrow)]
    root: nodes::Stored<'a>,
    watcher_hub: Option<events::Hub>,
    current_index: u64,
    /// Counts of requests. Each member counts its reads itself.
    #[serde(default)]
    stats: BTreeMap<String, u64>,
}

impl<'a> Contents<'a> {
    pub fn read(json: &'a [u8]) -> Result<Self, Malformed> {
        let Parts { root, watcher_hub, current_index: index, stats } =
            serde_json::from_slice(json).map_err(Malformed::new)?;
        let events = watcher_hub.map(|hub| hub.events(index)).unwrap_or_default();
        let count = |name: &str| stats.get(name).copied().unwrap_or_default();
        let ends = |name| Ends {
            success: count(&format!("{name}Success")),
            fail: count(&format!("{name}Fail")),
        };
        let counts = Counts {
            sets: ends("sets"),
            creates: ends("create"),
            updates: ends("update"),
            swaps: ends("compareAndSwap"),
            deletes: ends("delete"),
            compared_deletes: ends("compareAndDelete"),
            expired: count("expireCount"),
        };
        Ok(Self { index, events, counts, root })
    }
}

/// The kind of a node in etcd's store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Space {
    /// A client's node or one of auth, with its path in Urd's store.
    Store(Path),
    /// One of etcd's own nodes, with its path below [`CLUSTER`].
    Cluster(String),
}

impl Space {
    /// `None` outside of the three directories.
    pub fn of(path: &str) -> Option<Self> {
        let below = |directory: &str| {
            let rest = path.strip_prefix(directory)?;
            (rest.is_empty() || rest.starts_with('/')).then_some(rest)
        };
        below(CLIENTS)
            .map(|path| Self::Store(Path::new(path)))
            .or_else(|| below(AUTH).map(|path| Self::Store(Path::auth(path))))
            .or_else(|| below(CLUSTER).map(|path| Self::Cluster(path.to_owned())))
    }
}

/// The path that a node of Urd's store has in etcd's.
fn etcd_path(path: &str) -> String {
    // Paths of auth's nodes have the number of their directory before their first slash.
    if path.starts_with('/') { format!("{CLIENTS}{path}") } else { format!("/{path}") }
}

/// Parses a time in JSON.
fn expiration(text: &str) -> Result<Option<i64>, Malformed> {
    if text == NEVER {
        return Ok(None);
    }
    let time = Time::parse(text).ok_or_else(|| Malformed::new(format!("{text:?} is no time")))?;
    Ok(Some(time.0))
}

/// A node without its contents.
fn node(key: String, value: Option<String>, expiration: Option<i64>, indexes: [u64; 2]) -> Node {
    let [created_index, modified_index] = indexes;
    Node {
        key,
        dir: value.is_none(),
        value: value.map(Into::into),
        expiration,
        modified_index,
        created_index,
        ..Node::default()
    }
}

#[cfg(test)]
mod tests;
