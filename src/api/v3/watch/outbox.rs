//! The responses that wait to be sent on a stream.
//!
//! Events for several watchers of the stream are queued once, with the ids of the watchers. An entry
//! need not hold its events: it can name their place in the history, from where they are loaded when
//! the client can take them. A stream therefore keeps its order through a burst of large values,
//! without holding them.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::{BufMut, BytesMut};
use prost::Message;
use prost::encoding::{int64, message};
use urd_base::ids::Revision;
use urd_base::waker::WakerSlot;
use urd_memory::{Account, Grant, Kind};
use urd_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use urd_rpc::encoded::{Encoded, Frames};
use urd_store::watch::ChangeSpan;

use super::events::{Outgoing, SHARED_BYTES_MIN, SharedEvents};
use super::sizes::WatchSizes;

/// The watch id of responses about no watcher or about all of them: etcd's `InvalidWatchID`.
pub const NO_WATCH_ID: i64 = -1;
/// Short watch responses are gathered into one send until they have this many bytes.
const FRAMES_BYTES: usize = 32 * 1024;
/// Shorter events are copied into a response even if its stream has no room for them.
const ALWAYS_COPIED_BYTES: usize = 2048;
/// The number of responses that etcd keeps in memory for a stream, whatever their size.
const SHORT_OUTBOX_ENTRIES: usize = 128;
/// Entries up to this size are part of the state of their stream.
const ASSURED_BYTES: usize = 1024;
/// Protobuf's field numbers in `WatchResponse`.
const HEADER_FIELD: u32 = 1;
const WATCH_ID_FIELD: u32 = 2;
/// Estimated size of a watch response without its events, for reserving buffer space.
const HEAD_BYTES: usize = 48;

/// The events of a [`Batch`].
#[derive(Debug)]
pub(super) enum Content {
    Encoded(Rc<SharedEvents>),
    /// One revision, whose events are not loaded yet.
    Stored(ChangeSpan),
    /// Revisions that lagging watchers have missed, which may share responses. The watchers have no
    /// further events before `end`.
    Found {
        spans: Vec<ChangeSpan>,
        end: Revision,
    },
    /// One revision that is too large to be loaded, and is sent in parts.
    Large(ChangeSpan),
}

impl Content {
    /// The places of the events that are not encoded.
    pub(super) fn spans(&self) -> &[ChangeSpan] {
        match self {
            Self::Encoded(_) => &[],
            Self::Stored(span) | Self::Large(span) => std::slice::from_ref(span),
            Self::Found { spans, .. } => spans,
        }
    }

    /// Returns the revision for the header of a response with the first `count` spans, and the
    /// content that is left after it.
    pub(super) fn split_after(self, count: usize) -> (Revision, Option<Self>) {
        let last_revision = self.spans()[count - 1].revision();
        match self {
            Self::Found { spans, end } if count == spans.len() => (Revision(end.0 - 1), None),
            Self::Found { spans, end } => {
                (last_revision, Some(Self::Found { spans: spans[count..].to_vec(), end }))
            }
            _ => (last_revision, None),
        }
    }
}

/// Events that are queued once for several watchers of one group. Each gets its own response.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) watch_ids: Rc<[i64]>,
    /// Number of the watchers in `watch_ids` whose responses are already taken.
    served_watchers: usize,
    pub(super) content: Content,
}

impl Batch {
    pub(super) fn new(watch_ids: Rc<[i64]>, content: Content) -> Self {
        Self { watch_ids, served_watchers: 0, content }
    }

    pub(super) fn unserved(&self) -> &[i64] {
        &self.watch_ids[self.served_watchers..]
    }

    fn needs_load(&self) -> bool {
        matches!(self.content, Content::Stored(_) | Content::Found { .. })
    }

    /// Whether the events are not encoded, so that they need the watchers and the history.
    pub(super) fn is_stored(&self) -> bool {
        !self.content.spans().is_empty()
    }
}

#[derive(Debug)]
enum Queued {
    Response {
        message: Box<[u8]>,
        /// The watcher that has been sent everything up to the response's revision, if this is a
        /// progress notification. [`NO_WATCH_ID`] stands for all watchers.
        progress_of: Option<i64>,
    },
    Events(Batch),
}

/// What the next responses of an outbox consist of.
#[derive(Debug)]
pub(super) enum Next {
    Short(Frames),
    Long(Outgoing),
    Large { watch_id: i64, span: ChangeSpan },
}

