//! Connections that this member makes to another one. They are made again whenever they end.

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use protobuf::Message as _;
use thiserror::Error;
use urd_base::limits;
use urd_base::version::VersionRange;
use urd_client::tls::TlsIdentity;
use urd_member::admission::Card;
use urd_runtime::{self as runtime, next_tick, sleep, tick};

use super::address::PeerAddress;
use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter, connect, halves};
use super::error::{PeerRefusal, RefusalReason, RequestError};
use super::frame::{self, ConnectionPurpose, Hello, Numbered, PeerFrameKind};
use super::queue::{self, MessageQueue};
use super::remote::Remote;
use super::shared::TransportState;

/// Bytes of messages that are combined into one write.
const PEER_GATHER_BYTES: usize = 256 * 1024;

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
    fn from(ended: ConnectionEnd) -> Self {
        match ended {
            ConnectionEnd::Refused(refusal) => Self::Refused(refusal),
            ConnectionEnd::Broken(text) => Self::Unreachable(text),
        }
    }
}

/// The listening side's part of a handshake.
pub(super) struct Greeting {
    /// Empty if the peer runs an earlier release, or if the dialling side is not a member.
    card: Card,
    /// The versions that the peer understands, and its leader priority; or its refusal.
    verdict: Result<(VersionRange, u32), PeerRefusal>,
}

/// Connects to `address` as a process that is not a member.
pub(super) async fn dial(
    address: &PeerAddress,
    identity: Option<&TlsIdentity>,
    hello: Hello,
    time: Duration,
) -> Result<(PeerFrameReader, PeerFrameWriter), ConnectionEnd> {
    let (reader, writer, greeting) = greet(address, identity, hello, &Vec::new, time).await?;
    greeting.verdict.map_err(ConnectionEnd::Refused)?;
    Ok((reader, writer))
}

/// Connects to `address`, sends `hello`, and reads the peer's verdict. If the peer first shows its card, by which two members
/// check that they have the same raft log, responds with `own_card`.
async fn greet(
    address: &PeerAddress,
    identity: Option<&TlsIdentity>,
    hello: Hello,
    own_card: &dyn Fn() -> Vec<u8>,
    time: Duration,
) -> Result<(PeerFrameReader, PeerFrameWriter, Greeting), ConnectionEnd> {
    let greeted = async {
        let stream = connect(address, identity, time).await?;
        let (mut reader, writer) = halves(stream, limits::UNKNOWN_PEER_REQUEST_BYTES_MAX);
        let mut out = Vec::new();
        frame::put_hello(&mut out, &hello);
        writer.write(&out, time).await?;
        let mut card = Card::default();
        let mut frame = reader.frame_within(time).await?;
        if let (PeerFrameKind::Card, body) = &frame {
            card = frame::card(body)?;
            writer.frame(PeerFrameKind::Card, time, |out| out.extend(own_card())).await?;
            frame = reader.frame_within(time).await?;
        }
        let verdict = match frame {
            (PeerFrameKind::Welcome, body) => Ok((frame::welcome(&body)?, frame::priority(&body))),
            (PeerFrameKind::Refusal, body) => {
                let (reason, text) = frame::refusal(&body)?;
                Err(PeerRefusal { peer: hello.to, address: address.to_string(), reason, text })
            }
            _ => return Err(BrokenConnection::unexpected_frame()),
        };
        Ok((reader, writer, Greeting { card, verdict }))
    };
    greeted.await.map_err(|broken| ConnectionEnd::Broken(format!("{address}: {broken}")))
}

impl Remote {
    /// Starts a task for each connection to the peer: one for requests and, except during a repair, two for raft messages.
    pub(super) fn start(self: &Rc<Self>, shared: &Rc<TransportState>) {
        let all = [ConnectionPurpose::Control, ConnectionPurpose::Bulk, ConnectionPurpose::Request]
            .into_iter();
        for purpose in
            all.filter(|it| *it == ConnectionPurpose::Request || !shared.options.is_absent)
        {
            let peer = Rc::clone(self);
            let shared = Rc::clone(shared);
            runtime::spawn_local(async move { peer.stay_connected(&shared, purpose).await })
                .detach();
        }
    }

