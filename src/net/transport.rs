//! A socket, encrypted or not ([`ClientStream`]), that bounds what one poll receives and sends many
//! frames together.
//!
//! All connections of a thread receive into one buffer, and parse the bytes there. One poll of a
//! connection receives at most [`RECEIVE_BYTES_PER_POLL`], so that a client that never stops
//! sending does not delay other connections.
//!
//! `hyper` uses the socket through [`Http1Io`]. Its writes go to a buffer, which is sent when it is
//! full or flushed. While a full buffer cannot be sent, `hyper` has to wait.
//!
//! `hyper` and `tungstenite` collect a request's head or a message in buffers of their own. The
//! transport counts these bytes as they pass, and stops reading until a large message is admitted.

use std::cell::{Cell, Ref, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use futures_lite::io::AsyncWrite;
use urd_client::tls::BoundedRead;
use urd_memory::reaper::{STALL_TICKS, Stall};
use urd_memory::{Grant, Kind};
use urd_rpc::arrival::{Arrival, BUFFERED_BYTES_MAX};
use urd_rpc::gateway::body_bytes_max;
use urd_runtime::TcpStream;

use super::connections::Connections;
use super::control::{ConnectionPhase, Control};
use super::options::{
    Allowance, HTTP1_BYTES, INPUT_FLOOR_BYTES, RECEIVE_BYTES_PER_POLL, REQUEST_HEAD_BYTES_MAX,
    SMALL_SEND_BUFFER_BYTES,
};
use super::progress::Delivery;
use super::sniff::{Protocol, sniff};
use super::statistics::increase;

/// A client's connection, encrypted or not.
pub type ClientStream = urd_client::tls::MaybeTlsStream<TcpStream>;

pub(super) const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;
/// `hyper` doubles its buffer of 8 KiB whenever a read fills it, and never frees it. Reads of this
/// size keep it small.
const SHORT_READ_BYTES: usize = 8000;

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

    /// All bytes that the socket has taken.
    written_bytes: Cell<u64>,

    /// `send_buffer`, `unread` and the buffers of TLS. A pipelined request can wait there for as long
    /// as a watch lasts.
    buffers: RefCell<Grant>,
    /// A long TLS record, while it arrives.
    record: RefCell<Grant>,
    /// The most space that `hyper` or `tungstenite` has offered for a read, beyond [`HTTP1_BYTES`].
    read_buffer: RefCell<Grant>,
    /// The head of an HTTP/1.1 request, or a websocket's message.
    arrival: RefCell<Arrival>,
    /// A large message has arrived. The library keeps the buffer, so its reservation stays too.
    keeps_upload: Cell<bool>,
}

