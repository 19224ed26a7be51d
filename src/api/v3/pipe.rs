//! The in-memory channel of a call that one service makes to another.
//!
//! A *paced* pipe passes a long message only once its reader allows that. Thousands of observers of
//! one election would otherwise each hold a copy of the leader's value at the same time.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use urd_base::error::Unavailable;
use urd_base::waker::WakerSlot;
use urd_memory::Account;
use urd_rpc::call::ClientInfo;
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{CallEvent, Cancelled, Proven, Reply, ReplyStream, Respond};
use urd_rpc::status::Status;

/// The largest part of a large response that is taken at a time.
const PART_BYTES_MAX: usize = 256 * 1024;
/// A message up to this size is not long.
const SHORT_BYTES_MAX: usize = 2048;

/// What a pipe does with long messages.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Pace {
    #[default]
    Free,
    Paced,
    /// A message of this many bytes waits at its sender. If it was complete, it was dropped instead.
    Blocked(usize),
}

/// See [`ResponseWriter`] for the arguments.
pub(super) fn new(
    pace: Pace,
    user: Option<Proven>,
    client: Rc<ClientInfo>,
    request: Option<Bytes>,
) -> (Box<dyn Reply>, ResponseReader) {
    let pipe = Rc::new(RefCell::new(Pipe { pace, ..Pipe::default() }));
    let reader = ResponseReader(Rc::clone(&pipe));
    let partial_message = BytesMut::new();
    let writer =
        ResponseWriter { pipe, user, client, request, partial_message, announced_bytes: 0 };
    (Box::new(writer), reader)
}

#[derive(Default)]
struct Pipe {
    pace: Pace,
    messages: VecDeque<Bytes>,
    final_status: Option<Status>,
    /// Set when the reader is dropped.
    is_cancelled: bool,
    reader_waker: WakerSlot,
    writer_waker: WakerSlot,
}

impl Pipe {
    /// Whether a message of `bytes` may pass now.
    fn admit(&mut self, bytes: usize) -> bool {
        if self.pace == Pace::Paced && bytes > SHORT_BYTES_MAX {
            self.pace = Pace::Blocked(bytes);
            self.reader_waker.wake();
        }
        self.blocked_bytes().is_none()
    }

    fn blocked_bytes(&self) -> Option<usize> {
        if let Pace::Blocked(bytes) = self.pace { Some(bytes) } else { None }
    }

    fn push(&mut self, message: Bytes) {
        self.messages.push_back(message);
        self.reader_waker.wake();
    }

    fn end(&mut self, status: Status) {
        self.final_status.get_or_insert(status);
        self.reader_waker.wake();
    }
}

pub(super) struct ResponseReader(Rc<RefCell<Pipe>>);

impl ResponseReader {
    /// Waits for the next response or the end of the call. Returns the response's size if it is
    /// [blocked](Pace::Blocked).
    pub(super) async fn next_long_bytes(&self) -> Option<usize> {
        poll_fn(|context| {
            let mut pipe = self.0.borrow_mut();
            let bytes = pipe.blocked_bytes().filter(|_| pipe.messages.is_empty());
            if bytes.is_some() || !pipe.messages.is_empty() || pipe.final_status.is_some() {
                return Poll::Ready(bytes);
            }
            pipe.reader_waker.register(context.waker());
            Poll::Pending
        })
        .await
    }

    /// Lets the long message of a stream pass.
    pub(super) fn unblock(&self) {
        let mut pipe = self.0.borrow_mut();
        pipe.pace = Pace::Paced;
        pipe.writer_waker.wake();
    }

    /// The next response, or the status that ended the call.
    pub(super) async fn next(&mut self) -> Result<Bytes, Status> {
        poll_fn(|context| {
            let mut pipe = self.0.borrow_mut();
            if let Some(message) = pipe.messages.pop_front() {
                pipe.writer_waker.wake();
                return Poll::Ready(Ok(message));
            }
            if let Some(status) = &pipe.final_status {
                return Poll::Ready(Err(status.clone()));
            }
            pipe.reader_waker.register(context.waker());
            Poll::Pending
        })
        .await
    }
}

