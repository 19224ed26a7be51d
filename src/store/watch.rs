//! The changes since a revision, for watchers. They are read from a view.
//!
//! The `rev` table has the changes in their order, so a slow watcher can continue where it stopped, unless that was compacted.
//! One revision may have any number of changes, so a reader can also stop within one ([`walk_changes`]).

use std::ops::{ControlFlow, Range};

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};
use urd_proto::mvccpb::event::EventType;
use urd_proto::mvccpb::{Event, KeyValue};

use super::encoding::{KeyValueFields, Shape, encode_tombstone, key_value};
use super::keys::{self, ChangeId, ChangeKind};
use super::view::View;
use super::walk::{Live, find};
use crate::ids::Revision;
use crate::tree::{Cursor, Read, Snapshot};

/// Cost of one change in the budget, besides the bytes that it yields.
pub const CHANGE_COST_BYTES: usize = 256;

/// Tags of `WatchResponse.events`, of the fields of `Event`, and of `KeyValue.mod_revision`.
const EVENTS_TAG: u8 = 11 << 3 | 2;
const TYPE_TAG: u8 = 1 << 3;
const KV_TAG: u8 = 2 << 3 | 2;
const PREV_KV_TAG: u8 = 3 << 3 | 2;
const MOD_REVISION_TAG: u8 = 3 << 3;

/// The place of a change in the order of all changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position(ChangeId);

impl Position {
    pub fn first_of(revision: Revision) -> Self {
        // A client may request a revision before the first.
        Self(ChangeId::first_of(revision.max(Revision(0))))
    }

    pub fn revision(self) -> Revision {
        self.0.main
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    pub key: &'a [u8],
    id: ChangeId,
    kind: ChangeKind,
}

impl Change<'_> {
    pub fn is_delete(&self) -> bool {
        self.kind == ChangeKind::Tombstone
    }

    pub fn revision(&self) -> Revision {
        self.id.main
    }

    pub fn position(&self) -> Position {
        Position(self.id)
    }
}

/// Calls `show` for the changes of these revisions, until `budget_bytes` are spent. It does not stop within a revision. Each
/// change costs the bytes that `show` returns, and a fixed amount. Returns the next revision: the end, or the one after the
/// view's newest, if all were shown.
pub fn for_each_change(
    view: &View,
    revisions: Range<Revision>,
    mut budget_bytes: usize,
    mut show: impl FnMut(Change<'_>) -> usize,
) -> Revision {
    let mut last = revisions.start;
    let stop = walk_changes(view, Position::first_of(revisions.start), revisions.end, |change| {
        if budget_bytes == 0 && change.revision() != last {
            return ControlFlow::Break(());
        }
        last = change.revision();
        budget_bytes = budget_bytes.saturating_sub(show(change).saturating_add(CHANGE_COST_BYTES));
        ControlFlow::Continue(())
    });
    stop.map_or(view.revision().next().min(revisions.end), Position::revision)
}

/// Calls `show` for the changes from `from` on and before revision `end`. Returns the change at which `show` breaks.
pub fn walk_changes(
    view: &View,
    from: Position,
    end: Revision,
    mut show: impl FnMut(Change<'_>) -> ControlFlow<()>,
) -> Option<Position> {
    let mut cursor = view.snapshot().cursor_at(&keys::rev(from.0));
    while cursor.valid()
        && let Some(id) = keys::rev_key(cursor.key())
        && id.main < end
    {
        let (kind, key) = keys::rev_value(cursor.value());
        if show(Change { key, id, kind }).is_break() {
            return Some(Position(id));
        }
        cursor.next();
    }
    None
}

/// An event as a field of a `WatchResponse`. Its size is known before its values are copied or decompressed.
pub struct EventField<'a> {
    change: Change<'a>,
    /// `None` for a deletion.
    kv: Option<KeyValueFields<'a>>,
    prev_kv: Option<KeyValueFields<'a>>,
}

impl EventField<'_> {
    /// Calls `show` with the same event that [`event`] returns.
    pub fn with<T>(
        view: &View,
        change: Change<'_>,
        prev_kv: bool,
        show: impl FnOnce(&EventField<'_>) -> T,
    ) -> T {
        let mut buffer = Vec::new();
        let cursor = (!change.is_delete()).then(|| put_cursor(view, change, &mut buffer));
        let put = cursor.as_ref().and_then(|cursor| Live::read(cursor.key(), cursor.value()));
        let mut show = Some(show);
        let mut show_with = |previous: Option<&Live<'_>>| {
            let kv = put.as_ref().map(|live| KeyValueFields::of(live, Shape::Whole));
            let prev_kv = previous.map(|live| KeyValueFields::of(live, Shape::Whole));
            show.take().map(|show| show(&EventField { change, kv, prev_kv }))
        };
        let shown = previous_revision(view, change, prev_kv).and_then(|revision| {
            find(view.snapshot(), &mut buffer, change.key, revision, |live| show_with(Some(&live)))
        });
        shown.unwrap_or_else(|| show_with(None)).expect("invariant: it is called once")
    }

    /// Bytes of the field, with its tag and length.
    pub fn bytes(&self) -> usize {
        field_bytes(self.event_bytes())
    }

    pub fn encode(&self, out: &mut BytesMut) {
        let head = |tag: u8, bytes: usize, out: &mut BytesMut| {
            out.put_u8(tag);
            encode_varint(bytes as u64, out);
        };
        out.reserve(self.bytes());
        head(EVENTS_TAG, self.event_bytes(), out);
        if let Some(kv) = &self.kv {
            head(KV_TAG, kv.encoded_len(), out);
            kv.encode(out);
        } else {
            out.put_slice(&[TYPE_TAG, EventType::Delete as u8]);
            head(KV_TAG, self.tombstone_bytes(), out);
            encode_tombstone(self.change.key, out);
            out.put_u8(MOD_REVISION_TAG);
            encode_varint(self.change.revision().0.cast_unsigned(), out);
        }
        if let Some(prev_kv) = &self.prev_kv {
            head(PREV_KV_TAG, prev_kv.encoded_len(), out);
            prev_kv.encode(out);
        }
    }

    fn event_bytes(&self) -> usize {
        let kv = match &self.kv {
            Some(kv) => field_bytes(kv.encoded_len()),
            None => 2 + field_bytes(self.tombstone_bytes()),
        };
        kv + self.prev_kv.as_ref().map_or(0, |prev_kv| field_bytes(prev_kv.encoded_len()))
    }

    fn tombstone_bytes(&self) -> usize {
        let key = if self.change.key.is_empty() { 0 } else { field_bytes(self.change.key.len()) };
        key + 1 + encoded_len_varint(self.change.revision().0.cast_unsigned())
    }
}

