//! The proposals of one shard: the batch that gathers requests, and the batches that wait for their outcome.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use slab::Slab;
use tokio::sync::oneshot;

use super::Shard;
use super::answers::Answers;
use crate::api::node::V2Response;
use crate::api::reply::{Reply, Respond};
use crate::api::slow::Stages;
use crate::api::v3;
use crate::error::Unavailable;
use crate::limits;
use crate::member::Key;
use crate::published::Published;
use crate::store::command::BatchBuilder;
use crate::store::{Outcome, Response, View};

/// Batches that may wait for their outcome. Beyond that, requests gather in the open one.
const BATCHES_SENT_MAX: usize = 16;

/// Takes the outcome of a request.
pub(super) enum Waiter {
    Call(Box<dyn Respond>),
    /// A put, a deletion or a transaction.
    Write(Box<dyn Reply>),
    /// A change of v2's keys.
    V2(oneshot::Sender<V2Response>),
}

impl Waiter {
    /// `view` is the one that has published the request.
    pub(super) fn answer(
        self,
        shard: &Rc<Shard>,
        (published, view): (&Published, &View),
        outcome: Outcome,
    ) {
        match (self, outcome) {
            (Self::Call(reply), outcome) => v3::kv::answer(&**shard, published, reply, outcome),
            (Self::Write(reply), outcome) => {
                v3::txn::answer_write(shard, (published, view), reply, outcome)
            }
            // The client may have gone.
            (Self::V2(waiting), Ok(Response::V2(outcome))) => drop(waiting.send(Ok(*outcome))),
            (Self::V2(waiting), Err(rejected)) => drop(waiting.send(Err(rejected.into()))),
            (Self::V2(_), Ok(_)) => unreachable!("invariant: its request is of v2"),
        }
    }

    /// Reports the stages of a write that was published at `published`.
    pub(super) fn written(&mut self, stages: &Stages, published: Instant) {
        match self {
            Self::Call(reply) => reply.written(stages, published),
            Self::Write(reply) => reply.written(stages, published),
            Self::V2(_) => {}
        }
    }

    pub(super) fn fail(self, unavailable: Unavailable) {
        match self {
            Self::Call(reply) => reply.fail(unavailable.into()),
            Self::Write(reply) => reply.fail(unavailable.into()),
            Self::V2(waiting) => drop(waiting.send(Err(unavailable.into()))),
        }
    }
}

/// One for each request of a batch, in its order. `None` after a timeout.
pub(super) type Waiters = Vec<Option<Waiter>>;

struct Open {
    /// When its first request arrived.
    since: Instant,
    batch: BatchBuilder,
    waiters: Waiters,
}

impl Open {
    fn new() -> Self {
        Self { since: Instant::now(), batch: BatchBuilder::default(), waiters: Waiters::new() }
    }

    /// Whether a message of this size would exceed the limits of a batch. An empty batch takes any.
    fn is_full_for(&self, message_bytes: usize) -> bool {
        !self.batch.is_empty()
            && (self.batch.byte_len() + message_bytes > limits::BATCH_BYTES
                || self.batch.len() >= limits::BATCH_REQUESTS_MAX)
    }
}

struct Sent {
    at: Instant,
    bytes: usize,
    waiters: Waiters,
}

/// See the module's page.
#[derive(Default)]
pub(super) struct Proposals {
    /// The last batch is open. Those before it are full, and wait to be sent.
    open: RefCell<VecDeque<Open>>,
    sent: RefCell<Slab<Sent>>,
    /// Requests in `open` and `sent`, and the bytes of their batches.
    requests: Cell<usize>,
    bytes: Cell<usize>,
    pub(super) answers: Answers,
}

impl Proposals {
    /// Whether so many requests wait that no other is taken.
    pub(super) fn is_full(&self) -> bool {
        self.requests.get() >= limits::PROPOSALS_PER_SHARD_MAX
            || self.bytes.get() >= limits::PROPOSAL_BYTES_PER_SHARD_MAX
    }

    /// Whether another request must be refused: so many wait that no other is taken, or only those of connections with few.
    pub(super) fn refuses(&self, waiter: &Waiter) -> bool {
        let is_busy = self.requests.get() >= limits::PROPOSALS_PER_SHARD_MAX / 2
            || self.bytes.get() >= limits::PROPOSAL_BYTES_PER_SHARD_MAX / 2;
        let under_way = || match waiter {
            Waiter::Call(reply) => reply.under_way(),
            Waiter::Write(reply) => reply.under_way(),
            Waiter::V2(_) => 0,
        };
        self.is_full() || (is_busy && under_way() > limits::REQUESTS_OF_A_BUSY_CONNECTION_MAX)
    }

    /// Adds a request of about `bytes` bytes to the open batch.
    pub(super) fn append(
        &self,
        bytes: usize,
        waiter: Waiter,
        append: impl FnOnce(&mut BatchBuilder),
    ) {
        let mut batches = self.open.borrow_mut();
        if batches.back().is_none_or(|open| open.is_full_for(bytes)) {
            batches.push_back(Open::new());
            // The head of the batch, which `settle` subtracts too.
            self.add_bytes(BatchBuilder::default().byte_len());
        }
        let open = batches.back_mut().expect("invariant: one was pushed if there was none");
        let before = open.batch.byte_len();
        append(&mut open.batch);
        open.waiters.push(Some(waiter));
        self.add_bytes(open.batch.byte_len() - before);
        self.requests.set(self.requests.get() + 1);
    }

    /// Adds a batch with one request that is sent by itself.
    pub(super) fn add_sent(&self, bytes: usize, waiter: Waiter) -> Key {
        self.requests.set(self.requests.get() + 1);
        self.add_bytes(bytes);
        let waiters = vec![Some(waiter)];
        self.sent.borrow_mut().insert(Sent { at: Instant::now(), bytes, waiters })
    }

    /// Takes the next batch to send, with the time at which its first request arrived.
    pub(super) fn next_batch(&self) -> Option<(Key, Instant, BatchBuilder)> {
        let mut sent = self.sent.borrow_mut();
        if sent.len() >= BATCHES_SENT_MAX {
            return None;
        }
        let Open { since, batch, waiters } = self.open.borrow_mut().pop_front()?;
        let key = sent.insert(Sent { at: Instant::now(), bytes: batch.byte_len(), waiters });
        Some((key, since, batch))
    }

    /// Whether requests wait to be sent.
    pub(super) fn has_open(&self) -> bool {
        !self.open.borrow().is_empty()
    }

    /// Removes a batch whose outcome has arrived.
    pub(super) fn settle(&self, key: Key) -> Waiters {
        let Sent { bytes, waiters, .. } = self.sent.borrow_mut().remove(key);
        self.requests.set(self.requests.get() - waiters.len());
        self.bytes.set(self.bytes.get() - bytes);
        waiters
    }

    /// Takes the waiters of the batches that were sent too long ago. The batches may still be applied.
    pub(super) fn take_overdue(&self, is_overdue: impl Fn(Instant) -> bool) -> Vec<Waiter> {
        let mut sent = self.sent.borrow_mut();
        let overdue = sent.iter_mut().filter(|(_, sent)| is_overdue(sent.at));
        overdue.flat_map(|(_, sent)| sent.waiters.iter_mut().filter_map(Option::take)).collect()
    }

    fn add_bytes(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
    }
}
