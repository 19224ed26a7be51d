//! This member's connections with its peers, as the server uses them.

use std::cell::RefCell;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use raft::eraftpb::Message;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::limits;
use urd_base::link::LinkFailure;
use urd_base::race::after;
use urd_base::traffic::PeerTraffic;
use urd_base::version::{SUPPORTED_VERSIONS, Version};
use urd_client::tls::TlsIdentity;
use urd_member::PeerConnection;
use urd_member::condition::Condition;

use super::address::{Peer, PeerAddress};
use super::connection::BrokenConnection;
use super::dial::Dialler;
use super::error::{RequestError, SnapshotError};
use super::frame::{ConnectionPurpose, Hello, PeerFrameKind, RequestOrResponse};
use super::host::{ByteStream, PeerHost};
use super::records::DirectoryRecords;
use super::remote::{RemotePeer, RemotePeers, Standing};
use super::shared::{Handler, TransportOptions, TransportState};
use super::{error_log, snapshot_sender};

/// How long a shutdown, or the removal of a peer, waits until the messages queued for a peer are
/// written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a shutdown checks whether the queued messages are written.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the removal of a peer checks whether the messages queued for it are written.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// This member's connections with its peers. Everything runs on the executor on which it was
/// started.
pub struct PeerTransport {
    shared: Rc<TransportState>,
    peers: Rc<RemotePeers>,
}

impl PeerTransport {
    /// Creates the transport without peers. [`PeerTransport::set_peers`] adds them.
    pub fn start(
        options: TransportOptions,
        host: Rc<dyn PeerHost>,
        handler: Rc<dyn Handler>,
        records: Rc<dyn DirectoryRecords>,
    ) -> Rc<Self> {
        let shared = TransportState::new(options, host, handler, records);
        let peers = Rc::new(RemotePeers { shared: Rc::clone(&shared), by_id: RefCell::default() });
        Rc::new(Self { shared, peers })
    }

    /// Sets the list of peers, ignoring this member's own entry, and connects to new ones. A
    /// removed peer still gets its queued messages, so that it learns of its removal.
    pub fn set_peers(&self, peers: &[Peer]) {
        let has_left = |id: &MemberId, known: &mut Rc<RemotePeer>| {
            // An unlisted peer stays while this member applies the changes that precede its
            // addition.
            let was_member = known.is_listed() || self.shared.handler.was_removed(*id);
            was_member && !peers.iter().any(|peer| peer.id == *id)
        };
        for (_, peer) in self.peers.by_id.borrow_mut().extract_if(.., has_left) {
            peer.standing.set(Standing::Leaving);
            self.shared.spawn(async move |shared| {
                wait_for_flush(&shared.host, REMOVAL_POLL_INTERVAL, || peer.has_sent_all()).await;
                peer.mark_removed();
            });
        }
        let own_id = self.shared.options.member;
        for Peer { id, addresses } in peers.iter().filter(|peer| peer.id != own_id) {
            if let Some(peer) = self.peers.get(*id) {
                peer.list_at(addresses);
            } else {
                self.peers.add(*id, addresses.clone(), Standing::Listed);
            }
        }
    }

    /// Queues raft messages for sending to peers. Messages to unknown members are dropped. A peer
    /// whose full queue drops an append is reported to the handler as unreachable, once, before
    /// this returns.
    pub fn send(&self, messages: Vec<Message>) {
        let mut unreachable = Vec::new();
        for message in messages.into_iter().filter(|it| self.shared.passes_vote_floor(it)) {
            let to = MemberId(message.to);
            let Some(peer) = self.peers.get(to) else { continue };
            if !peer.send(&self.shared, message) && !unreachable.contains(&to) {
                unreachable.push(to);
                self.shared.handler.unreachable(to);
            }
        }
    }

    /// Serves a connection to the peer port in a new task. `origin` names its other end in the log.
    /// If `refusal_text` is set, refuses the handshake with that text.
    pub fn serve(&self, stream: Box<dyn ByteStream>, origin: String, refusal_text: Option<String>) {
        let peers = Rc::clone(&self.peers);
        self.shared.spawn(async move |_| peers.serve(stream, &origin, refusal_text).await);
    }

