//! A connection that carries frames, as a half to read and a half to write.
//!
//! Timeouts measure the time without progress. A large frame may take any time on a narrow link, as
//! long as its bytes flow.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::{or, poll_once};
use futures_lite::io::{AsyncRead, AsyncWrite};
use thiserror::Error;
use urd_base::link::LinkCause;
use urd_base::race::after;
use urd_client::tls::TlsFailure;

use super::error_log;
use super::frame::{self, Hello, MalformedFrame, PeerDeframer, PeerFrameKind};
use super::host::{ByteStream, PeerHost, ReusedTimer};

/// How often a receiver confirms that bytes arrive, while the sender's pings are stuck behind them.
const RECEIPT_INTERVAL: Duration = Duration::from_millis(500);
const RECEIVE_BUFFER_BYTES: usize = 64 * 1024;

thread_local! {
    /// The buffer for reads from sockets. Connections share it, so that an idle one costs little
    /// memory.
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BUFFER_BYTES]);
}

/// Why a connection ended.
#[derive(Debug, Error)]
pub(super) enum BrokenConnection {
    #[error("{}", error_log::explain_outgoing(.0).unwrap_or_else(|| .0.to_string()))]
    Io(#[from] io::Error),
    #[error("the peer has closed the connection")]
    Closed,
    #[error("the peer has sent nothing for {0:?}")]
    Silent(Duration),
    #[error("the peer has read nothing for {0:?}")]
    Stalled(Duration),
    #[error("malformed: {0}")]
    Malformed(#[from] MalformedFrame),
    #[error("{0}")]
    Version(String),
    #[error("the members have different histories or disks")]
    IdentityMismatch,
    #[error("another process runs as this member now")]
    Replaced,
    #[error("the control connection to the peer has ended")]
    ControlEnded,
}

impl BrokenConnection {
    pub(super) fn cause(&self) -> LinkCause {
        match self {
            Self::Io(error) if TlsFailure::of(error).is_some_and(TlsFailure::is_refusal) => {
                LinkCause::Tls
            }
            _ => LinkCause::Other,
        }
    }

    pub(super) fn unexpected_frame() -> Self {
        MalformedFrame::Body("an unexpected frame").into()
    }
}

struct SharedStream {
    host: Rc<dyn PeerHost>,
    stream: RefCell<Box<dyn ByteStream>>,
    received_bytes: Cell<u64>,
}

pub(super) struct PeerFrameReader {
    shared: Rc<SharedStream>,
    deframer: PeerDeframer,
    /// The limit for the next frame.
    pub(super) body_bytes_max: usize,
    /// When the last ping arrived, or the last receipt was due.
    confirmed_at: Instant,
    silence_timer: ReusedTimer,
}

pub(super) struct PeerFrameWriter {
    shared: Rc<SharedStream>,
}

pub(super) type FrameStream = (PeerFrameReader, PeerFrameWriter);

pub(super) fn split_stream(
    host: &Rc<dyn PeerHost>,
    stream: Box<dyn ByteStream>,
    body_bytes_max: usize,
) -> FrameStream {
    let shared = Rc::new(SharedStream {
        host: Rc::clone(host),
        stream: RefCell::new(stream),
        received_bytes: Cell::new(0),
    });
    let reader = PeerFrameReader {
        shared: Rc::clone(&shared),
        deframer: PeerDeframer::default(),
        body_bytes_max,
        confirmed_at: host.now(),
        silence_timer: ReusedTimer::default(),
    };
    (reader, PeerFrameWriter { shared })
}

impl PeerFrameReader {
    /// Reads the first frame of a connection to this member. `None` if it is not a HELLO.
    pub(super) async fn read_hello(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<Hello>, BrokenConnection> {
        let (kind, body) = self.read_frame_within(timeout).await?;
        if kind != PeerFrameKind::Hello {
            return Ok(None);
        }
        Ok(Some(Hello::decode(self.deframer.highest_version_bytes(), &body)?))
    }

    /// Waits for the next frame. Fails if no byte arrives for `silence_max`.
    pub(super) async fn read_frame(
        &mut self,
        silence_max: Duration,
    ) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        loop {
            if let Some(frame) = self.deframer.next_frame(self.body_bytes_max)? {
                return Ok(frame);
            }
            self.receive(silence_max).await?;
        }
    }

    /// Like `read_frame`, but returns `None` when the caller should send a *receipt*, which is an
    /// empty PONG. The sender cannot see through socket buffers and proxies, and would otherwise
    /// take a slow connection for a dead one.
    pub(super) async fn read_frame_or_owe_receipt(
        &mut self,
        silence_max: Duration,
    ) -> Result<Option<(PeerFrameKind, Bytes)>, BrokenConnection> {
        loop {
            if let Some((kind, body)) = self.deframer.next_frame(self.body_bytes_max)? {
                if kind == PeerFrameKind::Ping {
                    self.confirmed_at = self.shared.host.now();
                }
                return Ok(Some((kind, body)));
            }
            self.receive(silence_max).await?;
            let now = self.shared.host.now();
            if now >= self.confirmed_at + RECEIPT_INTERVAL {
                self.confirmed_at = now;
                return Ok(None);
            }
        }
    }

    /// The next frame of a handshake. It must be complete within `timeout`, so that no client can
    /// drag it out.
    pub(super) async fn read_frame_within(
        &mut self,
        timeout: Duration,
    ) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        let host = Rc::clone(&self.shared.host);
        let frame = host.within(timeout, self.read_frame(timeout)).await;
        frame.ok_or(BrokenConnection::Silent(timeout))?
    }

    /// Passes the received bytes to `parse` until it returns a value and the number of bytes that
    /// it has used. This reads what precedes the frames.
    pub(super) async fn read_preamble<T>(
        &mut self,
        timeout: Duration,
        parse: impl Fn(&[u8]) -> Result<Option<(T, usize)>, MalformedFrame>,
    ) -> Result<T, BrokenConnection> {
        let host = Rc::clone(&self.shared.host);
        let reading = async {
            loop {
                if let Some((preamble, length)) = parse(self.deframer.unread())? {
                    self.deframer.skip(length);
                    return Ok(preamble);
                }
                self.shared.receive_up_to(&mut self.deframer, RECEIVE_BUFFER_BYTES).await?;
            }
        };
        host.within(timeout, reading).await.ok_or(BrokenConnection::Silent(timeout))?
    }

    /// Waits for more bytes of the next frame.
    async fn receive(&mut self, silence_max: Duration) -> Result<(), BrokenConnection> {
        let Self { shared, deframer, silence_timer, .. } = self;
        let wanted_bytes = deframer.missing_bytes().unwrap_or(RECEIVE_BUFFER_BYTES);
        let silence =
            silence_timer.wait(&*shared.host, shared.host.now() + silence_max, silence_max / 2);
        let silence = after(silence, Err(BrokenConnection::Silent(silence_max)));
        or(shared.receive_up_to(deframer, wanted_bytes), silence).await
    }
}

impl SharedStream {
    async fn receive_up_to(
        &self,
        deframer: &mut PeerDeframer,
        wanted_bytes: usize,
    ) -> Result<(), BrokenConnection> {
        let receive = poll_fn(|context| {
            RECEIVE_BUFFER.with_borrow_mut(|buffer| {
                let buffer = &mut buffer[..wanted_bytes.min(RECEIVE_BUFFER_BYTES)];
                let mut stream = self.stream.borrow_mut();
                let received = ready!(Pin::new(&mut *stream).poll_read(context, buffer))?;
                deframer.extend(&buffer[..received]);
                self.received_bytes.update(|bytes| bytes + received as u64);
                Poll::Ready(Ok::<_, io::Error>(received))
            })
        });
        if receive.await? == 0 { Err(BrokenConnection::Closed) } else { Ok(()) }
    }
}

impl PeerFrameWriter {
    /// Writes one frame. Returns the length of the whole frame.
    pub(super) async fn write_frame(
        &self,
        kind: PeerFrameKind,
        body: &[u8],
        stall_max: Duration,
    ) -> Result<usize, BrokenConnection> {
        let mut out = Vec::new();
        frame::put(&mut out, kind, |out| out.extend_from_slice(body));
        self.write(&out, stall_max).await.map(|()| out.len())
    }

