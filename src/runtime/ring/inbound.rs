//! The receiving direction of a socket on the ring.
//!
//! Usually one multishot request receives all messages of a socket into the ring's buffers, with no
//! system call. In three cases the ring only polls, and the reader calls `recv`:
//!
//! - Much arrives at once. `recv` then needs no second copy.
//! - The reader does not keep up. The bytes then stay in the socket, and TCP slows the sender down.
//! - The ring has no free buffer, or the kernel has no multishot receives.
//!
//! So slow readers never make a ring use more memory than its buffers, and cannot stop other
//! sockets by holding them all.
#![allow(unsafe_code)]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::task::{Context, Poll};

use io_uring::types::Fd;
use io_uring::{cqueue, opcode};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use urd_base::waker::WakerSlot;

use super::buffers::{BUFFER_BYTES, BUFFER_GROUP_ID, FilledBuffer, ReceiveBuffers};
use super::crowd::CountingPeriod;
use super::queue::{RequestOwner, Ring, RingRequestKey, Urgency};

/// A socket that has more unread buffers than this stops its multishot receive.
const UNREAD_BUFFERS_MAX: usize = 2;
/// After a burst of this size, the ring only polls the socket.
const BULK_BYTES_MIN: usize = UNREAD_BUFFERS_MAX * BUFFER_BYTES + 1;

/// Whether a read consumes the bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    Take,
    Peek,
}

/// Where the bytes come from that follow the unread buffers.
#[derive(Clone, Copy, Default)]
enum Source {
    /// The socket was empty, and no request waits for it yet.
    Idle,
    /// `recv` may find bytes.
    #[default]
    Readable,
    Polling(RingRequestKey),
    Multishot(RingRequestKey),
    /// A cancelled multishot receive, which may still fill buffers.
    CancelledMultishot,
    /// The socket's EOF, or its error.
    Ended(Result<(), Errno>),
}

pub(super) struct Inbound {
    socket: Rc<OwnedFd>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    source: Source,
    unread_buffers: VecDeque<FilledBuffer>,
    /// Bytes of the first unread buffer that the reader has taken.
    read_offset: usize,
    /// Bytes that `recv` has returned since the socket was last empty.
    burst_bytes: usize,
    reader_waker: WakerSlot,
    is_closed: bool,
    last_counted_period: CountingPeriod,
}

impl Inbound {
    pub(super) fn new(socket: Rc<OwnedFd>) -> Rc<Self> {
        Rc::new(Self { socket, state: RefCell::default() })
    }

    /// Reads from the unread buffers first, and then from the socket. Returns 0 at EOF.
    pub(super) fn poll_receive(
        self: &Rc<Self>,
        ring: &Ring,
        context: &Context<'_>,
        buffer: &mut [u8],
        mode: ReadMode,
    ) -> Poll<Result<usize, Errno>> {
        let state = &mut *self.state.borrow_mut();
        if let Some(buffers) = ring.buffers()
            && !state.unread_buffers.is_empty()
        {
            let copied = state.copy_unread(buffers, buffer);
            if mode == ReadMode::Take {
                state.consume(buffers, copied);
            }
            return Poll::Ready(Ok(copied));
        }
        if let Source::Ended(end) = state.source {
            return Poll::Ready(end.map(|()| 0));
        }
        if matches!(state.source, Source::Readable) {
            match state.receive_directly(&self.socket, buffer, mode) {
                Err(Errno::AGAIN) => state.source = Source::Idle,
                received => return Poll::Ready(received),
            }
        }
        if matches!(state.source, Source::Idle) {
            // After a large burst, only poll: `recv` then copies straight to the caller, without
            // the ring's buffers.
            let is_bulk = std::mem::take(&mut state.burst_bytes) >= BULK_BYTES_MIN;
            state.source = self.queue_receive_or_poll(ring, !is_bulk && mode == ReadMode::Take);
        }
        state.reader_waker.register(context.waker());
        Poll::Pending
    }

    fn queue_receive_or_poll(self: &Rc<Self>, ring: &Ring, wants_multishot: bool) -> Source {
        let socket = Fd(self.socket.as_raw_fd());
        let has_buffer = ring.buffers().is_some_and(ReceiveBuffers::has_free);
        // SAFETY: `self` keeps the socket open. The entries name no memory but the ring's buffers.
        let queue = |entry| unsafe { ring.queue(entry, self.clone(), Urgency::Later) };
        if wants_multishot && has_buffer {
            Source::Multishot(queue(opcode::RecvMulti::new(socket, BUFFER_GROUP_ID).build()))
        } else {
            Source::Polling(queue(opcode::PollAdd::new(socket, libc::POLLIN as u32).build()))
        }
    }

