//! Encoded events, and the responses with them.

use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use prost::Message;
use urd_base::ids::Revision;
use urd_memory::{Account, Grant, Kind};
use urd_proto::etcdserverpb::WatchResponse;
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{Cancelled, ReplyStream};
use urd_rpc::status::{Code, Status};
use urd_store::watch::{EventField, WatchedChange};
use urd_store::{Checked, View};

use super::range::EventOptions;

/// Encoded events of at least this size are shared between responses. Shorter ones are copied into
/// each, which is faster.
pub(super) const SHARED_BYTES_MIN: usize = 16 * 1024;

/// Encodes the events of one `WatchResponse`.
#[derive(Debug, Default)]
pub(super) struct EventBuffer {
    bytes: BytesMut,
    count: usize,
}

impl EventBuffer {
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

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
            self.count += 1;
            Some(bytes)
        })
    }

    /// Returns to an earlier length and count.
    pub(super) fn truncate(&mut self, len: usize, count: usize) {
        // Copy the kept events, so that the memory of the dropped ones is freed.
        self.bytes = self.bytes[..len].into();
        self.count = count;
    }

    /// `revision` goes into the header of the responses.
    pub(super) fn share(self, revision: Revision, account: &Account) -> Rc<SharedEvents> {
        let Self { bytes, count } = self;
        let grant = account.cover(Kind::Buffers, size_of::<SharedEvents>() + bytes.capacity());
        // Long events can outlive this value in a connection's buffers, so they carry their grant.
        let (bytes, _grant) = match bytes.len() {
            SHARED_BYTES_MIN.. => (grant.attach(bytes), None),
            _ => (bytes.freeze(), Some(grant)),
        };
        Rc::new(SharedEvents { bytes, count, revision, _grant })
    }
}

/// The events of one `WatchResponse`, which have one grant, however many watchers get them.
#[derive(Debug)]
pub(super) struct SharedEvents {
    pub(super) bytes: Bytes,
    pub(super) count: usize,
    pub(super) revision: Revision,
    _grant: Option<Grant>,
}

/// An encoded `WatchResponse`, in two parts, so that responses to several watchers can share long
/// events.
#[derive(Debug)]
pub struct Outgoing {
    /// The encoded `WatchResponse`. It includes the events unless they are shared.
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

    /// Sends the response without its shared events, and returns those. An error ends the stream.
    pub fn send_head(self, stream: &mut dyn ReplyStream) -> Result<UnsentEvents, Status> {
        if self.events.is_empty() {
            stream.send(self.head);
            return Ok(UnsentEvents::default());
        }
        let bytes = u32::try_from(self.payload_len()).map_err(|_| {
            let text = "etcdserver: the events of one revision are larger than a message";
            Status::new(Code::ResourceExhausted, text)
        })?;
        stream.begin_message(bytes);
        if stream.wants_preview() {
            stream.preview_part(self.head.payload());
            stream.preview_part(&self.events);
        }
        stream.send_part(self.head.into_payload());
        Ok(UnsentEvents(self.events))
    }
}

impl From<Encoded> for Outgoing {
    fn from(head: Encoded) -> Self {
        Self { head, events: Bytes::new() }
    }
}

/// The rest of a long response. It stays here, where streams share it, until the client can take
/// it: in the connection, each stream's copy would need a grant.
#[derive(Debug, Default)]
pub struct UnsentEvents(Bytes);

impl UnsentEvents {
    /// Ready once everything is sent.
    pub fn poll_send(
        &mut self,
        stream: &mut dyn ReplyStream,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Cancelled>> {
        while !self.0.is_empty() {
            let capacity = ready!(stream.poll_capacity(context))?;
            // An empty rest would still keep the buffer.
            let is_last = capacity >= self.0.len();
            let part =
                if is_last { std::mem::take(&mut self.0) } else { self.0.split_to(capacity) };
            stream.send_part(part);
        }
        Poll::Ready(Ok(()))
    }
}
