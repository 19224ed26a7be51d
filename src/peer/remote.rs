//! Another member: its addresses, the queues for it, and whether it is connected.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use raft::eraftpb::{Message, MessageType};
use tokio::sync::Notify;
use urd_base::ids::MemberId;
use urd_base::random::SplitMix64;
use urd_base::traffic::PeerTraffic;
use urd_base::version::{Feature, VersionRange};
use urd_member::admission::{Card, Mismatch};

use super::address::PeerAddress;
use super::connection::BrokenConnection;
use super::frame::ConnectionPurpose;
use super::liveness::Liveness;
use super::queue::{MessageQueue, RequestQueue};
use super::refused::Logged;
use super::shared::TransportState;

/// How far the cards of this member and a peer are known to agree.
#[derive(Default)]
pub(super) struct Cards {
    /// This member's card has changed since it was last sent on the control connection.
    pub(super) is_outdated: Cell<bool>,
    /// The cards have disagreed since the last handshake that succeeded.
    is_refuted: Cell<bool>,
}

pub(super) struct Remote {
    pub(super) id: MemberId,
    pub(super) addresses: RefCell<Vec<PeerAddress>>,
    /// Small raft messages, such as heartbeats and votes, that wait for the control connection.
    pub(super) control: MessageQueue,
    /// Raft messages queued for the peer's bulk connection: those with entries, and those that must not overtake them.
    pub(super) bulk: MessageQueue,
    pub(super) requests: RequestQueue,
    pub(super) traffic: Rc<RefCell<PeerTraffic>>,
    pub(super) liveness: Liveness,
    /// The protocol versions that the peer's release understands, from its last handshake. `None` before the first one.
    pub(super) understood: Cell<Option<VersionRange>>,
    pub(super) priority: Cell<u32>,
    pub(super) cards: Cards,
    /// The peer was removed. Its connections end when everything in the queues is written.
    pub(super) is_leaving: Cell<bool>,
    /// Wakes the peer's incoming connections, so that they end if the peer was removed or its release is too old.
    left: Notify,
    pub(super) logged: Logged,
    /// Random numbers for the jitter of the pause before reconnecting to the peer.
    pub(super) random: RefCell<SplitMix64>,
}

impl Remote {
    pub(super) fn new(id: MemberId, addresses: Vec<PeerAddress>, seed: u64) -> Rc<Self> {
        Rc::new(Self {
            id,
            addresses: RefCell::new(addresses),
            control: MessageQueue::default(),
            bulk: MessageQueue::default(),
            requests: RequestQueue::default(),
            traffic: Rc::new(RefCell::new(PeerTraffic::new(id))),
            liveness: Liveness::default(),
            understood: Cell::new(None),
            priority: Cell::new(0),
            cards: Cards::default(),
            is_leaving: Cell::new(false),
            left: Notify::new(),
            logged: Logged::default(),
            random: RefCell::new(SplitMix64::new(seed ^ id.0)),
        })
    }

    /// Whether the peer's release can resume a broken snapshot transfer on a new connection.
    pub(super) fn can_resume(&self) -> bool {
        self.understood.get().is_some_and(|range| range.highest.has(Feature::FileSnapshots))
    }

    pub(super) fn knows_cards(&self) -> bool {
        self.understood.get().is_some_and(|range| range.highest.has(Feature::Histories))
    }

    /// Queues a raft message, or drops it if the queue is full. Returns false only if it dropped a `MsgAppend`.
    pub(super) fn send(&self, shared: &TransportState, message: Message) -> bool {
        // Send even an empty `MsgAppend` on the connection for entries (`bulk`), so that it cannot overtake earlier appends.
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        let is_bulk = is_append || message.get_msg_type() == MessageType::MsgPropose;
        let queue = if is_bulk { &self.bulk } else { &self.control };
        let options = &shared.options;
        if queue.push(message, options.queue_messages_max, options.queue_bytes_max) {
            if is_append {
                self.traffic.borrow_mut().sent_appends += 1;
            }
            return true;
        }
        self.traffic.borrow_mut().dropped_messages += 1;
        !is_append
    }

    /// The queue of raft messages for the connection with `purpose`. `None` if that connection carries no raft messages.
    pub(super) fn queue(&self, purpose: ConnectionPurpose) -> Option<&MessageQueue> {
        match purpose {
            ConnectionPurpose::Control => Some(&self.control),
            ConnectionPurpose::Bulk => Some(&self.bulk),
            ConnectionPurpose::Snapshot | ConnectionPurpose::Request => None,
        }
    }

    pub(super) fn has_sent_all(&self) -> bool {
        self.control.is_idle() && self.bulk.is_idle()
    }

    /// Ends all connections with a removed peer. The peer learns of its removal when its next handshake is refused.
    pub(super) fn leave(&self) {
        let was_leaving = self.is_leaving.replace(true);
        debug_assert!(!was_leaving, "invariant: a peer is removed once");
        self.requests.wake.notify_one();
        self.wake_connections();
    }

    /// Wakes the tasks of this peer's connections, so that they check whether the peer was removed or its release is too old.
    pub(super) fn wake_connections(&self) {
        self.control.wake.notify_one();
        self.bulk.wake.notify_one();
        self.left.notify_waiters();
    }

    /// Waits until the peer is removed (`Ok`), or its handshake no longer holds (`Err`).
    pub(super) async fn has_left(&self, shared: &TransportState) -> Result<(), BrokenConnection> {
        while !self.is_leaving.get() {
            self.check_handshake(shared)?;
            self.left.notified().await;
        }
        Ok(())
    }

    /// Records the disk on the peer's card, which agrees with this member's. Nothing may be taken from the peer before this ends.
    pub(super) async fn meet(&self, shared: &TransportState, card: &Card) -> Result<(), String> {
        self.cards.is_refuted.set(false);
        let stored = Rc::clone(&shared.records).meet(self.id, card).await;
        stored.map_err(|error| format!("cannot record the disk of member {}: {error}", self.id))
    }

    /// Ends all connections with the peer, because its card does not agree with this member's.
    pub(super) fn refute(&self, shared: &TransportState, mismatch: Mismatch) -> String {
        self.cards.is_refuted.set(true);
        self.wake_connections();
        shared.report(self.id, mismatch)
    }

    /// Fails if the last handshake no longer holds: the peer's release is too old for the cluster version, or the cards disagree.
    pub(super) fn check_handshake(&self, shared: &TransportState) -> Result<(), BrokenConnection> {
        if self.cards.is_refuted.get() {
            return Err(BrokenConnection::Refuted);
        }
        let Some(understood) = self.understood.get() else { return Ok(()) };
        shared.check_versions(self.id, understood).map_err(BrokenConnection::Version)
    }
}

/// All peers by their ids.
#[derive(Default)]
pub(super) struct RemotePeers(pub(super) RefCell<BTreeMap<MemberId, Rc<Remote>>>);

impl RemotePeers {
    pub(super) fn get(&self, id: MemberId) -> Option<Rc<Remote>> {
        self.0.borrow().get(&id).cloned()
    }
}
