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
use urd_member::admission::{Card, Mismatch};
use urd_member::raft::message;
use urd_runtime as runtime;

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter, PeerStream, halves};
use super::error::RefusalReason;
use super::frame::{self, ConnectionPurpose, Hello, MalformedFrame, Numbered, PeerFrameKind};
use super::remote::{Remote, RemotePeers};
use super::shared::TransportState;
use super::snapshot_reader::accept::accept_snapshot;

/// Most connections that are accepted at a time from processes that are not members.
const UNKNOWN_PEERS_MAX: usize = 64;
/// Most bytes in the body of the first frame on a connection from a peer.
const PEER_HELLO_BYTES_MAX: usize = 4 * 1024;
/// Most bytes in a frame's body on a peer's control connection, which carries the raft messages without entries.
const PEER_CONTROL_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(Card::BYTES_MAX <= limits::UNKNOWN_PEER_REQUEST_BYTES_MAX);
const _: () = assert!(Card::BYTES_MAX <= PEER_CONTROL_BYTES_MAX);

/// The refusal to send to the dialling side.
type Refused = (RefusalReason, String);

/// Serves a connection to the peer port until it ends. If `objection` is set, refuses the handshake with that text.
pub(super) async fn serve(
    shared: Rc<TransportState>,
    peers: Rc<RemotePeers>,
    stream: PeerStream,
    objection: Option<String>,
) {
    let address = stream.inner().peer_addr();
    let address =
        address.map_or_else(|_| "a unix socket".to_owned(), |address| address.to_string());
    let (mut reader, writer) = halves(stream, PEER_HELLO_BYTES_MAX);
    let checked = match reader.hello(limits::PEER_HANDSHAKE_TIMEOUT).await {
        Ok(Some(hello)) => match objection {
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
    let hello = match checked {
        Ok(hello) => hello,
        Err((reason, text)) => return shared.refuse(&address, &writer, reason, &text).await,
    };
    match shared.serve_checked(&peers, hello, reader, writer).await {
        Ok(()) | Err(BrokenConnection::Closed) => {}
        Err(BrokenConnection::Malformed(malformed)) => {
            tracing::warn!(address, member = %hello.from, "closed a connection: {malformed}");
        }
        Err(broken) => tracing::debug!(address, member = %hello.from, "{broken}"),
    }
}

impl TransportState {
    /// Welcomes a connection whose HELLO was accepted, and serves it by its purpose until it ends.
    async fn serve_checked(
        self: &Rc<Self>,
        peers: &RemotePeers,
        hello: Hello,
        mut reader: PeerFrameReader,
        writer: PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        assert!(
            hello.from != MemberId(0) || hello.purpose == ConnectionPurpose::Request,
            "invariant: a process that is not a member is admitted only for requests"
        );
        let welcome = |out: &mut Vec<u8>| {
            frame::put_welcome(out, self.options.understood);
            out.extend_from_slice(&self.options.priority.to_le_bytes());
        };
        writer.frame(PeerFrameKind::Welcome, limits::PEER_HANDSHAKE_TIMEOUT, welcome).await?;
        let peer = peers.get(hello.from);
        // While it lives, this connection counts against the limit for non-members.
        let _counted =
            if hello.from == MemberId(0) { Some(Rc::clone(&self.non_members)) } else { None };
        if let Some(peer) = &peer {
            peer.understood.set(Some(hello.understood));
        }
        match (hello.purpose, peer) {
            (ConnectionPurpose::Control | ConnectionPurpose::Bulk, Some(peer)) => {
                let taken = take_messages(self, &peer, hello.purpose, &mut reader, &writer);
                let served = or(taken, peer.has_left(self));
                if hello.purpose == ConnectionPurpose::Control {
                    peer.liveness.record_incoming(served).await
                } else {
                    served.await
                }
            }
            (ConnectionPurpose::Snapshot, Some(peer)) => {
                accept_snapshot(self, &peer, reader, writer).await
            }
            (ConnectionPurpose::Request, peer) => {
                respond(self, peer.as_deref(), &mut reader, &writer).await
            }
            // Close the connection: the peer was removed after its HELLO was checked.
            (_, None) => Ok(()),
        }
    }

    /// Decides whether to accept a connection. Two members first compare their cards, which name their log, its entries and the
    /// members' disks. The disk of an accepted member is recorded durably.
    async fn admit(
        &self,
        peers: &RemotePeers,
        hello: &Hello,
        reader: &mut PeerFrameReader,
        writer: &PeerFrameWriter,
    ) -> Result<(), Refused> {
        self.check_cluster(hello)?;
        if hello.from == MemberId(0) {
            return self.check_hello(peers, hello);
        }
        let common = self.options.understood.common(hello.understood);
        let has_card = common.is_some_and(|version| version.has(Feature::Histories));
        let shown =
            if has_card { self.exchange_cards(reader, writer).await } else { Ok(Card::default()) };
        let card = shown.map_err(|broken| (RefusalReason::Malformed, broken.to_string()))?;
        let compared = self.compare(hello.from, &card);
        // A member of another history must not be refused as removed: it would end, and its data would seem worthless.
        if !has_card || matches!(compared, Ok(()) | Err(Mismatch::Disk { .. })) {
            self.check_hello(peers, hello)?;
        }
        // The peer's connections stay: the refused process may run elsewhere, beside the member that has its id.
        compared.map_err(|mismatch| (RefusalReason::History, self.report(hello.from, mismatch)))?;
        let Some(peer) = peers.get(hello.from) else { return Ok(()) };
        peer.meet(self, &card).await.map_err(|text| (RefusalReason::Busy, text))
    }

    /// Sends this member's card, and reads that of the dialling member. The cards show whether both have the same raft log.
    async fn exchange_cards(
        &self,
        reader: &mut PeerFrameReader,
        writer: &PeerFrameWriter,
    ) -> Result<Card, BrokenConnection> {
        let time = limits::PEER_HANDSHAKE_TIMEOUT;
        writer.frame(PeerFrameKind::Card, time, |out| out.extend(self.card())).await?;
        reader.body_max = limits::UNKNOWN_PEER_REQUEST_BYTES_MAX;
        match reader.frame_within(time).await? {
            (PeerFrameKind::Card, body) => Ok(frame::card(&body)?),
            _ => Err(BrokenConnection::unexpected_frame()),
        }
    }

    /// Refuses all connections while this member stops, and members of other clusters. The id 0 means a process that is not
    /// a member yet, or that would join any cluster.
    fn check_cluster(&self, hello: &Hello) -> Result<(), Refused> {
        if self.is_stopping.get() {
            return Err((RefusalReason::Stopping, "this member is stopping".to_owned()));
        }
        let is_member = hello.from != MemberId(0);
        if is_member && ![hello.cluster, ClusterId(0)].contains(&self.options.cluster) {
            let own = self.options.cluster;
            let other = hello.cluster;
            let text = format!("this is a member of cluster {own}, not of {other}");
            return Err((RefusalReason::Cluster, text));
        }
        if is_member && self.options.member == MemberId(0) {
            return Err((RefusalReason::Stopping, "this process is not a member yet".to_owned()));
        }
        Ok(())
    }

    /// Checks the ids and the versions of a process of this cluster, or of one that is not a member.
    fn check_hello(&self, peers: &RemotePeers, hello: &Hello) -> Result<(), Refused> {
        let own = self.options.member;
        let is_member = hello.from != MemberId(0);
        // Check the sender's removal before the addressee's id (`hello.to`). A removed member must learn of its removal even if
        // it meant to reach a former member that had this member's URL.
        if is_member && self.handler.was_removed(hello.from) {
            let text = format!("member {} was removed from the cluster", hello.from);
            return Err((RefusalReason::Removed, text));
        }
        self.check_versions(hello.from, hello.understood)
            .map_err(|text| (RefusalReason::Version, text))?;
        if hello.to != MemberId(0) && hello.to != own {
            let text = format!("this is member {own}, not {}", hello.to);
            // Keep etcd's wording: container entrypoint scripts delete the member's data when they find this text in its log. As
            // in etcd, it is logged only if the sender is a known member.
            const MISMATCH: &str = "ignored streaming request; ID mismatch";
            if peers.get(hello.from).is_some() && self.logged.is_new(MISMATCH) {
                tracing::warn!("remote-peer-id" = %hello.from, "{MISMATCH}: {text}");
            }
            return Err((RefusalReason::WrongMember, text));
        }
        if !is_member {
            if hello.purpose != ConnectionPurpose::Request {
                let text = "only members may open this kind of connection".to_owned();
                return Err((RefusalReason::NotAllowed, text));
            }
            if Rc::strong_count(&self.non_members) > UNKNOWN_PEERS_MAX {
                let text = "too many connections of processes that are not members".to_owned();
                return Err((RefusalReason::Busy, text));
            }
            return Ok(());
        }
        if hello.from == own || peers.get(hello.from).is_none() {
            let text = format!("member {} is not known here", hello.from);
            return Err((RefusalReason::Unknown, text));
        }
        Ok(())
    }

    async fn refuse(
        &self,
        address: &str,
        writer: &PeerFrameWriter,
        reason: RefusalReason,
        text: &str,
    ) {
        if reason != RefusalReason::Stopping && self.logged.is_new(text) {
            tracing::warn!(address, ?reason, "refused a connection: {text}");
        }
        let refusal = |out: &mut Vec<u8>| frame::put_refusal(out, reason, text);
        // A failed write is ignored: the peer dials again, and gets another refusal.
        writer.frame(PeerFrameKind::Refusal, limits::PEER_HANDSHAKE_TIMEOUT, refusal).await.ok();
        writer.close().await;
    }
}

/// Passes the raft messages on a connection from `peer` to the handler, and responds to pings, until the connection ends.
async fn take_messages(
    shared: &TransportState,
    peer: &Remote,
    purpose: ConnectionPurpose,
    reader: &mut PeerFrameReader,
    writer: &PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_max = match purpose {
        ConnectionPurpose::Control => PEER_CONTROL_BYTES_MAX,
        _ => limits::PEER_MESSAGE_BYTES_MAX,
    };
    loop {
        let (kind, body) = reader.frame_within(shared.options.silence_max).await?;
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
            // The peer's card, which describes its log and the disks that it knows, has changed. It must still agree.
            PeerFrameKind::Card => {
                if let Err(mismatch) = shared.compare(peer.id, &frame::card(&body)?) {
                    peer.refute(shared, mismatch);
                    return Err(BrokenConnection::Refuted);
                }
            }
            PeerFrameKind::Condition => peer.liveness.condition.set(Some(frame::condition(&body)?)),
            PeerFrameKind::Ping => {
                check_ping(&body)?;
                writer
                    .frame(PeerFrameKind::Pong, shared.options.stall_max, |out| {
                        out.extend_from_slice(&body)
                    })
                    .await?;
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

/// Responds to requests, not necessarily in their order. `peer` is `None` for a process that is not a member.
async fn respond(
    shared: &Rc<TransportState>,
    peer: Option<&Remote>,
    reader: &mut PeerFrameReader,
    writer: &PeerFrameWriter,
) -> Result<(), BrokenConnection> {
    reader.body_max = match peer {
        Some(_) => limits::PEER_REQUEST_BYTES_MAX + Numbered::HEAD_BYTES,
        None => limits::UNKNOWN_PEER_REQUEST_BYTES_MAX,
    };
    let responses = Rc::new(Responses::default());
    // Dropping it ends the tasks of the requests.
    let _open = responses.connection.subscribe();
    let received = async {
        loop {
            // Requests are read only as long as the client reads the responses.
            while responses.bytes.borrow().len() > limits::PEER_REQUEST_BYTES_MAX {
                responses.taken.notified().await;
            }
            let (kind, body) = reader.frame_within(shared.options.silence_max).await?;
            match kind {
                PeerFrameKind::Ping => {
                    check_ping(&body)?;
                    responses.put(PeerFrameKind::Pong, |out| out.extend_from_slice(&body));
                }
                PeerFrameKind::Request => {
                    if responses.pending.get() >= limits::PEER_REQUESTS_MAX {
                        return Err(MalformedFrame::Body("too many requests at once").into());
                    }
                    let request = Numbered::decode(body)?;
                    responses.start(shared, peer.map(|peer| peer.id), request);
                }
                _ => return Err(BrokenConnection::unexpected_frame()),
            }
        }
    };
    or(received, responses.write_to(writer)).await
}

/// The responses to a peer's requests on one connection, until they are written.
#[derive(Default)]
struct Responses {
    /// Encoded responses and pongs that wait to be written to the connection.
    bytes: RefCell<Vec<u8>>,
    wake: Notify,
    /// Notified when the writer takes the buffered responses, so that further requests can be read.
    taken: Notify,
    /// Number of requests on this peer connection whose handlers are still running.
    pending: Cell<usize>,
    /// Has a receiver for as long as the connection is served. It carries no values.
    connection: watch::Sender<()>,
}

impl Responses {
    /// Processes a request in a task, which ends with the connection.
    fn start(self: &Rc<Self>, shared: &TransportState, from: Option<MemberId>, request: Numbered) {
        assert!(
            self.pending.get() < limits::PEER_REQUESTS_MAX,
            "invariant: a connection with too many requests was closed"
        );
        let Numbered { number, kind, body } = request;
        let response = shared.handler.request(from, kind, body);
        self.pending.set(self.pending.get() + 1);
        let responses = Rc::clone(self);
        runtime::spawn_local(async move {
            let closed = after(responses.connection.closed(), None);
            let response = or(async { Some(response.await) }, closed).await;
            responses.pending.set(responses.pending.get() - 1);
            // In a response, kind 0 is a result, and 1 an error text.
            let (kind, body) = match response {
                None => return,
                Some(Ok(body)) if body.len() <= limits::PEER_REQUEST_BYTES_MAX => (0, body),
                Some(Ok(_)) => (1, Bytes::from_static(b"the response is too long")),
                Some(Err(text)) => (1, Bytes::from(text)),
            };
            responses
                .put(PeerFrameKind::Response, |out| Numbered { number, kind, body }.encode(out));
        })
        .detach();
    }

    async fn write_to(&self, writer: &PeerFrameWriter) -> Result<(), BrokenConnection> {
        loop {
            let bytes = self.bytes.take();
            self.taken.notify_one();
            if bytes.is_empty() {
                self.wake.notified().await;
                continue;
            }
            writer.write(&bytes, limits::PEER_STALL_MAX).await?;
        }
    }

    fn put(&self, kind: PeerFrameKind, fill: impl FnOnce(&mut Vec<u8>)) {
        frame::put(&mut self.bytes.borrow_mut(), kind, fill);
        self.wake.notify_one();
    }
}
