//! A socket, encrypted or not ([`ClientStream`]), that bounds what one poll receives and sends many frames together.
//!
//! All connections of a thread receive into one buffer, and parse the bytes there. One poll of a connection receives at most
//! [`POLL_RECEIVE_BYTES`], so that a client that never stops sending does not delay other connections.
//!
//! `hyper` uses the socket through [`Http1Io`]. Its writes go to a buffer, which is sent when it is full or flushed. While a
//! full buffer cannot be sent, `hyper` has to wait.

use std::cell::{Cell, RefCell};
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
use super::sniff::{Protocol, sniff};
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
    stream: RefCell<ClientStream>,
    /// Bytes received but not consumed yet: those peeked to detect the protocol, and those that did not fit into `hyper`'s
    /// buffer.
    unread: RefCell<BytesMut>,
    /// Bytes that the connection's task may still read from the socket before it yields to other connections.
    receive_left: Cell<usize>,
    /// The socket had no more bytes in the current poll of the connection's task. The executor wakes the task when some arrive.
    is_empty: Cell<bool>,

    unsent: RefCell<Vec<u8>>,
    /// Bytes at the start of `unsent` that the socket has taken.
    unsent_sent: RefCell<usize>,
    /// An HTTP/1.1 write by `hyper` is blocked until the send buffer `unsent` has space.
    writer_waits: Cell<bool>,
}

impl Transport {
    pub(super) fn new(
        stream: ClientStream,
        connections: Rc<Connections>,
        control: Rc<Control>,
    ) -> Self {
        Self {
            connections,
            control,
            stream: RefCell::new(stream),
            unread: RefCell::default(),
            receive_left: Cell::new(POLL_RECEIVE_BYTES),
            is_empty: Cell::new(false),
            unsent: RefCell::default(),
            unsent_sent: RefCell::new(0),
            writer_waits: Cell::new(false),
        }
    }

    /// Resets how many bytes the connection's task may read before it yields. Call it at the start of each poll of that task.
    pub(super) fn begin_poll(&self) {
        self.receive_left.set(POLL_RECEIVE_BYTES);
        self.is_empty.set(false);
    }

    /// Whether the connection's task must wake itself, since no socket event will: it stopped reading at its byte limit per poll,
    /// or the send buffer has space again for a blocked HTTP/1.1 write.
    pub(super) fn needs_poll(&self) -> bool {
        self.receive_left.get() == 0
            || (self.writer_waits.get() && self.unsent.borrow().len() < SEND_BUFFER_BYTES_SHORT)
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

    /// Receives bytes until they show the protocol. They stay unread. `None` if the socket is closed or broken.
    pub(super) fn poll_protocol(&self, context: &mut Context<'_>) -> Poll<Option<Protocol>> {
        let unread = &mut *self.unread.borrow_mut();
        while let Ok(1..) = ready!(self.poll_look(context, |bytes| unread.extend_from_slice(bytes)))
        {
            if let Some(protocol) = sniff(unread) {
                return Poll::Ready(Some(protocol));
            }
        }
        Poll::Ready(None)
    }

    /// Takes the bytes that [`Transport::poll_protocol`] left unread.
    pub(super) fn take_unread(&self) -> Vec<u8> {
        self.unread.take().into()
    }

    /// Reads from the socket once, within the byte limit per poll of the task. Passes the bytes to `look`. Returns their
    /// number, which is 0 at EOF.
    pub(super) fn poll_look(
        &self,
        context: &mut Context<'_>,
        look: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        let left = self.receive_left.get();
        if self.is_empty.get() || left == 0 {
            return Poll::Pending;
        }
        RECEIVE_BUFFER.with_borrow_mut(|buffer| {
            let space = buffer.get_mut(..left.min(RECEIVE_BYTES)).unwrap_or_default();
            let read = Pin::new(&mut *self.stream.borrow_mut()).poll_read(context, space);
            self.is_empty.set(read.is_pending());
            let received = ready!(read)?;
            self.receive_left.set(left - received);
            self.control.on_received(self.connections.tick());
            add(&self.connections.statistics().received_bytes, received as u64);
            look(buffer.get(..received).unwrap_or_default());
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
    pub(super) fn poll_write(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let is_full = self.unsent.borrow().len() >= SEND_BUFFER_BYTES_SHORT;
        if is_full && self.poll_send(context)?.is_pending() {
            self.writer_waits.set(true);
            return Poll::Pending;
        }
        self.writer_waits.set(false);
        let unsent = &mut *self.unsent.borrow_mut();
        if unsent.capacity() == 0 {
            *unsent = self.connections.send_buffer_take();
        }
        let taken = bytes.len().min(SEND_BUFFER_BYTES_SHORT - unsent.len());
        unsent.extend_from_slice(bytes.get(..taken).unwrap_or_default());
        Poll::Ready(Ok(taken))
    }

    /// Sends the bytes that `poll_write` has buffered, or that an ended HTTP/2 connection has left.
    pub(super) fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send_all(
            context,
            &mut self.unsent.borrow_mut(),
            &mut self.unsent_sent.borrow_mut(),
        )
    }

    /// Writes `bytes` from offset `sent` on to the socket. Once all are written, gives the buffer back to the shard for reuse.
    pub(super) fn poll_send_all(
        &self,
        context: &mut Context<'_>,
        bytes: &mut Vec<u8>,
        sent: &mut usize,
    ) -> Poll<io::Result<()>> {
        let stream = &mut *self.stream.borrow_mut();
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
        self.unsent.replace(bytes);
        self.unsent_sent.replace(sent);
    }

    /// Sends all buffered bytes, and shuts down the socket's sending side.
    pub(super) fn poll_shutdown(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer_waits.set(false);
        ready!(self.poll_send(context))?;
        Pin::new(&mut *self.stream.borrow_mut()).poll_close(context)
    }

    /// Discards received bytes until the client closes its side.
    pub(super) fn poll_discard(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while ready!(self.poll_look(context, |_| ()))? > 0 {}
        Poll::Ready(Ok(()))
    }
}

/// Implements the I/O traits of `hyper` for a [`Transport`].
pub(super) struct Http1Io<'a>(pub(super) &'a Transport);

impl hyper::rt::Read for Http1Io<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.poll_read(context, buffer.remaining(), |bytes| buffer.put_slice(bytes))
    }
}

impl hyper::rt::Write for Http1Io<'_> {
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
