//! Another member: its addresses, the queues for it, and whether it is connected.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Instant;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use tokio::sync::Notify;
use urd_base::ids::MemberId;
use urd_base::link::LinkFailure;
use urd_base::traffic::PeerTraffic;
use urd_base::version::VersionRange;
use urd_member::admission::{HandshakeIdentity, IdentityMismatch};
use urd_member::raft::message;

use super::address::PeerAddress;
use super::callbacks::Callbacks;
use super::connection::BrokenConnection;
use super::error::RequestError;
use super::error_log::LoggedErrors;
use super::frame::{self, ConnectionPurpose, MalformedFrame, PeerFrameKind};
use super::liveness::Liveness;
use super::occupant::{Occupant, ProcessId};
use super::queue::{self, MessageQueue, RequestQueue};
use super::replies::ReplyQueue;
use super::shared::TransportState;

/// A peer's place in this member's list of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It has connected, and was added by an entry that this member has not applied yet.
    Unlisted,
    Listed,
    /// It is no longer in the list, and still gets its queued messages.
    Leaving,
    /// Its connections end.
    Removed,
}

pub(super) struct RemotePeer {
    pub(super) id: MemberId,
    pub(super) addresses: RefCell<Vec<PeerAddress>>,
    pub(super) control_queue: MessageQueue,
    pub(super) bulk_queue: MessageQueue,
    /// The way back on the newest connections from the peer, for raft's responses.
    pub(super) control_replies: RefCell<Weak<ReplyQueue>>,
    pub(super) bulk_replies: RefCell<Weak<ReplyQueue>>,
    /// From when a ping joins the next frames of the control connection.
    pub(super) joins_ping_from: Cell<Option<Instant>>,
    pub(super) requests: RequestQueue,
    pub(super) traffic: Rc<RefCell<PeerTraffic>>,
    pub(super) liveness: Liveness,
    /// The protocol versions that the peer's release understands, from its last handshake. `None`
    /// before the first one.
    pub(super) supported_versions: Cell<Option<VersionRange>>,
    pub(super) leader_priority: Cell<u32>,
    /// This member's identity has changed since it was last sent on the control connection.
    pub(super) is_own_identity_unsent: Cell<bool>,
    /// When it changed, on the clock of the pings, until a pong shows that the peer has accepted it.
    pub(super) own_identity_changed_at: Cell<Option<u64>>,
    /// The identities have disagreed since the last successful handshake.
    has_identity_mismatch: Cell<bool>,
    pub(super) standing: Cell<Standing>,
    pub(super) occupant: RefCell<Occupant>,
    /// Since when the checks of the recorded address have been unable to look it up.
    pub(super) unresolved_since: Cell<Option<Instant>>,
    pub(super) callbacks: Callbacks,
    pub(super) snapshot_begun: Notify,
    wake_incoming_connections: Notify,
    pub(super) logged_errors: LoggedErrors,
}

impl RemotePeer {
    pub(super) fn new(id: MemberId, addresses: Vec<PeerAddress>, standing: Standing) -> Rc<Self> {
        Rc::new(Self {
            id,
            addresses: RefCell::new(addresses),
            control_queue: MessageQueue::default(),
            bulk_queue: MessageQueue::default(),
            control_replies: RefCell::default(),
            bulk_replies: RefCell::default(),
            joins_ping_from: Cell::new(None),
            requests: RequestQueue::default(),
            traffic: Rc::new(RefCell::new(PeerTraffic::new(id))),
            liveness: Liveness::default(),
            supported_versions: Cell::new(None),
            leader_priority: Cell::new(0),
            is_own_identity_unsent: Cell::new(false),
            own_identity_changed_at: Cell::new(None),
            has_identity_mismatch: Cell::new(false),
            standing: Cell::new(standing),
            occupant: RefCell::default(),
            unresolved_since: Cell::new(None),
            callbacks: Callbacks::default(),
            snapshot_begun: Notify::new(),
            wake_incoming_connections: Notify::new(),
            logged_errors: LoggedErrors::default(),
        })
    }

