//! The latest events, for watchers, each in a record with its index as key.
//!
//! Every change of the index is one event, so there are no gaps; the first index of a cluster has
//! none. The oldest events are removed when their number exceeds the bound in the request, or when
//! all take too many bytes. After the bound has shrunk, each request removes only a few more
//! events, so that none takes long.

use std::borrow::Cow;

use bytes::Bytes;
use prost::Message;
use urd_base::limits;
use urd_engine::{Checked, Engine, EngineReader};

use super::error::{V2Error, V2ErrorCode};
use super::event::{EventAction, EventNode, V2Event};
use super::keys;
use super::meta::V2Meta;
use super::path::{V2Path, is_hidden_below};
use super::value::ValueRef;
use crate::table_scan::TableScan;
use crate::view::View;

/// Most old events that one new event evicts while the v2 history has too many, so that no request
/// takes long. This does not limit evictions while the history has too many bytes.
const EVICTIONS_PER_EVENT_MAX: u64 = 16;

/// The fields of an event that decide which watchers it matches.
#[derive(Clone, PartialEq, Message)]
struct Head {
    #[prost(enumeration = "EventAction", tag = "1")]
    action: i32,
    /// The request only refreshed the node's TTL, so watchers are not notified.
    #[prost(bool, tag = "2")]
    refresh: bool,
    #[prost(string, tag = "3")]
    key: String,
    #[prost(bool, tag = "4")]
    was_dir: bool,
}

/// The nodes of a stored event. They are decoded only if the event is needed.
#[derive(Clone, PartialEq, Message)]
struct Body {
    #[prost(message, optional, tag = "5")]
    node: Option<EventNode>,
    #[prost(message, optional, tag = "6")]
    prev_node: Option<EventNode>,
}

impl Body {
    /// The nodes whose values are apart.
    fn nodes_with(&mut self, uses: ValueUses) -> impl Iterator<Item = (&mut EventNode, ValueRef)> {
        self.node
            .as_mut()
            .zip(uses.value)
            .into_iter()
            .chain(self.prev_node.as_mut().zip(uses.prev_value))
    }
}

/// The record of an event with all its values inline.
pub(super) fn with_values<'a>(reader: &EngineReader, record: &'a [u8]) -> Checked<Cow<'a, [u8]>> {
    let uses = ValueUses::of_event(record);
    if uses == ValueUses::default() {
        return Ok(record.into());
    }
    let decoded = Head::decode(record).ok().zip(Body::decode(record).ok());
    let (head, mut body) = decoded.expect("invariant: an event's record was encoded here");
    for (node, value) in body.nodes_with(uses) {
        node.value = Some(Bytes::copy_from_slice(value.load(reader)?));
    }
    Ok([head.encode_to_vec(), body.encode_to_vec()].concat().into())
}

/// The [long values](super::value) of a stored event, which its nodes then lack.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct ValueUses {
    #[prost(message, optional, tag = "7")]
    pub(super) value: Option<ValueRef>,
    #[prost(message, optional, tag = "8")]
    pub(super) prev_value: Option<ValueRef>,
    /// The node went with its directory, so no later event refers to `value`.
    #[prost(bool, tag = "9")]
    pub(super) is_last_use: bool,
    /// The length of the record [with these values](with_values), or 0 if there are none.
    #[prost(uint64, tag = "10")]
    pub(super) whole_bytes: u64,
}

impl ValueUses {
    pub(super) fn of_event(record: &[u8]) -> Self {
        Self::decode(record).expect("invariant: an event's record was encoded here")
    }

    /// The values that go with this event. A refresh keeps its previous value.
    pub(super) fn owned(self) -> impl Iterator<Item = ValueRef> {
        let replaced = self.prev_value.filter(|prev| Some(*prev) != self.value);
        replaced.into_iter().chain(self.value.filter(|_| self.is_last_use))
    }

    /// What an event counts toward the history's limit: its size with all its values.
    pub(super) fn event_bytes(self, record: &[u8]) -> u64 {
        let bytes = if self.whole_bytes > 0 { self.whole_bytes } else { record.len() as u64 };
        keys::history(0).len() as u64 + bytes
    }
}

