//! The newest events of etcd's v2 store, for watchers that continue at an index.

use serde::{Deserialize, Serialize};
use urd_base::rfc3339::Rfc3339Time;
use urd_store::v2::{EventAction, EventNode, V2Event};

use super::fields::{CLUSTER, IsRefresh, NodeSpace, etcd_path, parse_expiration};

/// The field `WatcherHub` of etcd's v2 store. Its fields that follow from the others are written,
/// but not read.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Hub {
    event_history: History,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct History {
    queue: Queue,
    #[serde(skip_deserializing)]
    start_index: u64,
    #[serde(skip_deserializing)]
    last_index: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Queue {
    events: Vec<Option<StoredEvent>>,
    size: usize,
    front: usize,
    #[serde(skip_deserializing)]
    back: usize,
    #[serde(skip_deserializing)]
    capacity: usize,
}

/// A v2 event, as in the JSON of a `.snap` file.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoredEvent {
    action: String,
    node: StoredEventNode,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    prev_node: Option<StoredEventNode>,
    #[serde(default)]
    refresh: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct StoredEventNode {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    dir: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<String>,
    ttl: i64,
    modified_index: u64,
    created_index: u64,
}

impl Hub {
    /// etcd's ring buffer of `capacity` events, with `events` from its front on. The newest one has
    /// the v2 index `last_index`.
    pub(super) fn new(events: Vec<StoredEvent>, last_index: u64, capacity: usize) -> Self {
        let size = events.len();
        let slots = events.into_iter().map(Some).chain(std::iter::repeat_with(|| None));
        let queue = Queue {
            events: slots.take(capacity).collect(),
            size,
            front: 0,
            back: size % capacity,
            capacity,
        };
        let start_index = last_index + 1 - size as u64;
        Self { event_history: History { queue, start_index, last_index } }
    }

    /// The v2 events in etcd's ring buffer, oldest first; `None` for one that clients do not see.
    /// Empty unless they reach `last_index` without a gap.
    pub(super) fn into_events(self, last_index: u64) -> Vec<Option<(V2Event, IsRefresh)>> {
        let Queue { mut events, size, front, .. } = self.event_history.queue;
        if front >= events.len() || size > events.len() {
            return Vec::new();
        }
        events.rotate_left(front);
        events.truncate(size);
        let first_index = (last_index + 1).saturating_sub(size as u64);
        let events = events.into_iter().zip(first_index..).map(|(event, index)| {
            let event = event.filter(|event| event.node.modified_index == index)?;
            Some(event.into_event())
        });
        // Drop all events if one is missing or out of order. Watchers then get the error that the
        // events are gone.
        events.collect::<Option<_>>().unwrap_or_default()
    }
}

impl StoredEvent {
    pub(super) fn new(event: &V2Event, refresh: IsRefresh) -> Self {
        Self {
            action: event.action.name().to_owned(),
            node: StoredEventNode::new(&event.node),
            prev_node: event.prev_node.as_ref().map(StoredEventNode::new),
            refresh,
        }
    }

    /// `None` for an unknown action, or for one of etcd's internal nodes.
    fn into_event(self) -> Option<(V2Event, IsRefresh)> {
        let Self { action, node, prev_node, refresh } = self;
        let actions = [
            EventAction::Set,
            EventAction::Create,
            EventAction::Update,
            EventAction::CompareAndSwap,
            EventAction::Delete,
            EventAction::CompareAndDelete,
            EventAction::Expire,
        ];
        let action = actions.into_iter().find(|known| known.name() == action)?;
        let index = node.modified_index;
        let node = node.into_node()?;
        let prev_node = prev_node.and_then(StoredEventNode::into_node);
        Some((V2Event { action, node, prev_node, index }, refresh))
    }
}

impl StoredEventNode {
    /// A hidden event has the key `/` in Urd, and gets etcd's internal directory `/0`.
    fn new(node: &EventNode) -> Self {
        let value = node.value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned());
        Self {
            key: if node.key == "/" { CLUSTER.to_owned() } else { etcd_path(&node.key) },
            value,
            dir: node.dir,
            expiration: node.expiration.map(|time| Rfc3339Time(time).to_string()),
            ttl: node.ttl,
            modified_index: node.modified_index,
            created_index: node.created_index,
        }
    }

    /// `None` unless the node is a client's key, a user or a role.
    fn into_node(self) -> Option<EventNode> {
        let NodeSpace::Store(path) = NodeSpace::of(&self.key)? else { return None };
        Some(EventNode {
            key: path.as_str().to_owned(),
            value: self.value.map(Into::into),
            // The lack of a value does not mean a directory, since a deleted key has none.
            dir: self.dir,
            expiration: self.expiration.and_then(|text| parse_expiration(&text).ok()?),
            ttl: self.ttl,
            nodes: Vec::new(),
            modified_index: self.modified_index,
            created_index: self.created_index,
        })
    }
}
