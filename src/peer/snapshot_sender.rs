//! The sending end of a snapshot transfer. Each transfer has a separate connection, so that neither
//! entries nor heartbeats wait for it. The receiver acknowledges each chunk once it has processed
//! it, and [`WINDOW_CHUNKS`] may be unacknowledged.
//!
//! If the connection breaks, the sender makes another one and repeats the frames that had no
//! response.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::limits;

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use super::error::SnapshotError;
use super::frame::{self, ConnectionPurpose, PeerFrameKind};
use super::handshake::ConnectionEnd;
use super::remote::RemotePeer;
use super::shared::TransportState;
use super::snapshot_metrics::CountedTransfer;
use super::snapshot_reader::resume_timeout_error;

/// How long the sender of a snapshot waits until the receiver has installed it.
const PEER_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Enough for 270 MB per second over a round trip of 30 ms.
const WINDOW_CHUNKS: usize = 16;

/// The connection and the progress of a snapshot that is being sent to a peer.
struct SnapshotSender<'a> {
    shared: &'a TransportState,
    peer: &'a RemotePeer,
    header: Bytes,
    reader: PeerFrameReader,
    writer: PeerFrameWriter,
    acknowledged_chunks: u64,
    /// The frames that have no response yet, and how many of them are on this connection.
    unanswered: VecDeque<(PeerFrameKind, Bytes)>,
    written: usize,
    /// How often the control connection had ended when this connection was made.
    disconnects: u64,
}

impl<'a> SnapshotSender<'a> {
    async fn write_frame(&self, kind: PeerFrameKind, body: &[u8]) -> Result<(), BrokenConnection> {
        let bytes = self.writer.write_frame(kind, body, limits::PEER_SNAPSHOT_STALL_MAX).await?;
        self.peer.traffic.borrow_mut().sent_bytes += bytes as u64;
        Ok(())
    }

    /// The timeouts allow for a slow disk, and there are no pings here. So only the control
    /// connection shows a lost link soon.
    fn until_link_is_lost<T>(
        &self,
    ) -> impl Future<Output = Result<T, BrokenConnection>> + use<'a, T> {
        let Self { shared, peer, disconnects, .. } = *self;
        async move {
            while peer.traffic.borrow().disconnects == disconnects {
                shared.host.sleep(limits::PEER_RETRY_MAX).await;
            }
            Err(BrokenConnection::ControlEnded)
        }
    }

    /// Writes those of the first `count` unanswered frames that are not on this connection yet.
    async fn write_unanswered(&mut self, count: usize) -> Result<(), BrokenConnection> {
        while self.written < count {
            let (kind, body) = &self.unanswered[self.written];
            or(self.write_frame(*kind, body), self.until_link_is_lost()).await?;
            self.written += 1;
        }
        Ok(())
    }

    /// The next frame other than a receipt. Each receipt starts the timeout again.
    async fn read_response(
        &mut self,
        timeout: Duration,
    ) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        loop {
            let lost = self.until_link_is_lost();
            let (kind, body) = or(self.reader.read_frame(timeout), lost).await?;
            if kind != PeerFrameKind::Pong {
                return Ok((kind, body));
            }
        }
    }

    /// Sends the unanswered frames, and returns the response to the oldest. If the connection
    /// breaks, reconnects with backoff and sends that frame again.
    async fn exchange(&mut self) -> Result<Bytes, SnapshotError> {
        let (expected, timeout) = match self.unanswered[0].0 {
            PeerFrameKind::End => (PeerFrameKind::Outcome, PEER_INSTALL_TIMEOUT),
            _ => (PeerFrameKind::ChunkAck, limits::PEER_SNAPSHOT_STALL_MAX),
        };
        let mut resume_deadline = None;
        let mut backoff = limits::PEER_RETRY_MIN;
        loop {
            // A receiver that refuses to resume reads only one frame.
            let count = if resume_deadline.is_some() { 1 } else { self.unanswered.len() };
            let written = self.write_unanswered(count).await;
            // Read briefly even after a failed write: a receiver that rejects the snapshot sends
            // its reason before it closes.
            let timeout = if written.is_ok() { timeout } else { limits::PEER_RETRY_MIN };
            let broken = match self.read_response(timeout).await {
                // The reason of a rejection follows the status byte.
                Ok((PeerFrameKind::Outcome, body))
                    if body.first().is_some_and(|status| *status != frame::SUCCEEDED) =>
                {
                    return Err(SnapshotError::Rejected(
                        String::from_utf8_lossy(&body[1..]).into(),
                    ));
                }
                Ok((kind, _)) if kind != expected => {
                    return Err(BrokenConnection::unexpected_frame().into());
                }
                read => match written.and(read) {
                    Ok((_, reply)) => {
                        self.unanswered.pop_front();
                        self.written -= 1;
                        self.acknowledged_chunks += 1;
                        return Ok(reply);
                    }
                    Err(broken) => broken,
                },
            };
            tracing::info!(
                to = %self.peer.id,
                chunks = self.acknowledged_chunks,
                "a snapshot transfer was interrupted, reconnecting to resume it: {broken}"
            );
            let deadline = *resume_deadline
                .get_or_insert(self.shared.host.now() + limits::PEER_SNAPSHOT_RESUME_MAX);
            self.resume_before(deadline, &mut backoff, broken).await?;
        }
    }

    /// Tries to resume the transfer after the error `broken`. Each attempt follows a pause of
    /// `backoff`, which it doubles. Gives up at `deadline`, if the peer refuses or was removed, or
    /// if this member stops.
    async fn resume_before(
        &mut self,
        deadline: Instant,
        backoff: &mut Duration,
        broken: BrokenConnection,
    ) -> Result<(), SnapshotError> {
        while self.shared.host.now() < deadline {
            if self.peer.is_removed() || self.shared.is_stopping.get() {
                return Err(broken.into());
            }
            self.shared.host.sleep(*backoff).await;
            *backoff = (2 * *backoff).min(limits::PEER_RETRY_MAX);
            match self.resume().await {
                Ok(()) => return Ok(()),
                Err(ConnectionEnd::Refused(refusal)) => return Err(refusal.into()),
                Err(_) => {}
            }
        }
        Err(resume_timeout_error(&broken))
    }

    /// Connects again, and asks the receiver to continue this transfer after the chunks that it has
    /// acknowledged.
    async fn resume(&mut self) -> Result<(), ConnectionEnd> {
        let (reader, writer) = connect(self.shared, self.peer).await?;
        self.reader = reader;
        self.writer = writer;
        self.written = 0;
        self.disconnects = self.peer.traffic.borrow().disconnects;
        let body = [&self.acknowledged_chunks.to_le_bytes()[..], &self.header].concat();
        self.write_frame(PeerFrameKind::Resume, &body).await.map_err(ConnectionEnd::from)
    }
}

