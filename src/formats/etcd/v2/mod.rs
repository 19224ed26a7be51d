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
//! Clients' nodes are below `/1`, v2's users and roles below `/2`. Below `/0` etcd keeps its
//! members and the cluster version. Their changes increment the index, too. The events are in a
//! ring buffer, and `Front` is the index of the oldest one.
//!
//! - [`nodes`]: its nodes. [`events`]: events. [`mod@write`]: writes a store.
//! - [`request`]: v2 requests in the log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use urd_base::limits::NUMBER_MAX;
use urd_store::v2::{Counts, V2Event};

pub(crate) mod events;
mod fields;
pub(crate) mod nodes;
pub mod request;
pub mod write;

pub use self::fields::{CLUSTER, IsRefresh, MalformedV2, NodeSpace};

/// The v2 store in a `.snap` file.
pub struct V2Contents<'a> {
    pub index: u64,
    /// The newest v2 events, one for each v2 index up to `index`. `None` for a change of members or
    /// of the cluster version.
    pub events: Vec<Option<(V2Event, IsRefresh)>>,
    pub counts: Counts,
    pub root: nodes::StoredNode<'a>,
}

/// The JSON of etcd's v2 store.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Parts<'a> {
    #[serde(borrow)]
    root: nodes::StoredNode<'a>,
    watcher_hub: Option<events::Hub>,
    current_index: u64,
    /// Counts of requests, by kind. Those of reads are not imported, since each member counts its
    /// own.
    #[serde(default)]
    stats: BTreeMap<String, u64>,
    #[serde(skip_deserializing)]
    current_version: u8,
}

impl<'a> V2Contents<'a> {
    pub fn read(json: &'a [u8]) -> Result<Self, MalformedV2> {
        let Parts { root, watcher_hub, current_index: index, stats, .. } =
            serde_json::from_slice(json).map_err(MalformedV2::new)?;
        if index > NUMBER_MAX {
            return Err(MalformedV2::new(format!("CurrentIndex {index} is out of range")));
        }
        let events = watcher_hub.map(|hub| hub.into_events(index)).unwrap_or_default();
        let mut counts = Counts::default();
        for (name, count) in counts.by_name() {
            *count = stats.get(name).copied().unwrap_or_default();
        }
        Ok(Self { index, events, counts, root })
    }
}

#[cfg(test)]
mod tests;
