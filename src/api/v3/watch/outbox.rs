//! The responses that wait to be sent on a stream.
//!
//! Events for several watchers of the stream are queued once, with the ids of the watchers. The
//! responses are encoded when the client can take them.

use std::collections::VecDeque;

use bytes::{BufMut, BytesMut};
use prost::Message;
use prost::encoding::int64;
use urd_base::ids::Revision;
use urd_base::waker::WakerSlot;
use urd_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use urd_rpc::encoded::{Encoded, Frames};

use super::events::{Outgoing, ResponseEvents, SHARED_BYTES_MIN};
use super::large::LargeRevision;

/// The watch id of responses about no watcher or about all of them: etcd's `InvalidWatchID`.
pub const NO_WATCH_ID: i64 = -1;
/// Short watch responses are gathered into one send until they have this many bytes.
const FRAMES_BYTES: usize = 32 * 1024;
/// Protobuf's field number of `WatchResponse.watch_id`.
const WATCH_ID_FIELD: u32 = 2;
/// Estimated size of a watch response without its events, for reserving buffer space.
const HEAD_BYTES: usize = 48;
/// Bytes that a queued large revision counts as: above any queue limit, so that the stream counts
/// as full.
const LARGE_COST_BYTES: usize = 1 << 30;

#[derive(Debug)]
pub enum WatchOutput {
    Short(Frames),
    Long(Outgoing),
    /// The events of a large revision, which are read while they are sent.
    LargeRevision(Box<LargeRevision>),
}

#[derive(Debug)]
enum Queued {
    Response {
        message: Encoded,
        watch_id: i64,
        /// The response reports that a watcher, or all of them, have been sent everything up to its
        /// revision.
        is_progress: bool,
    },
    Events(Batch),
    Large(Box<LargeRevision>),
}

/// Events that are queued once for several watchers of a stream. Each watcher gets its own
/// response.
#[derive(Debug)]
struct Batch {
    encoded: ResponseEvents,
    /// The revision in the header of each `WatchResponse` that carries these events.
    revision: Revision,
    watch_ids: Vec<i64>,
    /// Number of the watchers in `watch_ids` whose responses are already encoded.
    served_watchers: usize,
}

impl Queued {
    fn response(response: &WatchResponse, is_progress: bool) -> Self {
        Self::Response { message: Encoded::new(response), watch_id: response.watch_id, is_progress }
    }

    fn cost_bytes(&self) -> usize {
        match self {
            Self::Response { message, .. } => size_of::<Self>() + message.payload_len(),
            Self::Events(Batch { encoded, watch_ids, .. }) => {
                size_of::<Self>() + encoded.events.len() + size_of_val(&watch_ids[..])
            }
            Self::Large(_) => LARGE_COST_BYTES,
        }
    }
}

impl Batch {
    /// Whether each response is sent alone and shares the events' buffer. Short responses are
    /// copied together instead.
    fn is_long(&self) -> bool {
        self.encoded.events.len() >= SHARED_BYTES_MIN
    }

    fn unserved_watchers(&self) -> usize {
        self.watch_ids.len() - self.served_watchers
    }

    /// Advances to the next watcher that gets these shared events, and returns its `WatchResponse`
    /// without the events.
    fn next_head(&mut self, header: ResponseHeader) -> WatchResponse {
        let watch_id = *self
            .watch_ids
            .get(self.served_watchers)
            .expect("invariant: a queued batch has a watcher left");
        self.served_watchers += 1;
        WatchResponse {
            header: Some(ResponseHeader { revision: self.revision.0, ..header }),
            watch_id,
            fragment: self.encoded.is_fragment,
            ..WatchResponse::default()
        }
    }

    /// Encodes a response for each watcher until `frames` has `FRAMES_BYTES`. Returns the number of
    /// events in these responses.
    fn encode_responses(&mut self, header: ResponseHeader, frames: &mut Frames) -> usize {
        let free_bytes = FRAMES_BYTES.saturating_sub(frames.bytes());
        frames.reserve(
            free_bytes.min(self.unserved_watchers() * (HEAD_BYTES + self.encoded.events.len())),
        );
        // The header is the same for all watchers, so encode it only once.
        let header = Some(ResponseHeader { revision: self.revision.0, ..header });
        let header_field = WatchResponse { header, ..WatchResponse::default() }.encode_to_vec();
        let fragment_field =
            WatchResponse { fragment: self.encoded.is_fragment, ..WatchResponse::default() };
        let mut event_count = 0;
        while let Some(watch_id) = self.watch_ids.get(self.served_watchers)
            && frames.bytes() < FRAMES_BYTES
        {
            frames.push(|buffer: &mut BytesMut| {
                buffer.put_slice(&header_field);
                int64::encode(WATCH_ID_FIELD, watch_id, buffer);
                fragment_field.encode_raw(buffer);
                buffer.put_slice(&self.encoded.events);
            });
            self.served_watchers += 1;
            event_count += self.encoded.event_count;
        }
        event_count
    }
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: VecDeque<Queued>,
    /// Memory that the queued responses use.
    bytes: usize,
    /// Wakes the stream's task. Each queued response does that.
    pub(super) waker: WakerSlot,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of unsent events, counted once for each watcher that gets them. Events of large
    /// revisions are not counted.
    pub(super) fn unsent_events(&self) -> usize {
        let unsent_events = |queued: &Queued| match queued {
            Queued::Response { .. } | Queued::Large(_) => 0,
            Queued::Events(batch) => batch.unserved_watchers() * batch.encoded.event_count,
        };
        self.queue.iter().map(unsent_events).sum()
    }

