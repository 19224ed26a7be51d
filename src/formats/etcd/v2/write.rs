//! Writes a v2 store for etcd.

use std::collections::BTreeMap;

use urd_base::limits::V2_HISTORY_EVENTS_DEFAULT as CAPACITY;
use urd_store::v2::EventNode;
use urd_store::{Checked, View};

use super::events::{Hub, StoredEvent};
use super::fields::{CLIENTS, CLUSTER, etcd_path};
use super::{Parts, nodes};

/// Encodes `view` as the JSON of etcd's v2 store. `cluster` has the v2 nodes for members and
/// cluster version, with full paths below [`CLUSTER`], parents first. Clients' keys, users and
/// roles, and their events, are included only if `has_keys`. Invalid UTF-8 in values is replaced,
/// as in etcd's own files. All nodes are in memory meanwhile, as they will be in etcd.
pub fn store(view: &View, cluster: &[EventNode], has_keys: bool) -> Checked<Vec<u8>> {
    let mut root = nodes::StoredNode::directory("/");
    for key in [CLUSTER, CLIENTS] {
        root.insert(&EventNode { key: key.to_owned(), dir: true, ..EventNode::default() });
    }
    for node in cluster {
        root.insert(node);
    }
    if has_keys {
        view.v2_for_each_node(|node| {
            root.insert(&EventNode { key: etcd_path(&node.key), ..node })
        })?;
    }
    let history = if has_keys {
        event_history(view)?
    } else {
        Hub::new(Vec::new(), view.v2_index(), CAPACITY as usize)
    };
    let mut stats = BTreeMap::new();
    for (name, count) in view.v2_statistics().by_name() {
        stats.insert(name.to_owned(), *count);
    }
    let parts = Parts {
        root,
        watcher_hub: Some(history),
        current_index: view.v2_index(),
        stats,
        current_version: 2,
    };
    Ok(serde_json::to_vec(&parts).expect("invariant: numbers and texts"))
}

/// The newest v2 events, as etcd's fixed-size event history. An empty history starts at the next v2
/// index, so etcd answers a watch from an earlier index with the error that its events are cleared.
fn event_history(view: &View) -> Checked<Hub> {
    let index = view.v2_index();
    let first_index = (index + 1).saturating_sub(CAPACITY).max(view.v2_first_event());
    let mut events = Vec::new();
    let outcome = view.v2_for_each_event(first_index, usize::MAX, |stored| {
        events.push(StoredEvent::new(&stored.event(), stored.is_refresh()));
        true
    })?;
    assert!(outcome.is_ok(), "invariant: the events from the first one on are kept");
    Ok(Hub::new(events, index, CAPACITY as usize))
}
