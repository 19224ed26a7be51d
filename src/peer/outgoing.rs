//! Connections that this member makes to another one. They are made again whenever they end.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_member::condition::Condition;

use super::address::PeerAddress;
use super::connection::{BrokenConnection, FrameStream, PeerFrameReader, PeerFrameWriter};
use super::error::RefusalReason;
use super::frame::{self, ConnectionPurpose, PeerFrameKind, RequestOrResponse};
use super::handshake::ConnectionEnd;
use super::host::ReusedTimer;
use super::occupant::ProcessId;
use super::queue::{self, MessageQueue};
use super::remote::{RemotePeer, RemotePeers, Standing};
use super::repeats::RepeatFilter;
use super::shared::TransportState;

/// Bytes of messages that are combined into one write.
const PEER_WRITE_BATCH_BYTES: usize = 256 * 1024;

/// A connection to a peer, as its reading and its writing part share it.
struct Outgoing {
    purpose: ConnectionPurpose,
    process: ProcessId,
    writer: PeerFrameWriter,
    repeats: RepeatFilter,
}

impl RemotePeers {
    /// Adds a peer, and starts a task for each connection to it: one for requests and, except
    /// during a repair, two for raft.
    pub(super) fn add(
        self: &Rc<Self>,
        id: MemberId,
        addresses: Vec<PeerAddress>,
        standing: Standing,
    ) -> Rc<RemotePeer> {
        let shared = &self.shared;
        let peer = RemotePeer::new(id, addresses, standing);
        let former = self.by_id.borrow_mut().insert(id, Rc::clone(&peer));
        assert!(former.is_none(), "invariant: a peer is added once");
        let purposes: &[_] = if shared.options.skips_raft_connections {
            &[ConnectionPurpose::Request]
        } else {
            &[ConnectionPurpose::Control, ConnectionPurpose::Bulk, ConnectionPurpose::Request]
        };
        for &purpose in purposes {
            let peer = Rc::clone(&peer);
            let peers = Rc::clone(self);
            shared.spawn(async move |shared| peer.stay_connected(&shared, &peers, purpose).await);
        }
        let watched = Rc::clone(&peer);
        let peers = Rc::clone(self);
        shared.spawn(async move |shared| watched.watch_address(&shared, &peers).await);
        peer
    }
}

impl RemotePeer {
    /// Keeps the connection for `purpose` open, with backoff between attempts, until the peer is
    /// removed. For `ConnectionPurpose::Request`, connects only with the control connection, or
    /// when a request waits to be sent.
    async fn stay_connected(
        self: &Rc<Self>,
        shared: &Rc<TransportState>,
        peers: &Rc<RemotePeers>,
        purpose: ConnectionPurpose,
    ) {
        let mut backoff = limits::PEER_RETRY_MIN;
        let mut is_immediate_retry = false;
        loop {
            if purpose == ConnectionPurpose::Request && !self.requests.has_unsent() {
                self.requests.wake_writer.wait().await;
            }
            if self.is_removed_and_flushed(purpose) {
                return;
            }
            let end = match Box::pin(self.connect(shared, purpose)).await {
                Ok((stream, process)) => {
                    backoff = limits::PEER_RETRY_MIN;
                    // The connection works, so the next error is logged even if it repeats an
                    // earlier one.
                    self.logged_errors.clear();
                    match self.serve(shared, peers, purpose, stream, process).await {
                        Ok(()) => ConnectionEnd::other("closed"),
                        Err(broken) => broken.into(),
                    }
                }
                Err(end) => end,
            };
            if purpose == ConnectionPurpose::Control {
                is_immediate_retry = self.record_control_failure(shared, is_immediate_retry);
            }
            if self.is_removed_and_flushed(purpose) {
                return;
            }
            self.traffic.borrow_mut().failures += 1;
            self.handle_connection_loss(shared, purpose, end);
            if is_immediate_retry {
                continue;
            }
            // Pause for 75 to 125 % of `backoff`, or until the peer connects to this member.
            let jitter = shared.jitter_source.borrow_mut().draw() % 100;
            let pause = shared.host.sleep(backoff.mul_f64(0.75 + jitter as f64 / 200.0));
            or(pause, self.liveness.peer_connected.notified()).await;
            // The pause grows slowly, so that a short outage, such as the restart of a proxy, ends
            // before an election begins.
            backoff = (backoff * 5 / 4).min(limits::PEER_RETRY_MAX);
        }
    }

    /// Records that the control connection has ended, or could not be made. Returns whether to
    /// retry without a pause, as is done once after a connection has ended. If that retry fails,
    /// the peer counts as gone, and is reported to raft as unreachable.
    fn record_control_failure(&self, shared: &TransportState, was_immediate_retry: bool) -> bool {
        if let Some(since) = self.liveness.outgoing_since.take() {
            self.traffic.borrow_mut().disconnects += 1;
            // A peer that closes each connection at once must not be dialled in a tight loop. It
            // does not count as gone either: that only speeds up a failover, and its silence is
            // still noticed.
            return shared.host.now() >= since + limits::PEER_RETRY_MIN;
        }
        if was_immediate_retry {
            self.liveness.is_gone.set(true);
            shared.handler.unreachable(self.id);
        }
        false
    }

