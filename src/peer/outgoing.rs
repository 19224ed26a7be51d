//! Connections that this member makes to another one. They are made again whenever they end.

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use protobuf::Message as _;
use thiserror::Error;
use urd_base::limits;
use urd_base::version::Feature;
use urd_client::tls::TlsIdentity;
use urd_member::admission::Card;
use urd_member::condition::Condition;
use urd_runtime::{self as runtime, next_tick, sleep, tick};

use super::address::PeerAddress;
use super::connection::{
    BrokenConnection, PeerFrameReader, PeerFrameWriter, connect, split_stream,
};
use super::error::{PeerRefusal, RefusalReason, RequestError};
use super::frame::{self, ConnectionPurpose, Hello, PeerFrameKind, RequestOrResponse, Welcome};
use super::queue::{self, MessageQueue};
use super::remote::RemotePeer;
use super::shared::TransportState;

/// Bytes of messages that are combined into one write.
const PEER_WRITE_BATCH_BYTES: usize = 256 * 1024;

/// Why a connection could not be made, or ended.
#[derive(Clone, Debug, Error)]
pub(super) enum ConnectionEnd {
    #[error(transparent)]
    Refused(PeerRefusal),
    #[error("{0}")]
    Broken(String),
}

impl From<BrokenConnection> for ConnectionEnd {
    fn from(broken: BrokenConnection) -> Self {
        Self::Broken(broken.to_string())
    }
}

impl From<ConnectionEnd> for RequestError {
    fn from(end: ConnectionEnd) -> Self {
        match end {
            ConnectionEnd::Refused(refusal) => Self::Refused(refusal),
            ConnectionEnd::Broken(text) => Self::Unreachable(text),
        }
    }
}

/// The listening side's part of a handshake.
pub(super) struct HandshakeReply {
    /// Empty if the peer runs an earlier release, or if the dialling side is not a member.
    card: Card,
    verdict: Result<Welcome, PeerRefusal>,
}

/// Connects to `address` as a process that is not a member, and does the handshake. Fails if the peer refuses.
pub(super) async fn dial_as_non_member(
    address: &PeerAddress,
    identity: Option<&TlsIdentity>,
    hello: Hello,
    timeout: Duration,
) -> Result<(PeerFrameReader, PeerFrameWriter), ConnectionEnd> {
    // Only members are asked for a card with their log id and disk ids, so `Vec::new` serves as the card's encoder.
    let (reader, writer, reply) = handshake(address, identity, hello, &Vec::new, timeout).await?;
    reply.verdict.map_err(ConnectionEnd::Refused)?;
    Ok((reader, writer))
}

/// Connects to `address`, sends `hello`, and reads the peer's verdict: its versions and leader priority, or a refusal. If the
/// peer first sends its card, by which two members check that they have the same raft log, responds with this member's card.
async fn handshake(
    address: &PeerAddress,
    identity: Option<&TlsIdentity>,
    hello: Hello,
    encode_own_card: &dyn Fn() -> Vec<u8>,
    timeout: Duration,
) -> Result<(PeerFrameReader, PeerFrameWriter, HandshakeReply), ConnectionEnd> {
    let handshaking = async {
        let stream = connect(address, identity, timeout).await?;
        let (mut reader, writer) = split_stream(stream, limits::UNKNOWN_PEER_REQUEST_BYTES_MAX);
        let mut out = Vec::new();
        frame::put_hello(&mut out, &hello);
        writer.write(&out, timeout).await?;
        let mut card = Card::default();
        let mut frame = reader.read_frame_within(timeout).await?;
        if let (PeerFrameKind::Card, body) = &frame {
            card = frame::decode_card(body)?;
            writer.write_frame(PeerFrameKind::Card, &encode_own_card(), timeout).await?;
            frame = reader.read_frame_within(timeout).await?;
        }
        let verdict = match frame {
            (PeerFrameKind::Welcome, body) => Ok(Welcome::decode(&body)?),
            (PeerFrameKind::Refusal, body) => {
                let (reason, text) = frame::decode_refusal(&body)?;
                Err(PeerRefusal { peer: hello.to, address: address.to_string(), reason, text })
            }
            _ => return Err(BrokenConnection::unexpected_frame()),
        };
        Ok((reader, writer, HandshakeReply { card, verdict }))
    };
    handshaking.await.map_err(|broken| ConnectionEnd::Broken(format!("{address}: {broken}")))
}