    /// Keeps the connection for `purpose` open, with backoff between attempts, until the peer is removed. For
    /// `ConnectionPurpose::Request`, connects only when a request waits to be sent.
    async fn stay_connected(&self, shared: &Rc<TransportState>, purpose: ConnectionPurpose) {
        let mut retry = limits::PEER_RETRY_MIN;
        // Addresses that are still to be tried at once, after a control connection has ended.
        let mut untried = 0;
        for attempt in 0.. {
            if purpose == ConnectionPurpose::Request && !self.requests.has_unsent() {
                self.requests.wake.notified().await;
            }
            if self.may_end(purpose) {
                return;
            }
            let ended = match self.connect(shared, purpose, attempt).await {
                Ok((reader, writer)) => {
                    retry = limits::PEER_RETRY_MIN;
                    self.logged.clear();
                    match self.serve(shared, purpose, reader, writer).await {
                        Ok(()) => ConnectionEnd::Broken("closed".to_owned()),
                        Err(broken) => broken.into(),
                    }
                }
                Err(ended) => ended,
            };
            if purpose == ConnectionPurpose::Control {
                untried = self.end_attempt(shared, untried);
            }
            if self.may_end(purpose) {
                return;
            }
            self.traffic.borrow_mut().failures += 1;
            self.lose_connection(shared, purpose, ended);
            if untried > 0 {
                continue;
            }
            // Pause for 75 to 125 % of `retry`, or until the peer connects to this member.
            let jitter = self.random.borrow_mut().draw() % 100;
            let pause = sleep(retry.mul_f64(0.75 + jitter as f64 / 200.0));
            or(pause, self.liveness.has_connected.notified()).await;
            retry = (retry * 2).min(limits::PEER_RETRY_MAX);
        }
    }

    /// Records that the control connection has ended, or could not be made. Returns how many addresses are now to be tried
    /// without a pause. If all of them fail, the peer is gone.
    fn end_attempt(&self, shared: &TransportState, untried: usize) -> usize {
        if let Some(since) = self.liveness.outgoing_since.take() {
            self.traffic.borrow_mut().disconnects += 1;
            // A peer that closes each connection at once must not be dialled in a tight loop.
            let has_lasted = since.elapsed() >= limits::PEER_RETRY_MIN;
            return if has_lasted { self.addresses.borrow().len() } else { 0 };
        }
        if untried == 1 {
            self.liveness.is_gone.set(true);
            shared.handler.unreachable(self.id);
        }
        untried.saturating_sub(1)
    }

    /// Whether the peer was removed from the cluster, and no message waits for the connection with this purpose.
    fn may_end(&self, purpose: ConnectionPurpose) -> bool {
        self.is_leaving.get() && self.queue(purpose).is_none_or(MessageQueue::is_idle)
    }

