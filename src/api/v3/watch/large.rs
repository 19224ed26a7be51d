//! Sends a revision whose events are too large to be encoded at once, such as a deletion of many keys.
//!
//! A response is measured first, and then encoded in parts as the client takes them. Both happen in slices, each in its turn. A
//! watcher that accepts fragments gets several responses, any other gets one. A slow client costs a position and a view, and one
//! encoded event unless there is memory pressure.

mod send;

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::WatchResponse;
use urd_rpc::fair::{MemoryBudget, MemoryPressure, counted};
use urd_store::watch::{CHANGE_COST_BYTES, EventField, WatchPosition, WatchedChange, walk_changes};
use urd_store::{Checked, View};

pub(super) use self::send::send;
use super::range::{EventOptions, WatchedRange};
use super::sizes::STEP_BYTES;

/// Smallest size requested for a part of a large watch response. Small parts would waste CPU: under memory pressure, an event
/// that spans several parts is encoded again for each.
const PART_BYTES_MIN: usize = 64 * 1024;

/// The events of one revision for one watcher, which are too large to be encoded at once, and are sent in parts.
#[derive(Debug)]
pub struct LargeRevision {
    view: View,
    revision: Revision,
    range: WatchedRange,
    options: EventOptions,
    /// The template of the responses: header and watch id, without events.
    head: WatchResponse,
    /// Limit of the bytes of events in a fragment, which only a single event may exceed. `None`: the watcher takes no fragments.
    fragment_bytes: Option<usize>,
    /// The next change to count when computing a response's length before sending it. `None` at the end of the revision.
    unmeasured: Option<WatchPosition>,
    /// Bytes of the current response's events that are still to be sent.
    left: usize,
    /// Number of events in the watch response that is being sent, for the metrics.
    events: usize,
    /// The first change whose event is not completely encoded, and the number of that event's bytes that are encoded.
    next: (WatchPosition, usize),
    /// The rest of an encoded event that did not fit into the previous part of the response.
    kept: Bytes,
}

impl LargeRevision {
    /// Prepares to send one watcher the events of a revision that is too large to be encoded at once. `head` is its response
    /// without events. `fragment_bytes` is `None` unless the watcher accepts fragments.
    pub(super) fn new(
        view: &View,
        revision: Revision,
        range: WatchedRange,
        options: EventOptions,
        head: WatchResponse,
        fragment_bytes: Option<usize>,
    ) -> Self {
        let first = WatchPosition::first_of(revision);
        Self {
            view: view.clone(),
            revision,
            range,
            options,
            head,
            fragment_bytes,
            unmeasured: Some(first),
            left: 0,
            events: 0,
            next: (first, 0),
            kept: Bytes::new(),
        }
    }

    pub(super) fn watch_id(&self) -> i64 {
        self.head.watch_id
    }

    fn wants(&self, change: WatchedChange<'_>) -> bool {
        self.options.wants(change) && self.range.contains(change.key)
    }

    /// Adds up the sizes of some events of the next response. True once the response's length is known.
    fn measure(&mut self) -> Checked<bool> {
        let Some(from) = self.unmeasured else { return Ok(true) };
        let view = self.view.clone();
        let mut work = 0;
        let mut is_full = false;
        self.unmeasured = walk_changes(&view, from, self.revision.next(), |change| {
            if work >= STEP_BYTES {
                return Ok(ControlFlow::Break(()));
            }
            work += CHANGE_COST_BYTES;
            if !self.wants(change) {
                return Ok(ControlFlow::Continue(()));
            }
            let bytes = EventField::with(&view, change, self.options.prev_kv, |it| it.bytes())?;
            is_full =
                self.left > 0 && self.fragment_bytes.is_some_and(|max| self.left + bytes >= max);
            if is_full {
                return Ok(ControlFlow::Break(()));
            }
            // A change that matches the watcher counts as extra work, because its value and previous value are looked up.
            work += 2 * CHANGE_COST_BYTES;
            if self.left == 0 {
                self.next = (change.position(), 0);
            }
            self.left += bytes;
            self.events += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(is_full || self.unmeasured.is_none())
    }

    /// Encodes the fields of the current `WatchResponse` that precede its events, such as the header and the watch id.
    fn head(&self) -> Bytes {
        let fragment = self.unmeasured.is_some();
        WatchResponse { fragment, ..self.head.clone() }.encode_to_vec().into()
    }

    /// Encodes up to `bytes_max` more bytes of the response's events. Empty if no change read in this call matches the watcher.
    fn part(&mut self, bytes_max: usize, memory: &Arc<MemoryBudget>) -> Checked<Bytes> {
        let bytes_max = bytes_max.min(self.left);
        let part = match self.kept.len() {
            0 => self.encode(bytes_max, memory)?,
            kept if kept <= bytes_max => std::mem::take(&mut self.kept),
            _ => self.kept.split_to(bytes_max),
        };
        self.left -= part.len();
        let is_in_event = !self.kept.is_empty() || self.next.1 > 0;
        debug_assert!(
            self.left > 0 || !is_in_event,
            "invariant: the measured length ends with an event"
        );
        Ok(part)
    }

    /// Encodes the revision's next events, up to `bytes_max` bytes. The last event may be cut: its rest is kept for the next
    /// part, or under memory pressure encoded again then. `sent` counts the bytes to skip in that case.
    fn encode(&mut self, bytes_max: usize, memory: &Arc<MemoryBudget>) -> Checked<Bytes> {
        let view = self.view.clone();
        let (from, mut sent) = self.next;
        let mut part = BytesMut::with_capacity(bytes_max);
        let mut work = 0;
        let stop = walk_changes(&view, from, self.revision.next(), |change| {
            if part.len() == bytes_max || work >= STEP_BYTES {
                return Ok(ControlFlow::Break(()));
            }
            work += CHANGE_COST_BYTES;
            if !self.wants(change) {
                return Ok(ControlFlow::Continue(()));
            }
            EventField::with(&view, change, self.options.prev_kv, |event| {
                let space = bytes_max - part.len();
                let skipped = std::mem::take(&mut sent);
                if skipped == 0 && event.bytes() <= space {
                    event.encode(&mut part);
                    return ControlFlow::Continue(());
                }
                let mut rest = BytesMut::new();
                event.encode(&mut rest);
                let taken = space.min(rest.len() - skipped);
                part.extend_from_slice(&rest[skipped..skipped + taken]);
                if skipped + taken == rest.len() {
                    return ControlFlow::Continue(());
                }
                if memory.level() > MemoryPressure::Plenty {
                    sent = skipped + taken;
                    return ControlFlow::Break(());
                }
                self.kept = counted(memory, rest.freeze());
                self.kept.advance(skipped + taken);
                ControlFlow::Continue(())
            })
        })?;
        self.next = (stop.unwrap_or(WatchPosition::first_of(self.revision.next())), sent);
        Ok(counted(memory, part.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LargeRevision {
        /// Encodes all responses of the revision at once, without flow control.
        pub(in crate::v3::watch) fn into_messages(mut self) -> Vec<Bytes> {
            // With a memory budget of 0, events that span several parts of a response are encoded again.
            let mut messages = Vec::new();
            let memory = Arc::new(MemoryBudget::new(0));
            loop {
                while !self.measure().expect("the files of a test are sound") {}
                if self.left == 0 {
                    return messages;
                }
                let mut message = self.head().to_vec();
                while self.left > 0 {
                    message.extend_from_slice(
                        &self.part(PART_BYTES_MIN, &memory).expect("the files of a test are sound"),
                    );
                }
                messages.push(message.into());
            }
        }
    }
}
