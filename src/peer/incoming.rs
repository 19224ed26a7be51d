//! Connections that other members, and processes that want to join, make to this member.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use raft::eraftpb::MessageType;
use tokio::sync::{Notify, watch};
use urd_base::ids::{ClusterId, MemberId};
use urd_base::limits;
use urd_base::race::after;
use urd_base::version::Feature;
use urd_member::admission::{Card, CardMismatch};
use urd_member::raft::message;
use urd_runtime as runtime;

use super::connection::{
    BrokenConnection, PeerFrameReader, PeerFrameWriter, PeerStream, split_stream,
};
use super::error::RefusalReason;
use super::frame::{
    self, ConnectionPurpose, Hello, MalformedFrame, PeerFrameKind, RequestOrResponse, Welcome,
};
use super::remote::{RemotePeer, RemotePeers};
use super::shared::{TransportOptions, TransportState};
use super::snapshot_reader::accept::accept_snapshot;

/// Most connections that are accepted at a time from processes that are not members.
const NON_MEMBER_CONNECTIONS_MAX: usize = 64;
/// Most bytes in the body of the first frame on a connection from a peer.
const PEER_HELLO_BYTES_MAX: usize = 4 * 1024;
/// Most bytes in a frame's body on a peer's control connection, which carries the raft messages without entries.
const PEER_CONTROL_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(Card::BYTES_MAX <= limits::UNKNOWN_PEER_REQUEST_BYTES_MAX);
const _: () = assert!(Card::BYTES_MAX <= PEER_CONTROL_BYTES_MAX);

/// The refusal to send to the dialling side.
type Refused = (RefusalReason, String);

/// Serves a connection to the peer port until it ends. If `refusal_text` is set, refuses the handshake with that text.
pub(super) async fn serve(
    shared: Rc<TransportState>,
    peers: Rc<RemotePeers>,
    stream: PeerStream,
    refusal_text: Option<String>,
) {
    let address = stream.inner().peer_addr();
    let address =
        address.map_or_else(|_| "a unix socket".to_owned(), |address| address.to_string());
    let (mut reader, writer) = split_stream(stream, PEER_HELLO_BYTES_MAX);
    let admission = match reader.read_hello(limits::PEER_HANDSHAKE_TIMEOUT).await {
        Ok(Some(hello)) => match refusal_text {
            Some(text) => Err((RefusalReason::NotAllowed, text)),
            None => shared.admit(&peers, &hello, &mut reader, &writer).await.map(|()| hello),
        },
        Ok(None) => {
            tracing::debug!(address, "the first frame is not a hello");
            return;
        }
        Err(BrokenConnection::Malformed(malformed)) => {
            Err((RefusalReason::Malformed, malformed.to_string()))
        }
        Err(broken) => {
            tracing::debug!(address, "no hello: {broken}");
            return;
        }
    };
    let hello = match admission {
        Ok(hello) => hello,
        Err((reason, text)) => return shared.refuse(&address, &writer, reason, &text).await,
    };
    match shared.serve_admitted(&peers, hello, reader, writer).await {
        Ok(()) | Err(BrokenConnection::Closed) => {}
        Err(BrokenConnection::Malformed(malformed)) => {
            tracing::warn!(address, member = %hello.from, "closed a connection: {malformed}");
        }
        Err(broken) => tracing::debug!(address, member = %hello.from, "{broken}"),
    }
}

impl TransportState {
    /// Welcomes a connection whose HELLO was accepted, and serves it by its purpose until it ends.
    async fn serve_admitted(
        self: &Rc<Self>,
        peers: &RemotePeers,
        hello: Hello,
        mut reader: PeerFrameReader,
        writer: PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        assert!(
            hello.is_from_member() || hello.purpose == ConnectionPurpose::Request,
            "invariant: a process that is not a member is admitted only for requests"
        );
        let TransportOptions { supported_versions, leader_priority, .. } = self.options;
        let welcome = Welcome { supported_versions, leader_priority }.encode();
        writer
            .write_frame(PeerFrameKind::Welcome, &welcome, limits::PEER_HANDSHAKE_TIMEOUT)
            .await?;
        if !hello.is_from_member() {
            // The reference count of `non_member_connections` limits the connections of non-members. This clone counts this one.
            let _counted = Rc::clone(&self.non_member_connections);
            return serve_requests(self, None, &mut reader, &writer).await;
        }
        // Close the connection if the peer was removed after its HELLO was checked.
        let Some(peer) = peers.get(hello.from) else { return Ok(()) };
        peer.supported_versions.set(Some(hello.supported_versions));
        match hello.purpose {
            ConnectionPurpose::Control | ConnectionPurpose::Bulk => {
                let receiving = receive_messages(self, &peer, hello.purpose, &mut reader, &writer);
                let serving = or(receiving, peer.wait_until_removed_or_incompatible(self));
                if hello.purpose == ConnectionPurpose::Control {
                    peer.liveness.mark_connected_during(serving).await
                } else {
                    serving.await
                }
            }
            ConnectionPurpose::Snapshot => accept_snapshot(self, &peer, reader, writer).await,
            ConnectionPurpose::Request => {
                let serving = serve_requests(self, Some(peer.id), &mut reader, &writer);
                or(peer.wait_until_removed_or_incompatible(self), serving).await
            }
        }
    }