    pub(super) fn is_listed(&self) -> bool {
        self.standing.get() == Standing::Listed
    }

    pub(super) fn is_removed(&self) -> bool {
        self.standing.get() == Standing::Removed
    }

    /// Whether there is a connection in either direction.
    pub(super) fn is_connected(&self) -> bool {
        self.liveness.outgoing_since.get().is_some() || self.callbacks.are_possible()
    }

    /// Records the peer's entry in the list of members. Its connections stay open.
    pub(super) fn list_at(&self, addresses: &[PeerAddress]) {
        self.standing.set(Standing::Listed);
        if self.addresses.replace(addresses.to_vec()) != addresses {
            self.occupant.borrow_mut().is_at_recorded_address = false;
            self.unresolved_since.set(None);
        }
    }

    /// Makes `process` count as the peer, and ends the connections with any other one.
    pub(super) fn found_at_recorded_address(&self, process: ProcessId) {
        self.unresolved_since.set(None);
        self.occupant.borrow_mut().found_at_recorded_address(process, self.is_connected());
        self.wake_connections();
    }

    pub(super) fn check_occupant(&self, process: ProcessId) -> Result<(), BrokenConnection> {
        if self.occupant.borrow().is(process) { Ok(()) } else { Err(BrokenConnection::Replaced) }
    }