    /// Whether the process that responds as this member at `addresses` is this very one. `None` if
    /// none does. Unless it is, the transport keeps sending its identity there from now on.
    pub async fn is_own_address(&self, addresses: &[PeerAddress]) -> Option<bool> {
        let is_own = self.shared.is_own_address(addresses).await;
        if self.shared.unconfirmed_addresses.replace(Some(addresses.to_vec())).is_none() {
            self.shared.spawn(async |shared| shared.introduce_to_original().await);
        }
        is_own
    }

    /// Dials each connected peer anew, and records the outcome in its [traffic](Self::traffic). The
    /// other peers are being dialled anyway.
    pub async fn test_dials(&self, timeout: Duration) {
        let mut peers: Vec<_> = self.peers.by_id.borrow().values().cloned().collect();
        peers.retain(|peer| peer.standing.get() == Standing::Listed && peer.is_connected());
        futures_util::future::join_all(
            peers.iter().map(|peer| peer.test_dial(&self.shared, timeout)),
        )
        .await;
    }

    /// Logs a failed TLS handshake with a client on a peer address, unless the same error was
    /// logged lately.
    pub fn log_tls_failure(&self, client: Option<IpAddr>, error: &io::Error) {
        let address = client.map_or_else(|| "a unix socket".to_owned(), |ip| ip.to_string());
        match error_log::explain_incoming(error) {
            Some(text) if self.shared.should_log(&format!("{address}: {text}")) => {
                tracing::warn!(address, "rejected connection on peer endpoint: {text}");
            }
            Some(text) => tracing::debug!(address, "rejected connection on peer endpoint: {text}"),
            None => tracing::debug!(address, %error, "no TLS handshake"),
        }
    }

    /// Sends a request to a member, and waits for the response. `kind` is a `PeerRequestKind`,
    /// which only the receiver's handler interprets.
    pub async fn request(
        &self,
        to: MemberId,
        kind: u8,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let peer = self.peers.get(to).ok_or(RequestError::UnknownPeer(to))?;
        let (number, response) = peer.requests.push(kind, body)?;
        let Some(response) = self.shared.host.within(timeout, response).await else {
            peer.requests.cancel(number);
            return Err(RequestError::TimedOut);
        };
        response.expect("invariant: each request that is not cancelled gets a response or an error")
    }

    /// Sends a snapshot, and waits until the receiver has installed it. It ends an earlier transfer to
    /// that member, because the two would take the receiver from each other. The second call of
    /// `next_chunk` gets the receiver's reply to the first chunk, and the others get no bytes.
    pub async fn send_snapshot(
        &self,
        to: MemberId,
        header: Bytes,
        next_chunk: impl AsyncFnMut(Bytes) -> Result<Option<Bytes>, String>,
    ) -> Result<(), SnapshotError> {
        let peer = self.peers.get(to).ok_or(SnapshotError::UnknownPeer(to))?;
        peer.snapshot_begun.notify_waiters();
        let replaced = after(peer.snapshot_begun.notified(), Err(SnapshotError::Replaced));
        or(replaced, snapshot_sender::send(&self.shared, &peer, header, next_chunk)).await
    }

    /// From now on, talks only to peers that understand `version`. Wakes the connections, which end
    /// if their peer does not. Call it before sending entries that need this version.
    pub fn require_version(&self, version: Version) {
        if self.shared.required_version.replace(version) != version {
            for peer in self.peers.by_id.borrow().values() {
                peer.wake_connections();
            }
        }
    }

    /// Sends this member's changed handshake identity to all peers.
    pub fn show_identity(&self) {
        for peer in self.peers.by_id.borrow().values() {
            peer.is_own_identity_unsent.set(true);
            peer.own_identity_changed_at.set(Some(self.shared.nanoseconds_since_start()));
            peer.control_queue.wake_writer.set();
        }
    }

    /// Since when this member and `peer` are connected in both directions. `None` if they are not.
    pub fn connected_since(&self, peer: MemberId) -> Option<Instant> {
        self.peers.get(peer)?.liveness.connected_since()
    }

