//! Queues for the connections to a peer: raft messages, and requests with the callers that wait for
//! responses.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message};
use tokio::sync::oneshot;
use urd_base::limits;
use urd_base::signal::Signal;

use super::error::RequestError;
use super::frame::RequestOrResponse;

/// Raft messages that wait to be sent on one connection to a peer.
#[derive(Default)]
pub(super) struct MessageQueue {
    messages: RefCell<VecDeque<Message>>,
    queued_bytes: Cell<usize>,
    pub(super) wake_writer: Signal,
    /// Whether messages have left the queue, but are not written completely.
    pub(super) has_unwritten_messages: Cell<bool>,
}

impl MessageQueue {
    /// Queues a message. False if there is no space for it.
    pub(super) fn push(&self, message: Message, messages_max: usize, bytes_max: usize) -> bool {
        let message_bytes = estimated_bytes(&message);
        let mut messages = self.messages.borrow_mut();
        let is_full =
            messages.len() >= messages_max || self.queued_bytes.get() + message_bytes > bytes_max;
        // An empty queue takes any message, even one that is larger than `bytes_max`.
        if is_full && !messages.is_empty() {
            return false;
        }
        messages.push_back(message);
        self.queued_bytes.set(self.queued_bytes.get() + message_bytes);
        self.wake_writer.set();
        true
    }

    pub(super) fn pop(&self) -> Option<Message> {
        let message = self.messages.borrow_mut().pop_front()?;
        self.queued_bytes.set(self.queued_bytes.get() - estimated_bytes(&message));
        debug_assert!(
            self.queued_bytes.get() == 0 || !self.messages.borrow().is_empty(),
            "invariant: an empty queue has no bytes"
        );
        Some(message)
    }

    /// Drops all messages, and returns their number.
    pub(super) fn clear(&self) -> u64 {
        self.queued_bytes.set(0);
        self.messages.take().len() as u64
    }

    /// Whether all queued messages have been written to the connection.
    pub(super) fn is_idle(&self) -> bool {
        self.messages.borrow().is_empty() && !self.has_unwritten_messages.get()
    }
}

/// Approximate bytes of a raft message in a frame.
pub(super) fn estimated_bytes(message: &Message) -> usize {
    const ENTRY_HEAD_BYTES: usize = 32;
    const MESSAGE_HEAD_BYTES: usize = 64;
    let entry_bytes = |entry: &Entry| ENTRY_HEAD_BYTES + entry.data.len() + entry.context.len();
    MESSAGE_HEAD_BYTES
        + message.context.len()
        + message.entries.iter().map(entry_bytes).sum::<usize>()
}

pub(super) fn encode(message: &Message, out: &mut Vec<u8>) {
    message
        .write_to_vec(out)
        .expect("invariant: a message whose fields are set is written to a Vec");
}

type Response = Result<Bytes, RequestError>;

#[derive(Default)]
pub(super) struct RequestQueue {
    last_number: Cell<u64>,
    unsent: RefCell<VecDeque<RequestOrResponse>>,
    /// By request number.
    response_senders: RefCell<BTreeMap<u64, oneshot::Sender<Response>>>,
    pub(super) wake_writer: Signal,
}

impl RequestQueue {
    /// Queues a request. Returns its number, for [`RequestQueue::cancel`], and the channel on which
    /// the response arrives.
    pub(super) fn push(
        &self,
        kind: u8,
        body: Bytes,
    ) -> Result<(u64, oneshot::Receiver<Response>), RequestError> {
        if body.len() > limits::PEER_REQUEST_BYTES_MAX {
            return Err(RequestError::TooMuch("the request is too long"));
        }
        if self.response_senders.borrow().len() >= limits::PEER_REQUESTS_MAX {
            return Err(RequestError::TooMuch("too many requests are waiting for responses"));
        }
        let (sender, receiver) = oneshot::channel();
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        let former = self.response_senders.borrow_mut().insert(number, sender);
        assert!(former.is_none(), "invariant: the number of a request is never used twice");
        self.unsent.borrow_mut().push_back(RequestOrResponse { number, kind, body });
        self.wake_writer.set();
        Ok((number, receiver))
    }

    pub(super) fn pop(&self) -> Option<RequestOrResponse> {
        self.unsent.borrow_mut().pop_front()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.borrow().is_empty()
    }

    pub(super) fn cancel(&self, number: u64) {
        self.response_senders.borrow_mut().remove(&number);
        self.unsent.borrow_mut().retain(|request| request.number != number);
    }

    pub(super) fn deliver_response(&self, number: u64, response: Response) {
        if let Some(sender) = self.response_senders.borrow_mut().remove(&number) {
            // An error is ignored: it only means that the caller has stopped waiting.
            sender.send(response).ok();
        }
    }

    pub(super) fn fail_all(&self, error: &RequestError) {
        self.unsent.borrow_mut().clear();
        for (_, sender) in self.response_senders.take() {
            sender.send(Err(error.clone())).ok();
        }
    }
}