impl Drop for ResponseReader {
    fn drop(&mut self) {
        let mut pipe = self.0.borrow_mut();
        pipe.is_cancelled = true;
        pipe.writer_waker.wake();
    }
}

/// The end of the pipe to which the called service responds.
struct ResponseWriter {
    pipe: Rc<RefCell<Pipe>>,
    /// Set only for cleanup calls.
    user: Option<Proven>,
    client: Rc<ClientInfo>,
    /// The request that creates a watch, until the Watch service reads it. `None` for unary calls.
    request: Option<Bytes>,
    /// The parts received so far of a large response, which has `announced_bytes` bytes in all.
    partial_message: BytesMut,
    announced_bytes: usize,
}

impl Drop for ResponseWriter {
    fn drop(&mut self) {
        self.pipe.borrow_mut().end(Unavailable::Stopped.into());
    }
}

impl Respond for ResponseWriter {
    fn unary(self: Box<Self>, message: Encoded) {
        let mut pipe = self.pipe.borrow_mut();
        if pipe.admit(message.payload_len()) {
            pipe.push(message.into_payload());
        }
    }

    fn fail(self: Box<Self>, status: Status) {
        self.pipe.borrow_mut().end(status);
    }

    fn authenticated_user(&self) -> Option<&Proven> {
        self.user.as_ref()
    }

    fn record(&mut self, _: CallEvent<'_>) {}
}

impl Reply for ResponseWriter {
    fn connection(&self) -> u64 {
        self.client.connection
    }

    fn account(&self) -> Account {
        self.client.account.clone()
    }

    fn stream(self: Box<Self>) -> Box<dyn ReplyStream> {
        self
    }

    fn cancelled(&self) -> bool {
        self.pipe.borrow().is_cancelled
    }

    fn poll_cancelled(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut pipe = self.pipe.borrow_mut();
        if pipe.is_cancelled {
            return Poll::Ready(());
        }
        pipe.writer_waker.register(context.waker());
        Poll::Pending
    }

    fn congested(&self) -> bool {
        false
    }
}

impl ReplyStream for ResponseWriter {
    /// Ready once all earlier responses are read, so that they do not pile up.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Cancelled>> {
        if !self.cancelled() && self.pipe.borrow().messages.is_empty() {
            return Poll::Ready(Ok(()));
        }
        // This registers the waker for a cancellation. The reader also wakes it when it takes a
        // message.
        Reply::poll_cancelled(self, context).map(|()| Err(Cancelled))
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        Reply::poll_cancelled(self, context)
    }

    /// Yields the call's only request. The stream then stays open until the call is cancelled.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        match self.request.take() {
            Some(request) => Poll::Ready(Some(Ok(request))),
            None => Reply::poll_cancelled(self, context).map(|()| None),
        }
    }

    fn send(&mut self, message: Encoded) {
        self.pipe.borrow_mut().push(message.into_payload());
    }

    fn begin_message(&mut self, bytes: u32) {
        self.announced_bytes = bytes as usize;
        self.pipe.borrow_mut().admit(self.announced_bytes);
    }

    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, Cancelled>> {
        if self.cancelled() || self.pipe.borrow().blocked_bytes().is_some() {
            return Reply::poll_cancelled(self, context).map(|()| Err(Cancelled));
        }
        self.partial_message.reserve(self.announced_bytes - self.partial_message.len());
        // Between messages, the capacity limits how many short ones come at once.
        Poll::Ready(Ok(if self.announced_bytes > 0 { PART_BYTES_MAX } else { 1 }))
    }

    fn send_part(&mut self, part: Bytes) {
        self.partial_message.extend_from_slice(&part);
        if self.partial_message.len() >= self.announced_bytes {
            self.announced_bytes = 0;
            self.pipe.borrow_mut().push(std::mem::take(&mut self.partial_message).freeze());
        }
    }

    fn finish(self: Box<Self>, status: Status) {
        self.pipe.borrow_mut().end(status);
    }
}
