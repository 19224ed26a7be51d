//! Events for the member on the log shard's executor, from tasks of the same executor.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use slab::Slab;
use tokio::sync::oneshot;
use urd_base::signal::Signal;
use urd_member::peer_request::PeerResponse;
use urd_member::{MemberEvent, PeerEvent, Ticket};
use urd_runtime as runtime;
use urd_system::memory_pressure::Prefetcher;

use crate::mesh::ToLog;

pub struct Inbox {
    events: RefCell<VecDeque<MemberEvent<runtime::Disk>>>,
    wakeup: Signal,
    /// Requests of peers that wait for the member's response.
    response_senders: RefCell<Slab<oneshot::Sender<PeerResponse>>>,
    /// Reports the outcome of the most recently received snapshot to the task that waits for it.
    pub snapshot_outcome: RefCell<Option<oneshot::Sender<Result<(), String>>>>,
    /// Whether raft's clock has ticked since the last pass.
    pub has_ticked: Cell<bool>,
    /// The durable end of each segment of the log, as of the last raft tick.
    pub durable_segment_ends: RefCell<Vec<urd_wal::LogPosition>>,
    pub prefetcher: Prefetcher,
}

impl Inbox {
    pub fn new(prefetcher: Prefetcher) -> Self {
        Self {
            events: RefCell::default(),
            wakeup: Signal::default(),
            response_senders: RefCell::default(),
            snapshot_outcome: RefCell::default(),
            has_ticked: Cell::new(false),
            durable_segment_ends: RefCell::default(),
            prefetcher,
        }
    }

    /// Queues an event for the member, and wakes the log shard's loop.
    #[inline]
    pub fn push(&self, event: MemberEvent<runtime::Disk>) {
        self.events.borrow_mut().push_back(event);
        self.wakeup.set();
    }

    #[inline]
    pub fn push_peer(&self, event: PeerEvent) {
        self.push(MemberEvent::Peer(event));
    }

    #[inline]
    pub fn push_request(&self, ToLog { shard, request }: ToLog) {
        self.push(MemberEvent::Request { shard, request });
    }

    /// Takes the queued events by swapping them with `empty`, whose allocation is reused.
    #[inline]
    pub fn take_events(&self, empty: &mut VecDeque<MemberEvent<runtime::Disk>>) {
        debug_assert!(empty.is_empty(), "invariant: the member has received all earlier events");
        std::mem::swap(&mut *self.events.borrow_mut(), empty);
    }

    /// Waits until an event is queued, or the log shard's loop is woken.
    pub async fn wait(&self) {
        self.wakeup.wait().await;
    }

    /// Wakes the log shard's loop without an event.
    #[inline]
    pub fn wake(&self) {
        self.wakeup.set();
    }

    /// Wakes the log shard's loop after a minimal sleep, during which the executor polls for I/O.
    /// An immediate wake would keep the loop runnable, and the executor would then look for new
    /// requests only every few milliseconds.
    pub fn wake_after_polling_io(self: &Rc<Self>) {
        let inbox = Rc::clone(self);
        runtime::spawn_local(async move {
            runtime::sleep(Duration::from_micros(1)).await;
            inbox.wake();
        })
        .detach();
    }

    /// Registers a peer's request. Returns the ticket to pass to `respond`, and the channel on
    /// which the response then arrives.
    pub fn expect_response(&self) -> (Ticket, oneshot::Receiver<PeerResponse>) {
        let (sender, receiver) = oneshot::channel();
        (self.response_senders.borrow_mut().insert(sender), receiver)
    }

    pub fn respond(&self, ticket: Ticket, response: PeerResponse) {
        let sender = self.response_senders.borrow_mut().try_remove(ticket);
        let sender = sender.expect("invariant: a request of a peer has one response");
        // The response is dropped if the peer has disconnected.
        sender.send(response).ok();
    }
}
