//! Renewals of leases in progress, which clients with the same token share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tokio::sync::oneshot;
use urd_base::ids::LeaseId;
use urd_rpc::Status;
use urd_rpc::waker::WakerSlot;

/// The cluster's encoded keep-alive response, or the error that ended the stream to the cluster.
pub(super) type Renewed = Result<Bytes, Status>;

/// The lease renewals of all clients that use the same token.
#[derive(Default)]
pub(super) struct Renewals {
    /// The clients that wait for a keep-alive response, by lease id.
    pub(super) waiting: RefCell<BTreeMap<LeaseId, Vec<oneshot::Sender<Renewed>>>>,
    /// Ids of the leases whose keep-alive requests the proxy has not sent to the cluster yet.
    pub(super) unsent: RefCell<VecDeque<LeaseId>>,
    pub(super) streams: Cell<usize>,
    /// Wakes the task that sends keep-alives to the cluster.
    pub(super) waker: RefCell<WakerSlot>,
}

impl Renewals {
    pub(super) fn renew(&self, id: LeaseId) -> oneshot::Receiver<Renewed> {
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.waiting.borrow_mut();
        let others = waiting.entry(id).or_default();
        if others.is_empty() {
            self.unsent.borrow_mut().push_back(id);
            self.wake();
        }
        others.push(sender);
        receiver
    }

    pub(super) fn wake(&self) {
        self.waker.borrow_mut().wake();
    }

    pub(super) fn finish(&self, id: LeaseId, renewed: &Renewed) {
        for sender in self.waiting.borrow_mut().remove(&id).unwrap_or_default() {
            // Ignore a failed send: the client that waited for this keep-alive response has disconnected.
            sender.send(renewed.clone()).ok();
        }
    }

    pub(super) fn fail(&self, status: &Status) {
        let ids: Vec<LeaseId> = self.waiting.borrow().keys().copied().collect();
        for id in ids {
            self.finish(id, &Err(status.clone()));
        }
    }
}
