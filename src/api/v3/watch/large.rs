//! Sends a revision whose events are too large to be encoded at once, such as a deletion of many
//! keys.
//!
//! A response is measured first, and then encoded in parts as the client takes them. Both happen in
//! slices, each in its turn. A watcher that accepts fragments gets several responses, any other
//! gets one. A slow client costs a position and a view, and one encoded event if there is
//! memory to spare.

mod send;

use std::ops::ControlFlow;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use urd_memory::Account;
use urd_proto::etcdserverpb::WatchResponse;
use urd_store::watch::{CHANGE_COST_BYTES, ChangeSpan, EventField, WatchPosition, walk_span};
use urd_store::{Checked, View};

pub(super) use self::send::send;
use super::horizon::Horizon;
use super::range::Selection;
use super::sizes::STEP_BYTES;
use crate::v3::movable::Movable;

/// The events of one large revision for one watcher.
#[derive(Clone, Debug)]
pub struct LargeRevision {
    view: View,
    span: ChangeSpan,
    selection: Selection,
    /// The template of the responses: header and watch id, without events.
    head: WatchResponse,
    /// Limit of the bytes of events in a fragment, which only a single event may exceed.
    /// `usize::MAX` for no fragments.
    fragment_bytes: usize,
    /// The next change to count when computing a response's length before sending it. `None` at the
    /// end of the revision.
    next_to_measure: Option<WatchPosition>,
    /// Bytes of the current response's events that are still to be sent.
    unsent_bytes: usize,
    /// Number of events in the watch response that is being sent, for the metrics.
    event_count: usize,
    /// The first change whose event is not completely encoded.
    next_to_encode: WatchPosition,
    /// The bytes of the event at `next_to_encode` that earlier parts had.
    offset_in_next_event: usize,
    /// The rest of an encoded event that did not fit into the previous part of the response.
    event_rest: Bytes,
}

impl LargeRevision {
    pub(super) fn new(
        view: &View,
        span: ChangeSpan,
        selection: Selection,
        head: WatchResponse,
        fragment_bytes: usize,
    ) -> Self {
        let first_change = span.start();
        Self {
            view: view.clone(),
            span,
            selection,
            head,
            fragment_bytes,
            next_to_measure: Some(first_change),
            unsent_bytes: 0,
            event_count: 0,
            next_to_encode: first_change,
            offset_in_next_event: 0,
            event_rest: Bytes::new(),
        }
    }

    pub(super) fn watch_id(&self) -> i64 {
        self.head.watch_id
    }