impl ClientTransport {
    pub(super) fn new(
        stream: ClientStream,
        connections: Rc<Connections>,
        control: Rc<Control>,
    ) -> Self {
        Self {
            written_bytes: Cell::new(0),
            buffers: RefCell::new(control.account.grant(Kind::Buffers)),
            record: RefCell::new(control.account.grant(Kind::Work)),
            read_buffer: RefCell::new(control.account.grant(Kind::Connections)),
            arrival: RefCell::new(Arrival::new(&control.account)),
            keeps_upload: Cell::new(false),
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
            || (self.is_writer_blocked.get() && !self.control.is_blocked())
    }

    /// `taken_bytes` were received, and wait in a buffer of the caller.
    pub(super) fn cover_buffers(&self, taken_bytes: usize) {
        let received_bytes = taken_bytes
            + self.unread.borrow().capacity()
            + self.stream.borrow_mut().buffered_bytes();
        self.buffers.borrow_mut().cover(received_bytes + self.send_buffer.borrow().len());
    }

    /// Checks the client's progress, once a tick. `None` if the whole connection has stalled, which
    /// this reports to the reaper. `awaits_frame` says that the caller holds a part of a long frame.
    pub(super) fn check_progress(&self, awaits_frame: bool) -> Option<Delivery> {
        let Control { account, progress, .. } = &*self.control;
        // If the socket is broken, the next read or write ends the connection.
        let undelivered = self.stream.borrow().inner().undelivered_bytes().unwrap_or(0);
        let written = self.written_bytes.get();
        let delivered = written.saturating_sub(undelivered as u64);
        let delivery = Delivery { written, delivered, is_blocked: self.control.is_blocked() };
        let is_in_jam = account.holds_memory_for_calls() && account.pool().is_jammed();
        let is_incomplete =
            awaits_frame || account.has_incomplete_message() || self.record.borrow().bytes() > 0;
        progress.tick(delivery, is_incomplete && !self.control.is_paused.get(), is_in_jam);
        let idle_ticks = progress.idle_ticks();
        if idle_ticks < STALL_TICKS {
            return Some(delivery);
        }
        let holder = (Rc::clone(&self.control), None);
        self.connections.report_stall(Stall { holder, idle_ticks, held: account.held() });
        None
    }

    /// Records that `hyper` or `tungstenite` has taken a whole head or message from its buffer.
    pub(super) fn end_message(&self) {
        let mut arrival = self.arrival.borrow_mut();
        self.keeps_upload.set(self.keeps_upload.get() || arrival.bytes() > BUFFERED_BYTES_MAX);
        if self.keeps_upload.get() {
            arrival.set_bytes(0);
        } else {
            arrival.finish();
        }
    }

    /// Takes bytes that were no part of a message out of the count, such as a websocket's ping.
    pub(super) fn discount(&self, bytes: usize) {
        let mut arrival = self.arrival.borrow_mut();
        let message_bytes = arrival.bytes().saturating_sub(bytes);
        arrival.set_bytes(message_bytes);
    }

    /// While the service has a large message, the connection is not closed for its reservation.
    pub(super) fn set_message_in_service(&self, is_in_service: bool) {
        let mut arrival = self.arrival.borrow_mut();
        if arrival.is_reserved() {
            arrival.set_waits_for_server(is_in_service);
        }
    }

    /// Frees the reservation, once the library's buffers are dropped or charged elsewhere.
    pub(super) fn end_all_messages(&self) {
        self.keeps_upload.set(false);
        self.arrival.borrow_mut().finish();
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
            if self.control.is_ended() {
                return Poll::Ready(None);
            }
            let progress = step(context);
            self.cover_buffers(0);
            if self.control.must_sweep.take() {
                self.check_progress(false);
            }
            if self.control.is_ended() {
                return Poll::Ready(None);
            }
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
        let bytes_max = self.readable_bytes().min(SHORT_READ_BYTES);
        while let Ok(1..) =
            ready!(self.poll_receive_up_to(context, bytes_max, |bytes| {
                unread.extend_from_slice(bytes)
            }))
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
            let step_bytes = self.readable_bytes().min(RECEIVE_BUFFER_BYTES);
            let keep = |bytes: &[u8]| unread.extend_from_slice(bytes);
            match self.poll_receive_up_to(context, step_bytes, keep) {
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
        let unread = self.unread.take();
        self.hand_over(unread.capacity());
        unread.into()
    }

    /// Stops covering bytes that their taker covers from now on. Both would not fit into the floor.
    fn hand_over(&self, bytes: usize) {
        let buffers = &mut *self.buffers.borrow_mut();
        buffers.shrink_to(buffers.bytes().saturating_sub(bytes));
    }

    fn readable_bytes(&self) -> usize {
        Allowance::of(&self.control.account).readable(0)
    }

    /// Reads from the socket once, and passes the bytes to `on_bytes`. Returns their number, which
    /// is 0 at EOF. Also `Pending` at the byte limit per poll of the task: the caller must then
    /// check [`ClientTransport::must_wake_itself`].
    #[inline]
    pub(super) fn poll_receive_up_to(
        &self,
        context: &mut Context<'_>,
        bytes_max: usize,
        on_bytes: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<usize>> {
        let bytes_left = self.receive_bytes_left.get();
        if self.is_socket_empty.get() || bytes_left == 0 {
            return Poll::Pending;
        }
        RECEIVE_BUFFER.with_borrow_mut(|buffer| {
            let space = buffer.get_mut(..bytes_left.min(bytes_max)).unwrap_or_default();
            let read = self.poll_stream(context, space);
            self.is_socket_empty.set(read.is_pending());
            let received = ready!(read)?;
            self.receive_bytes_left.set(bytes_left - received);
            self.control.record_received(self.connections.current_tick());
            self.control.progress.record_received(received);
            increase(&self.connections.statistics().received_bytes, received as u64);
            on_bytes(buffer.get(..received).unwrap_or_default());
            Poll::Ready(Ok(received))
        })
    }

    /// TLS decrypts a whole record, however little of it is asked for. So a long one needs a grant,
    /// unless it is part of a request that has its reservation.
    #[inline]
    fn poll_stream(&self, context: &mut Context<'_>, space: &mut [u8]) -> Poll<io::Result<usize>> {
        let (stream, record) = (&mut *self.stream.borrow_mut(), &mut *self.record.borrow_mut());
        let mut record_bytes_max = record.bytes().max(INPUT_FLOOR_BYTES);
        loop {
            match ready!(stream.poll_read_bounded(context, space, record_bytes_max))? {
                BoundedRead::Bytes(received) => {
                    record.shrink_to(0);
                    return Poll::Ready(Ok(received));
                }
                BoundedRead::LongRecord(bytes) => {
                    let waits = !record.account().holds_request()
                        && record.poll_resize(context, bytes).is_pending();
                    self.control.is_paused.set(waits);
                    if waits {
                        return Poll::Pending;
                    }
                    record.stop_waiting();
                    record_bytes_max = bytes;
                }
            }
        }
    }

    /// Reads for `hyper` or `tungstenite`, once there is room for the head or the message.
    fn poll_read_message(
        &self,
        context: &mut Context<'_>,
        bytes_max: usize,
        on_bytes: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<()>> {
        // A reservation covers what exceeds the size of a small message.
        let mut read_buffer = self.read_buffer.borrow_mut();
        let grown_bytes = bytes_max.min(BUFFERED_BYTES_MAX).saturating_sub(HTTP1_BYTES);
        if grown_bytes > read_buffer.bytes() {
            read_buffer.cover(grown_bytes);
        }
        let message_bytes_max = match self.control.phase() {
            ConnectionPhase::Http1Idle => REQUEST_HEAD_BYTES_MAX,
            ConnectionPhase::WebSocket => {
                body_bytes_max(self.connections.options().message_bytes_max)
            }
            // Whoever reads a request's body accounts for it.
            _ => return self.poll_read(context, bytes_max, on_bytes),
        };
        let arrival = &mut *self.arrival.borrow_mut();
        ready!(arrival.poll_room(context, 0, message_bytes_max));
        self.poll_read(context, bytes_max, |bytes| {
            arrival.set_bytes(arrival.bytes() + bytes.len());
            on_bytes(bytes);
        })
    }

    fn poll_read(
        &self,
        context: &mut Context<'_>,
        bytes_max: usize,
        on_bytes: impl FnOnce(&[u8]),
    ) -> Poll<io::Result<()>> {
        let account = &self.control.account;
        let has_memory = account.spare() >= RECEIVE_BUFFER_BYTES
            && account.pool().used(Kind::Connections) < account.pool().room(Kind::Connections) / 4;
        let bytes_max = if has_memory {
            bytes_max
        } else {
            bytes_max.min(SHORT_READ_BYTES).min(self.readable_bytes())
        };
        let unread = &mut *self.unread.borrow_mut();
        if unread.is_empty() {
            // Reading ahead saves system calls, but the bytes may have to wait in memory.
            let receive_bytes = if has_memory { RECEIVE_BUFFER_BYTES } else { bytes_max.max(1) };
            let received = self.poll_receive_up_to(context, receive_bytes, |bytes| {
                let (taken, rest) = bytes.split_at(bytes.len().min(bytes_max));
                on_bytes(taken);
                unread.extend_from_slice(rest);
            });
            return received.map_ok(drop);
        }
        let taken = unread.len().min(bytes_max);
        self.hand_over(taken);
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
        let bytes_max =
            Allowance::of(&self.control.account).for_sending().min(SMALL_SEND_BUFFER_BYTES);
        let is_full = self.send_buffer.borrow().len() >= bytes_max;
        if is_full && self.poll_send_buffered(context)?.is_pending() {
            self.is_writer_blocked.set(true);
            return Poll::Pending;
        }
        self.is_writer_blocked.set(false);
        let send_buffer = &mut *self.send_buffer.borrow_mut();
        if send_buffer.capacity() == 0 {
            *send_buffer = self.connections.send_buffers().take();
        }
        let taken = bytes.len().min(bytes_max - send_buffer.len());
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

    /// Writes `buffer` from `offset` on to the socket. Once all of it is written, recycles the
    /// buffer. If the socket is full, the rest may move to the start of a smaller buffer.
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
                Poll::Pending => return self.wait_for_socket(buffer, offset),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => {
                    self.control.record_sent(self.connections.current_tick());
                    self.written_bytes.set(self.written_bytes.get() + written as u64);
                    *offset += written;
                }
            }
        }
        if stream.is_encrypted() {
            // Flush the TLS records that the socket has not taken yet.
            if Pin::new(&mut *stream).poll_flush(context)?.is_pending() {
                return self.wait_for_socket(buffer, offset);
            }
            if self.control.is_blocked() {
                self.control.record_sent(self.connections.current_tick());
            }
        }
        *offset = 0;
        self.connections.send_buffers().recycle(buffer);
        Poll::Ready(Ok(()))
    }

    fn wait_for_socket(&self, buffer: &mut Vec<u8>, offset: &mut usize) -> Poll<io::Result<()>> {
        self.control.record_blocked();
        self.connections.send_buffers().compact(buffer, offset);
        Poll::Pending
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
        while ready!(self.poll_receive_up_to(context, RECEIVE_BUFFER_BYTES, |_| ()))? > 0 {}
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
        self.transport
            .poll_read_message(context, buffer.remaining(), |bytes| buffer.put_slice(bytes))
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
