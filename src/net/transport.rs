//! A socket, encrypted or not ([`ClientStream`]), that bounds what one poll receives and sends many
//! frames together.
//!
//! All connections of a thread receive into one buffer, and parse the bytes there. One poll of a
//! connection receives at most [`RECEIVE_BYTES_PER_POLL`], so that a client that never stops
//! sending does not delay other connections.
//!
//! `hyper` uses the socket through [`Http1Io`]. Its writes go to a buffer, which is sent when it is
//! full or flushed. While a full buffer cannot be sent, `hyper` has to wait.

use std::cell::{Cell, Ref, RefCell};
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
use super::options::{RECEIVE_BYTES_PER_POLL, SMALL_SEND_BUFFER_BYTES};
use super::sniff::{Protocol, sniff};
use super::statistics::increase;

/// A client's connection, encrypted or not.
pub type ClientStream = urd_client::tls::MaybeTlsStream<TcpStream>;

const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;

thread_local! {
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BUFFER_BYTES]);
}

pub(super) struct ClientTransport {
    connections: Rc<Connections>,
    control: Rc<Control>,
    stream: RefCell<ClientStream>,
    /// Bytes received but not consumed yet: those peeked to detect the protocol, and those that did
    /// not fit into `hyper`'s buffer.
    unread: RefCell<BytesMut>,
    /// Bytes that the connection's task may still read from the socket before it yields to other
    /// connections.
    receive_bytes_left: Cell<usize>,
    /// The socket had no more bytes in the current poll of the connection's task. The executor
    /// wakes the task when some arrive.
    is_socket_empty: Cell<bool>,

    send_buffer: RefCell<Vec<u8>>,
    /// Bytes at the start of `send_buffer` that the socket has taken.
    send_offset: RefCell<usize>,
    /// An HTTP/1.1 write by `hyper` is blocked until `send_buffer` has space.
    is_writer_blocked: Cell<bool>,
}