    /// Writes all of `bytes`. Fails if the peer reads nothing for `stall_max`.
    pub(super) async fn write(
        &self,
        bytes: &[u8],
        stall_max: Duration,
    ) -> Result<(), BrokenConnection> {
        let mut unwritten = bytes;
        while !unwritten.is_empty() {
            let write_once = async {
                let written = poll_fn(|context| {
                    Pin::new(&mut *self.shared.stream.borrow_mut()).poll_write(context, unwritten)
                });
                let written = written.await?;
                if written == unwritten.len() {
                    // Flush, since TLS may still buffer encrypted bytes. On a plain connection the
                    // flush does nothing.
                    poll_fn(|context| {
                        Pin::new(&mut *self.shared.stream.borrow_mut()).poll_flush(context)
                    })
                    .await?;
                }
                Ok(written)
            };
            let written = self.unless_stalled(stall_max, write_once).await?;
            if written == 0 {
                return Err(BrokenConnection::Closed);
            }
            unwritten = &unwritten[written..];
        }
        Ok(())
    }

    /// Waits for one write. A full socket takes bytes only in large steps, so the peer's receipts
    /// count as progress, too.
    async fn unless_stalled(
        &self,
        stall_max: Duration,
        write: impl Future<Output = io::Result<usize>>,
    ) -> Result<usize, BrokenConnection> {
        let mut write = pin!(write);
        loop {
            let received_before = self.shared.received_bytes.get();
            if let Some(written) = self.shared.host.within(stall_max, write.as_mut()).await {
                return Ok(written?);
            }
            if self.shared.received_bytes.get() == received_before {
                return Err(BrokenConnection::Stalled(stall_max));
            }
        }
    }

    /// Shuts down the write direction, if that is possible without waiting. The socket closes when
    /// reader and writer are dropped.
    pub(super) async fn close(&self) {
        let closed =
            poll_fn(|context| Pin::new(&mut *self.shared.stream.borrow_mut()).poll_close(context));
        // The result of the shutdown is ignored: the connection ends in any case.
        poll_once(closed).await;
    }
}
