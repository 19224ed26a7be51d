//! Writes a v2 store for etcd.

use std::io::Write as _;

use urd_base::limits::V2_HISTORY_EVENTS_DEFAULT as CAPACITY;
use urd_base::rfc3339::Rfc3339Time;
use urd_store::v2::{Counts, Ends, Node};
use urd_store::{Checked, View};

use super::events::{Hub, Stored};
use super::fields::{AUTH, CLIENTS, CLUSTER, NEVER, etcd_path};

/// Encodes `view` as the JSON of etcd's v2 store. `cluster` has the v2 nodes for members and cluster version, with full paths
/// below [`CLUSTER`], parents first. Clients' keys, users and roles are included only if `has_keys`. Invalid UTF-8 in values is
/// replaced, as in etcd's own files.
pub fn store(view: &View, cluster: &[Node], has_keys: bool) -> Checked<Vec<u8>> {
    let mut nodes = Nodes { json: br#"{"Root":"#.to_vec(), open: Vec::new() };
    let directory = |key: &str| Node { key: key.to_owned(), dir: true, ..Node::default() };
    nodes.one(&directory("/"));
    nodes.add(&directory(CLUSTER));
    for node in cluster {
        nodes.add(node);
    }
    nodes.add(&directory(CLIENTS));
    let mut has_users = false;
    view.v2_for_each_node(|node| {
        if !has_keys {
            return;
        }
        let node = Node { key: etcd_path(&node.key), ..node };
        if !has_users && !node.key.starts_with("/1/") {
            has_users = true;
            nodes.add(&directory(AUTH));
        }
        nodes.add(&node);
    })?;
    let mut json = nodes.finish();
    let hub = serde_json::to_string(&events(view)?).expect("invariant: numbers and texts");
    let index = view.v2_index();
    let stats = stats(&view.v2_statistics());
    write(
        &mut json,
        format_args!(
            r#","WatcherHub":{hub},"CurrentIndex":{index},"Stats":{stats},"CurrentVersion":2}}"#
        ),
    );
    Ok(json)
}

fn write(json: &mut Vec<u8>, arguments: std::fmt::Arguments<'_>) {
    json.write_fmt(arguments).expect("invariant: a Vec grows as needed");
}

fn string(json: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(json, text).expect("invariant: a Vec grows as needed");
}

/// Writes v2 nodes, which arrive in depth-first order, as nested JSON.
struct Nodes {
    json: Vec<u8>,
    /// Paths of the v2 directories that still have an unclosed JSON object, from the root down.
    open: Vec<String>,
}

impl Nodes {
    /// Appends a v2 node to the JSON object of its parent directory, after closing the objects of deeper directories.
    fn add(&mut self, node: &Node) {
        let (directory, name) = node.key.rsplit_once('/').unwrap_or_default();
        while self.open.pop_if(|open| open.trim_end_matches('/') != directory).is_some() {
            self.json.extend_from_slice(b"}}");
        }
        if self.json.last() != Some(&b'{') {
            self.json.push(b',');
        }
        string(&mut self.json, name);
        self.json.push(b':');
        self.one(node);
    }

    fn one(&mut self, node: &Node) {
        let json = &mut self.json;
        json.extend_from_slice(br#"{"Path":"#);
        string(json, &node.key);
        let created = node.created_index;
        let modified = node.modified_index;
        let expires =
            node.expiration.map_or(NEVER.to_owned(), |time| Rfc3339Time(time).to_string());
        write(
            json,
            format_args!(
                r#","CreatedIndex":{created},"ModifiedIndex":{modified},"ExpireTime":"{expires}","Value":"#
            ),
        );
        string(json, &String::from_utf8_lossy(node.value.as_deref().unwrap_or_default()));
        if node.dir {
            json.extend_from_slice(br#","Children":{"#);
            self.open.push(node.key.clone());
        } else {
            json.extend_from_slice(br#","Children":null}"#);
        }
    }

    fn finish(mut self) -> Vec<u8> {
        self.json.extend(b"}}".repeat(self.open.len()));
        self.json
    }
}

/// The newest v2 events, as etcd's fixed-size event history. An empty history starts at the next v2 index, so
/// etcd answers a watch from an earlier index with the error that its events are cleared.
fn events(view: &View) -> Checked<Hub> {
    let index = view.v2_index();
    let from = (index + 1).saturating_sub(CAPACITY).max(view.v2_first_event());
    let mut first = index + 1;
    let mut events = Vec::new();
    let shown = view.v2_for_each_event(from, usize::MAX, |seen| {
        first = first.min(seen.index());
        events.push(Some(Stored::new(&seen.event(), seen.is_refresh())));
        true
    })?;
    assert!(shown.is_ok(), "invariant: the events from the first one on are kept");
    Ok(Hub::new(events, first..=index, CAPACITY as usize))
}

fn stats(counts: &Counts) -> serde_json::Value {
    let Counts { sets, creates, updates, swaps, deletes, compared_deletes, expired } = counts;
    let mut stats = serde_json::Map::new();
    for (name, Ends { success, fail }) in [
        ("sets", sets),
        ("create", creates),
        ("update", updates),
        ("compareAndSwap", swaps),
        ("delete", deletes),
        ("compareAndDelete", compared_deletes),
    ] {
        stats.insert(format!("{name}Success"), (*success).into());
        stats.insert(format!("{name}Fail"), (*fail).into());
    }
    stats.insert("expireCount".to_owned(), (*expired).into());
    stats.into()
}