    /// Whether a process accepts connections as that member.
    pub fn answers(&self, peer: MemberId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.liveness.outgoing_since.get().is_some())
    }

    /// `None` unless the control connections in both directions are open.
    pub fn connection(&self, peer: MemberId) -> Option<PeerConnection> {
        let peer = self.peers.get(peer)?;
        let now = self.shared.host.now();
        Some(PeerConnection {
            age: now - peer.liveness.connected_since()?,
            understands: peer.supported_versions.get()?.highest,
            priority: peer.leader_priority.get(),
            silence: peer.liveness.silence(now),
            round_trip: peer.liveness.round_trip(),
            condition: peer.liveness.condition.get(),
        })
    }

    /// Whether `peer` has closed its connection, and has neither accepted nor made one since.
    pub fn is_gone(&self, peer: MemberId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.liveness.is_gone.get())
    }

    /// Reports this member's condition to all peers, now and on later connections.
    pub fn report_condition(&self, condition: Condition) {
        if self.shared.condition.replace(Some(condition)) != Some(condition) {
            for peer in self.peers.by_id.borrow().values() {
                peer.control_queue.wake_writer.set();
            }
        }
    }

    /// A copy of the counters of the traffic with a peer. `None` for this member and for unknown
    /// ones.
    pub fn traffic(&self, peer: MemberId) -> Option<PeerTraffic> {
        let peer = self.peers.get(peer)?;
        let counters = peer.traffic.borrow().clone();
        Some(PeerTraffic {
            is_active: peer.liveness.connected_since().is_some(),
            silence: peer.liveness.silence(self.shared.host.now()),
            ..counters
        })
    }

    /// Refuses new peer connections, and waits up to `FLUSH_TIMEOUT` until queued messages are
    /// written. Existing connections stay open until the executor ends.
    pub async fn stop(&self) {
        self.shared.is_stopping.set(true);
        wait_for_flush(&self.shared.host, STOP_POLL_INTERVAL, || {
            let peers = self.peers.by_id.borrow();
            // Do not wait for a peer without a connection: its queue would not drain.
            peers
                .values()
                .all(|peer| peer.liveness.outgoing_since.get().is_none() || peer.has_sent_all())
        })
        .await;
    }
}

async fn wait_for_flush(
    host: &Rc<dyn PeerHost>,
    poll_interval: Duration,
    is_flushed: impl Fn() -> bool,
) {
    let deadline = host.now() + FLUSH_TIMEOUT;
    while !is_flushed() && host.now() < deadline {
        host.sleep(poll_interval).await;
    }
}

/// Sends one request to the member at one of `addresses`. The caller need not be a member. An
/// address with TLS needs `identity`.
pub async fn request_once(
    host: &Rc<dyn PeerHost>,
    addresses: &[PeerAddress],
    identity: Option<&Arc<TlsIdentity>>,
    kind: u8,
    body: Bytes,
    connect_timeout: Duration,
) -> Result<Bytes, RequestError> {
    // The ids 0 mean that the sender is not a member, and accepts any member of any cluster.
    let hello = Hello {
        supported_versions: SUPPORTED_VERSIONS,
        cluster: ClusterId(0),
        from: MemberId(0),
        to: MemberId(0),
        purpose: ConnectionPurpose::Request,
    };
    let timeout = connect_timeout.max(limits::PEER_HANDSHAKE_TIMEOUT);
    let dialler = Dialler { host, identity, connect_timeout, timeout };
    let ((mut reader, writer), _) = dialler.greet_as_non_member(addresses, hello).await?;
    let mut request = Vec::new();
    RequestOrResponse { number: 1, kind, body }.encode(&mut request);
    writer.write_frame(PeerFrameKind::Request, &request, timeout).await?;
    reader.body_bytes_max = limits::PEER_REQUEST_BYTES_MAX + RequestOrResponse::HEAD_BYTES;
    match reader.read_frame(timeout).await? {
        (PeerFrameKind::Response, body) => {
            RequestOrResponse::decode(body).map_err(BrokenConnection::from)?.into_result()
        }
        _ => Err(BrokenConnection::unexpected_frame().into()),
    }
}

impl From<BrokenConnection> for RequestError {
    fn from(broken: BrokenConnection) -> Self {
        Self::Unreachable(LinkFailure { cause: broken.cause(), text: broken.to_string() })
    }
}
