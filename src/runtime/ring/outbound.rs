//! The sending direction of a socket on the ring.
//!
//! A short write is copied and counts as sent. The ring submits it with the other sends of the pass, and a later write reports
//! its error. A long write calls `send`, which costs less than the copy.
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

/// The most bytes of a socket that wait for the ring, besides as many that it is sending.
pub(super) const QUEUED_BYTES_MAX: usize = 4096;

pub(super) struct Outbound {
    socket: Rc<OwnedFd>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The request that sends `sending`.
    request: Option<RingRequestKey>,
    /// Must not change while there is a request.
    sending: Vec<u8>,
    /// The bytes that follow `sending`. Empty if there is no request.
    waiting: Vec<u8>,
    error: Option<Errno>,
    writer: WakerSlot,
    is_closed: bool,
}

impl Outbound {
    pub(super) fn new(socket: Rc<OwnedFd>) -> Rc<Self> {
        Rc::new(Self { socket, state: RefCell::default() })
    }

    /// Takes a prefix of `bytes`, and returns its length. A short write is copied for the ring and counts as sent, so a later
    /// call reports its error. A long one calls `send` directly, which costs less than the copy.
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
        if state.request.is_some() {
            if state.waiting.len() + bytes.len() > QUEUED_BYTES_MAX {
                state.writer.register(context.waker());
                return Poll::Pending;
            }
            state.waiting.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        if bytes.len() > QUEUED_BYTES_MAX || bytes.is_empty() {
            match send(&self.socket, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                // The ring's request waits until the socket has space.
                Err(Errno::AGAIN) if !bytes.is_empty() => {}
                sent => return Poll::Ready(sent),
            }
        }
        state.sending = bytes[..bytes.len().min(QUEUED_BYTES_MAX)].to_vec();
        self.queue(ring, state);
        Poll::Ready(Ok(state.sending.len()))
    }

    /// Ready once the kernel has all bytes, or has refused them.
    pub(super) fn poll_sent(&self, context: &Context<'_>) -> Poll<Result<(), Errno>> {
        let state = &mut *self.state.borrow_mut();
        if state.request.is_some() {
            state.writer.register(context.waker());
            return Poll::Pending;
        }
        Poll::Ready(state.error.map_or(Ok(()), Err))
    }

    /// Sends what the socket takes without waiting, and discards the rest.
    pub(super) fn close(&self, ring: &Ring) {
        let state = &mut *self.state.borrow_mut();
        state.is_closed = true;
        state.writer.clear();
        // The kernel tries the send before it takes the cancellation.
        if let Some(request) = state.request {
            ring.cancel(request);
        }
    }

    /// Queues a send of `state.sending`. After `close` it is cancelled at once, so it sends only as much as fits without waiting.
    fn queue(self: &Rc<Self>, ring: &Ring, state: &mut State) {
        let length = state.sending.len() as u32;
        let send = opcode::Send::new(Fd(self.socket.as_raw_fd()), state.sending.as_ptr(), length);
        let entry = send.flags(libc::MSG_NOSIGNAL).build();
        // SAFETY: `self` keeps the socket open, and changes `sending` only when it has no request.
        let request = unsafe { ring.queue(entry, self.clone(), Urgency::Soon) };
        state.request = Some(request);
        if state.is_closed {
            ring.cancel(request);
        }
    }
}

impl RequestOwner for Outbound {
    /// Handles the end of a send: continues with its unsent rest, or else with the waiting bytes. Keeps an error for the writer.
    fn complete(self: Rc<Self>, ring: &Ring, result: Result<usize, Errno>, _: u32) {
        let state = &mut *self.state.borrow_mut();
        state.request = None;
        let sending = std::mem::take(&mut state.sending);
        match result {
            Ok(sent) if sent < sending.len() => state.sending = sending[sent..].to_vec(),
            Ok(_) => state.sending = std::mem::take(&mut state.waiting),
            Err(errno) => state.error = Some(errno),
        }
        if !state.sending.is_empty() {
            self.queue(ring, state);
        }
        state.writer.wake();
    }
}
