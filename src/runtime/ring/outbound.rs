//! The sending direction of a socket on the ring.
//!
//! A short write is copied and counts as sent. The ring submits it with the other sends of the
//! pass, and a later write reports its error. A long write calls `send`, which costs less than the
//! copy.
#![allow(unsafe_code)]

use std::cell::RefCell;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::task::{Context, Poll};

use io_uring::opcode;
use io_uring::types::Fd;
use rustix::io::Errno;
use rustix::net::{SendFlags, send};
use urd_base::waker::WakerSlot;

use super::queue::{RequestOwner, Ring, RingRequestKey, Urgency};

/// How many bytes of a socket may be queued. The same number again may be in flight.
pub(super) const QUEUED_BYTES_MAX: usize = 4096;

pub(super) struct Outbound {
    socket: Rc<OwnedFd>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The request that sends `bytes_in_flight`.
    pending_send: Option<RingRequestKey>,
    /// Must not change while there is a request.
    bytes_in_flight: Vec<u8>,
    /// The bytes that follow `bytes_in_flight`. Empty if there is no request.
    queued_bytes: Vec<u8>,
    error: Option<Errno>,
    writer_waker: WakerSlot,
    is_closed: bool,
}

impl Outbound {
    pub(super) fn new(socket: Rc<OwnedFd>) -> Rc<Self> {
        Rc::new(Self { socket, state: RefCell::default() })
    }

    /// Accepts a prefix of `bytes`, and returns its length.
    pub(super) fn poll_send(
        self: &Rc<Self>,
        ring: &Ring,
        context: &Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, Errno>> {
        let state = &mut *self.state.borrow_mut();
        if let Some(errno) = state.error {
            return Poll::Ready(Err(errno));
        }
        // One send is in the ring at a time. Later bytes are queued, and sent when it completes.
        if state.pending_send.is_some() {
            if state.queued_bytes.len() + bytes.len() > QUEUED_BYTES_MAX {
                state.writer_waker.register(context.waker());
                return Poll::Pending;
            }
            state.queued_bytes.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        if bytes.len() > QUEUED_BYTES_MAX || bytes.is_empty() {
            match send(&self.socket, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                // The socket is full. Go on with a send on the ring, which waits for space.
                Err(Errno::AGAIN) if !bytes.is_empty() => {}
                sent => return Poll::Ready(sent),
            }
        }
        state.bytes_in_flight = bytes[..bytes.len().min(QUEUED_BYTES_MAX)].to_vec();
        self.queue_send(ring, state);
        Poll::Ready(Ok(state.bytes_in_flight.len()))
    }

    /// Ready once the kernel has all bytes, or has refused them.
    pub(super) fn poll_sent(&self, context: &Context<'_>) -> Poll<Result<(), Errno>> {
        let state = &mut *self.state.borrow_mut();
        if state.pending_send.is_some() {
            state.writer_waker.register(context.waker());
            return Poll::Pending;
        }
        Poll::Ready(state.error.map_or(Ok(()), Err))
    }

    /// Sends what the socket takes without waiting, and discards the rest.
    pub(super) fn close(&self, ring: &Ring) {
        let state = &mut *self.state.borrow_mut();
        state.is_closed = true;
        state.writer_waker.clear();
        // The kernel tries the send before it takes the cancellation.
        if let Some(pending_send) = state.pending_send {
            ring.cancel(pending_send);
        }
    }

    /// Queues a send of `state.bytes_in_flight`. After `close` it is cancelled at once, so it sends
    /// only as much as fits without waiting.
    fn queue_send(self: &Rc<Self>, ring: &Ring, state: &mut State) {
        let length = state.bytes_in_flight.len() as u32;
        let send =
            opcode::Send::new(Fd(self.socket.as_raw_fd()), state.bytes_in_flight.as_ptr(), length);
        let entry = send.flags(libc::MSG_NOSIGNAL).build();
        // SAFETY: `self` keeps the socket open, and changes `bytes_in_flight` only when it has no
        // request.
        let pending_send = unsafe { ring.queue(entry, self.clone(), Urgency::Soon) };
        state.pending_send = Some(pending_send);
        if state.is_closed {
            ring.cancel(pending_send);
        }
    }
}

impl RequestOwner for Outbound {
    fn complete(self: Rc<Self>, ring: &Ring, result: Result<usize, Errno>, _flags: u32) {
        let state = &mut *self.state.borrow_mut();
        state.pending_send = None;
        let bytes_in_flight = std::mem::take(&mut state.bytes_in_flight);
        match result {
            Ok(sent) if sent < bytes_in_flight.len() => {
                state.bytes_in_flight = bytes_in_flight[sent..].to_vec()
            }
            Ok(_) => state.bytes_in_flight = std::mem::take(&mut state.queued_bytes),
            Err(errno) => state.error = Some(errno),
        }
        if !state.bytes_in_flight.is_empty() {
            self.queue_send(ring, state);
        }
        state.writer_waker.wake();
    }
}
