//! Serves the connections that other members, and processes that want to join, make to this member.

use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::{or, yield_now};
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_base::race::after;
use urd_member::admission::HandshakeIdentity;

use super::acceptance::{Caller, Refused};
use super::connection::{
    BrokenConnection, FrameStream, PeerFrameReader, PeerFrameWriter, split_stream,
};
use super::error::RefusalReason;
use super::frame::{
    self, ConnectionPurpose, Hello, MalformedFrame, PeerFrameKind, RequestOrResponse, Welcome,
};
use super::host::ByteStream;
use super::occupant::ProcessId;
use super::remote::{RemotePeer, RemotePeers};
use super::replies::ReplyQueue;
use super::shared::{ResponseFuture, TransportOptions};
use super::snapshot_reader::accept::accept_snapshot;
use super::upgrade::{self, Opening};

const PEER_HELLO_BYTES_MAX: usize = 4 * 1024;
/// Limits a frame's body on the control connection, which carries no entries.
const PEER_CONTROL_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(HandshakeIdentity::BYTES_MAX <= PEER_CONTROL_BYTES_MAX);

impl RemotePeers {
    /// Serves a connection from `address` to the peer port until it ends. If `refusal_text` is set,
    /// refuses the handshake.
    pub(super) async fn serve(
        self: &Rc<Self>,
        stream: Box<dyn ByteStream>,
        address: &str,
        refusal_text: Option<String>,
    ) {
        let mut stream = split_stream(&self.shared.host, stream, PEER_HELLO_BYTES_MAX);
        match self.accept_upgrade(&mut stream, address).await {
            Ok(()) => self.serve_frames(stream, address, refusal_text).await,
            Err(broken) => tracing::debug!(address, "no upgrade: {broken}"),
        }
    }

    /// Responds to the HTTP upgrade, if the connection begins with one.
    async fn accept_upgrade(
        &self,
        (reader, writer): &mut FrameStream,
        address: &str,
    ) -> Result<(), BrokenConnection> {
        let timeout = self.shared.options.handshake_timeout();
        match reader.read_preamble(timeout, upgrade::parse_opening).await? {
            Opening::Frames => Ok(()),
            Opening::Upgrade => writer.write(upgrade::ACCEPTED, timeout).await,
            Opening::StrippedUpgrade => {
                if self.shared.should_log(upgrade::PROXY_REMEDY) {
                    tracing::warn!(address, "refused a connection: {}", upgrade::PROXY_REMEDY);
                }
                writer.write(upgrade::REJECTED, timeout).await?;
                writer.close().await;
                Err(BrokenConnection::Closed)
            }
        }
    }