/// Appends `event`, which must have the next v2 index, and evicts events beyond `events_max`.
pub(super) fn append_event(
    engine: &mut Engine,
    v2_meta: &mut V2Meta,
    event: &V2Event,
    mut uses: ValueUses,
    refresh: bool,
    events_max: u64,
) -> Checked<()> {
    v2_meta.index = event.index;
    let head = Head {
        action: event.action.into(),
        refresh,
        key: event.node.key.clone(),
        was_dir: event.prev_node.as_ref().is_some_and(|node| node.dir),
    };
    // Store the nodes without their key, which the record has once in `Head`, and without a
    // directory's contents.
    let without_key = |node: &EventNode| EventNode {
        key: String::new(),
        nodes: Vec::new(),
        value: node.value.clone(),
        ..*node
    };
    let mut body = Body {
        node: Some(without_key(&event.node)),
        prev_node: event.prev_node.as_ref().map(without_key),
    };
    if uses != ValueUses::default() {
        uses.whole_bytes = (head.encoded_len() + body.encoded_len()) as u64;
        body.nodes_with(uses).for_each(|(node, _)| node.value = None);
    }
    let mut record =
        Vec::with_capacity(head.encoded_len() + body.encoded_len() + uses.encoded_len());
    head.encode(&mut record).expect("invariant: a Vec grows as needed");
    body.encode(&mut record).expect("invariant: a Vec grows as needed");
    uses.encode(&mut record).expect("invariant: a Vec grows as needed");
    engine.set_known(&keys::history(event.index), None, Some(&record));
    v2_meta.event_bytes = v2_meta.event_bytes.saturating_add(uses.event_bytes(&record));
    evict_old_events(engine, v2_meta, events_max.clamp(1, limits::V2_HISTORY_EVENTS_MAX))
}

fn evict_old_events(engine: &mut Engine, v2_meta: &mut V2Meta, events_max: u64) -> Checked<()> {
    let mut evicted = 0;
    // Evict the oldest events, but never the newest one, even if it alone exceeds the history's
    // size limit.
    while v2_meta.first_event_index < v2_meta.index {
        let has_too_many = v2_meta.index - v2_meta.first_event_index >= events_max
            && evicted < EVICTIONS_PER_EVENT_MAX;
        if !has_too_many && v2_meta.event_bytes <= limits::V2_HISTORY_BYTES_MAX {
            return Ok(());
        }
        evict_oldest_event(engine, v2_meta)?;
        evicted += 1;
    }
    Ok(())
}

pub(super) fn evict_oldest_event(engine: &mut Engine, v2_meta: &mut V2Meta) -> Checked<()> {
    let key = keys::history(v2_meta.first_event_index);
    if let Some(record) = engine.get(&key)? {
        let uses = ValueUses::of_event(record);
        v2_meta.event_bytes = v2_meta.event_bytes.saturating_sub(uses.event_bytes(record));
        engine.remove_known(&key, record.len());
        uses.owned().for_each(|value| value.free(engine));
    }
    v2_meta.first_event_index += 1;
    Ok(())
}

/// Frees the value of a node that goes with its directory, or leaves that to the node's last event,
/// which has the index `modified`.
pub(super) fn release_value(engine: &mut Engine, value: ValueRef, modified: u64) -> Checked<()> {
    let key = keys::history(modified);
    let Some(record) = engine.get(&key)? else {
        value.free(engine);
        return Ok(());
    };
    debug_assert_eq!(ValueUses::of_event(record).value, Some(value));
    // Protobuf merges concatenated messages.
    let mark = ValueUses { is_last_use: true, ..ValueUses::default() }.encode_to_vec();
    engine.insert(&key, &[record, &mark].concat())
}

/// The events that a watcher waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interest {
    pub path: V2Path,
    /// Whether the watcher also gets the events of nodes below its path.
    pub recursive: bool,
    /// Whether hidden nodes (names that begin with `_`) below the watched path match. In etcd they
    /// do only for past events.
    pub hidden: bool,
}

impl Interest {
    /// Whether the watcher gets an event on `key`. `removed_dir` means that the event removed a
    /// directory with its contents.
    pub(crate) fn concerns(&self, key: &str, removed_dir: bool) -> bool {
        let path = self.path.as_str();
        if key == path || (removed_dir && self.path.is_within(key)) {
            return true;
        }
        let is_below = || V2Path::is_text_within(key, path);
        self.recursive && is_below() && (self.hidden || !is_hidden_below(path, key))
    }
}

/// The result of searching the v2 history for the first event that matches a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventSearch {
    Found(Box<V2Event>),
    /// No event up to the newest one matches the watcher.
    NotYet,
    /// The search reached its limit without a match. Continue at this v2 index.
    More(u64),
}

impl View {
    pub fn v2_index(&self) -> u64 {
        self.v2().index
    }

    /// The lowest v2 index from which the event history is complete. At most one more than the
    /// newest v2 index.
    pub fn v2_first_event(&self) -> u64 {
        self.v2().first_event_index
    }