    /// Decides whether to accept a connection. Two members first exchange cards, which show whether they have the same raft log,
    /// and know the same disk id for each member. A member that loses its data gets a new disk id. The disk id of an accepted
    /// member is recorded durably.
    async fn admit(
        &self,
        peers: &RemotePeers,
        hello: &Hello,
        reader: &mut PeerFrameReader,
        writer: &PeerFrameWriter,
    ) -> Result<(), Refused> {
        self.check_cluster(hello)?;
        if !hello.is_from_member() {
            return self.check_hello(peers, hello);
        }
        let common_version = self.options.supported_versions.common(hello.supported_versions);
        // Older releases send no card. An empty card takes its place.
        let has_card = common_version.is_some_and(|version| version.has(Feature::Histories));
        let received_card =
            if has_card { self.exchange_cards(reader, writer).await } else { Ok(Card::default()) };
        let card =
            received_card.map_err(|broken| (RefusalReason::Malformed, broken.to_string()))?;
        let comparison = self.compare_card(hello.from, &card);
        // Check the membership only if the raft logs agree, as they do if just one of the two has a new disk. A member with
        // another log must not be refused as removed: it would stop, and its data would seem worthless.
        if !has_card || matches!(comparison, Ok(()) | Err(CardMismatch::Disk { .. })) {
            self.check_hello(peers, hello)?;
        }
        // Refuse only this connection, and keep the others with that member: the refused process may be a second one with its id.
        comparison.map_err(|mismatch| {
            (RefusalReason::History, self.report_mismatch(hello.from, mismatch))
        })?;
        // `check_hello` has refused unknown members, so the peer is found.
        let Some(peer) = peers.get(hello.from) else { return Ok(()) };
        peer.record_disk(self, &card).await.map_err(|text| (RefusalReason::Busy, text))
    }

    /// Sends this member's card, and reads that of the dialling member. The cards show whether both have the same raft log.
    async fn exchange_cards(
        &self,
        reader: &mut PeerFrameReader,
        writer: &PeerFrameWriter,
    ) -> Result<Card, BrokenConnection> {
        let timeout = limits::PEER_HANDSHAKE_TIMEOUT;
        writer.write_frame(PeerFrameKind::Card, &self.encode_card(), timeout).await?;
        reader.body_bytes_max = limits::UNKNOWN_PEER_REQUEST_BYTES_MAX;
        match reader.read_frame_within(timeout).await? {
            (PeerFrameKind::Card, body) => Ok(frame::decode_card(&body)?),
            _ => Err(BrokenConnection::unexpected_frame()),
        }
    }

    /// Refuses all connections while this member stops, and members of other clusters. Member id 0 means a process that is not a
    /// member yet, and cluster id 0 one that would join any cluster.
    fn check_cluster(&self, hello: &Hello) -> Result<(), Refused> {
        if self.is_stopping.get() {
            return Err((RefusalReason::Stopping, "this member is stopping".to_owned()));
        }
        if hello.is_from_member() && ![hello.cluster, ClusterId(0)].contains(&self.options.cluster)
        {
            let own_cluster = self.options.cluster;
            let text =
                format!("this is a member of cluster {own_cluster}, not of {}", hello.cluster);
            return Err((RefusalReason::Cluster, text));
        }
        if hello.is_from_member() && self.options.member == MemberId(0) {
            // With the reason `Stopping`, neither side logs a warning, and the member dials again later.
            return Err((RefusalReason::Stopping, "this process is not a member yet".to_owned()));
        }
        Ok(())
    }