/// The size of a field with a tag of one byte and this much content.
fn field_bytes(content: usize) -> usize {
    1 + encoded_len_varint(content as u64) + content
}

/// The revision at which to read the previous value, if that is wanted and not compacted.
fn previous_revision(view: &View, change: Change<'_>, prev_kv: bool) -> Option<Revision> {
    Some(Revision(change.id.main.0 - 1)).filter(|previous| prev_kv && *previous >= view.compacted())
}

/// The event that watchers get for a change.
pub fn event(view: &View, change: Change<'_>, prev_kv: bool) -> Event {
    let mut buffer = Vec::new();
    let prev_kv = previous_revision(view, change, prev_kv).and_then(|previous| {
        let show = |live: Live<'_>| key_value(&live, Shape::Whole);
        find(view.snapshot(), &mut buffer, change.key, previous, show)
    });
    let (kind, kv) = match change.kind {
        ChangeKind::Put => (EventType::Put, put(view, change, &mut buffer)),
        ChangeKind::Tombstone => (EventType::Delete, KeyValue::default()),
    };
    let key = Bytes::copy_from_slice(change.key);
    let kv = KeyValue { key, mod_revision: change.id.main.0, ..kv };
    Event { r#type: kind.into(), kv: Some(kv), prev_kv }
}

/// The key-value that a put wrote.
fn put(view: &View, change: Change<'_>, buffer: &mut Vec<u8>) -> KeyValue {
    let cursor = put_cursor(view, change, buffer);
    let live = Live::read(cursor.key(), cursor.value());
    live.map(|live| key_value(&live, Shape::Whole)).unwrap_or_default()
}

/// A cursor at the record that a put wrote.
fn put_cursor<'a>(
    view: &'a View,
    change: Change<'_>,
    buffer: &mut Vec<u8>,
) -> <Snapshot as Read>::Cursor<'a> {
    keys::kv_prefix(buffer, change.key);
    keys::kv_push_change(buffer, change.id);
    let cursor = view.snapshot().cursor_at(buffer);
    assert!(cursor.valid() && cursor.key() == buffer, "invariant: a change is in both tables");
    cursor
}
