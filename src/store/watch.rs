//! The changes since a revision, for watchers. They are read from a view.
//!
//! The history has the changes in their order, so a slow watcher can continue where it stopped, unless that was compacted.
//! One revision may have any number of changes, so a reader can also stop within one ([`walk_changes`]).

use std::ops::{ControlFlow, Range};

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::encoded_len_varint;
use urd_base::ids::Revision;
use urd_engine::Checked;
use urd_proto::mvccpb::event::EventType;
use urd_proto::mvccpb::{Event, KeyValue};

use super::change_id::ChangeId;
use super::encoding::{
    KeyValueFields, KeyValueShape, MOD_REVISION_TAG, encode_key, encode_tagged, field_bytes,
    key_value,
};
use super::record::Loaded;
use super::view::View;
use super::walk::find;

/// Reading the history for watchers has a budget in bytes. Each change costs this much of it, plus the size of its event.
pub const CHANGE_COST_BYTES: usize = 256;

/// Tags of `WatchResponse.events`, and of the fields of `Event`.
const EVENTS_TAG: u8 = 11 << 3 | 2;
const TYPE_TAG: u8 = 1 << 3;
const KV_TAG: u8 = 2 << 3 | 2;
const PREV_KV_TAG: u8 = 3 << 3 | 2;

/// The place of a change in the order of all changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchPosition(ChangeId);

impl WatchPosition {
    pub fn first_of(revision: Revision) -> Self {
        // Clamp to 0, because a client may request a negative revision.
        Self(ChangeId::first_of(revision.max(Revision(0))))
    }

    pub fn revision(self) -> Revision {
        self.0.main
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WatchedChange<'a> {
    pub key: &'a [u8],
    id: ChangeId,
    stored: urd_engine::HistoryChange<'a>,
}

impl WatchedChange<'_> {
    pub fn is_delete(&self) -> bool {
        !self.stored.is_live
    }

    pub fn revision(&self) -> Revision {
        self.id.main
    }

    pub fn position(&self) -> WatchPosition {
        WatchPosition(self.id)
    }
}