/// What [`Outbox::drop_events`] has dropped.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    /// The watchers that have lost events, without those that had already ended.
    pub(super) watch_ids: BTreeSet<i64>,
    pub(super) has_progress_response: bool,
}

/// The memory of queued entries, by the limits of [`WatchSizes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    entry_bytes: usize,
    found_bytes: usize,
    event_bytes: usize,
    stored_batches: usize,
}

impl Queued {
    fn usage(&self) -> Usage {
        // The queue is half empty after it has grown.
        const ENTRY_BYTES: usize = 2 * size_of::<Queued>();
        let batch = match self {
            Self::Response { message, .. } => {
                return Usage { entry_bytes: ENTRY_BYTES + message.len(), ..Usage::default() };
            }
            Self::Events(batch) => batch,
        };
        let bytes = ENTRY_BYTES + size_of_val(&*batch.watch_ids);
        let usage = Usage { stored_batches: batch.is_stored().into(), ..Usage::default() };
        match &batch.content {
            Content::Encoded(events) => {
                Usage { entry_bytes: bytes, event_bytes: events.bytes.len(), ..usage }
            }
            Content::Stored(_) | Content::Large(_) => Usage { entry_bytes: bytes, ..usage },
            Content::Found { spans, .. } => {
                Usage { found_bytes: bytes + spans.capacity() * size_of::<ChangeSpan>(), ..usage }
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Outbox {
    queue: VecDeque<Queued>,
    usage: Usage,
    /// Watchers that have ended, but may still be named by batches that are not encoded. The
    /// response that ends each is queued behind those, so the limit on entries bounds this set.
    abandoned_ids: BTreeSet<i64>,
    #[cfg(test)]
    pub(super) drop_count: usize,
    /// Covers the entries beyond [`ASSURED_BYTES`]. Encoded events have grants of their own.
    grant: Grant,
    /// Wakes the stream's task. Each queued response does that.
    pub(super) waker: WakerSlot,
}

impl Outbox {
    pub(super) fn new(account: &Account) -> Self {
        Self {
            queue: VecDeque::new(),
            usage: Usage::default(),
            abandoned_ids: BTreeSet::new(),
            #[cfg(test)]
            drop_count: 0,
            grant: account.grant(Kind::Buffers),
            waker: WakerSlot::default(),
        }
    }

    pub(super) fn has_room_for_entries(&self, sizes: WatchSizes) -> bool {
        self.usage.entry_bytes < sizes.outbox_entry_bytes
    }

    pub(super) fn has_room_for_events(&self, sizes: WatchSizes) -> bool {
        self.usage.event_bytes < sizes.outbox_event_bytes
            || (self.queue.len() < SHORT_OUTBOX_ENTRIES
                && self.usage.event_bytes < sizes.short_outbox_event_bytes)
    }

    /// The number of revisions that may be queued for lagging watchers. Small numbers are rounded
    /// down to 0, because a search should be worth its cost.
    pub(super) fn room_for_spans(&self, bytes_max: usize) -> usize {
        if 2 * self.usage.found_bytes > bytes_max {
            return 0;
        }
        (bytes_max - self.usage.found_bytes).div_ceil(size_of::<ChangeSpan>())
    }

    /// The number of unsent events, counted once for each watcher that gets them. A revision that
    /// is not loaded counts as one event.
    pub(super) fn unsent_events(&self) -> usize {
        let unsent_events = |queued: &Queued| match queued {
            Queued::Response { .. } => 0,
            Queued::Events(batch) => match &batch.content {
                Content::Encoded(events) => batch.unserved().len() * events.count,
                content => batch.unserved().len() * content.spans().len(),
            },
        };
        self.queue.iter().map(unsent_events).sum()
    }

    pub(super) fn push(&mut self, response: &WatchResponse) {
        let message = response.encode_to_vec().into();
        self.push_back(Queued::Response { message, progress_of: None });
    }

    pub(super) fn push_progress(&mut self, response: &WatchResponse) {
        let message = response.encode_to_vec().into();
        self.push_back(Queued::Response { message, progress_of: Some(response.watch_id) });
    }

    pub(super) fn push_events(&mut self, watch_ids: Rc<[i64]>, content: Content) {
        if !watch_ids.is_empty() {
            self.push_back(Queued::Events(Batch::new(watch_ids, content)));
        }
    }

    fn push_back(&mut self, queued: Queued) {
        self.charge(&queued);
        self.queue.push_back(queued);
        self.waker.wake();
    }

    fn charge(&mut self, queued: &Queued) {
        let Usage { entry_bytes, found_bytes, event_bytes, stored_batches } = queued.usage();
        self.usage.entry_bytes += entry_bytes;
        self.usage.found_bytes += found_bytes;
        self.usage.event_bytes += event_bytes;
        self.usage.stored_batches += stored_batches;
        self.cover_entries();
    }

    fn cover_entries(&mut self) {
        let bytes = self.usage.entry_bytes + self.usage.found_bytes;
        self.grant.cover(bytes.saturating_sub(ASSURED_BYTES).next_multiple_of(ASSURED_BYTES));
    }

    fn pop_front(&mut self) -> Option<Queued> {
        let queued = self.queue.pop_front()?;
        let Usage { entry_bytes, found_bytes, event_bytes, stored_batches } = queued.usage();
        self.usage.entry_bytes -= entry_bytes;
        self.usage.found_bytes -= found_bytes;
        self.usage.event_bytes -= event_bytes;
        self.usage.stored_batches -= stored_batches;
        self.cover_entries();
        // Watch streams are long-lived and mostly idle, so they must not keep a burst's allocation.
        if self.queue.len() <= self.queue.capacity() / 4 {
            self.queue.shrink_to(2 * self.queue.len());
        }
        debug_assert!(
            !self.queue.is_empty() || self.usage == Usage::default(),
            "invariant: an empty outbox uses nothing"
        );
        Some(queued)
    }

    /// Whether the next response waits for its events to be loaded.
    pub(super) fn needs_load(&self) -> bool {
        self.next_to_load().next().is_some()
    }

    pub(super) fn has_output(&self) -> bool {
        !self.queue.is_empty() && !self.needs_load()
    }

    /// Whether the next response is a [`Next::Long`].
    pub(super) fn has_long_output(&self) -> bool {
        let Some(Queued::Events(batch)) = self.queue.front() else { return false };
        matches!(&batch.content, Content::Encoded(events) if events.bytes.len() >= SHARED_BYTES_MIN)
    }

    /// The batches at the front of the queue that wait for their events to be loaded.
    pub(super) fn next_to_load(&self) -> impl Iterator<Item = &Batch> {
        self.queue.iter().map_while(|queued| match queued {
            Queued::Events(batch) if batch.needs_load() => Some(batch),
            _ => None,
        })
    }

    pub(super) fn take_to_load(&mut self) -> Option<Batch> {
        match self.needs_load().then(|| self.pop_front())? {
            Some(Queued::Events(batch)) => Some(batch),
            _ => None,
        }
    }

    /// Returns `batches` to the front of the queue, in their order.
    pub(super) fn put_back(
        &mut self,
        batches: impl IntoIterator<Item = Batch, IntoIter: DoubleEndedIterator>,
    ) {
        for queued in batches.into_iter().rev().map(Queued::Events) {
            self.charge(&queued);
            self.queue.push_front(queued);
        }
    }

    /// The revision of the next response, if its events are not encoded.
    pub(super) fn next_stored_revision(&self) -> Option<Revision> {
        let Queued::Events(batch) = self.queue.front()? else { return None };
        Some(batch.content.spans().first()?.revision())
    }

    /// Has the next [`Outbox::drop_events`] drop an ended watcher's events, from the first that is
    /// not encoded. It must run before such events are loaded or sent, and before `id` is reused.
    pub(super) fn abandon(&mut self, id: i64) {
        if self.usage.stored_batches > 0 {
            self.abandoned_ids.insert(id);
        }
    }

    pub(super) fn abandoned_ids(&self) -> &BTreeSet<i64> {
        &self.abandoned_ids
    }

    /// Drops each watcher's events from the first batch that `is_lost` for it, and the progress
    /// notifications that would imply that they were sent. This reads the whole queue, so call it
    /// once for all watchers.
    pub(super) fn drop_events(&mut self, is_lost: impl Fn(&Batch, i64) -> bool) -> Dropped {
        #[cfg(test)]
        (self.drop_count += 1);
        let abandoned_ids = std::mem::take(&mut self.abandoned_ids);
        let is_lost = |batch: &Batch, id| {
            (batch.is_stored() && abandoned_ids.contains(&id)) || is_lost(batch, id)
        };
        let mut dropped = Dropped::default();
        self.queue.retain_mut(|queued| match queued {
            Queued::Response { progress_of: Some(NO_WATCH_ID), .. } => {
                dropped.has_progress_response |= !dropped.watch_ids.is_empty();
                dropped.watch_ids.is_empty()
            }
            Queued::Response { progress_of, .. } => {
                progress_of.is_none_or(|id| !dropped.watch_ids.contains(&id))
            }
            Queued::Events(batch) => {
                dropped.watch_ids.extend(batch.unserved().iter().filter(|id| is_lost(batch, **id)));
                let is_kept = |id: &i64| !dropped.watch_ids.contains(id);
                if !batch.unserved().iter().all(is_kept) {
                    batch.watch_ids = batch.unserved().iter().copied().filter(is_kept).collect();
                    batch.served_watchers = 0;
                }
                !batch.watch_ids.is_empty()
            }
        });
        if !dropped.watch_ids.is_empty() {
            self.usage = Usage::default();
            let queue = std::mem::take(&mut self.queue);
            queue.iter().for_each(|queued| self.charge(queued));
            self.queue = queue;
            self.cover_entries();
        }
        dropped.watch_ids.retain(|id| !abandoned_ids.contains(id));
        dropped
    }

    /// Dequeues the next responses, with their number of events. Short ones are gathered up to about
    /// `capacity` bytes. Events get `header` with their own revision.
    pub(super) fn take(
        &mut self,
        header: ResponseHeader,
        capacity: usize,
    ) -> Option<(Next, usize)> {
        let Queued::Events(batch) = self.queue.front_mut()? else {
            return Some(self.take_short(header, capacity));
        };
        let watch_id = batch.unserved()[0];
        // Events that the stream cannot take whole also stay shared until it can.
        let shared_bytes_min = capacity.clamp(ALWAYS_COPIED_BYTES, SHARED_BYTES_MIN);
        let taken = match &batch.content {
            Content::Stored(_) | Content::Found { .. } => return None,
            // Its events are counted while they are sent.
            Content::Large(span) => (Next::Large { watch_id, span: *span }, 0),
            Content::Encoded(events) if events.bytes.len() >= shared_bytes_min => {
                let header = Some(ResponseHeader { revision: events.revision.0, ..header });
                let head = WatchResponse { header, watch_id, ..WatchResponse::default() };
                let message = Outgoing { head: Encoded::new(&head), events: events.bytes.clone() };
                (Next::Long(message), events.count)
            }
            Content::Encoded(_) => return Some(self.take_short(header, capacity)),
        };
        batch.served_watchers += 1;
        if batch.unserved().is_empty() {
            self.pop_front();
        }
        Some(taken)
    }

    fn take_short(&mut self, header: ResponseHeader, capacity: usize) -> (Next, usize) {
        let bytes_max = capacity.clamp(1, FRAMES_BYTES);
        let mut frames = Frames::default();
        let mut event_count = 0;
        let mut header_field = Vec::with_capacity(HEAD_BYTES);
        while frames.bytes() < bytes_max {
            match self.queue.front_mut() {
                Some(Queued::Response { message, .. }) => {
                    frames.push(|buffer| buffer.put_slice(message));
                }
                Some(Queued::Events(Batch {
                    watch_ids,
                    served_watchers,
                    content: Content::Encoded(events),
                })) if events.bytes.len() < SHARED_BYTES_MIN => {
                    let unserved = &watch_ids[*served_watchers..];
                    let wanted_bytes = unserved.len() * (HEAD_BYTES + events.bytes.len());
                    frames.reserve(wanted_bytes.min(bytes_max - frames.bytes()));
                    // The header is the same for all watchers, so encode it only once.
                    header_field.clear();
                    let header = ResponseHeader { revision: events.revision.0, ..header };
                    message::encode(HEADER_FIELD, &header, &mut header_field);
                    for watch_id in unserved {
                        if frames.bytes() >= bytes_max {
                            return (Next::Short(frames), event_count);
                        }
                        frames.push(|buffer: &mut BytesMut| {
                            buffer.put_slice(&header_field);
                            int64::encode(WATCH_ID_FIELD, watch_id, buffer);
                            buffer.put_slice(&events.bytes);
                        });
                        *served_watchers += 1;
                        event_count += events.count;
                    }
                }
                _ => break,
            }
            self.pop_front();
        }
        (Next::Short(frames), event_count)
    }
}