impl RemotePeer {
    /// Starts a task for each connection to the peer: one for requests and, except during a repair, two for raft messages.
    pub(super) fn start(self: &Rc<Self>, shared: &Rc<TransportState>) {
        let purposes: &[_] = if shared.options.skips_raft_connections {
            &[ConnectionPurpose::Request]
        } else {
            &[ConnectionPurpose::Control, ConnectionPurpose::Bulk, ConnectionPurpose::Request]
        };
        for &purpose in purposes {
            let peer = Rc::clone(self);
            let shared = Rc::clone(shared);
            runtime::spawn_local(async move { peer.stay_connected(&shared, purpose).await })
                .detach();
        }
    }

    /// Keeps the connection for `purpose` open, with backoff between attempts, until the peer is removed. For
    /// `ConnectionPurpose::Request`, connects only when a request waits to be sent.
    async fn stay_connected(&self, shared: &Rc<TransportState>, purpose: ConnectionPurpose) {
        let mut backoff = limits::PEER_RETRY_MIN;
        // Addresses that are still to be tried at once, after a control connection has ended.
        let mut untried_addresses = 0;
        for attempt in 0.. {
            if purpose == ConnectionPurpose::Request && !self.requests.has_unsent() {
                self.requests.wake_writer.notified().await;
            }
            if self.is_removed_and_flushed(purpose) {
                return;
            }
            let end = match self.connect(shared, purpose, attempt).await {
                Ok((reader, writer)) => {
                    backoff = limits::PEER_RETRY_MIN;
                    // The connection works, so the next error is logged even if it repeats an earlier one.
                    self.logged_errors.clear();
                    match self.serve(shared, purpose, reader, writer).await {
                        Ok(()) => ConnectionEnd::Broken("closed".to_owned()),
                        Err(broken) => broken.into(),
                    }
                }
                Err(end) => end,
            };
            if purpose == ConnectionPurpose::Control {
                untried_addresses = self.record_control_failure(shared, untried_addresses);
            }
            if self.is_removed_and_flushed(purpose) {
                return;
            }
            self.traffic.borrow_mut().failures += 1;
            self.handle_connection_loss(shared, purpose, end);
            if untried_addresses > 0 {
                continue;
            }
            // Pause for 75 to 125 % of `backoff`, or until the peer connects to this member.
            let jitter = self.jitter_source.borrow_mut().draw() % 100;
            let pause = sleep(backoff.mul_f64(0.75 + jitter as f64 / 200.0));
            or(pause, self.liveness.peer_connected.notified()).await;
            backoff = (backoff * 2).min(limits::PEER_RETRY_MAX);
        }
    }

    /// Records that the control connection has ended, or could not be made. When a connection ends, each of the peer's addresses
    /// is tried once without a pause. Takes and returns the number of those that are left. If the last one fails, the peer counts
    /// as gone, and is reported to raft as unreachable.
    fn record_control_failure(&self, shared: &TransportState, untried_addresses: usize) -> usize {
        if let Some(since) = self.liveness.outgoing_since.take() {
            self.traffic.borrow_mut().disconnects += 1;
            // A peer that closes each connection at once must not be dialled in a tight loop. It does not count as gone either:
            // that only speeds up a failover, and its silence is still noticed.
            let has_lasted = since.elapsed() >= limits::PEER_RETRY_MIN;
            return if has_lasted { self.addresses.borrow().len() } else { 0 };
        }
        if untried_addresses == 1 {
            self.liveness.is_gone.set(true);
            shared.handler.unreachable(self.id);
        }
        untried_addresses.saturating_sub(1)
    }

    /// Whether the peer was removed from the cluster, and no message waits for the connection with this purpose.
    fn is_removed_and_flushed(&self, purpose: ConnectionPurpose) -> bool {
        self.is_removed.get() && self.queue(purpose).is_none_or(MessageQueue::is_idle)
    }

    /// Dials one of the peer's addresses, which `attempt` selects round-robin. Checks the peer's versions, and its card: both
    /// members must have the same raft log, and know the same disk id for each member. Then stores the peer's disk id durably.
    pub(super) async fn connect(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        attempt: usize,
    ) -> Result<(PeerFrameReader, PeerFrameWriter), ConnectionEnd> {
        let addresses = self.addresses.borrow().clone();
        let address = addresses.get(attempt % addresses.len().max(1));
        let address =
            address.ok_or_else(|| ConnectionEnd::Broken("the member has no address".to_owned()))?;
        let hello = shared.hello(self.id, purpose);
        let timeout = limits::PEER_HANDSHAKE_TIMEOUT;
        let identity = shared.options.identity.as_deref();
        let (reader, writer, HandshakeReply { card, verdict }) =
            handshake(address, identity, hello, &|| shared.encode_card(), timeout).await?;
        let comparison = shared.compare_card(self.id, &card);
        // If this member finds the mismatch too, it reports it, and ends its other connections with the peer.
        if let Err(PeerRefusal { reason: RefusalReason::History, .. }) = verdict
            && let Err(mismatch) = comparison
        {
            self.disconnect_for_mismatch(shared, mismatch);
        }
        let Welcome { supported_versions, leader_priority } =
            verdict.map_err(ConnectionEnd::Refused)?;
        self.leader_priority.set(leader_priority);
        self.supported_versions.set(Some(supported_versions));
        shared.check_versions(self.id, supported_versions).map_err(ConnectionEnd::Broken)?;
        if let Err(mismatch) = comparison {
            return Err(ConnectionEnd::Broken(self.disconnect_for_mismatch(shared, mismatch)));
        }
        self.record_disk(shared, &card).await.map_err(ConnectionEnd::Broken)?;
        Ok((reader, writer))
    }