    /// Searches up to `events_max` events from v2 index `since` on for the first that matches
    /// `interest`. Fails with [`V2ErrorCode::EventIndexCleared`] if the history no longer reaches
    /// back to `since`.
    pub fn v2_event_since(
        &self,
        interest: &Interest,
        since: u64,
        events_max: usize,
    ) -> Checked<Result<EventSearch, V2Error>> {
        let mut search = EventSearch::NotYet;
        let next_index = self.v2_for_each_event(since, events_max, |candidate| {
            if candidate.concerns(interest) {
                search = EventSearch::Found(Box::new(candidate.event()));
            }
            search == EventSearch::NotYet
        })?;
        Ok(next_index.map(|next_index| match search {
            EventSearch::NotYet if next_index <= self.v2_index() => EventSearch::More(next_index),
            search => search,
        }))
    }

    /// Calls `visit` for up to `events_max` events from v2 index `since` on, until it returns
    /// false. Returns the index to continue at. Fails with `EventIndexCleared` if the history no
    /// longer reaches back to `since`.
    pub fn v2_for_each_event(
        &self,
        since: u64,
        events_max: usize,
        mut visit: impl FnMut(FoundEvent<'_>) -> bool,
    ) -> Checked<Result<u64, V2Error>> {
        let V2Meta { index: newest_index, first_event_index: oldest_index, .. } = *self.v2();
        if since < oldest_index {
            let cause = format!("the requested history has been cleared [{oldest_index}/{since}]");
            return Ok(Err(V2Error::new(V2ErrorCode::EventIndexCleared, cause, newest_index)));
        }
        let mut records =
            TableScan::new(self.snapshot(), &keys::history(since), keys::parse_history_key)?;
        for visited in 0.. {
            let Some((event_index, record)) = records.try_next()? else { break };
            if visited == events_max {
                return Ok(Ok(event_index));
            }
            let head = Head::decode(record).expect("invariant: an event's record was encoded here");
            let uses = ValueUses::of_event(record);
            let load =
                |value: Option<ValueRef>| value.map(|it| it.load(self.snapshot())).transpose();
            let (value, prev_value) = (load(uses.value)?, load(uses.prev_value)?);
            if !visit(FoundEvent { index: event_index, head, record, value, prev_value }) {
                return Ok(Ok(event_index + 1));
            }
        }
        Ok(Ok(since.max(newest_index + 1)))
    }
}

/// An event in the v2 history, decoded only as far as is needed to match it against watchers.
#[derive(Clone, Debug)]
pub struct FoundEvent<'a> {
    index: u64,
    head: Head,
    record: &'a [u8],
    /// The values that are apart.
    value: Option<&'a [u8]>,
    prev_value: Option<&'a [u8]>,
}

impl FoundEvent<'_> {
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn key(&self) -> &str {
        &self.head.key
    }

    /// Whether the event only refreshed a TTL, so that watchers are not notified.
    pub fn is_refresh(&self) -> bool {
        self.head.refresh
    }

    /// Whether the event removed a directory, and so also concerns watchers of the directory's
    /// contents.
    pub fn has_removed_dir(&self) -> bool {
        let removes = matches!(self.head.action(), EventAction::Delete | EventAction::Expire);
        removes && self.head.was_dir
    }

    pub fn concerns(&self, interest: &Interest) -> bool {
        !self.head.refresh && interest.concerns(&self.head.key, self.has_removed_dir())
    }

    pub fn event(&self) -> V2Event {
        let mut event = decode_event(self.index, self.record)
            .expect("invariant: an event's record was encoded here");
        let nodes = [Some(&mut event.node), event.prev_node.as_mut()];
        for (node, value) in nodes.into_iter().zip([self.value, self.prev_value]) {
            if let Some((node, value)) = node.zip(value) {
                node.value = Some(Bytes::copy_from_slice(value));
            }
        }
        event
    }
}

/// The event without its values that are apart.
pub(super) fn decode_event(index: u64, record: &[u8]) -> Option<V2Event> {
    // One record has the fields of three protobuf messages. The nodes are stored without their key,
    // which is in `head`.
    let head = Head::decode(record).ok()?;
    let body = Body::decode(record).ok()?;
    ValueUses::decode(record).ok()?;
    let action = EventAction::try_from(head.action).ok()?;
    let with_key = |node| EventNode { key: head.key.clone(), ..node };
    let node = with_key(body.node?);
    let prev_node = body.prev_node.map(with_key);
    Some(V2Event { action, node, prev_node, index })
}
