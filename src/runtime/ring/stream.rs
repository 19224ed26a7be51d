//! A connected socket on the ring.

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::task::{Context, Poll};

use rustix::net::RecvFlags;

use super::inbound::{Inbound, ReadMode};
use super::once;
use super::outbound::Outbound;
use super::queue::Ring;

/// The socket is closed when this is dropped and its requests have completed, which takes one more
/// pass of the executor.
pub(crate) struct RingStream {
    ring: Rc<Ring>,
    socket: Rc<OwnedFd>,
    inbound: Rc<Inbound>,
    outbound: Rc<Outbound>,
}

impl RingStream {
    /// `socket` must be in blocking mode, because on older kernels a request on a non-blocking
    /// socket does not wait.
    pub(crate) fn new(ring: Rc<Ring>, socket: Rc<OwnedFd>) -> Self {
        let inbound = Inbound::new(Rc::clone(&socket));
        let outbound = Outbound::new(Rc::clone(&socket));
        Self { ring, socket, inbound, outbound }
    }

    pub(crate) fn socket(&self) -> &OwnedFd {
        &self.socket
    }

    /// Waits until the socket has space for a send, or an error. So it waits for the end of a
    /// `connect`.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        once::wait_until_ready(&self.ring, &self.socket, libc::POLLOUT).await
    }

    /// Receives as `recv` does. Of `flags`, only `PEEK` counts.
    #[inline]
    pub(crate) fn poll_receive(
        &self,
        context: &Context<'_>,
        buffer: &mut [u8],
        flags: RecvFlags,
    ) -> Poll<io::Result<usize>> {
        let mode = if flags.contains(RecvFlags::PEEK) { ReadMode::Peek } else { ReadMode::Take };
        self.inbound.poll_receive(&self.ring, context, buffer, mode).map_err(io::Error::from)
    }

    #[inline]
    pub(crate) fn poll_send(&self, context: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.outbound.poll_send(&self.ring, context, bytes).map_err(io::Error::from)
    }

    /// Ready once the kernel has all bytes that were written.
    pub(crate) fn poll_sent(&self, context: &Context<'_>) -> Poll<io::Result<()>> {
        self.outbound.poll_sent(context).map_err(io::Error::from)
    }
}

impl Drop for RingStream {
    fn drop(&mut self) {
        self.inbound.close(&self.ring);
        self.outbound.close(&self.ring);
        // While the executor does not run, nothing else submits the cancellations, and the socket
        // would stay open.
        if !self.ring.is_executor_running.get() {
            self.ring.submit_and_reap();
        }
    }
}