impl ClientTransport {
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
            receive_bytes_left: Cell::new(RECEIVE_BYTES_PER_POLL),
            is_socket_empty: Cell::new(false),
            send_buffer: RefCell::default(),
            send_offset: RefCell::new(0),
            is_writer_blocked: Cell::new(false),
        }
    }

    /// Call this at the start of each poll of the connection's task.
    pub(super) fn reset_receive_budget(&self) {
        self.receive_bytes_left.set(RECEIVE_BYTES_PER_POLL);
        self.is_socket_empty.set(false);
    }

    /// Whether the connection's task must wake itself, since no socket event will: it stopped
    /// reading at its byte limit per poll, or the send buffer has space again for a blocked
    /// HTTP/1.1 write.
    pub(super) fn must_wake_itself(&self) -> bool {
        self.receive_bytes_left.get() == 0
            || (self.is_writer_blocked.get()
                && self.send_buffer.borrow().len() < SMALL_SEND_BUFFER_BYTES)
    }

    /// Polls `step` until it is ready, with a fresh receive budget each time. `None` if the
    /// connection must close first.
    pub(super) async fn drive<T>(
        &self,
        mut step: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Option<T> {
        poll_fn(|context| {
            self.control.register_waker(context);
            self.reset_receive_budget();
            if self.control.must_close.get() {
                return Poll::Ready(None);
            }
            let progress = step(context);
            if progress.is_pending() && self.must_wake_itself() {
                context.waker().wake_by_ref();
            }
            progress.map(Some)
        })
        .await
    }

    /// Receives bytes until they show the protocol. They stay unread. `None` if the socket is
    /// closed or broken.
    pub(super) fn poll_protocol(&self, context: &mut Context<'_>) -> Poll<Option<Protocol>> {
        let unread = &mut *self.unread.borrow_mut();
        while let Ok(1..) =
            ready!(self.poll_receive(context, |bytes| unread.extend_from_slice(bytes)))
        {
            if let Some(protocol) = sniff(unread) {
                return Poll::Ready(Some(protocol));
            }
        }
        Poll::Ready(None)
    }

    /// Receives the available bytes, until about `bytes_max` are unread. Returns false if the client
    /// has closed its side, or the socket is broken.
    pub(super) fn read_ahead(&self, context: &mut Context<'_>, bytes_max: usize) -> bool {
        let unread = &mut *self.unread.borrow_mut();
        while unread.len() < bytes_max {
            match self.poll_receive(context, |bytes| unread.extend_from_slice(bytes)) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(_) => return false,
                Poll::Pending => break,
            }
        }
        true
    }

    pub(super) fn unread(&self) -> Ref<'_, BytesMut> {
        self.unread.borrow()
    }

    /// Takes the bytes that [`ClientTransport::poll_protocol`] left unread.
    pub(super) fn take_unread(&self) -> Vec<u8> {
        self.unread.take().into()
    }

    /// Reads from the socket once, and passes the bytes to `on_bytes`. Returns their number, which
    /// is 0 at EOF. Also `Pending` at the byte limit per poll of the task: the caller must then
    /// check [`ClientTransport::must_wake_itself`].
    pub(super) fn poll_receive(
        &self,
        context: &mut Context<'_>,
        on_bytes: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        let bytes_left = self.receive_bytes_left.get();
        if self.is_socket_empty.get() || bytes_left == 0 {
            return Poll::Pending;
        }
        RECEIVE_BUFFER.with_borrow_mut(|buffer| {
            let space = buffer.get_mut(..bytes_left.min(RECEIVE_BUFFER_BYTES)).unwrap_or_default();
            let read = Pin::new(&mut *self.stream.borrow_mut()).poll_read(context, space);
            self.is_socket_empty.set(read.is_pending());
            let received = ready!(read)?;
            self.receive_bytes_left.set(bytes_left - received);
            self.control.record_received(self.connections.current_tick());
            increase(&self.connections.statistics().received_bytes, received as u64);
            on_bytes(buffer.get(..received).unwrap_or_default());
            Poll::Ready(Ok(received))
        })
    }

    fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes_max: usize,
        on_bytes: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<()>> {
        let unread = &mut *self.unread.borrow_mut();
        if unread.is_empty() {
            let received = self.poll_receive(context, |bytes| {
                let (taken, rest) = bytes.split_at(bytes.len().min(bytes_max));
                on_bytes(taken);
                unread.extend_from_slice(rest);
            });
            return received.map_ok(drop);
        }
        let taken = unread.len().min(bytes_max);
        on_bytes(unread.get(..taken).unwrap_or_default());
        unread.advance(taken);
        if unread.is_empty() {
            // Free the drained buffer: a connection rarely has unread bytes.
            *unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Appends as much of `bytes` as fits to the send buffer, and returns that length. A full
    /// buffer is sent first.
    pub(super) fn poll_write(
        &self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let is_full = self.send_buffer.borrow().len() >= SMALL_SEND_BUFFER_BYTES;
        if is_full && self.poll_send_buffered(context)?.is_pending() {
            self.is_writer_blocked.set(true);
            return Poll::Pending;
        }
        self.is_writer_blocked.set(false);
        let send_buffer = &mut *self.send_buffer.borrow_mut();
        if send_buffer.capacity() == 0 {
            *send_buffer = self.connections.take_send_buffer();
        }
        let taken = bytes.len().min(SMALL_SEND_BUFFER_BYTES - send_buffer.len());
        send_buffer.extend_from_slice(bytes.get(..taken).unwrap_or_default());
        Poll::Ready(Ok(taken))
    }

    /// Sends the bytes that `poll_write` has buffered, or that an ended HTTP/2 connection has left.
    pub(super) fn poll_send_buffered(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send_all(
            context,
            &mut self.send_buffer.borrow_mut(),
            &mut self.send_offset.borrow_mut(),
        )
    }

    /// Writes `buffer` from `offset` on to the socket. Once all of it is written, gives the buffer
    /// back to the shard for reuse.
    pub(super) fn poll_send_all(
        &self,
        context: &mut Context<'_>,
        buffer: &mut Vec<u8>,
        offset: &mut usize,
    ) -> Poll<io::Result<()>> {
        let stream = &mut *self.stream.borrow_mut();
        while *offset < buffer.len() {
            let rest = buffer.get(*offset..).unwrap_or_default();
            match Pin::new(&mut *stream).poll_write(context, rest) {
                Poll::Pending => {
                    self.control.start_send_timeout(self.connections.current_tick());
                    return Poll::Pending;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => {
                    self.control.stop_send_timeout();
                    self.control.record_send_progress(self.connections.current_tick());
                    *offset += written;
                }
            }
        }
        if stream.is_encrypted() {
            // Flush the TLS records that the socket has not taken yet.
            if Pin::new(&mut *stream).poll_flush(context)?.is_pending() {
                self.control.start_send_timeout(self.connections.current_tick());
                return Poll::Pending;
            }
            self.control.stop_send_timeout();
        }
        if buffer.capacity() > 0 {
            *offset = 0;
            self.connections.return_send_buffer(std::mem::take(buffer));
        }
        Poll::Ready(Ok(()))
    }

    /// Stores `bytes`, which [`ClientTransport::poll_shutdown`] sends from offset `sent` on before
    /// it shuts the socket down.
    pub(super) fn leave_unsent(&self, bytes: Vec<u8>, sent: usize) {
        self.send_buffer.replace(bytes);
        self.send_offset.replace(sent);
    }

    /// Sends all buffered bytes, and shuts down the socket's sending side.
    pub(super) fn poll_shutdown(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // No write follows, so the task need not wake itself for one that was blocked.
        self.is_writer_blocked.set(false);
        ready!(self.poll_send_buffered(context))?;
        Pin::new(&mut *self.stream.borrow_mut()).poll_close(context)
    }

    /// Discards received bytes until the client closes its side.
    pub(super) fn poll_discard(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while ready!(self.poll_receive(context, |_| ()))? > 0 {}
        Poll::Ready(Ok(()))
    }
}

/// Implements the I/O traits of `hyper` for a [`ClientTransport`].
pub(super) struct Http1Io<'a> {
    pub(super) transport: &'a ClientTransport,
}

impl hyper::rt::Read for Http1Io<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.transport.poll_read(context, buffer.remaining(), |bytes| buffer.put_slice(bytes))
    }
}

impl hyper::rt::Write for Http1Io<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.transport.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_send_buffered(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_shutdown(context)
    }
}