    pub(super) fn push(&mut self, response: &WatchResponse) {
        self.add(Queued::response(response, /* is_progress */ false));
    }

    pub(super) fn push_progress(&mut self, response: &WatchResponse) {
        self.add(Queued::response(response, /* is_progress */ true));
    }

    pub(super) fn push_events(
        &mut self,
        encoded: ResponseEvents,
        revision: Revision,
        watch_ids: Vec<i64>,
    ) {
        assert!(!watch_ids.is_empty(), "invariant: queued events have a watcher");
        self.add(Queued::Events(Batch { encoded, revision, watch_ids, served_watchers: 0 }));
    }

    /// `large` pins a view, with its memory and files, so it must not wait behind other responses.
    pub(super) fn push_large(&mut self, large: LargeRevision) {
        assert!(self.queue.is_empty(), "invariant: a view is pinned only in an empty outbox");
        self.add(Queued::Large(Box::new(large)));
    }

    fn add(&mut self, queued: Queued) {
        self.bytes += queued.cost_bytes();
        self.queue.push_back(queued);
        self.waker.wake();
    }

    /// Drops the queued events of watcher `id`, and the queued progress notifications, which would
    /// imply that they were sent.
    pub(super) fn drop_events(&mut self, id: i64) {
        self.queue.retain_mut(|queued| match queued {
            Queued::Response { is_progress, watch_id, .. } => {
                !(*is_progress && (*watch_id == id || *watch_id == NO_WATCH_ID))
            }
            Queued::Events(batch) => {
                // Forget the watchers that have their response already, then remove `id` from the
                // others.
                batch.watch_ids.drain(..batch.served_watchers);
                batch.served_watchers = 0;
                batch.watch_ids.retain(|watch_id| *watch_id != id);
                !batch.watch_ids.is_empty()
            }
            Queued::Large(large) => large.watch_id() != id,
        });
        self.bytes = self.queue.iter().map(Queued::cost_bytes).sum();
    }

    /// Dequeues the next responses, with their number of events; `None` if empty. Events get
    /// `header` with their own revision. A batch of events stays queued until the response of each
    /// of its watchers is taken.
    pub(super) fn take(&mut self, header: ResponseHeader) -> Option<(WatchOutput, usize)> {
        match self.queue.front_mut()? {
            Queued::Large(_) => {
                let Some(Queued::Large(large)) = self.queue.pop_front() else { return None };
                self.bytes -= LARGE_COST_BYTES;
                // Its events are counted while they are sent.
                Some((WatchOutput::LargeRevision(large), 0))
            }
            Queued::Events(batch) if batch.is_long() => {
                let message = Outgoing::new(&batch.next_head(header), batch.encoded.events.clone());
                let event_count = batch.encoded.event_count;
                self.drop_front_if_all_taken();
                Some((WatchOutput::Long(message), event_count))
            }
            Queued::Events(_) | Queued::Response { .. } => Some(self.take_short(header)),
        }
    }

    /// Dequeues short responses until they have `FRAMES_BYTES`, or a longer one is next. Also
    /// returns their number of events.
    fn take_short(&mut self, header: ResponseHeader) -> (WatchOutput, usize) {
        let mut frames = Frames::default();
        let mut event_count = 0;
        while frames.bytes() < FRAMES_BYTES {
            match self.queue.front_mut() {
                Some(Queued::Response { message, .. }) => {
                    frames.push(|buffer| buffer.put_slice(message.payload()))
                }
                Some(Queued::Events(batch)) if !batch.is_long() => {
                    event_count += batch.encode_responses(header, &mut frames)
                }
                _ => break,
            }
            self.drop_front_if_all_taken();
        }
        (WatchOutput::Short(frames), event_count)
    }

    fn drop_front_if_all_taken(&mut self) {
        if let Some(Queued::Events(batch)) = self.queue.front()
            && batch.unserved_watchers() > 0
        {
            return;
        }
        self.bytes -= self.queue.pop_front().as_ref().map_or(0, Queued::cost_bytes);
        if self.queue.is_empty() {
            assert_eq!(self.bytes, 0, "invariant: an empty outbox counts no bytes");
            // Free the empty queue's allocation: watch streams are long-lived, and mostly idle.
            self.queue = VecDeque::new();
        }
    }
}