    /// Frees the unread buffers, and cancels the pending poll or receive, which keeps the socket
    /// open.
    pub(super) fn close(&self, ring: &Ring) {
        let state = &mut *self.state.borrow_mut();
        state.is_closed = true;
        state.reader_waker.clear();
        if let Source::Polling(key) | Source::Multishot(key) = state.source {
            ring.cancel(key);
        }
        state.discard_unread(ring);
    }
}

impl State {
    fn receive_directly(
        &mut self,
        socket: &OwnedFd,
        buffer: &mut [u8],
        mode: ReadMode,
    ) -> Result<usize, Errno> {
        if mode == ReadMode::Peek {
            return Ok(recv(socket, buffer, RecvFlags::DONTWAIT | RecvFlags::PEEK)?.0);
        }
        let (received, _) = recv(socket, &mut *buffer, RecvFlags::DONTWAIT)?;
        self.burst_bytes += received;
        // A short read has emptied the socket, so the next `recv` would be futile.
        if (1..buffer.len()).contains(&received) {
            self.source = Source::Idle;
        }
        Ok(received)
    }

    /// Copies as many unread bytes as fit, without consuming them, and returns their number.
    fn copy_unread(&self, buffers: &ReceiveBuffers, destination: &mut [u8]) -> usize {
        let mut offset = self.read_offset;
        let mut copied = 0;
        for filled in &self.unread_buffers {
            let bytes = &buffers.bytes(filled)[offset..];
            let count = bytes.len().min(destination.len() - copied);
            destination[copied..][..count].copy_from_slice(&bytes[..count]);
            copied += count;
            offset = 0;
            if copied == destination.len() {
                break;
            }
        }
        copied
    }

    /// Marks `bytes` as read, and returns exhausted buffers to the kernel.
    fn consume(&mut self, buffers: &ReceiveBuffers, bytes: usize) {
        self.read_offset += bytes;
        while let Some(filled) =
            self.unread_buffers.pop_front_if(|it| buffers.bytes(it).len() <= self.read_offset)
        {
            self.read_offset -= buffers.bytes(&filled).len();
            buffers.give_back(filled);
        }
    }

    fn discard_unread(&mut self, ring: &Ring) {
        if let Some(buffers) = ring.buffers() {
            for filled in self.unread_buffers.drain(..) {
                buffers.give_back(filled);
            }
        }
    }

    /// The source after a completion. Cancels the multishot receive if the reader lags.
    fn next_source(&self, ring: &Ring, result: Result<usize, Errno>, flags: u32) -> Source {
        match (self.source, result) {
            (Source::Multishot(key), _)
                if cqueue::more(flags) && self.unread_buffers.len() > UNREAD_BUFFERS_MAX =>
            {
                ring.cancel(key);
                Source::CancelledMultishot
            }
            // The multishot receive goes on: more completions follow.
            (source, _) if cqueue::more(flags) => source,
            (Source::Polling(_), Ok(_)) => Source::Readable,
            (_, Ok(0)) => Source::Ended(Ok(())),
            // The receive has ended, but the socket has not. The reader calls `recv` next.
            (_, Ok(_) | Err(Errno::NOBUFS | Errno::CANCELED | Errno::AGAIN | Errno::INTR)) => {
                Source::Readable
            }
            (_, Err(errno)) => Source::Ended(Err(errno)),
        }
    }
}

impl RequestOwner for Inbound {
    fn complete(self: Rc<Self>, ring: &Ring, result: Result<usize, Errno>, flags: u32) {
        let state = &mut *self.state.borrow_mut();
        if let Some(id) = cqueue::buffer_select(flags) {
            let buffers = ring.buffers().expect("invariant: the kernel has selected one of them");
            // SAFETY: the ring passes each completion once.
            let filled = unsafe { buffers.take_filled(id, result.unwrap_or(0)) };
            match result {
                Ok(1..) if !state.is_closed => state.unread_buffers.push_back(filled),
                _ => buffers.give_back(filled),
            }
        }
        if let Some(buffers) = ring.buffers()
            && result == Err(Errno::NOBUFS)
        {
            buffers.grow();
        }
        ring.busy_sockets.record_receive(&mut state.last_counted_period);
        state.source = state.next_source(ring, result, flags);
        if matches!(state.source, Source::CancelledMultishot) {
            // The receive was cancelled because too many buffers are unread. Record a large burst,
            // so that the reader's next wait is a poll, and not another multishot receive.
            state.burst_bytes = BULK_BYTES_MIN;
        }
        state.reader_waker.wake();
    }
}
