//! The receiving end of a snapshot transfer. If the connection breaks, it waits for the sender's next one and continues there.
//!
//! A new transfer aborts the one under way: the former leader may hang, and the majority may need this member.

pub(super) mod accept;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use tokio::sync::mpsc;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_base::traffic::PeerTraffic;

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter, within};
use super::error::SnapshotError;
use super::frame::{self, PeerFrameKind};
use super::transfer::CountedTransfer;

/// One connection on which a snapshot's chunks arrive. The transfer can resume on another if this one breaks.
struct Link {
    reader: PeerFrameReader,
    writer: PeerFrameWriter,
    /// Position in the whole snapshot, counted in chunks from 0, of the next chunk that arrives on this connection.
    next: u64,
}

/// Sender and header of the newest incoming snapshot, and a channel that passes a reconnect to its reader to resume the transfer.
#[derive(Default)]
pub(super) struct Resumable(RefCell<Option<(MemberId, Bytes, mpsc::Sender<Link>)>>);

impl Link {
    /// Acknowledges the previous snapshot chunk if `owes_ack` is set, and reads the next frame.
    async fn frame(&mut self, owes_ack: bool) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        if owes_ack {
            self.writer.frame(PeerFrameKind::ChunkAck, limits::PEER_STALL_MAX, |_| {}).await?;
        }
        self.reader.frame_within(limits::PEER_SNAPSHOT_STALL_MAX).await
    }

    async fn end(self, outcome: &Result<(), String>) -> Result<(), BrokenConnection> {
        let body = |out: &mut Vec<u8>| frame::put_outcome(out, outcome);
        let written =
            self.writer.frame(PeerFrameKind::Outcome, limits::PEER_STALL_MAX, body).await.map(drop);
        self.writer.close().await;
        written
    }
}

/// Receives a snapshot from a peer in chunks. If it is dropped without [`finish`](Self::finish), the transfer fails.
pub struct SnapshotReader {
    link: Link,
    /// New connections on which the sender resumes the transfer. The channel is closed when another transfer begins.
    links: mpsc::Receiver<Link>,
    can_resume: bool,
    traffic: Rc<RefCell<PeerTraffic>>,
    transfer: CountedTransfer,
    /// The number of chunks that [`next`](Self::next) has returned.
    received: u64,
    /// Whether the last snapshot chunk received on the current connection is not acknowledged yet.
    owes_ack: bool,
    is_complete: bool,
}

impl SnapshotReader {
    /// The next chunk as it was sent, or `None` after the last one. Call it once the chunk before is processed.
    ///
    /// # Errors
    /// The connection ended and the sender did not reconnect, or the sender gave up or broke the protocol.
    pub async fn next(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        while !self.is_complete {
            let (kind, body) = self.frame().await?;
            self.traffic.borrow_mut().received_bytes += (frame::HEAD_BYTES + body.len()) as u64;
            match kind {
                PeerFrameKind::Chunk if self.link.next <= self.received => {
                    self.link.next += 1;
                    self.owes_ack = true;
                    // Skip duplicates: after a reconnect, the sender repeats a chunk whose acknowledgement was lost.
                    if self.link.next > self.received {
                        self.received += 1;
                        debug_assert_eq!(
                            self.link.next, self.received,
                            "invariant: no chunk is skipped"
                        );
                        return Ok(Some(body));
                    }
                }
                PeerFrameKind::End if self.link.next == self.received => self.is_complete = true,
                PeerFrameKind::Outcome => {
                    let text = String::from_utf8_lossy(body.get(1..).unwrap_or_default());
                    return Err(SnapshotError::Source(text.into_owned()));
                }
                _ => return Err(BrokenConnection::unexpected_frame().into()),
            }
        }
        self.links.close();
        Ok(None)
    }

    /// Reads the next frame. Switches to a new connection as soon as the sender makes one, even if the old one seems alive.
    async fn frame(&mut self) -> Result<(PeerFrameKind, Bytes), SnapshotError> {
        let Self { link, links, owes_ack, can_resume, received, .. } = self;
        loop {
            // The outer `Err` is no failure: it carries the sender's new connection, or `None` if another transfer has begun.
            let replaced = async { Err(links.recv().await) };
            let read = async { Ok(link.frame(std::mem::take(owes_ack)).await) };
            let next = match or(replaced, read).await {
                Ok(Ok(frame)) => return Ok(frame),
                Ok(Err(broken)) if !*can_resume => return Err(broken.into()),
                Ok(Err(broken)) => {
                    tracing::info!(
                        chunks = *received,
                        "a snapshot broke off, waiting for its sender: {broken}"
                    );
                    let resumed = async { Ok(links.recv().await) };
                    within(limits::PEER_SNAPSHOT_RESUME_MAX, not_resumed(&broken), resumed).await?
                }
                Err(next) => next,
            };
            *link =
                next.ok_or_else(|| SnapshotError::Broken("another one has begun".to_owned()))?;
        }
    }

    /// Tells the sender whether the snapshot was installed, or why not.
    ///
    /// # Errors
    /// The connection ended.
    pub async fn finish(self, outcome: Result<(), String>) -> Result<(), SnapshotError> {
        let written = self.link.end(&outcome).await;
        if outcome.is_ok() {
            self.transfer.succeeded();
        }
        Ok(written?)
    }
}

pub(super) fn not_resumed(broken: &BrokenConnection) -> SnapshotError {
    let time = limits::PEER_SNAPSHOT_RESUME_MAX;
    SnapshotError::Broken(format!("{broken}, and there was no other connection for {time:?}"))
}

impl From<BrokenConnection> for SnapshotError {
    fn from(broken: BrokenConnection) -> Self {
        Self::Broken(broken.to_string())
    }
}
