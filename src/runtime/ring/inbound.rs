//! The receiving direction of a socket on the ring.
//!
//! Usually one multishot request receives all messages of a socket into the ring's buffers, with no system call. In three cases
//! the ring only polls, and the reader calls `recv`:
//!
//! - Much arrives at once. `recv` then needs no second copy.
//! - The reader does not keep up. The bytes then stay in the socket, and TCP slows the sender down.
//! - The ring has no free buffer, or the kernel has no multishot receives.
//!
//! So slow readers never make a ring use more memory than its buffers, and cannot stop other sockets by holding them all.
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

use super::buffers::{BUFFER_BYTES, FilledBuffer, GROUP, ReceiveBuffers};
use super::crowd::Period;
use super::queue::{RequestOwner, Ring, RingRequestKey, Urgency};

/// A socket that has more unread buffers than this stops its multishot receive.
const UNREAD_MAX: usize = 2;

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
    Stopping,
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
    unread: VecDeque<FilledBuffer>,
    /// Bytes of the first unread buffer that the reader has taken.
    taken: usize,
    /// Bytes that `recv` has returned since the socket was last empty.
    burst: usize,
    reader: WakerSlot,
    is_closed: bool,
    counted: Period,
}

impl Inbound {
    pub(super) fn new(socket: Rc<OwnedFd>) -> Rc<Self> {
        Rc::new(Self { socket, state: RefCell::default() })
    }

    /// Copies received bytes to `buffer`. Returns their number, which is 0 at EOF.
    pub(super) fn poll_receive(
        self: &Rc<Self>,
        ring: &Ring,
        context: &Context<'_>,
        buffer: &mut [u8],
        reading: ReadMode,
    ) -> Poll<Result<usize, Errno>> {
        let state = &mut *self.state.borrow_mut();
        if let Some(buffers) = ring.buffers()
            && !state.unread.is_empty()
        {
            let copied = state.copy(buffers, buffer);
            if reading == ReadMode::Take {
                state.consume(buffers, copied);
            }
            return Poll::Ready(Ok(copied));
        }
        if let Source::Ended(end) = state.source {
            return Poll::Ready(end.map(|()| 0));
        }
        if matches!(state.source, Source::Readable) {
            match state.receive(&self.socket, buffer, reading) {
                Err(Errno::AGAIN) => state.source = Source::Idle,
                received => return Poll::Ready(received),
            }
        }
        if matches!(state.source, Source::Idle) {
            // After a large burst, only poll: `recv` then copies straight to the caller, without the ring's buffers.
            let is_bulk = std::mem::take(&mut state.burst) > UNREAD_MAX * BUFFER_BYTES;
            state.source = self.wait(ring, !is_bulk && reading == ReadMode::Take);
        }
        state.reader.register(context.waker());
        Poll::Pending
    }

    /// Queues the request that waits for the next bytes: a multishot receive if that is wanted and the ring has a free buffer, or
    /// else a poll, after which the reader calls `recv`.
    fn wait(self: &Rc<Self>, ring: &Ring, wants_multishot: bool) -> Source {
        let socket = Fd(self.socket.as_raw_fd());
        let has_buffer = ring.buffers().is_some_and(ReceiveBuffers::has_free);
        // SAFETY: `self` keeps the socket open. The entries name no memory but the ring's buffers.
        let queue = |entry| unsafe { ring.queue(entry, self.clone(), Urgency::Later) };
        match wants_multishot && has_buffer {
            true => Source::Multishot(queue(opcode::RecvMulti::new(socket, GROUP).build())),
            false => {
                Source::Polling(queue(opcode::PollAdd::new(socket, libc::POLLIN as u32).build()))
            }
        }
    }

    /// Frees the unread buffers, and ends the request that keeps the socket open.
    pub(super) fn close(&self, ring: &Ring) {
        let state = &mut *self.state.borrow_mut();
        state.is_closed = true;
        state.reader.clear();
        if let Source::Polling(key) | Source::Multishot(key) = state.source {
            ring.cancel(key);
        }
        state.discard(ring);
    }
}

