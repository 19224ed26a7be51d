//! Requests about leases. A shard sends them to the log shard together, once a pass.

use std::cell::RefCell;
use std::time::Instant;

use slab::Slab;
use tokio::sync::oneshot;
use urd_base::random::SplitMix64;
use urd_member::RequestKey;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};

/// A caller that waits for the response to a lease request.
struct LeaseWaiter {
    requested_at: Instant,
    /// `None` once the caller has a response, such as a timeout.
    sender: Option<oneshot::Sender<LeaseResponse>>,
}

impl LeaseWaiter {
    /// Sends `response`, unless the caller has one already or has gone.
    fn respond(&mut self, response: LeaseResponse) {
        if let Some(sender) = self.sender.take() {
            sender.send(response).ok();
        }
    }
}

/// The lease requests of one shard that wait for a response.
pub(super) struct LeaseRequests {
    /// The requests that are not sent to the log shard yet, each with its key in `waiters`.
    unsent: RefCell<Vec<(RequestKey, LeaseRequest)>>,
    /// The callers that wait for a response, whether or not their request has been sent to the log shard yet.
    waiters: RefCell<Slab<LeaseWaiter>>,
    /// Chooses ids for new leases.
    pub(super) new_lease_ids: RefCell<SplitMix64>,
}

impl LeaseRequests {
    /// Creates an empty queue of requests. `seed` chooses the ids of new leases.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            unsent: RefCell::default(),
            waiters: RefCell::default(),
            new_lease_ids: RefCell::new(SplitMix64::new(seed)),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiters.borrow().len()
    }

    /// Queues a request for the next batch to the log shard. `waiter` gets the response, and the timeout counts from `now`.
    pub(super) fn add(
        &self,
        now: Instant,
        request: LeaseRequest,
        waiter: oneshot::Sender<LeaseResponse>,
    ) {
        let key = self
            .waiters
            .borrow_mut()
            .insert(LeaseWaiter { requested_at: now, sender: Some(waiter) });
        self.unsent.borrow_mut().push((key, request));
    }

    /// Takes the requests that were not sent to the log shard yet.
    pub(super) fn take_unsent(&self) -> Vec<(RequestKey, LeaseRequest)> {
        self.unsent.take()
    }

    /// Passes the log shard's responses to their callers. A caller that has timed out has had its error, and is skipped.
    pub(super) fn deliver_responses(&self, responses: Vec<(RequestKey, LeaseResponse)>) {
        let mut waiters = self.waiters.borrow_mut();
        for (key, response) in responses {
            let waiter = waiters.try_remove(key);
            waiter.expect("invariant: a lease request has one response").respond(response);
        }
    }

    /// Sends `response` to each caller whose request has timed out. Its entry stays until the log shard responds to the request.
    pub(super) fn end_overdue(
        &self,
        is_overdue: impl Fn(Instant) -> bool,
        response: LeaseResponse,
    ) {
        for (_, waiter) in self.waiters.borrow_mut().iter_mut() {
            if is_overdue(waiter.requested_at) {
                waiter.respond(response);
            }
        }
    }
}
