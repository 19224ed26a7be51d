//! Wraps the reply of a gRPC call. The wrapper forwards every method, and shows each step of the
//! call to a [`Layer`].

use std::task::{Context, Poll};

use bytes::Bytes;
use urd_memory::{Account, Grant};

use super::encoded::{Encoded, Frames};
use super::reply::{CallEvent, Cancelled, Proven, Reply, ReplyStream, Respond};
use super::status::Status;

/// An event in the life of a gRPC call, such as a sent message. A `Layer` observes it before it is
/// passed on.
#[derive(Clone, Copy)]
pub enum CallStep<'a> {
    /// The service has reported an event for the audit log and traces, with [`Respond::record`].
    Event(CallEvent<'a>),
    /// A request of a stream has arrived.
    Requested(&'a Bytes),
    /// A whole message of a stream is sent, with this many bytes.
    Sent(usize),
    /// The server begins to send a response message in parts. The number is the size of the whole
    /// message, in bytes.
    SentInParts(usize),
    /// A unary call succeeds. Holds the encoded response, and the wrapped reply that will send it.
    Unary(&'a [u8], &'a dyn Reply),
    /// The call ends with this gRPC status. It is an error, except at the end of a stream, where it
    /// may be `OK`.
    Status(&'a Status),
}

/// Observes a gRPC call by wrapping its reply. The layer is dropped after the wrapped reply has
/// taken the response.
pub trait Layer: Sized + 'static {
    /// Whether the layer observes the call's stream. Otherwise the layer is dropped when the stream
    /// begins.
    const FOLLOWS_STREAM: bool;

    fn observe(&mut self, step: CallStep<'_>);

    /// The authenticated user of the call. By default, the one that the wrapped reply `inner`
    /// reports.
    fn authenticated_user<'a>(&'a self, inner: &'a dyn Reply) -> Option<&'a Proven> {
        inner.authenticated_user()
    }

    /// See [`Reply::take_grant`].
    fn take_grant(&mut self) -> Option<Grant> {
        None
    }

    fn wrap(self, inner: Box<dyn Reply>) -> Box<dyn Reply> {
        Box::new(Wrapped { layer: self, inner })
    }
}

struct Wrapped<L, R: ?Sized> {
    layer: L,
    inner: Box<R>,
}

impl<L: Layer> Respond for Wrapped<L, dyn Reply> {
    fn unary(mut self: Box<Self>, message: Encoded) {
        self.layer.observe(CallStep::Unary(message.payload(), &*self.inner));
        self.inner.unary(message);
    }

    fn fail(mut self: Box<Self>, status: Status) {
        self.layer.observe(CallStep::Status(&status));
        self.inner.fail(status);
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        self.layer.authenticated_user(&*self.inner)
    }

    fn record(&mut self, event: CallEvent<'_>) {
        self.layer.observe(CallStep::Event(event));
        self.inner.record(event);
    }
}

impl<L: Layer> Reply for Wrapped<L, dyn Reply> {
    fn connection(&self) -> u64 {
        self.inner.connection()
    }

    fn account(&self) -> Account {
        self.inner.account()
    }

    fn take_grant(&mut self) -> Option<Grant> {
        self.layer.take_grant().or_else(|| self.inner.take_grant())
    }

    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        let Self { layer, inner } = *self;
        let inner = inner.stream();
        if L::FOLLOWS_STREAM { Box::new(Wrapped { layer, inner }) } else { inner }
    }

    fn cancelled(&self) -> bool {
        self.inner.cancelled()
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_cancelled(context)
    }

    fn congested(&self) -> bool {
        self.inner.congested()
    }

    fn room(&self) -> usize {
        self.inner.room()
    }
}

impl<L: Layer> ReplyStream for Wrapped<L, dyn ReplyStream> {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        self.inner.poll_ready(context)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_cancelled(context)
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let request = self.inner.poll_request(context);
        if let Poll::Ready(Some(Ok(message))) = &request {
            self.layer.observe(CallStep::Requested(message));
        }
        request
    }

    fn send(&mut self, message: Encoded) {
        self.layer.observe(CallStep::Sent(message.payload_len()));
        self.inner.send(message);
    }

    fn send_all(&mut self, messages: Frames) {
        messages.sizes().for_each(|bytes| self.layer.observe(CallStep::Sent(bytes)));
        self.inner.send_all(messages);
    }

    fn begin_message(&mut self, bytes: u32) {
        self.layer.observe(CallStep::SentInParts(bytes as usize));
        self.inner.begin_message(bytes);
    }

    fn wants_preview(&self) -> bool {
        self.inner.wants_preview()
    }

    fn preview_part(&mut self, part: &[u8]) {
        self.inner.preview_part(part);
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        self.inner.poll_capacity(context)
    }

    fn send_part(&mut self, part: Bytes) {
        self.inner.send_part(part);
    }

    fn finish(mut self: Box<Self>, status: Status) {
        self.layer.observe(CallStep::Status(&status));
        self.inner.finish(status);
    }
}
