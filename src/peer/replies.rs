//! The frames that go back on a connection from a peer: pongs, responses to requests and to raft's
//! messages, and requests for a callback.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use urd_base::limits;
use urd_base::signal::Signal;

use super::connection::{BrokenConnection, PeerFrameReader, PeerFrameWriter};
use super::frame::{self, MalformedFrame, PeerFrameKind};

#[derive(Default)]
pub(super) struct ReplyQueue {
    /// False for a process that is not a member, which expects nothing but responses.
    sends_receipts: bool,
    unwritten_bytes: RefCell<Vec<u8>>,
    wake_writer: Signal,
    /// Notified when the writer takes the buffered frames, so that reading can continue.
    buffer_drained: Signal,
    /// Has a receiver for as long as the connection is served. It carries no values.
    pub(super) connection_alive: watch::Sender<()>,
}

impl ReplyQueue {
    pub(super) fn new(sends_receipts: bool) -> Rc<Self> {
        Rc::new(Self { sends_receipts, ..Self::default() })
    }

    pub(super) fn put(&self, kind: PeerFrameKind, fill: impl FnOnce(&mut Vec<u8>)) {
        frame::put(&mut self.unwritten_bytes.borrow_mut(), kind, fill);
        self.wake_writer.set();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unwritten_bytes.borrow().is_empty()
    }

    /// Reads the next frame, and queues the pong or the receipts that it needs.
    pub(super) async fn read_frame(
        &self,
        reader: &mut PeerFrameReader,
        silence_max: Duration,
    ) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        // Frames are read only as long as the other side reads the replies.
        while self.unwritten_bytes.borrow().len() > limits::PEER_REQUEST_BYTES_MAX {
            self.buffer_drained.wait().await;
        }
        let (kind, body) = loop {
            match reader.read_frame_or_owe_receipt(silence_max).await? {
                Some(frame) => break frame,
                None if self.sends_receipts => self.put(PeerFrameKind::Pong, |_| {}),
                None => {}
            }
        };
        if kind == PeerFrameKind::Ping {
            if body.len() != frame::PING_BYTES {
                return Err(MalformedFrame::Body("a ping with a wrong length").into());
            }
            self.put(PeerFrameKind::Pong, |out| out.extend_from_slice(&body));
        }
        Ok((kind, body))
    }

    /// Writes the queued frames until a write fails.
    pub(super) async fn write_to(
        &self,
        writer: &PeerFrameWriter,
        stall_max: Duration,
    ) -> Result<(), BrokenConnection> {
        loop {
            let bytes = self.unwritten_bytes.take();
            self.buffer_drained.set();
            if bytes.is_empty() {
                self.wake_writer.wait().await;
                continue;
            }
            writer.write(&bytes, stall_max).await?;
        }
    }
}