    /// Queues a raft message, or drops it if the queue is full. Returns false only if it dropped a
    /// `MsgAppend`.
    pub(super) fn send(&self, shared: &TransportState, message: Message) -> bool {
        if let Some(replies) = self.way_back(shared, &message) {
            replies.put(PeerFrameKind::Message, |out| queue::encode(&message, out));
            self.traffic.borrow_mut().sent_bytes +=
                frame::HEAD_BYTES as u64 + u64::from(message.get_cached_size());
            return true;
        }
        // Even an empty `MsgAppend` takes the bulk connection, which carries entries, so that it
        // cannot overtake earlier appends.
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        let is_bulk = is_append || message.get_msg_type() == MessageType::MsgPropose;
        let queue = if is_bulk { &self.bulk_queue } else { &self.control_queue };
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

    /// A response returns on the connection of its request, where it also carries TCP's
    /// acknowledgement. One heartbeat response per tick stays on this member's own connection to
    /// take a ping along.
    fn way_back(&self, shared: &TransportState, message: &Message) -> Option<Rc<ReplyQueue>> {
        // A response must not overtake an identity that could reveal another history.
        if self.own_identity_changed_at.get().is_some() {
            return None;
        }
        match message.get_msg_type() {
            MessageType::MsgAppendResponse => self.bulk_replies.borrow().upgrade(),
            MessageType::MsgHeartbeatResponse
                if shared.host.now() < self.joins_ping_from.get()? =>
            {
                self.control_replies.borrow().upgrade()
            }
            _ => None,
        }
    }

    /// Checks a raft message from this peer, and passes it to the handler.
    pub(super) fn deliver(
        &self,
        shared: &TransportState,
        body: &Bytes,
    ) -> Result<(), MalformedFrame> {
        // `None` if only a later release knows the type of this message.
        let Some(message) = message::decode(body, self.id, shared.options.member)? else {
            return Ok(());
        };
        if message.get_msg_type() == MessageType::MsgAppend {
            self.traffic.borrow_mut().received_appends += 1;
        }
        if shared.passes_vote_floor(&message) {
            shared.handler.message(message);
        }
        Ok(())
    }

    pub(super) fn queue(&self, purpose: ConnectionPurpose) -> Option<&MessageQueue> {
        match purpose {
            ConnectionPurpose::Control => Some(&self.control_queue),
            ConnectionPurpose::Bulk => Some(&self.bulk_queue),
            ConnectionPurpose::Snapshot
            | ConnectionPurpose::Request
            | ConnectionPurpose::Callback => None,
        }
    }

    pub(super) fn has_sent_all(&self) -> bool {
        let has_replied = [&self.control_replies, &self.bulk_replies]
            .iter()
            .all(|it| it.borrow().upgrade().is_none_or(|replies| replies.is_empty()));
        has_replied && self.control_queue.is_idle() && self.bulk_queue.is_idle()
    }

    /// Ends the connections for raft messages and requests to and from a removed peer, and fails
    /// the requests that wait for it. The peer learns of its removal when its next handshake is
    /// refused.
    pub(super) fn mark_removed(&self) {
        let former = self.standing.replace(Standing::Removed);
        debug_assert_ne!(former, Standing::Removed, "invariant: a peer is removed once");
        self.requests
            .fail_all(&RequestError::Unreachable(LinkFailure::other("the member was removed")));
        self.requests.wake_writer.set();
        self.wake_connections();
    }

    /// Wakes the connections' tasks, so that they end if the peer is removed or incompatible.
    pub(super) fn wake_connections(&self) {
        self.control_queue.wake_writer.set();
        self.bulk_queue.wake_writer.set();
        self.wake_incoming_connections.notify_waiters();
    }

    /// Returns `Ok` for a removal.
    pub(super) async fn wait_until_removed_or_incompatible(
        &self,
        shared: &TransportState,
        process: ProcessId,
    ) -> Result<(), BrokenConnection> {
        while !self.is_removed() {
            self.check_still_compatible(shared, process)?;
            self.wake_incoming_connections.notified().await;
        }
        Ok(())
    }

    /// Durably records the peer's directory id. The caller has checked `handshake_identity`, which
    /// clears an earlier mismatch. Await this before accepting any message from the peer.
    ///
    /// If the record cannot be written, it is kept in memory, and the peer is accepted anyway:
    /// moving to a new member may be the operator's way out of a full disk. The log will have the
    /// id, too.
    pub(super) async fn record_disk(
        &self,
        shared: &TransportState,
        handshake_identity: &HandshakeIdentity,
    ) {
        self.has_identity_mismatch.set(false);
        let stored = Rc::clone(&shared.records).record_peer_disk(self.id, handshake_identity).await;
        if let Err(error) = stored
            && shared.should_log(&error)
        {
            tracing::warn!("cannot record the disk of member {} yet: {error}", self.id);
        }
    }

    /// Ends the connections for raft messages and requests, reports the mismatch, and returns a
    /// short text for it.
    pub(super) fn disconnect_for_mismatch(
        &self,
        shared: &TransportState,
        mismatch: IdentityMismatch,
    ) -> String {
        self.has_identity_mismatch.set(true);
        self.wake_connections();
        shared.report_mismatch(self.id, mismatch)
    }

    /// Fails if a connection with `process` must end: another process has replaced it, the cluster
    /// version was raised beyond its release, or the identities no longer agree.
    pub(super) fn check_still_compatible(
        &self,
        shared: &TransportState,
        process: ProcessId,
    ) -> Result<(), BrokenConnection> {
        self.check_occupant(process)?;
        if self.has_identity_mismatch.get() {
            return Err(BrokenConnection::IdentityMismatch);
        }
        let Some(supported_versions) = self.supported_versions.get() else { return Ok(()) };
        shared.check_versions(self.id, supported_versions).map_err(BrokenConnection::Version)
    }
}

/// All peers by their ids. Incoming connections are admitted and served here.
pub(super) struct RemotePeers {
    pub(super) shared: Rc<TransportState>,
    pub(super) by_id: RefCell<BTreeMap<MemberId, Rc<RemotePeer>>>,
}

impl RemotePeers {
    pub(super) fn get(&self, id: MemberId) -> Option<Rc<RemotePeer>> {
        self.by_id.borrow().get(&id).cloned()
    }
}