    fn is_removed_and_flushed(&self, purpose: ConnectionPurpose) -> bool {
        self.is_removed() && self.queue(purpose).is_none_or(MessageQueue::is_idle)
    }

    /// Drops the messages and fails the requests of a connection that ended or could not be made.
    /// Logs and reports the loss.
    fn handle_connection_loss(
        &self,
        shared: &TransportState,
        purpose: ConnectionPurpose,
        end: ConnectionEnd,
    ) {
        if self.logged_errors.should_log(&end.to_string(), shared.host.now()) {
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

    fn log_loss(&self, purpose: ConnectionPurpose, end: &ConnectionEnd) {
        match end {
            ConnectionEnd::Refused(refusal) if refusal.reason != RefusalReason::Stopping => {
                // A refusal by another cluster is logged with etcd's `error` field, because
                // entrypoint scripts search for it.
                let error =
                    (refusal.reason == RefusalReason::Cluster).then_some("cluster ID mismatch");
                tracing::warn!(member = %self.id, error, "a member is refusing connections from this member: {end}");
            }
            ConnectionEnd::NoUpgrade { .. } => {
                tracing::warn!(member = %self.id, "no connection to a member: {end}");
            }
            _ => tracing::info!(member = %self.id, ?purpose, "no connection to a member: {end}"),
        }
    }

    /// Sends and receives on a connection until it ends, or until the queue for a removed peer is
    /// empty. Only the control connection, which carries the heartbeats, decides whether the peer
    /// counts as connected.
    async fn serve(
        self: &Rc<Self>,
        shared: &Rc<TransportState>,
        peers: &Rc<RemotePeers>,
        purpose: ConnectionPurpose,
        (reader, writer): FrameStream,
        process: ProcessId,
    ) -> Result<(), BrokenConnection> {
        if purpose == ConnectionPurpose::Control {
            self.liveness.record_outgoing_connection(shared.host.now());
            // Open the connection for requests now, since a firewall may later let only established
            // ones through.
            self.requests.wake_writer.set();
            // A new connection is logged in etcd's words, because entrypoint scripts wait for that
            // line.
            tracing::info!(
                "local-member-id" = %shared.options.member,
                "remote-peer-id" = %self.id,
                "established TCP streaming connection with remote peer"
            );
        }
        let outgoing = Outgoing { purpose, process, writer, repeats: RepeatFilter::default() };
        let sending = async {
            match self.queue(purpose) {
                Some(queue) => self.send_messages(shared, &outgoing, queue).await,
                None => self.send_requests(shared, &outgoing).await,
            }
        };
        let end = or(sending, self.receive(shared, peers, &outgoing, reader)).await;
        if let Err(error) = &end
            && purpose == ConnectionPurpose::Control
            && self.is_listed()
            && !shared.is_stopping.get()
        {
            tracing::warn!(
                "local-member-id" = %shared.options.member,
                "remote-peer-id" = %self.id,
                %error,
                "lost TCP streaming connection with remote peer"
            );
        }
        if let Some(queue) = self.queue(purpose) {
            // Messages whose write was interrupted are lost. A flush must not wait for them.
            queue.has_unwritten_messages.set(false);
        }
        outgoing.writer.close().await;
        end
    }

    /// Reads pongs, responses and requests for callbacks from an outgoing connection until it ends.
    async fn receive(
        self: &Rc<Self>,
        shared: &Rc<TransportState>,
        peers: &Rc<RemotePeers>,
        outgoing: &Outgoing,
        mut reader: PeerFrameReader,
    ) -> Result<(), BrokenConnection> {
        reader.body_bytes_max = limits::PEER_REQUEST_BYTES_MAX + RequestOrResponse::HEAD_BYTES;
        loop {
            let (kind, body) = reader.read_frame(shared.options.silence_max).await?;
            self.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
            match kind {
                PeerFrameKind::Pong => self.record_pong(shared, outgoing, &body),
                PeerFrameKind::Message if outgoing.purpose != ConnectionPurpose::Request => {
                    self.check_still_compatible(shared, outgoing.process)?;
                    self.deliver(shared, &body)?;
                }
                PeerFrameKind::CallBack => self.call_back(shared, peers),
                PeerFrameKind::Response => {
                    let response = RequestOrResponse::decode(body)?;
                    self.requests.deliver_response(response.number, response.into_result());
                }
                _ => return Err(BrokenConnection::unexpected_frame()),
            }
        }
    }

    /// A pong repeats the body of its ping, which is the time at which this member sent it. A
    /// receipt is empty.
    fn record_pong(&self, shared: &TransportState, outgoing: &Outgoing, body: &[u8]) {
        self.liveness.last_pong.set(Some(shared.host.now()));
        let Some(ping_time) = body.first_chunk().copied().map(u64::from_le_bytes) else { return };
        outgoing.repeats.record_pong(ping_time);
        let round_trip =
            Duration::from_nanos(shared.nanoseconds_since_start().saturating_sub(ping_time));
        self.traffic.borrow_mut().record_round_trip(round_trip);
        if outgoing.purpose == ConnectionPurpose::Control {
            self.liveness.record_round_trip(round_trip);
            self.own_identity_changed_at.update(|at| at.filter(|at| *at >= ping_time));
        }
    }

    /// Writes the queued raft messages in batches, and a ping every `ping_interval`. Returns `Ok`
    /// once the peer is removed and the queue is empty.
    ///
    /// On the control connection, a ping joins other frames three times as often. So with each
    /// heartbeat, a follower finds out whether its leader still receives.
    async fn send_messages(
        &self,
        shared: &TransportState,
        outgoing: &Outgoing,
        queue: &MessageQueue,
    ) -> Result<(), BrokenConnection> {
        let purpose = outgoing.purpose;
        let mut out = Vec::new();
        // The first ping is due at once, to show that the new connection works.
        let mut next_ping_at = shared.host.now();
        let mut ping_timer = ReusedTimer::default();
        let piggyback_window = shared.options.ping_interval * 2 / 3;
        let mut sent_condition = None;
        loop {
            debug_assert!(
                !queue.has_unwritten_messages.get(),
                "invariant: one task writes a queue"
            );
            self.check_still_compatible(shared, outgoing.process)?;
            out.clear();
            if purpose == ConnectionPurpose::Control {
                self.put_changed_reports(shared, &mut sent_condition, &mut out);
            }
            while out.len() < PEER_WRITE_BATCH_BYTES
                && let Some(message) = queue.pop()
            {
                if !outgoing.repeats.should_send(&message, || shared.nanoseconds_since_start()) {
                    continue;
                }
                queue.has_unwritten_messages.set(true);
                out.reserve(queue::estimated_bytes(&message));
                frame::put(&mut out, PeerFrameKind::Message, |out| queue::encode(&message, out));
            }
            let now = shared.host.now();
            let can_piggyback = purpose == ConnectionPurpose::Control && !out.is_empty();
            let early_by = if can_piggyback { piggyback_window } else { Duration::ZERO };
            if now + early_by >= next_ping_at {
                // A ping without other frames waits for a tick that all connections share, which
                // saves wake-ups.
                next_ping_at = if can_piggyback {
                    now + shared.options.ping_interval
                } else {
                    shared.host.next_tick(shared.options.ping_interval)
                };
                if purpose == ConnectionPurpose::Control {
                    self.joins_ping_from.set(next_ping_at.checked_sub(piggyback_window));
                }
                shared.put_ping(&mut out);
            }
            if out.is_empty() {
                if self.is_removed() {
                    return Ok(());
                }
                let ping_due = ping_timer.wait(&*shared.host, next_ping_at, Duration::ZERO);
                or(queue.wake_writer.wait(), ping_due).await;
                continue;
            }
            outgoing.writer.write(&out, shared.options.stall_max).await?;
            queue.has_unwritten_messages.set(false);
            self.traffic.borrow_mut().sent_bytes += out.len() as u64;
            // Do not keep the memory of an unusually large message.
            if out.capacity() > 4 * PEER_WRITE_BATCH_BYTES {
                out = Vec::new();
            }
        }
    }

    /// Appends this member's handshake identity and its condition, each if it has changed.
    fn put_changed_reports(
        &self,
        shared: &TransportState,
        sent_condition: &mut Option<Condition>,
        out: &mut Vec<u8>,
    ) {
        if self.is_own_identity_unsent.take() {
            frame::put(out, PeerFrameKind::HandshakeIdentity, |out| {
                out.extend(shared.encode_identity())
            });
        }
        if let Some(condition) = shared.condition.get()
            && sent_condition.replace(condition) != Some(condition)
        {
            frame::put(out, PeerFrameKind::Condition, |out| condition.encode(out));
        }
    }

    /// Writes the queued requests. An idle connection gets pings, or both sides would close it as
    /// silent.
    async fn send_requests(
        &self,
        shared: &TransportState,
        outgoing: &Outgoing,
    ) -> Result<(), BrokenConnection> {
        let mut out = Vec::new();
        loop {
            self.check_still_compatible(shared, outgoing.process)?;
            out.clear();
            while out.len() < PEER_WRITE_BATCH_BYTES
                && let Some(request) = self.requests.pop()
            {
                frame::put(&mut out, PeerFrameKind::Request, |out| request.encode(out));
            }
            if out.is_empty() {
                shared.put_ping(&mut out);
            }
            outgoing.writer.write(&out, shared.options.stall_max).await?;
            self.traffic.borrow_mut().sent_bytes += out.len() as u64;
            if self.is_removed() {
                return Ok(());
            }
            if !self.requests.has_unsent() {
                let next_ping_at = shared.host.next_tick(shared.options.keepalive_interval());
                or(self.requests.wake_writer.wait(), shared.host.sleep_until(next_ping_at)).await;
            }
        }
    }
}
