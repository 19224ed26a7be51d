//! The sending end of a snapshot transfer. Each transfer has a separate connection, so that neither entries nor heartbeats
//! wait for it. The receiver acknowledges each chunk once it has processed it, and only then is the next one sent.
//!
//! If the connection breaks, the sender makes another one and repeats the frame that had no response.

use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_base::limits;
use urd_runtime as runtime;

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use super::error::SnapshotError;
use super::frame::{self, ConnectionPurpose, PeerFrameKind};
use super::outgoing::ConnectionEnd;
use super::remote::Remote;
use super::shared::TransportState;
use super::snapshot_reader::not_resumed;
use super::transfer::CountedTransfer;

/// How long the sender of a snapshot waits until the receiver has installed it.
const PEER_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The connection and the progress of a snapshot that is being sent to a peer.
struct Sender<'a> {
    shared: &'a TransportState,
    peer: &'a Remote,
    header: Bytes,
    reader: PeerFrameReader,
    writer: PeerFrameWriter,
    /// The number of chunks that the receiver has acknowledged.
    acknowledged: u64,
}

impl Sender<'_> {
    async fn write(
        &self,
        kind: PeerFrameKind,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), BrokenConnection> {
        let bytes = self.writer.frame(kind, limits::PEER_SNAPSHOT_STALL_MAX, body).await?;
        self.peer.traffic.borrow_mut().sent_bytes += bytes as u64;
        Ok(())
    }

    /// Sends a frame, and waits up to `time` for a response of kind `expected`. Reconnects and resends if the connection breaks.
    async fn exchange(
        &mut self,
        kind: PeerFrameKind,
        body: &[u8],
        expected: PeerFrameKind,
        time: Duration,
    ) -> Result<(), SnapshotError> {
        let mut give_up = None;
        let mut pause = limits::PEER_RETRY_MIN;
        loop {
            let written = self.write(kind, |out| out.extend_from_slice(body)).await;
            // Read briefly even after a failed write: a receiver that rejects the snapshot sends its reason before it closes.
            let time = if written.is_ok() { time } else { limits::PEER_RETRY_MIN };
            let broken = match self.reader.frame_within(time).await {
                Ok((PeerFrameKind::Outcome, body))
                    if body.first().is_some_and(|code| *code != 0) =>
                {
                    return Err(SnapshotError::Rejected(
                        String::from_utf8_lossy(&body[1..]).into(),
                    ));
                }
                Ok((kind, _)) if kind == expected => return Ok(()),
                Ok(_) => return Err(BrokenConnection::unexpected_frame().into()),
                Err(broken) => written.err().unwrap_or(broken),
            };
            if !self.peer.can_resume() {
                return Err(broken.into());
            }
            let to = self.peer.id;
            let chunks = self.acknowledged;
            tracing::info!(%to, chunks, "a snapshot broke off, connecting again to continue it: {broken}");
            let give_up = *give_up.get_or_insert(Instant::now() + limits::PEER_SNAPSHOT_RESUME_MAX);
            loop {
                if Instant::now() >= give_up {
                    return Err(not_resumed(&broken));
                }
                if self.peer.is_leaving.get() || self.shared.is_stopping.get() {
                    return Err(broken.into());
                }
                runtime::sleep(pause).await;
                pause = (2 * pause).min(limits::PEER_RETRY_MAX);
                match self.resume().await {
                    Ok(()) => break,
                    Err(ConnectionEnd::Broken(_)) => {}
                    Err(refused) => return Err(refused.into()),
                }
            }
        }
    }

    /// Connects again, and asks the receiver to continue this transfer after the chunks that it has acknowledged.
    async fn resume(&mut self) -> Result<(), ConnectionEnd> {
        let (reader, writer) = connect(self.shared, self.peer).await?;
        self.reader = reader;
        self.writer = writer;
        let body = |out: &mut Vec<u8>| {
            out.extend_from_slice(&self.acknowledged.to_le_bytes());
            out.extend_from_slice(&self.header);
        };
        self.write(PeerFrameKind::Resume, body).await.map_err(ConnectionEnd::from)
    }
}

/// Sends a snapshot, and waits until the receiver has installed it. `next` returns its chunks, each after the receiver
/// has processed the one before.
///
/// # Errors
/// Fails with a [`SnapshotError`] if the transfer does not complete.
pub(super) async fn send(
    shared: &TransportState,
    peer: &Remote,
    header: Bytes,
    mut next: impl AsyncFnMut() -> Result<Option<Bytes>, String>,
) -> Result<(), SnapshotError> {
    let transfer = CountedTransfer::begin(&peer.traffic, |counted| &mut counted.snapshots_sent);
    let (reader, writer) = connect(shared, peer).await?;
    let mut sender = Sender { shared, peer, header, reader, writer, acknowledged: 0 };
    sender.write(PeerFrameKind::Header, |out| out.extend_from_slice(&sender.header)).await?;
    loop {
        let chunk = match next().await {
            Ok(Some(chunk)) => chunk,
            Ok(None) => break,
            Err(text) => {
                // Notify the receiver that reading the snapshot failed, or it would wait for the transfer to resume.
                let failed = |out: &mut Vec<u8>| frame::put_outcome(out, &Err(text.clone()));
                sender.write(PeerFrameKind::Outcome, failed).await.ok();
                return Err(SnapshotError::Source(text));
            }
        };
        assert!(
            chunk.len() <= limits::PEER_SNAPSHOT_CHUNK_BYTES,
            "invariant: a chunk fits in a frame"
        );
        sender
            .exchange(
                PeerFrameKind::Chunk,
                &chunk,
                PeerFrameKind::ChunkAck,
                limits::PEER_SNAPSHOT_STALL_MAX,
            )
            .await?;
        sender.acknowledged += 1;
    }
    sender.exchange(PeerFrameKind::End, &[], PeerFrameKind::Outcome, PEER_INSTALL_TIMEOUT).await?;
    transfer.succeeded();
    Ok(())
}

/// Connects to the first of the peer's addresses that accepts the connection.
async fn connect(
    shared: &TransportState,
    peer: &Remote,
) -> Result<(PeerFrameReader, PeerFrameWriter), ConnectionEnd> {
    let mut connected = peer.connect(shared, ConnectionPurpose::Snapshot, 0).await;
    let addresses = peer.addresses.borrow().len();
    for attempt in 1..addresses {
        if connected.is_ok() {
            break;
        }
        connected = peer.connect(shared, ConnectionPurpose::Snapshot, attempt).await;
    }
    connected
}

impl From<ConnectionEnd> for SnapshotError {
    fn from(ended: ConnectionEnd) -> Self {
        match ended {
            ConnectionEnd::Refused(refusal) => Self::Refused(refusal),
            ConnectionEnd::Broken(text) => Self::Broken(text),
        }
    }
}
