//! Encoded events, and the responses with them.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prost::Message;
use urd_proto::etcdserverpb::WatchResponse;
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::{MemoryBudget, charge_until_dropped};
use urd_store::watch::{EventField, WatchedChange};
use urd_store::{Checked, View};

use super::range::EventOptions;

/// Encoded events of at least this size are shared between responses. Shorter ones are copied into
/// each, which is faster.
pub(super) const SHARED_BYTES_MIN: usize = 16 * 1024;

/// Encoded events, as fields of a `WatchResponse`.
#[derive(Debug, Default)]
pub(super) struct Events {
    pub(super) bytes: BytesMut,
    /// The offset in `bytes` at which each event ends.
    pub(super) end_offsets: Vec<usize>,
    /// The encoded events exceeded their size limit, and were dropped. The watchers read them from
    /// the history instead.
    pub(super) has_overflowed: bool,
}

impl Events {
    /// Appends an event, and returns its size in bytes. `None`, and no change, if all events would
    /// then exceed `bytes_max`.
    pub(super) fn push(
        &mut self,
        view: &View,
        change: WatchedChange<'_>,
        options: EventOptions,
        bytes_max: usize,
    ) -> Checked<Option<usize>> {
        EventField::with(view, change, options.prev_kv, |event| {
            let bytes = event.bytes();
            if self.bytes.len() + bytes > bytes_max {
                return None;
            }
            event.encode(&mut self.bytes);
            self.end_offsets.push(self.bytes.len());
            Some(bytes)
        })
    }

    pub(super) fn truncate(&mut self, count: usize) {
        if count < self.end_offsets.len() {
            self.end_offsets.truncate(count);
            // Copy the kept events to a new buffer, so that the memory of the dropped ones is
            // freed.
            self.bytes = self.bytes[..self.end_offsets.last().copied().unwrap_or(0)].into();
        }
    }

    /// Freezes the events for sharing. They count in `memory` until their last response is sent.
    pub(super) fn freeze(self, memory: &Arc<MemoryBudget>) -> EncodedEvents {
        let end = self.end_offsets.last().copied().unwrap_or(0);
        assert_eq!(end, self.bytes.len(), "invariant: the bytes end with the last event");
        EncodedEvents {
            bytes: charge_until_dropped(memory, self.bytes.freeze()),
            ends: self.end_offsets,
        }
    }
}

/// Encoded events that no longer change, so that the responses to several watchers can share them.
#[derive(Debug)]
pub struct EncodedEvents {
    pub bytes: Bytes,
    /// The offset in `bytes` at which each event ends.
    pub ends: Vec<usize>,
}

/// The encoded events that go into one `WatchResponse`.
#[derive(Clone, Debug)]
pub struct ResponseEvents {
    pub events: Bytes,
    pub(super) event_count: usize,
    /// The response is a fragment: more events follow in the next one.
    pub is_fragment: bool,
}

impl EncodedEvents {
    pub(super) fn as_one_response(&self) -> ResponseEvents {
        ResponseEvents {
            events: self.bytes.clone(),
            event_count: self.ends.len(),
            is_fragment: false,
        }
    }

    /// Splits the events after the first `skipped_events` into fragments of less than `bytes_max`
    /// each, unless a single event is larger.
    pub fn parts(&self, skipped_events: usize, bytes_max: usize) -> Vec<ResponseEvents> {
        let mut parts = Vec::new();
        let mut start_offset = self.ends[..skipped_events].last().copied().unwrap_or(0);
        let mut end_offsets = &self.ends[skipped_events..];
        while !end_offsets.is_empty() {
            let count = end_offsets
                .partition_point(|end_offset| end_offset - start_offset < bytes_max)
                .max(1);
            let end_offset = end_offsets[count - 1];
            end_offsets = &end_offsets[count..];
            let events = self.bytes.slice(start_offset..end_offset);
            parts.push(ResponseEvents {
                events,
                event_count: count,
                is_fragment: !end_offsets.is_empty(),
            });
            start_offset = end_offset;
        }
        parts
    }
}

/// An encoded `WatchResponse`, in two parts, so that responses to several watchers can share long
/// events.
#[derive(Debug)]
pub struct Outgoing {
    /// The encoded `WatchResponse`. It includes the events only if they are shorter than
    /// `SHARED_BYTES_MIN`.
    pub head: Encoded,
    /// The shared, encoded field `events`, which is sent after `head`. Empty if the events were
    /// copied into `head`.
    pub events: Bytes,
}

impl Outgoing {
    /// `head` is the response without its events.
    pub fn new(head: &WatchResponse, events: Bytes) -> Self {
        let is_shared = events.len() >= SHARED_BYTES_MIN;
        let copied_bytes = if is_shared { 0 } else { events.len() };
        let mut message = Encoded::with_capacity(head.encoded_len() + copied_bytes);
        message.append(head);
        if is_shared {
            return Self { head: message, events };
        }
        message.buffer().extend_from_slice(&events);
        message.into()
    }

    pub fn payload_len(&self) -> usize {
        self.head.payload_len() + self.events.len()
    }
}

impl From<Encoded> for Outgoing {
    fn from(head: Encoded) -> Self {
        Self { head, events: Bytes::new() }
    }
}