    /// Drops the messages and fails the requests of a connection that ended or could not be made. Logs and reports the loss.
    fn handle_connection_loss(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        end: ConnectionEnd,
    ) {
        if self.logged_errors.should_log(&end.to_string()) {
            self.log_loss(purpose, &end);
        }
        let dropped = self.queue(purpose).map_or(0, MessageQueue::clear);
        self.traffic.borrow_mut().dropped_messages += dropped;
        if purpose == ConnectionPurpose::Bulk {
            // This connection carries the log entries, so raft must learn that appends may be lost.
            shared.handler.unreachable(self.id);
        }
        if purpose == ConnectionPurpose::Request {
            self.requests.fail_all(&end.clone().into());
        }
        if let ConnectionEnd::Refused(refusal) = &end {
            shared.handler.refused(refusal);
        }
    }

    /// Logs why a connection to the peer has ended or could not be made. A refusal is a warning, unless the peer is stopping.
    fn log_loss(&self, purpose: ConnectionPurpose, end: &ConnectionEnd) {
        match end {
            ConnectionEnd::Refused(refusal) if refusal.reason != RefusalReason::Stopping => {
                // A refusal by another cluster is logged with etcd's `error` field, because entrypoint scripts search for it.
                let error = if refusal.reason == RefusalReason::Cluster {
                    Some("cluster ID mismatch")
                } else {
                    None
                };
                tracing::warn!(member = %self.id, error, "a member refuses connections of this one: {end}");
            }
            _ => tracing::info!(member = %self.id, ?purpose, "no connection to a member: {end}"),
        }
    }

    /// Sends and receives on a connection until it ends, or until the queue for a removed peer is empty.
    ///
    /// `Control` and `Bulk` connections each have a queue of raft messages. `Control` carries the heartbeats, so it alone shows
    /// whether the peer is connected. A `Request` connection carries requests outside raft.
    async fn serve(
        &self,
        shared: &Rc<TransportState>,
        purpose: ConnectionPurpose,
        reader: PeerFrameReader,
        writer: PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        if purpose == ConnectionPurpose::Control {
            self.liveness.record_outgoing_connection();
            // A new connection is logged in etcd's words, because entrypoint scripts wait for that line.
            tracing::info!(
                "local-member-id" = %shared.options.member,
                "remote-peer-id" = %self.id,
                "established TCP streaming connection with remote peer"
            );
        }
        let sending = async {
            match self.queue(purpose) {
                Some(queue) => self.send_messages(shared, purpose, queue, &writer).await,
                None => self.send_requests(shared, &writer).await,
            }
        };
        let end = or(sending, self.receive(shared, purpose, reader)).await;
        if let Some(queue) = self.queue(purpose) {
            // Messages whose write was interrupted are lost. A flush must not wait for them.
            queue.has_unwritten_messages.set(false);
        }
        writer.close().await;
        end
    }

    /// Reads pongs and responses from an outgoing connection until it ends.
    async fn receive(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        mut reader: PeerFrameReader,
    ) -> Result<(), BrokenConnection> {
        reader.body_bytes_max = limits::PEER_REQUEST_BYTES_MAX + RequestOrResponse::HEAD_BYTES;
        loop {
            let (kind, body) = reader.read_frame_within(shared.options.silence_max).await?;
            self.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
            match kind {
                PeerFrameKind::Pong => {
                    // A pong repeats the body of its ping, which is the time at which this member sent it.
                    let Some(ping_time) = body.first_chunk() else { continue };
                    let round_trip = shared
                        .nanoseconds_since_start()
                        .saturating_sub(u64::from_le_bytes(*ping_time));
                    let round_trip = Duration::from_nanos(round_trip);
                    self.traffic.borrow_mut().record_round_trip(round_trip);
                    if purpose == ConnectionPurpose::Control {
                        self.liveness.record_pong(round_trip);
                    }
                }
                PeerFrameKind::Response => {
                    let response = RequestOrResponse::decode(body)?;
                    self.requests.deliver_response(response.number, response.into_result());
                }
                _ => return Err(BrokenConnection::unexpected_frame()),
            }
        }
    }

