//! The receiving end of a snapshot transfer. If the connection breaks, it waits for the sender's
//! next one and continues there.
//!
//! A new transfer aborts the one under way: the former leader may hang, and the majority may need
//! this member.

pub(super) mod accept;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_base::traffic::PeerTraffic;

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use super::error::SnapshotError;
use super::frame::{self, PeerFrameKind};
use super::host::PeerHost;
use super::snapshot_metrics::CountedTransfer;

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// After this long the disk probably hangs, and the sender should release its view and its log.
const KEEP_ALIVE_MAX: Duration = Duration::from_secs(3600);

/// One connection on which a snapshot's chunks arrive. The transfer can resume on another if this
/// one breaks.
struct SnapshotConnection {
    reader: PeerFrameReader,
    writer: PeerFrameWriter,
    /// Position in the whole snapshot, counted in chunks from 0, of the next chunk that arrives on
    /// this connection.
    next_chunk_index: u64,
    /// The body of the acknowledgement that the last chunk on this connection still needs.
    owed_ack: Option<Vec<u8>>,
}

/// Sender and header of the newest incoming snapshot, and a channel that passes a reconnect to its
/// reader to resume the transfer.
#[derive(Default)]
pub(super) struct ResumableSnapshot {
    newest: RefCell<Option<(MemberId, Bytes, mpsc::Sender<SnapshotConnection>)>>,
}

impl SnapshotConnection {
    /// Acknowledges this connection's last chunk, unless that is done, and reads the next frame.
    async fn read_frame(&mut self) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        if let Some(reply) = self.owed_ack.take() {
            self.writer
                .write_frame(PeerFrameKind::ChunkAck, &reply, limits::PEER_STALL_MAX)
                .await?;
        }
        loop {
            let frame = self.reader.read_frame_or_owe_receipt(limits::PEER_SNAPSHOT_STALL_MAX);
            if let Some(frame) = frame.await? {
                return Ok(frame);
            }
            self.writer.write_frame(PeerFrameKind::Pong, &[], limits::PEER_STALL_MAX).await?;
        }
    }

    async fn close_with_outcome(
        &self,
        outcome: &Result<(), String>,
    ) -> Result<(), BrokenConnection> {
        let body = frame::encode_outcome(outcome);
        let written = self
            .writer
            .write_frame(PeerFrameKind::Outcome, &body, limits::PEER_STALL_MAX)
            .await
            .map(drop);
        self.writer.close().await;
        written
    }
}

/// Receives a snapshot from a peer in chunks. If it is dropped without [`finish`](Self::finish),
/// the transfer fails.
pub struct SnapshotReader {
    host: Rc<dyn PeerHost>,
    connection: SnapshotConnection,
    /// New connections on which the sender resumes the transfer. The channel is closed when another
    /// transfer begins.
    new_connections: mpsc::Receiver<SnapshotConnection>,
    traffic: Rc<RefCell<PeerTraffic>>,
    transfer: CountedTransfer,
    /// The number of chunks that [`next`](Self::next) has returned.
    chunks_received: u64,
    is_complete: bool,
}

impl SnapshotReader {
    /// Adds `reply` to the acknowledgement of the last chunk. It is lost if the connection breaks.
    pub fn set_reply(&mut self, reply: Vec<u8>) {
        if let Some(body) = &mut self.connection.owed_ack {
            *body = reply;
        }
    }

    /// The next chunk as it was sent, or `None` after the last one. Call it once the chunk before
    /// is processed.
    ///
    /// # Errors
    /// The connection ended and the sender did not reconnect, or the sender gave up or broke the
    /// protocol.
    pub async fn next(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        while !self.is_complete {
            let (kind, body) = self.read_frame().await?;
            self.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
            match kind {
                PeerFrameKind::Chunk
                    if self.connection.next_chunk_index <= self.chunks_received =>
                {
                    self.connection.next_chunk_index += 1;
                    self.connection.owed_ack = Some(Vec::new());
                    // Skip duplicates: after a reconnect, the sender repeats a chunk whose
                    // acknowledgement was lost.
                    if self.connection.next_chunk_index > self.chunks_received {
                        self.chunks_received += 1;
                        debug_assert_eq!(
                            self.connection.next_chunk_index, self.chunks_received,
                            "invariant: no chunk is skipped"
                        );
                        return Ok(Some(body));
                    }
                }
                PeerFrameKind::End if self.connection.next_chunk_index == self.chunks_received => {
                    self.is_complete = true
                }
                // The sender has failed to read its snapshot. The error text follows a status byte.
                PeerFrameKind::Outcome => {
                    let text = String::from_utf8_lossy(body.get(1..).unwrap_or_default());
                    return Err(SnapshotError::Source(text.into_owned()));
                }
                _ => return Err(BrokenConnection::unexpected_frame().into()),
            }
        }
        // All chunks are there, so a later attempt to resume the transfer is refused.
        self.new_connections.close();
        Ok(None)
    }

    /// Reads the next frame. Switches to a new connection as soon as the sender makes one, even if
    /// the old one seems alive.
    async fn read_frame(&mut self) -> Result<(PeerFrameKind, Bytes), SnapshotError> {
        loop {
            let new_connection = tokio::select! {
                biased;
                new_connection = self.new_connections.recv() => new_connection,
                frame = self.connection.read_frame() => match frame {
                    Ok(frame) => return Ok(frame),
                    Err(broken) => self.wait_for_sender(broken).await?,
                },
            };
            self.connection = new_connection
                .ok_or_else(|| SnapshotError::Broken("another one has begun".to_owned()))?;
        }
    }

    /// Waits for the connection on which the sender resumes after `broken`. `None` if another
    /// transfer has begun.
    async fn wait_for_sender(
        &mut self,
        broken: BrokenConnection,
    ) -> Result<Option<SnapshotConnection>, SnapshotError> {
        tracing::info!(
            chunks = self.chunks_received,
            "a snapshot transfer was interrupted, waiting for the sender: {broken}"
        );
        let resumed =
            self.host.within(limits::PEER_SNAPSHOT_RESUME_MAX, self.new_connections.recv());
        resumed.await.ok_or_else(|| resume_timeout_error(&broken))
    }

    /// Runs `work` after the last chunk, and keeps the sender from timing out meanwhile.
    pub async fn keep_alive_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let deadline = self.host.now() + KEEP_ALIVE_MAX;
        while self.host.now() < deadline {
            if let Some(result) = self.host.within(KEEP_ALIVE_INTERVAL, &mut work).await {
                return result;
            }
            let writer = &self.connection.writer;
            if writer.write_frame(PeerFrameKind::Pong, &[], limits::PEER_STALL_MAX).await.is_err() {
                break;
            }
        }
        work.await
    }

    /// Tells the sender whether the snapshot was installed, or why not.
    ///
    /// # Errors
    /// The connection ended.
    pub async fn finish(self, outcome: Result<(), String>) -> Result<(), SnapshotError> {
        let written = self.connection.close_with_outcome(&outcome).await;
        if outcome.is_ok() {
            self.transfer.succeeded(self.host.now());
        }
        Ok(written?)
    }
}

pub(super) fn resume_timeout_error(broken: &BrokenConnection) -> SnapshotError {
    let time = limits::PEER_SNAPSHOT_RESUME_MAX;
    SnapshotError::Broken(format!("{broken}, and there was no other connection for {time:?}"))
}

impl From<BrokenConnection> for SnapshotError {
    fn from(broken: BrokenConnection) -> Self {
        Self::Broken(broken.to_string())
    }
}
