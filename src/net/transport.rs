//! A socket, encrypted or not ([`ClientStream`]), that bounds what one poll receives and sends many frames together.
//!
//! All connections of a thread receive into one buffer, and parse the bytes there. One poll of a connection receives at most
//! [`POLL_RECEIVE_BYTES`], so that a client that never stops sending does not delay other connections.
//!
//! `hyper` uses the socket through [`Http1Io`]. Its writes go to a buffer, which is sent when it is full or flushed. While a
//! full buffer cannot be sent, `hyper` has to wait.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use futures_lite::io::{AsyncRead, AsyncWrite};
use urd_runtime::TcpStream;

use super::connections::Connections;
use super::control::Control;
use super::options::{POLL_RECEIVE_BYTES, SEND_BUFFER_BYTES_SHORT};
use super::statistics::add;

/// A client's connection, encrypted or not.
pub type ClientStream = urd_client::tls::MaybeTlsStream<TcpStream>;

const RECEIVE_BYTES: usize = 32 * 1024;

thread_local! {
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BYTES]);
}

pub(super) struct Transport {
    connections: Rc<Connections>,
    control: Rc<Control>,
    is_encrypted: bool,
    /// Bytes received but not consumed yet: those peeked to detect the protocol, and those that did not fit into `hyper`'s
    /// buffer.
    unread: RefCell<BytesMut>,
    inner: RefCell<Inner>,
}

struct Inner {
    stream: ClientStream,
    /// Bytes that the connection's task may still read from the socket before it yields to other connections.
    receive_left: usize,
    /// The socket had no more bytes in the current poll of the connection's task. The executor wakes the task when some arrive.
    is_empty: bool,

    unsent: Vec<u8>,
    unsent_sent: usize,
    /// An HTTP/1.1 write by `hyper` is blocked until the send buffer `unsent` has space.
    writer_waits: bool,
}