    /// Adds the sizes of some more events to `unsent_bytes`, the length of the next response. True
    /// once that length is known: at the end of the revision, or of a fragment.
    fn measure(&mut self) -> Checked<bool> {
        let Some(first_change) = self.next_to_measure else { return Ok(true) };
        let view = self.view.clone();
        let mut work_bytes = 0;
        let mut is_fragment_full = false;
        self.next_to_measure = walk_span(&view, self.span, first_change, |change| {
            if work_bytes >= STEP_BYTES {
                return Ok(ControlFlow::Break(()));
            }
            work_bytes += change.cost_bytes();
            if !self.selection.wants(change) {
                return Ok(ControlFlow::Continue(()));
            }
            let event_bytes =
                EventField::with(&view, change, self.selection.options.prev_kv, |event| {
                    event.bytes()
                })?;
            is_fragment_full =
                self.unsent_bytes > 0 && self.unsent_bytes + event_bytes >= self.fragment_bytes;
            if is_fragment_full {
                return Ok(ControlFlow::Break(()));
            }
            // A change that matches the watcher counts as extra work, because its value and
            // previous value are looked up.
            work_bytes += 2 * CHANGE_COST_BYTES;
            // The encoding of the response will begin at the first byte of its first event.
            if self.unsent_bytes == 0 {
                self.next_to_encode = change.position();
                self.offset_in_next_event = 0;
            }
            self.unsent_bytes += event_bytes;
            self.event_count += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(is_fragment_full || self.next_to_measure.is_none())
    }

    /// Encodes the fields of the current `WatchResponse` that precede its events, such as the
    /// header and the watch id.
    fn head(&self) -> Bytes {
        // If measuring this response's length stopped before the end of the revision, another
        // response follows.
        let fragment = self.next_to_measure.is_some();
        WatchResponse { fragment, ..self.head.clone() }.encode_to_vec().into()
    }

    /// Encodes up to `bytes_max` more bytes of the response's events. Empty if no change read in
    /// this call matches the watcher.
    fn next_part(&mut self, bytes_max: usize, account: &Account) -> Checked<Bytes> {
        let bytes_max = bytes_max.min(self.unsent_bytes);
        let part = match self.event_rest.len() {
            0 => self.encode(bytes_max, account)?,
            rest_bytes if rest_bytes <= bytes_max => std::mem::take(&mut self.event_rest),
            _ => self.event_rest.split_to(bytes_max),
        };
        self.unsent_bytes -= part.len();
        let is_within_event = !self.event_rest.is_empty() || self.offset_in_next_event > 0;
        debug_assert!(
            self.unsent_bytes > 0 || !is_within_event,
            "invariant: the measured length ends with an event"
        );
        Ok(part)
    }

    /// Encodes up to `bytes_max` bytes. If that cuts the last event, its rest goes to `event_rest`,
    /// which must be sent before the next call. Without spare memory only the offset is kept, and
    /// the next call encodes the event again.
    fn encode(&mut self, bytes_max: usize, account: &Account) -> Checked<Bytes> {
        let view = self.view.clone();
        let mut part = BytesMut::with_capacity(bytes_max);
        let mut work_bytes = 0;
        let stopped_at = walk_span(&view, self.span, self.next_to_encode, |change| {
            if part.len() == bytes_max || work_bytes >= STEP_BYTES {
                return Ok(ControlFlow::Break(()));
            }
            work_bytes += change.cost_bytes();
            if !self.selection.wants(change) {
                return Ok(ControlFlow::Continue(()));
            }
            EventField::with(&view, change, self.selection.options.prev_kv, |event| {
                let free_bytes = bytes_max - part.len();
                let skipped_bytes = std::mem::take(&mut self.offset_in_next_event);
                if skipped_bytes == 0 && event.bytes() <= free_bytes {
                    event.encode(&mut part);
                    return ControlFlow::Continue(());
                }
                let mut encoded_event = BytesMut::new();
                event.encode(&mut encoded_event);
                let taken_bytes = free_bytes.min(encoded_event.len() - skipped_bytes);
                part.extend_from_slice(&encoded_event[skipped_bytes..skipped_bytes + taken_bytes]);
                if skipped_bytes + taken_bytes == encoded_event.len() {
                    return ControlFlow::Continue(());
                }
                let Some(grant) = account.try_spare(encoded_event.capacity()) else {
                    self.offset_in_next_event = skipped_bytes + taken_bytes;
                    return ControlFlow::Break(());
                };
                self.event_rest = grant.attach(encoded_event);
                self.event_rest.advance(skipped_bytes + taken_bytes);
                ControlFlow::Continue(())
            })
        })?;
        self.next_to_encode =
            stopped_at.unwrap_or(WatchPosition::first_of(self.span.revision().next()));
        Ok(part.freeze())
    }
}

impl Movable for Box<LargeRevision> {
    fn move_to(&mut self, view: &View) -> bool {
        let horizon = Horizon::of(view);
        let has_same_events =
            horizon.compacted < self.span.revision() || horizon == Horizon::of(&self.view);
        if has_same_events {
            self.view = view.clone();
        }
        has_same_events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LargeRevision {
        /// Encodes all responses of the revision at once, without flow control.
        pub(in crate::v3::watch) fn into_messages(mut self) -> Vec<Bytes> {
            // Without any memory, events that span several parts of a response are encoded
            // again.
            let mut messages = Vec::new();
            let account = Account::new(&urd_memory::Pool::new(0), 0);
            loop {
                while !self.measure().expect("the files of a test are sound") {}
                if self.unsent_bytes == 0 {
                    return messages;
                }
                let mut message = self.head().to_vec();
                while self.unsent_bytes > 0 {
                    message.extend_from_slice(
                        &self.next_part(64 << 10, &account).expect("the files of a test are sound"),
                    );
                }
                messages.push(message.into());
            }
        }
    }
}