/// Calls `show` for each change in `revisions`, until `budget_bytes` are spent, but does not stop within a revision. A change
/// costs the bytes that `show` returns, plus a fixed amount. Returns the revision at which the next call must continue.
pub fn for_each_change(
    view: &View,
    revisions: Range<Revision>,
    mut budget_bytes: usize,
    mut show: impl FnMut(WatchedChange<'_>) -> Checked<usize>,
) -> Checked<Revision> {
    let mut last = revisions.start;
    let stop =
        walk_changes(view, WatchPosition::first_of(revisions.start), revisions.end, |change| {
            if budget_bytes == 0 && change.revision() != last {
                return Ok(ControlFlow::Break(()));
            }
            last = change.revision();
            budget_bytes =
                budget_bytes.saturating_sub(show(change)?.saturating_add(CHANGE_COST_BYTES));
            Ok(ControlFlow::Continue(()))
        })?;
    Ok(stop.map_or(view.revision().next().min(revisions.end), WatchPosition::revision))
}

/// Calls `show` for each change from `from` on and before revision `end`. Returns where `show` breaks, `None` if it never does.
pub fn walk_changes(
    view: &View,
    from: WatchPosition,
    end: Revision,
    mut show: impl FnMut(WatchedChange<'_>) -> Checked<ControlFlow<()>>,
) -> Checked<Option<WatchPosition>> {
    let mut changes = view.snapshot().changes(from.0.into())?;
    while changes.peek()?.is_some_and(|next| ChangeId::from(next).main < end) {
        let stored = changes.try_next()?.expect("invariant: it was peeked");
        let id = stored.id.into();
        if show(WatchedChange { key: stored.key, id, stored })?.is_break() {
            return Ok(Some(WatchPosition(id)));
        }
    }
    Ok(None)
}

/// An event as a field of a `WatchResponse`. Its size is known before its values are copied or decompressed.
pub struct EventField<'a> {
    change: WatchedChange<'a>,
    /// The key-value that a put wrote. `None` for a deletion.
    kv: Option<KeyValueFields<'a>>,
    prev_kv: Option<KeyValueFields<'a>>,
}

impl EventField<'_> {
    /// Calls `show` with the watch event for `change`. The event borrows its values from the store instead of copying them.
    pub fn with<T>(
        view: &View,
        change: WatchedChange<'_>,
        prev_kv: bool,
        show: impl FnOnce(&EventField<'_>) -> T,
    ) -> Checked<T> {
        let put = Loaded::of_change(&change.stored);
        let previous = previous(view, change, prev_kv)?;
        let fields = |live| KeyValueFields::of(live, KeyValueShape::Whole);
        Ok(show(&EventField {
            change,
            kv: put.as_ref().map(fields),
            prev_kv: previous.as_ref().map(fields),
        }))
    }

    /// Encoded size of the event in `WatchResponse.events`, with its protobuf tag and length.
    pub fn bytes(&self) -> usize {
        field_bytes(self.event_bytes())
    }

    pub fn encode(&self, out: &mut BytesMut) {
        out.reserve(self.bytes());
        encode_tagged(EVENTS_TAG, self.event_bytes() as u64, out);
        if let Some(kv) = &self.kv {
            encode_tagged(KV_TAG, kv.encoded_len() as u64, out);
            kv.encode(out);
        } else {
            out.put_slice(&[TYPE_TAG, EventType::Delete as u8]);
            encode_tagged(KV_TAG, self.tombstone_bytes() as u64, out);
            encode_key(self.change.key, out);
            encode_tagged(MOD_REVISION_TAG, self.change.revision().0.cast_unsigned(), out);
        }
        if let Some(prev_kv) = &self.prev_kv {
            encode_tagged(PREV_KV_TAG, prev_kv.encoded_len() as u64, out);
            prev_kv.encode(out);
        }
    }

    fn event_bytes(&self) -> usize {
        let kv = match &self.kv {
            Some(kv) => field_bytes(kv.encoded_len()),
            // A deletion also has the field `type`: one byte for the tag, and one for the value.
            None => 2 + field_bytes(self.tombstone_bytes()),
        };
        kv + self.prev_kv.as_ref().map_or(0, |prev_kv| field_bytes(prev_kv.encoded_len()))
    }

    fn tombstone_bytes(&self) -> usize {
        let key = if self.change.key.is_empty() { 0 } else { field_bytes(self.change.key.len()) };
        key + 1 + encoded_len_varint(self.change.revision().0.cast_unsigned())
    }
}

/// The `prev_kv` of a change's event. `None` if it is not requested, the key did not exist, or the revision before is compacted.
fn previous<'a>(
    view: &'a View,
    change: WatchedChange<'_>,
    prev_kv: bool,
) -> Checked<Option<Loaded<'a>>> {
    let revision = Revision(change.id.main.0 - 1);
    let is_readable = prev_kv && revision >= view.compacted() && change.stored.previous.is_some();
    if !is_readable {
        return Ok(None);
    }
    let live = find(view.snapshot(), change.key, ChangeId::last_of(revision))?;
    live.map(|live| live.load()).transpose()
}

/// The event that watchers get for a change.
pub fn event(view: &View, change: WatchedChange<'_>, prev_kv: bool) -> Checked<Event> {
    let copy = |live: Loaded<'_>| key_value(&live, KeyValueShape::Whole);
    let kind = if change.is_delete() { EventType::Delete } else { EventType::Put };
    let kv = Loaded::of_change(&change.stored).map_or_else(
        || KeyValue {
            key: Bytes::copy_from_slice(change.key),
            mod_revision: change.id.main.0,
            ..KeyValue::default()
        },
        copy,
    );
    Ok(Event {
        r#type: kind.into(),
        kv: Some(kv),
        prev_kv: previous(view, change, prev_kv)?.map(copy),
    })
}