impl State {
    /// Calls `recv` without blocking. Unless it only peeks, counts the bytes since the socket was last empty (`burst`).
    fn receive(
        &mut self,
        socket: &OwnedFd,
        buffer: &mut [u8],
        reading: ReadMode,
    ) -> Result<usize, Errno> {
        if reading == ReadMode::Peek {
            return Ok(recv(socket, buffer, RecvFlags::DONTWAIT | RecvFlags::PEEK)?.0);
        }
        let (received, _) = recv(socket, &mut *buffer, RecvFlags::DONTWAIT)?;
        self.burst += received;
        // A short read has emptied the socket, so the next `recv` would be futile.
        if (1..buffer.len()).contains(&received) {
            self.source = Source::Idle;
        }
        Ok(received)
    }

    /// Copies as many unread bytes as fit into `buffer`, and returns their number.
    fn copy(&self, buffers: &ReceiveBuffers, buffer: &mut [u8]) -> usize {
        let mut skipped = self.taken;
        let mut copied = 0;
        for filled in &self.unread {
            let bytes = &buffers.bytes(filled)[skipped..];
            let count = bytes.len().min(buffer.len() - copied);
            buffer[copied..][..count].copy_from_slice(&bytes[..count]);
            copied += count;
            skipped = 0;
            if copied == buffer.len() {
                break;
            }
        }
        copied
    }

    /// Marks `bytes` more of the received bytes as read, and returns the buffers that are completely read to the kernel.
    fn consume(&mut self, buffers: &ReceiveBuffers, bytes: usize) {
        self.taken += bytes;
        while let Some(read) = self.unread.pop_front_if(|it| buffers.bytes(it).len() <= self.taken)
        {
            self.taken -= buffers.bytes(&read).len();
            buffers.give_back(read);
        }
    }

    fn discard(&mut self, ring: &Ring) {
        if let Some(buffers) = ring.buffers() {
            for filled in self.unread.drain(..) {
                buffers.give_back(filled);
            }
        }
    }

    /// Decides where the socket's next bytes come from, after a completion with `result` and `flags`. If the reader lags, it
    /// cancels the multishot receive. Further bytes then stay in the socket, and TCP slows the sender down.
    fn next_source(&self, ring: &Ring, result: Result<usize, Errno>, flags: u32) -> Source {
        match (self.source, result) {
            (Source::Multishot(key), _)
                if cqueue::more(flags) && self.unread.len() > UNREAD_MAX =>
            {
                ring.cancel(key);
                Source::Stopping
            }
            (source, _) if cqueue::more(flags) => source,
            (Source::Polling(_), Ok(_)) => Source::Readable,
            (_, Ok(0)) => Source::Ended(Ok(())),
            (_, Ok(_) | Err(Errno::NOBUFS | Errno::CANCELED | Errno::AGAIN | Errno::INTR)) => {
                Source::Readable
            }
            (_, Err(errno)) => Source::Ended(Err(errno)),
        }
    }
}

impl RequestOwner for Inbound {
    /// Handles a completion of the socket's receive or poll: keeps a filled buffer for the reader, and wakes the reader.
    fn complete(self: Rc<Self>, ring: &Ring, result: Result<usize, Errno>, flags: u32) {
        let state = &mut *self.state.borrow_mut();
        if let Some(id) = cqueue::buffer_select(flags) {
            let buffers = ring.buffers().expect("invariant: the kernel has selected one of them");
            // SAFETY: the ring passes each completion once.
            let filled = unsafe { buffers.take(id, result.unwrap_or(0)) };
            match result {
                Ok(1..) if !state.is_closed => state.unread.push_back(filled),
                _ => buffers.give_back(filled),
            }
        }
        if let Some(buffers) = ring.buffers()
            && result == Err(Errno::NOBUFS)
        {
            buffers.grow();
        }
        ring.crowd.record(&mut state.counted);
        state.source = state.next_source(ring, result, flags);
        if matches!(state.source, Source::Stopping) {
            // The reader lags. Record a large burst, so that its next wait is a poll, and not another multishot receive.
            state.burst = (UNREAD_MAX + 1) * BUFFER_BYTES;
        }
        state.reader.wake();
    }
}
