//! The state of a call or stream, which the calling task shares with the task of its connection.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use urd_base::waker::WakerSlot;

use super::connection::{CallResponse, Keep};
use super::resumer::Resumer;
use super::status::CallError;

/// An encoded request of which only a few bytes differ between calls.
pub trait RequestTemplate {
    /// The message of request `number`, which begins with gRPC's 5-byte prefix.
    fn message(&mut self, number: u64) -> &[u8];
}

/// The only message that a call sends.
pub enum CallRequest {
    /// A message that begins with gRPC's 5-byte prefix.
    Framed(Vec<u8>),
    /// A message that is made when the connection takes it, so that the call needs no copy.
    Numbered { template: Rc<RefCell<dyn RequestTemplate>>, number: u64 },
}

impl From<Vec<u8>> for CallRequest {
    fn from(message: Vec<u8>) -> CallRequest {
        CallRequest::Framed(message)
    }
}

#[derive(Debug)]
pub struct CallAnswer {
    /// When the response arrived, or the call failed.
    pub at: Instant,
    pub outcome: Result<CallResponse, CallError>,
}

#[derive(Debug)]
pub struct StreamMessage {
    /// When the message arrived.
    pub at: Instant,
    pub bytes: Vec<u8>,
}

pub(super) type SharedCall = Rc<RefCell<Call>>;

/// A call or stream.
#[derive(Default)]
pub(super) struct Call {
    pub(super) method_index: usize,
    /// Kept until the call ends, as it may be repeated. `None` for a bidirectional stream.
    pub(super) request: Option<CallRequest>,
    pub(super) keep: Keep,
    pub(super) retries: u8,
    /// The sequence number of the auth token with which the call was last sent.
    pub(super) token_number: u64,
    /// The id of the HTTP/2 stream, while a call that receives a stream of responses is open.
    pub(super) stream_id: Option<u32>,
    /// The messages that a bidirectional stream sends next.
    pub(super) unsent_bytes: Vec<u8>,
    unread_messages: VecDeque<StreamMessage>,
    answer: Option<CallAnswer>,
    /// The task that waits for the call's next message or its end.
    waker: WakerSlot,
    /// Continues that task at the end of the call, in place of `waker`.
    pub(super) resumer: Option<Resumer>,
}

impl Call {
    /// Sets up a new call, or reuses a unary call whose answer was taken.
    #[inline]
    pub(super) fn prepare(
        &mut self,
        method_index: usize,
        request: Option<CallRequest>,
        keep: Keep,
    ) {
        self.method_index = method_index;
        self.request = request;
        self.keep = keep;
        self.retries = 0;
    }

    pub(super) fn receive(&mut self, message: StreamMessage) {
        self.unread_messages.push_back(message);
        self.waker.wake();
    }

    /// Ends `call`, and wakes or resumes the task that waits for it. A resumed task may use the
    /// channel before this returns.
    pub(super) fn end(call: &SharedCall, answer: CallAnswer) {
        let mut call = call.borrow_mut();
        call.request = None;
        call.stream_id = None;
        call.answer = Some(answer);
        let Some(resumer) = call.resumer.take() else { return call.waker.wake() };
        drop(call);
        resumer.resume();
    }

    /// Ends `call` without a response.
    pub(super) fn fail(call: &SharedCall, error: &CallError) {
        Call::end(call, CallAnswer { at: Instant::now(), outcome: Err(error.clone()) });
    }

    pub(super) fn has_ended(&self) -> bool {
        self.answer.is_some()
    }

    #[inline]
    pub(super) fn poll_answer(&mut self, cx: &Context<'_>) -> Poll<CallAnswer> {
        if let Some(answer) = self.answer.take() {
            return Poll::Ready(answer);
        }
        if self.resumer.is_none() {
            self.waker.register(cx.waker());
        }
        Poll::Pending
    }

    /// Takes the next message of the response stream. `None` if the stream has ended with the
    /// status OK.
    pub(super) fn poll_message(
        &mut self,
        cx: &Context<'_>,
    ) -> Poll<Result<Option<StreamMessage>, CallError>> {
        match (self.unread_messages.pop_front(), &self.answer) {
            (Some(message), _) => Poll::Ready(Ok(Some(message))),
            (None, Some(answer)) => Poll::Ready(answer.outcome.clone().map(|_| None)),
            (None, None) => {
                self.waker.register(cx.waker());
                Poll::Pending
            }
        }
    }
}