    /// Checks the ids and the versions of a process of this cluster, or of one that is not a member.
    fn check_hello(&self, peers: &RemotePeers, hello: &Hello) -> Result<(), Refused> {
        let own_id = self.options.member;
        // Check the sender's removal before the addressee's id (`hello.to`). A removed member must learn of its removal even if
        // it meant to reach a former member that had this member's URL.
        if hello.is_from_member() && self.handler.was_removed(hello.from) {
            let text = format!("member {} was removed from the cluster", hello.from);
            return Err((RefusalReason::Removed, text));
        }
        self.check_versions(hello.from, hello.supported_versions)
            .map_err(|text| (RefusalReason::Version, text))?;
        // The addressee 0 means whichever member listens at this address.
        if hello.to != MemberId(0) && hello.to != own_id {
            let text = format!("this is member {own_id}, not {}", hello.to);
            // Keep etcd's wording: container entrypoint scripts delete the member's data when they find this text in its log. As
            // in etcd, it is logged only if the sender is a known member.
            const ID_MISMATCH: &str = "ignored streaming request; ID mismatch";
            if peers.get(hello.from).is_some() && self.logged_errors.should_log(ID_MISMATCH) {
                tracing::warn!("remote-peer-id" = %hello.from, "{ID_MISMATCH}: {text}");
            }
            return Err((RefusalReason::WrongMember, text));
        }
        if !hello.is_from_member() {
            if hello.purpose != ConnectionPurpose::Request {
                let text = "only members may open this kind of connection".to_owned();
                return Err((RefusalReason::NotAllowed, text));
            }
            // Each open connection of a non-member holds a clone of this `Rc`.
            if Rc::strong_count(&self.non_member_connections) > NON_MEMBER_CONNECTIONS_MAX {
                let text = "too many connections of processes that are not members".to_owned();
                return Err((RefusalReason::Busy, text));
            }
            return Ok(());
        }
        if hello.from == own_id || peers.get(hello.from).is_none() {
            let text = format!("member {} is not known here", hello.from);
            return Err((RefusalReason::Unknown, text));
        }
        Ok(())
    }

    /// Sends a REFUSAL frame, and closes the connection. Logs the refusal, unless this member is stopping or has logged it
    /// lately.
    async fn refuse(
        &self,
        address: &str,
        writer: &PeerFrameWriter,
        reason: RefusalReason,
        text: &str,
    ) {
        if reason != RefusalReason::Stopping && self.logged_errors.should_log(text) {
            tracing::warn!(address, ?reason, "refused a connection: {text}");
        }
        let refusal = frame::encode_refusal(reason, text);
        // A failed write is ignored: the peer dials again, and gets another refusal.
        writer
            .write_frame(PeerFrameKind::Refusal, &refusal, limits::PEER_HANDSHAKE_TIMEOUT)
            .await
            .ok();
        writer.close().await;
    }
}

/// Passes the raft messages on a connection from `peer` to the handler, and responds to pings, until the connection ends.
async fn receive_messages(
    shared: &TransportState,
    peer: &RemotePeer,
    purpose: ConnectionPurpose,
    reader: &mut PeerFrameReader,
    writer: &PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_bytes_max = match purpose {
        ConnectionPurpose::Control => PEER_CONTROL_BYTES_MAX,
        _ => limits::PEER_MESSAGE_BYTES_MAX,
    };
    loop {
        let (kind, body) = reader.read_frame_within(shared.options.incoming_silence_max()).await?;
        peer.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
        match kind {
            PeerFrameKind::Message => {
                let message = message::decode(&body, peer.id, shared.options.member)
                    .map_err(frame::MalformedFrame::from)?;
                // Only a later release knows the type of this message.
                let Some(message) = message else { continue };
                if message.get_msg_type() == MessageType::MsgAppend {
                    peer.traffic.borrow_mut().received_appends += 1;
                }
                shared.handler.message(message);
            }
            // The peer's card, the ids of its raft log and of the members' data directories, has changed. It must still agree.
            PeerFrameKind::Card => {
                if let Err(mismatch) = shared.compare_card(peer.id, &frame::decode_card(&body)?) {
                    peer.disconnect_for_mismatch(shared, mismatch);
                    return Err(BrokenConnection::CardMismatch);
                }
            }
            // The peer reports its health, such as a slow or full disk.
            PeerFrameKind::Condition => {
                peer.liveness.condition.set(Some(frame::decode_condition(&body)?))
            }
            PeerFrameKind::Ping => {
                check_ping(&body)?;
                writer.write_frame(PeerFrameKind::Pong, &body, shared.options.stall_max).await?;
            }
            _ => return Err(BrokenConnection::unexpected_frame()),
        }
    }
}

/// Checks a ping's length. The pong repeats the body, so long pings of a client that reads nothing could fill memory.
fn check_ping(body: &[u8]) -> Result<(), MalformedFrame> {
    if body.len() == frame::PING_BYTES {
        return Ok(());
    }
    Err(MalformedFrame::Body("a ping with a wrong length"))
}