    /// Writes the queued raft messages to the peer, many in one write, and sends a ping every `ping_interval`. The control
    /// connection also reports changes of this member's health (its condition), and of the ids from its handshake. Returns `Ok`
    /// once the peer is removed and the queue is empty.
    ///
    /// On the control connection, a ping joins other frames three times as often. So with each heartbeat, a follower finds out
    /// whether its leader still receives.
    async fn send_messages(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        queue: &MessageQueue,
        writer: &PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        let mut out = Vec::new();
        // The first ping is due at once, to show that the new connection works.
        let mut next_ping_at = Instant::now();
        let mut sent_condition = None;
        loop {
            debug_assert!(
                !queue.has_unwritten_messages.get(),
                "invariant: one task writes a queue"
            );
            self.check_still_compatible(shared)?;
            out.clear();
            if purpose == ConnectionPurpose::Control {
                self.put_changed_reports(shared, &mut sent_condition, &mut out);
            }
            while out.len() < PEER_WRITE_BATCH_BYTES
                && let Some(message) = queue.pop()
            {
                queue.has_unwritten_messages.set(true);
                out.reserve(queue::estimated_bytes(&message));
                frame::put(&mut out, PeerFrameKind::Message, |out| {
                    message
                        .write_to_vec(out)
                        .expect("invariant: a message whose fields are set is written to a Vec");
                });
            }
            let now = Instant::now();
            let can_piggyback = purpose == ConnectionPurpose::Control && !out.is_empty();
            let early_by =
                if can_piggyback { shared.options.ping_interval * 2 / 3 } else { Duration::ZERO };
            if now + early_by >= next_ping_at {
                // A ping without other frames waits for a tick that all connections share, which saves wake-ups.
                next_ping_at = match can_piggyback {
                    true => now + shared.options.ping_interval,
                    false => next_tick(shared.options.ping_interval),
                };
                shared.put_ping(&mut out);
            }
            if out.is_empty() {
                if self.is_removed.get() {
                    return Ok(());
                }
                let until_ping = next_ping_at.saturating_duration_since(now);
                or(queue.wake_writer.notified(), sleep(until_ping)).await;
                continue;
            }
            writer.write(&out, shared.options.stall_max).await?;
            queue.has_unwritten_messages.set(false);
            self.traffic.borrow_mut().sent_bytes += out.len() as u64;
            // Do not keep the memory of an unusually large message.
            if out.capacity() > 4 * PEER_WRITE_BATCH_BYTES {
                out = Vec::new();
            }
        }
    }

    /// Appends this member's card (the id of its raft log, and the id of each member's disk as it knows them) and its condition
    /// (its health), each if it has changed. Only releases with `Feature::Histories` know these two frames. `sent_condition` is
    /// the last one that this connection has carried.
    fn put_changed_reports(
        &self,
        shared: &TransportState,
        sent_condition: &mut Option<Condition>,
        out: &mut Vec<u8>,
    ) {
        if self.history_check.is_own_card_unsent.take() && self.supports(Feature::Histories) {
            frame::put(out, PeerFrameKind::Card, |out| out.extend(shared.encode_card()));
        }
        if let Some(condition) = shared.condition.get()
            && sent_condition.replace(condition) != Some(condition)
            && self.supports(Feature::Histories)
        {
            frame::put(out, PeerFrameKind::Condition, |out| condition.encode(out));
        }
    }

    /// Writes the queued requests until the peer is removed, or its release or its raft log turns out to be incompatible. An idle
    /// connection gets pings, or both sides would close it as silent.
    async fn send_requests(
        &self,
        shared: &TransportState,
        writer: &PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        let mut out = Vec::new();
        loop {
            self.check_still_compatible(shared)?;
            out.clear();
            while out.len() < PEER_WRITE_BATCH_BYTES
                && let Some(request) = self.requests.pop()
            {
                frame::put(&mut out, PeerFrameKind::Request, |out| request.encode(out));
            }
            if out.is_empty() {
                shared.put_ping(&mut out);
            }
            writer.write(&out, shared.options.stall_max).await?;
            self.traffic.borrow_mut().sent_bytes += out.len() as u64;
            if self.is_removed.get() {
                return Ok(());
            }
            if !self.requests.has_unsent() {
                or(self.requests.wake_writer.notified(), tick(shared.options.ping_interval)).await;
            }
        }
    }
}