/// Implements `PeerTransport::send_snapshot`.
pub(super) async fn send(
    shared: &TransportState,
    peer: &RemotePeer,
    header: Bytes,
    mut next_chunk: impl AsyncFnMut(Bytes) -> Result<Option<Bytes>, String>,
) -> Result<(), SnapshotError> {
    let transfer = CountedTransfer::begin(
        &peer.traffic,
        |traffic| &mut traffic.snapshots_sent,
        shared.host.now(),
    );
    let (reader, writer) = connect(shared, peer).await?;
    let disconnects = peer.traffic.borrow().disconnects;
    let mut sender = SnapshotSender {
        shared,
        peer,
        header,
        reader,
        writer,
        acknowledged_chunks: 0,
        unanswered: VecDeque::new(),
        written: 0,
        disconnects,
    };
    sender.write_frame(PeerFrameKind::Header, &sender.header).await?;
    let mut reply = Bytes::new();
    loop {
        let chunk = match next_chunk(std::mem::take(&mut reply)).await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => break,
            Err(text) => {
                // Notify the receiver that reading the snapshot failed, or it would wait for the
                // transfer to resume.
                let failed = frame::encode_outcome(&Err(text.clone()));
                sender.write_frame(PeerFrameKind::Outcome, &failed).await.ok();
                return Err(SnapshotError::Source(text));
            }
        };
        assert!(
            chunk.len() <= limits::PEER_SNAPSHOT_CHUNK_BYTES,
            "invariant: a chunk fits in a frame"
        );
        sender.unanswered.push_back((PeerFrameKind::Chunk, chunk));
        // The first chunk goes alone, since the receiver may reject the snapshot or reply.
        if sender.acknowledged_chunks == 0 {
            reply = sender.exchange().await?;
        } else if sender.unanswered.len() >= WINDOW_CHUNKS {
            sender.exchange().await?;
        }
    }
    while !sender.unanswered.is_empty() {
        sender.exchange().await?;
    }
    sender.unanswered.push_back((PeerFrameKind::End, Bytes::new()));
    sender.exchange().await?;
    transfer.succeeded(shared.host.now());
    Ok(())
}

async fn connect(
    shared: &TransportState,
    peer: &RemotePeer,
) -> Result<(PeerFrameReader, PeerFrameWriter), ConnectionEnd> {
    let ((mut reader, writer), _) =
        Box::pin(peer.connect(shared, ConnectionPurpose::Snapshot)).await?;
    reader.body_bytes_max = limits::PEER_SNAPSHOT_CHUNK_BYTES;
    Ok((reader, writer))
}

impl From<ConnectionEnd> for SnapshotError {
    fn from(ended: ConnectionEnd) -> Self {
        match ended {
            ConnectionEnd::Refused(refusal) => Self::Refused(refusal),
            other => Self::Broken(other.to_string()),
        }
    }
}