/// Reads requests from a connection until it ends, and responds to them, not necessarily in their order. `peer` is `None` for a
/// process that is not a member.
async fn serve_requests(
    shared: &Rc<TransportState>,
    peer: Option<MemberId>,
    reader: &mut PeerFrameReader,
    writer: &PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_bytes_max = match peer {
        Some(_) => limits::PEER_REQUEST_BYTES_MAX + RequestOrResponse::HEAD_BYTES,
        None => limits::UNKNOWN_PEER_REQUEST_BYTES_MAX,
    };
    let responses = Rc::new(ResponseQueue::default());
    // The tasks of the requests end when this receiver is dropped, with the connection.
    let _connection_guard = responses.connection_alive.subscribe();
    let reading = async {
        loop {
            // Requests are read only as long as the client reads the responses.
            while responses.unwritten_bytes.borrow().len() > limits::PEER_REQUEST_BYTES_MAX {
                responses.buffer_drained.notified().await;
            }
            let (kind, body) =
                reader.read_frame_within(shared.options.incoming_silence_max()).await?;
            match kind {
                PeerFrameKind::Ping => {
                    check_ping(&body)?;
                    responses.put(PeerFrameKind::Pong, |out| out.extend_from_slice(&body));
                }
                PeerFrameKind::Request => {
                    if responses.running_requests.get() >= limits::PEER_REQUESTS_MAX {
                        return Err(MalformedFrame::Body("too many requests at once").into());
                    }
                    let request = RequestOrResponse::decode(body)?;
                    responses.spawn_request(shared, peer, request);
                }
                _ => return Err(BrokenConnection::unexpected_frame()),
            }
        }
    };
    or(reading, responses.write_to(writer)).await
}

/// The responses to a peer's requests on one connection, until they are written.
#[derive(Default)]
struct ResponseQueue {
    /// Encoded responses and pongs that wait to be written to the connection.
    unwritten_bytes: RefCell<Vec<u8>>,
    wake_writer: Notify,
    /// Notified when the writer takes the buffered responses, so that further requests can be read.
    buffer_drained: Notify,
    /// Number of requests on this peer connection whose handlers are still running.
    running_requests: Cell<usize>,
    /// Has a receiver for as long as the connection is served. It carries no values.
    connection_alive: watch::Sender<()>,
}

impl ResponseQueue {
    /// Runs the handler of a peer's request in a task, and queues its response. The task ends early if the connection closes.
    fn spawn_request(
        self: &Rc<Self>,
        shared: &TransportState,
        from: Option<MemberId>,
        request: RequestOrResponse,
    ) {
        assert!(
            self.running_requests.get() < limits::PEER_REQUESTS_MAX,
            "invariant: a connection with too many requests was closed"
        );
        let RequestOrResponse { number, kind, body } = request;
        let response = shared.handler.request(from, kind, body);
        self.running_requests.set(self.running_requests.get() + 1);
        let responses = Rc::clone(self);
        runtime::spawn_local(async move {
            let connection_closed = after(responses.connection_alive.closed(), None);
            let response = or(async { Some(response.await) }, connection_closed).await;
            responses.running_requests.set(responses.running_requests.get() - 1);
            let (kind, body) = match response {
                None => return,
                Some(Ok(body)) if body.len() <= limits::PEER_REQUEST_BYTES_MAX => {
                    (frame::SUCCEEDED, body)
                }
                Some(Ok(_)) => (frame::FAILED, Bytes::from_static(b"the response is too long")),
                Some(Err(text)) => (frame::FAILED, Bytes::from(text)),
            };
            responses.put(PeerFrameKind::Response, |out| {
                RequestOrResponse { number, kind, body }.encode(out)
            });
        })
        .detach();
    }

    /// Writes the queued responses and pongs to the connection until a write fails. Each time that it empties the buffer, it
    /// wakes the reader of requests, which pauses while the buffer is large.
    async fn write_to(&self, writer: &PeerFrameWriter) -> Result<(), BrokenConnection> {
        loop {
            let bytes = self.unwritten_bytes.take();
            self.buffer_drained.notify_one();
            if bytes.is_empty() {
                self.wake_writer.notified().await;
                continue;
            }
            writer.write(&bytes, limits::PEER_STALL_MAX).await?;
        }
    }

    fn put(&self, kind: PeerFrameKind, fill: impl FnOnce(&mut Vec<u8>)) {
        frame::put(&mut self.unwritten_bytes.borrow_mut(), kind, fill);
        self.wake_writer.notify_one();
    }
}
