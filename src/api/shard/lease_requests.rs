//! Requests about leases. A shard sends them to the log shard together, once a pass.

use std::cell::RefCell;
use std::time::Instant;

use slab::Slab;
use tokio::sync::oneshot;
use urd_base::random::SplitMix64;
use urd_member::RequestKey;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_memory::Grant;

struct LeaseWaiter {
    requested_at: Instant,
    /// `None` once the caller has a response, such as a timeout.
    sender: Option<oneshot::Sender<LeaseResponse>>,
    _charge: Grant,
}

impl LeaseWaiter {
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
    /// The callers that wait for a response, whether or not their request has been sent to the log
    /// shard yet.
    waiters: RefCell<Slab<LeaseWaiter>>,
    pub(super) new_lease_ids: RefCell<SplitMix64>,
}

impl LeaseRequests {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            unsent: RefCell::default(),
            waiters: RefCell::default(),
            new_lease_ids: RefCell::new(SplitMix64::new(seed)),
        }
    }

    pub(super) fn add(
        &self,
        now: Instant,
        request: LeaseRequest,
        waiter: oneshot::Sender<LeaseResponse>,
        charge: Grant,
    ) {
        let key = self.waiters.borrow_mut().insert(LeaseWaiter {
            requested_at: now,
            sender: Some(waiter),
            _charge: charge,
        });
        self.unsent.borrow_mut().push((key, request));
    }

    pub(super) fn take_unsent(&self) -> Vec<(RequestKey, LeaseRequest)> {
        self.unsent.take()
    }

    pub(super) fn deliver_responses(&self, responses: Vec<(RequestKey, LeaseResponse)>) {
        let mut waiters = self.waiters.borrow_mut();
        for (key, response) in responses {
            let waiter = waiters.try_remove(key);
            waiter.expect("invariant: a lease request has one response").respond(response);
        }
    }

    /// Sends `response` to each caller whose request has timed out. Its entry stays until the log
    /// shard responds to the request.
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