    /// Serves a stream from its HELLO until it ends.
    pub(super) async fn serve_frames(
        self: &Rc<Self>,
        mut stream: FrameStream,
        address: &str,
        refusal_text: Option<String>,
    ) {
        let admission = match stream.0.read_hello(self.shared.options.handshake_timeout()).await {
            Ok(Some(hello)) => match refusal_text {
                Some(text) => Err((RefusalReason::NotAllowed, text)),
                None => self.admit(&hello, &mut stream).await.map(|caller| (hello, caller)),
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
        let (hello, caller) = match admission {
            Ok(admitted) => admitted,
            Err(refused) => return self.refuse(address, &stream.1, refused).await,
        };
        match self.serve_admitted(&hello, caller, stream).await {
            Ok(()) | Err(BrokenConnection::Closed) => {}
            Err(BrokenConnection::Malformed(malformed)) => {
                tracing::warn!(address, member = %hello.from, "closed a connection: {malformed}");
            }
            Err(broken) => tracing::debug!(address, member = %hello.from, "{broken}"),
        }
    }

    async fn serve_admitted(
        &self,
        hello: &Hello,
        caller: Caller,
        (mut reader, writer): FrameStream,
    ) -> Result<(), BrokenConnection> {
        let TransportOptions { supported_versions, leader_priority, stall_max, .. } =
            self.shared.options;
        let welcome = Welcome { supported_versions, leader_priority, process: self.shared.process };
        writer.write_frame(PeerFrameKind::Welcome, &welcome.encode(), stall_max).await?;
        let replies = ReplyQueue::new(hello.is_from_member());
        let _connection_guard = replies.connection_alive.subscribe();
        let Caller::Member(peer, process) = caller else {
            assert_eq!(
                hello.purpose,
                ConnectionPurpose::Request,
                "invariant: a process that is not a member is admitted only for requests"
            );
            let _counted = Rc::clone(&self.shared.non_member_connections);
            let reading = self.serve_requests(None, &mut reader, &replies);
            return or(reading, replies.write_to(&writer, stall_max)).await;
        };
        peer.check_occupant(process)?;
        peer.supported_versions.set(Some(hello.supported_versions));
        match hello.purpose {
            ConnectionPurpose::Snapshot => {
                accept_snapshot(&self.shared, &peer, reader, writer).await
            }
            ConnectionPurpose::Callback => {
                peer.callbacks.deliver((reader, writer));
                Ok(())
            }
            ConnectionPurpose::Control | ConnectionPurpose::Bulk | ConnectionPurpose::Request => {
                self.serve_member(hello, &peer, process, (reader, writer), &replies).await
            }
        }
    }

    /// Serves a member's connection for raft messages or requests.
    async fn serve_member(
        &self,
        hello: &Hello,
        peer: &RemotePeer,
        process: ProcessId,
        (mut reader, writer): FrameStream,
        replies: &Rc<ReplyQueue>,
    ) -> Result<(), BrokenConnection> {
        let is_control = hello.purpose == ConnectionPurpose::Control;
        if is_control {
            peer.liveness.record_incoming_connection(self.shared.host.now());
        }
        peer.callbacks.add_channel(replies);
        if hello.purpose != ConnectionPurpose::Request {
            let newest = if is_control { &peer.control_replies } else { &peer.bulk_replies };
            newest.replace(Rc::downgrade(replies));
        }
        let reading = async {
            match hello.purpose {
                ConnectionPurpose::Request => {
                    self.serve_requests(Some(peer.id), &mut reader, replies).await
                }
                purpose => self.receive_messages(peer, purpose, &mut reader, replies).await,
            }
        };
        let serving = or(reading, replies.write_to(&writer, self.shared.options.stall_max));
        // The check comes first, so that no message of a replaced process is read.
        let end = or(peer.wait_until_removed_or_incompatible(&self.shared, process), serving).await;
        peer.callbacks.remove_channel(replies);
        if is_control {
            peer.liveness.record_end_of_incoming_connection();
        }
        end
    }

    async fn refuse(&self, address: &str, writer: &PeerFrameWriter, (reason, text): Refused) {
        if reason != RefusalReason::Stopping && self.shared.should_log(&text) {
            tracing::warn!(address, ?reason, "refused a connection: {text}");
        }
        let refusal = frame::encode_refusal(reason, &text);
        // A failed write is ignored: the peer dials again, and gets another refusal.
        writer
            .write_frame(PeerFrameKind::Refusal, &refusal, limits::PEER_HANDSHAKE_TIMEOUT)
            .await
            .ok();
        writer.close().await;
    }

    /// Passes the raft messages on a connection from `peer` to the handler, until the connection
    /// ends.
    async fn receive_messages(
        &self,
        peer: &RemotePeer,
        purpose: ConnectionPurpose,
        reader: &mut PeerFrameReader,
        replies: &ReplyQueue,
    ) -> Result<(), BrokenConnection> {
        reader.body_bytes_max = match purpose {
            ConnectionPurpose::Control => PEER_CONTROL_BYTES_MAX,
            _ => limits::PEER_MESSAGE_BYTES_MAX,
        };
        let mut bytes_in_turn = 0;
        loop {
            // Only the member bounds the messages that wait, so it must get to see them.
            if bytes_in_turn >= limits::BATCH_BYTES {
                bytes_in_turn = 0;
                yield_now().await;
            }
            let (kind, body) =
                replies.read_frame(reader, self.shared.options.incoming_silence_max()).await?;
            bytes_in_turn += body.len();
            peer.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
            match kind {
                PeerFrameKind::Message => peer.deliver(&self.shared, &body)?,
                // The peer's identity has changed. It must still agree with ours.
                PeerFrameKind::HandshakeIdentity => {
                    let identity = frame::decode_identity(&body)?;
                    let is_at_recorded_address = peer.occupant.borrow().is_at_recorded_address;
                    self.shared.records.meet(peer.id, &identity, is_at_recorded_address);
                    if let Err(mismatch) = self.shared.compare_identity(peer.id, &identity) {
                        peer.disconnect_for_mismatch(&self.shared, mismatch);
                        return Err(BrokenConnection::IdentityMismatch);
                    }
                }
                PeerFrameKind::Condition => {
                    peer.liveness.condition.set(Some(frame::decode_condition(&body)?))
                }
                PeerFrameKind::Ping => {}
                _ => return Err(BrokenConnection::unexpected_frame()),
            }
        }
    }

    /// Reads requests from a connection until it ends, and responds to them, not necessarily in
    /// their order. `peer` is `None` for a process that is not a member.
    async fn serve_requests(
        &self,
        peer: Option<MemberId>,
        reader: &mut PeerFrameReader,
        replies: &Rc<ReplyQueue>,
    ) -> Result<(), BrokenConnection> {
        reader.body_bytes_max = match peer {
            Some(_) => limits::PEER_REQUEST_BYTES_MAX + RequestOrResponse::HEAD_BYTES,
            None => limits::UNKNOWN_PEER_REQUEST_BYTES_MAX,
        };
        // The task of each request holds a clone.
        let running_requests = Rc::new(());
        loop {
            let request =
                match replies.read_frame(reader, self.shared.options.incoming_silence_max()).await?
                {
                    (PeerFrameKind::Ping, _) => continue,
                    (PeerFrameKind::Request, body) => RequestOrResponse::decode(body)?,
                    _ => return Err(BrokenConnection::unexpected_frame()),
                };
            if Rc::strong_count(&running_requests) > limits::PEER_REQUESTS_MAX {
                return Err(MalformedFrame::Body("too many requests at once").into());
            }
            let response = self.shared.handler.request(peer, request.kind, request.body);
            let replies = Rc::clone(replies);
            let counted = Rc::clone(&running_requests);
            self.shared.host.spawn(Box::pin(async move {
                respond(&replies, request.number, response).await;
                drop(counted);
            }));
        }
    }
}

/// Queues the response to request `number` when it is ready. Gives up if the connection ends first.
async fn respond(replies: &ReplyQueue, number: u64, response: ResponseFuture) {
    let connection_closed = after(replies.connection_alive.closed(), None);
    let response = or(async { Some(response.await) }, connection_closed).await;
    let (kind, body) = match response {
        None => return,
        Some(Ok(body)) if body.len() <= limits::PEER_REQUEST_BYTES_MAX => (frame::SUCCEEDED, body),
        Some(Ok(_)) => (frame::FAILED, Bytes::from_static(b"the response is too long")),
        Some(Err(text)) => (frame::FAILED, Bytes::from(text)),
    };
    replies
        .put(PeerFrameKind::Response, |out| RequestOrResponse { number, kind, body }.encode(out));
}