    /// Dials one of the peer's addresses, and checks its versions and its card, which must show the same raft log and disks as
    /// this member's. `attempt` selects the address, round-robin.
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
        let time = limits::PEER_HANDSHAKE_TIMEOUT;
        let identity = shared.options.identity.as_deref();
        let (reader, writer, Greeting { card, verdict }) =
            greet(address, identity, hello, &|| shared.card(), time).await?;
        let compared = shared.compare(self.id, &card);
        let (understood, priority) = verdict.map_err(|refusal| {
            // If this member finds the mismatch too, it reports it, and ends its other connections with the peer.
            if let (RefusalReason::History, Err(mismatch)) = (refusal.reason, compared) {
                self.refute(shared, mismatch);
            }
            ConnectionEnd::Refused(refusal)
        })?;
        self.priority.set(priority);
        self.understood.set(Some(understood));
        shared.check_versions(self.id, understood).map_err(ConnectionEnd::Broken)?;
        compared.map_err(|mismatch| ConnectionEnd::Broken(self.refute(shared, mismatch)))?;
        self.meet(shared, &card).await.map_err(ConnectionEnd::Broken)?;
        Ok((reader, writer))
    }

    /// Drops the messages and fails the requests of a connection that ended or could not be made. Logs and reports the loss.
    fn lose_connection(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        ended: ConnectionEnd,
    ) {
        if self.logged.is_new(&ended.to_string()) {
            self.log_loss(purpose, &ended);
        }
        let dropped = self.queue(purpose).map_or(0, MessageQueue::clear);
        self.traffic.borrow_mut().dropped_messages += dropped;
        if purpose == ConnectionPurpose::Bulk {
            shared.handler.unreachable(self.id);
        }
        if purpose == ConnectionPurpose::Request {
            self.requests.fail_all(&ended.clone().into());
        }
        if let ConnectionEnd::Refused(refusal) = &ended {
            shared.handler.refused(refusal);
        }
    }

    fn log_loss(&self, purpose: ConnectionPurpose, ended: &ConnectionEnd) {
        match ended {
            ConnectionEnd::Refused(refusal) if refusal.reason != RefusalReason::Stopping => {
                // A refusal by another cluster is logged with etcd's `error` field, because entrypoint scripts search for it.
                let error = if refusal.reason == RefusalReason::Cluster {
                    Some("cluster ID mismatch")
                } else {
                    None
                };
                tracing::warn!(member = %self.id, error, "a member refuses connections of this one: {ended}");
            }
            _ => tracing::info!(member = %self.id, ?purpose, "no connection to a member: {ended}"),
        }
    }

    /// Sends and receives on a connection until it ends, or until the queue for a removed peer is empty.
    async fn serve(
        &self,
        shared: &Rc<TransportState>,
        purpose: ConnectionPurpose,
        reader: PeerFrameReader,
        writer: PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        if purpose == ConnectionPurpose::Control {
            self.liveness.begin_outgoing();
            // A new connection is logged in etcd's words, because entrypoint scripts wait for that line.
            tracing::info!(
                "local-member-id" = %shared.options.member,
                "remote-peer-id" = %self.id,
                "established TCP streaming connection with remote peer"
            );
        }
        let sent = async {
            match self.queue(purpose) {
                Some(queue) => self.send_messages(shared, purpose, queue, &writer).await,
                None => self.send_requests(shared, &writer).await,
            }
        };
        let ended = or(sent, self.receive(shared, purpose, reader)).await;
        if let Some(queue) = self.queue(purpose) {
            queue.is_writing.set(false);
        }
        writer.close().await;
        ended
    }

    /// Reads pongs and responses from an outgoing connection until it ends.
    async fn receive(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        mut reader: PeerFrameReader,
    ) -> Result<(), BrokenConnection> {
        reader.body_max = limits::PEER_REQUEST_BYTES_MAX + Numbered::HEAD_BYTES;
        loop {
            let (kind, body) = reader.frame_within(shared.options.silence_max).await?;
            self.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
            match kind {
                PeerFrameKind::Pong => {
                    // A pong repeats the body of its ping, which is the time at which this member sent it.
                    let Some(sent) = body.first_chunk::<8>() else { continue };
                    let took = shared.nanoseconds().saturating_sub(u64::from_le_bytes(*sent));
                    let took = Duration::from_nanos(took);
                    self.traffic.borrow_mut().record_round_trip(took);
                    if purpose == ConnectionPurpose::Control {
                        self.liveness.record_pong(took);
                    }
                }
                PeerFrameKind::Response => {
                    let response = Numbered::decode(body)?;
                    self.requests.respond(response.number, response.into_result());
                }
                _ => return Err(BrokenConnection::unexpected_frame()),
            }
        }
    }

    /// Writes the queued raft messages to the peer, many in one write, and sends a ping every `ping_interval`.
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
        let mut ping_at = Instant::now();
        let mut reported = None;
        loop {
            debug_assert!(!queue.is_writing.get(), "invariant: one task writes a queue");
            self.check_handshake(shared)?;
            out.clear();
            // The peer gets this member's card (its log and known disks) and its condition (its health) when they change, unless
            // its release knows neither.
            if purpose == ConnectionPurpose::Control
                && self.cards.is_outdated.take()
                && self.knows_cards()
            {
                frame::put(&mut out, PeerFrameKind::Card, |out| out.extend(shared.card()));
            }
            if purpose == ConnectionPurpose::Control
                && let Some(condition) = shared.condition.get()
                && reported.replace(condition) != Some(condition)
                && self.knows_cards()
            {
                frame::put(&mut out, PeerFrameKind::Condition, |out| condition.encode(out));
            }
            while out.len() < PEER_GATHER_BYTES
                && let Some(message) = queue.pop()
            {
                queue.is_writing.set(true);
                out.reserve(queue::size(&message));
                frame::put(&mut out, PeerFrameKind::Message, |out| {
                    message
                        .write_to_vec(out)
                        .expect("invariant: a message whose fields are set is written to a Vec");
                });
            }
            let now = Instant::now();
            let may_join = purpose == ConnectionPurpose::Control && !out.is_empty();
            let early =
                if may_join { shared.options.ping_interval * 2 / 3 } else { Duration::ZERO };
            if now + early >= ping_at {
                // The pings of idle connections leave together.
                ping_at = match may_join {
                    true => now + shared.options.ping_interval,
                    false => next_tick(shared.options.ping_interval),
                };
                shared.put_ping(&mut out);
            }
            if out.is_empty() {
                if self.is_leaving.get() {
                    return Ok(());
                }
                let until_ping = ping_at.saturating_duration_since(now);
                or(queue.wake.notified(), sleep(until_ping)).await;
                continue;
            }
            writer.write(&out, shared.options.stall_max).await?;
            queue.is_writing.set(false);
            self.traffic.borrow_mut().sent_bytes += out.len() as u64;
            // Do not keep the memory of an unusually large message.
            if out.capacity() > 4 * PEER_GATHER_BYTES {
                out = Vec::new();
            }
        }
    }

    /// Writes the queued requests until the peer is removed. An idle connection gets pings, or both sides would close it as
    /// silent.
    async fn send_requests(
        &self,
        shared: &TransportState,
        writer: &PeerFrameWriter,
    ) -> Result<(), BrokenConnection> {
        let mut out = Vec::new();
        loop {
            out.clear();
            while out.len() < PEER_GATHER_BYTES
                && let Some(request) = self.requests.pop()
            {
                frame::put(&mut out, PeerFrameKind::Request, |out| request.encode(out));
            }
            if out.is_empty() {
                shared.put_ping(&mut out);
            }
            writer.write(&out, shared.options.stall_max).await?;
            self.traffic.borrow_mut().sent_bytes += out.len() as u64;
            if self.is_leaving.get() {
                return Ok(());
            }
            if !self.requests.has_unsent() {
                or(self.requests.wake.notified(), tick(shared.options.ping_interval)).await;
            }
        }
    }
}