impl Transport {
    pub(super) fn new(
        stream: ClientStream,
        connections: Rc<Connections>,
        control: Rc<Control>,
    ) -> Rc<Self> {
        Rc::new(Self {
            connections,
            control,
            is_encrypted: stream.is_encrypted(),
            unread: RefCell::default(),
            inner: RefCell::new(Inner {
                stream,
                receive_left: POLL_RECEIVE_BYTES,
                is_empty: false,
                unsent: Vec::new(),
                unsent_sent: 0,
                writer_waits: false,
            }),
        })
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Resets how many bytes the connection's task may read before it yields. Call it at the start of each poll of that task.
    pub(super) fn begin_poll(&self) {
        let mut inner = self.inner.borrow_mut();
        inner.receive_left = POLL_RECEIVE_BYTES;
        inner.is_empty = false;
    }

    /// Whether the connection's task must wake itself, since no socket event will: it stopped reading at its byte limit per poll,
    /// or the send buffer has space again for a blocked HTTP/1.1 write.
    pub(super) fn needs_poll(&self) -> bool {
        let inner = self.inner.borrow();
        inner.receive_left == 0
            || (inner.writer_waits && inner.unsent.len() < SEND_BUFFER_BYTES_SHORT)
    }

    /// Polls `step` until it is ready, or the connection must close. Each poll may read up to the limit of bytes.
    pub(super) async fn drive(&self, mut step: impl FnMut(&mut Context<'_>) -> Poll<()>) {
        poll_fn(|context| {
            self.control.register(context);
            self.begin_poll();
            if self.control.close.get() || step(context).is_ready() {
                return Poll::Ready(());
            }
            if self.needs_poll() {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }

    /// Waits for more bytes, and passes all received so far to `look`. They stay unread.
    pub(super) fn poll_peek<R>(
        &self,
        context: &mut Context<'_>,
        look: impl FnOnce(&[u8]) -> R,
    ) -> Poll<io::Result<R>> {
        let stream = &mut self.inner.borrow_mut().stream;
        let unread = &mut *self.unread.borrow_mut();
        let received = ready!(self.poll_receive(context, stream, RECEIVE_BYTES, |bytes| {
            unread.extend_from_slice(bytes);
        }))?;
        if received == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(look(unread)))
    }

    /// Takes the bytes that [`Transport::poll_peek`] left unread.
    pub(super) fn take_unread(&self) -> Vec<u8> {
        self.unread.take().into()
    }

    /// Reads from the socket once, within the byte limit per poll of the task. Passes the bytes to `look`; returns their number.
    pub(super) fn poll_look(
        &self,
        context: &mut Context<'_>,
        look: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        let inner = &mut *self.inner.borrow_mut();
        if inner.is_empty || inner.receive_left == 0 {
            return Poll::Pending;
        }
        let bytes_max = inner.receive_left;
        let received = self.poll_receive(context, &mut inner.stream, bytes_max, look);
        match &received {
            Poll::Pending => inner.is_empty = true,
            Poll::Ready(Ok(received)) => inner.receive_left -= received,
            Poll::Ready(Err(_)) => {}
        }
        received
    }

    /// Reads at most `bytes_max` bytes from the socket, and passes them to `take`. Returns their number, which is 0 at EOF.
    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        stream: &mut ClientStream,
        bytes_max: usize,
        take: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        RECEIVE_BUFFER.with_borrow_mut(|buffer| {
            let bytes_max = bytes_max.min(buffer.len());
            let space = buffer.get_mut(..bytes_max).unwrap_or_default();
            let received = ready!(Pin::new(stream).poll_read(context, space))?;
            self.control.on_received(self.connections.tick());
            add(&self.connections.statistics().received_bytes, received as u64);
            take(buffer.get(..received).unwrap_or_default());
            Poll::Ready(Ok(received))
        })
    }

    /// Reads at most `space` bytes, from those left unread earlier or else from the socket, and passes them to `take`.
    fn poll_read(
        &self,
        context: &mut Context<'_>,
        space: usize,
        take: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<()>> {
        let unread = &mut *self.unread.borrow_mut();
        if unread.is_empty() {
            let received = self.poll_look(context, |bytes| {
                let (taken, rest) = bytes.split_at(bytes.len().min(space));
                take(taken);
                unread.extend_from_slice(rest);
            });
            return received.map_ok(drop);
        }
        let taken = unread.len().min(space);
        take(unread.get(..taken).unwrap_or_default());
        unread.advance(taken);
        if unread.is_empty() {
            // Free the drained buffer: a connection rarely has unread bytes.
            *unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Appends as much of `bytes` as fits to the send buffer, and returns that length. A full buffer is sent first.
    fn poll_write(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.inner.borrow().unsent.len() >= SEND_BUFFER_BYTES_SHORT {
            let sent = self.poll_send(context);
            if sent.is_pending() {
                self.inner.borrow_mut().writer_waits = true;
            }
            ready!(sent)?;
        }
        let inner = &mut *self.inner.borrow_mut();
        inner.writer_waits = false;
        if inner.unsent.capacity() == 0 {
            inner.unsent = self.connections.send_buffer_take();
        }
        let taken = bytes.len().min(SEND_BUFFER_BYTES_SHORT - inner.unsent.len());
        inner.unsent.extend_from_slice(bytes.get(..taken).unwrap_or_default());
        Poll::Ready(Ok(taken))
    }

    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let inner = &mut *self.inner.borrow_mut();
        let Inner { stream, unsent, unsent_sent, .. } = inner;
        self.poll_send_from(context, stream, unsent, unsent_sent)
    }

    /// Writes `bytes` from offset `sent` on to the socket. Once all are written, gives the buffer back to the shard for reuse.
    pub(super) fn poll_send_all(
        &self,
        context: &mut Context<'_>,
        bytes: &mut Vec<u8>,
        sent: &mut usize,
    ) -> Poll<io::Result<()>> {
        self.poll_send_from(context, &mut self.inner.borrow_mut().stream, bytes, sent)
    }

    fn poll_send_from(
        &self,
        context: &mut Context<'_>,
        stream: &mut ClientStream,
        bytes: &mut Vec<u8>,
        sent: &mut usize,
    ) -> Poll<io::Result<()>> {
        while *sent < bytes.len() {
            let rest = bytes.get(*sent..).unwrap_or_default();
            match Pin::new(&mut *stream).poll_write(context, rest) {
                Poll::Pending => {
                    self.control.on_blocked(self.connections.tick());
                    return Poll::Pending;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => {
                    self.control.on_sent();
                    self.control.on_progress(self.connections.tick());
                    *sent += written;
                }
            }
        }
        if stream.is_encrypted() {
            // Flush the TLS records that the socket has not taken yet.
            if Pin::new(&mut *stream).poll_flush(context)?.is_pending() {
                self.control.on_blocked(self.connections.tick());
                return Poll::Pending;
            }
            self.control.on_sent();
        }
        if bytes.capacity() > 0 {
            *sent = 0;
            self.connections.send_buffer_return(std::mem::take(bytes));
        }
        Poll::Ready(Ok(()))
    }

    /// Stores `bytes`, which [`Transport::poll_shutdown`] sends from offset `sent` on before it shuts the socket down.
    pub(super) fn leave_unsent(&self, bytes: Vec<u8>, sent: usize) {
        let mut inner = self.inner.borrow_mut();
        inner.unsent = bytes;
        inner.unsent_sent = sent;
    }

    /// Sends all buffered bytes, and shuts down the socket's sending side.
    pub(super) fn poll_shutdown(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.inner.borrow_mut().writer_waits = false;
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.inner.borrow_mut().stream).poll_close(context)
    }

    /// Discards received bytes until the client closes its side.
    pub(super) fn poll_discard(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while ready!(self.poll_look(context, |_| ()))? > 0 {}
        Poll::Ready(Ok(()))
    }
}

/// Implements the I/O traits of `hyper` for a [`Transport`].
pub(super) struct Http1Io(pub(super) Rc<Transport>);

impl hyper::rt::Read for Http1Io {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.poll_read(context, buffer.remaining(), |bytes| buffer.put_slice(bytes))
    }
}

impl hyper::rt::Write for Http1Io {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_send(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_shutdown(context)
    }
}
