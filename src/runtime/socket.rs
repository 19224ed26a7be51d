//! Stream sockets on an executor.
//!
//! [`TcpStream`] and [`TcpListener`] only use operations that unix sockets have too. So unix
//! sockets use these types, and need no other code for connections. They have no IP address, and
//! setting `TCP_NODELAY` fails.
//!
//! Direct calls of `send` and `recv` have `MSG_DONTWAIT`, so a stream is in blocking mode.

use std::fmt::{self, Debug};
use std::future::poll_fn;
use std::io;
use std::net::{self, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::io::{AsyncRead, AsyncWrite};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{
    RecvFlags, SendFlags, Shutdown, SocketFlags, accept_with, connect, getpeername, getsockname,
    recv, send, shutdown, sockopt,
};

use super::polled::Polled;
use super::ring::once;
use super::ring::queue::{RING, Ring};
use super::ring::stream::RingStream;
use super::timer::within;

impl Polled<OwnedFd> {
    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        flags: RecvFlags,
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.registration()?.poll_read_ready(context))?;
            match recv(self.file(), &mut *buffer, flags | RecvFlags::DONTWAIT) {
                Err(Errno::AGAIN) => ready.clear_ready(),
                Err(error) => return Poll::Ready(Err(error.into())),
                Ok((received, _)) => {
                    // A short read has emptied the socket. Clearing its readiness spares the next
                    // call a futile `recv`.
                    if (1..buffer.len()).contains(&received) && !flags.contains(RecvFlags::PEEK) {
                        ready.clear_ready();
                    }
                    return Poll::Ready(Ok(received));
                }
            }
        }
    }

    fn poll_send(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match send(self.file(), bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Err(Errno::AGAIN) => {
                    ready!(self.registration()?.poll_write_ready(context))?.clear_ready();
                }
                sent => return Poll::Ready(Ok(sent?)),
            }
        }
    }
}

/// A connected socket on this thread's executor.
///
/// Close it before it is dropped, unless the other side has confirmed all bytes: on io_uring,
/// dropping it discards up to 8 KiB that a full socket has not taken yet.
pub struct TcpStream(Stream);

enum Stream {
    Uring(RingStream),
    Epoll(Polled<OwnedFd>),
}

impl From<OwnedFd> for TcpStream {
    /// Binds a connected socket to this thread's executor.
    fn from(socket: OwnedFd) -> Self {
        Self(match RING.with_borrow(Clone::clone) {
            Some(ring) => Stream::Uring(RingStream::new(ring, Rc::new(socket))),
            None => Stream::Epoll(Polled::new(socket)),
        })
    }
}

impl TcpStream {
    /// Connects to `address`, with no timeout but the kernel's.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let socket = crate::tcp::socket(address)?;
        // The socket is non-blocking only for the call of `connect`: a stream on io_uring needs
        // blocking mode.
        ioctl_fionbio(&socket, true)?;
        match connect(&socket, &address) {
            Err(Errno::INPROGRESS) => {}
            connected => connected?,
        }
        ioctl_fionbio(&socket, false)?;
        let stream = Self::from(socket);
        // The socket becomes writable when the attempt has ended. `SO_ERROR` then has its result.
        match &stream.0 {
            Stream::Uring(stream) => stream.writable().await?,
            Stream::Epoll(stream) => stream.registration()?.writable().await?.retain_ready(),
        }
        sockopt::socket_error(&stream)??;
        Ok(stream)
    }

    /// Connects, or fails with `TimedOut` after `timeout`.
    pub async fn connect_timeout(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let timed_out = || Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out"));
        within(timeout, Self::connect(address)).await.unwrap_or_else(timed_out)
    }

    /// Connects to a unix socket. Does not wait if its backlog is full.
    pub fn connect_unix(path: &Path) -> io::Result<Self> {
        crate::unix::connect_unix(path).map(Self::from)
    }

    /// Waits for bytes, and copies them to `buffer` without consuming them. Returns their number,
    /// which is 0 at EOF.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| self.poll_receive(context, buffer, RecvFlags::PEEK)).await
    }

    #[inline]
    fn poll_receive(
        &self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        flags: RecvFlags,
    ) -> Poll<io::Result<usize>> {
        match &self.0 {
            Stream::Uring(stream) => stream.poll_receive(context, buffer, flags),
            Stream::Epoll(stream) => stream.poll_receive(context, buffer, flags),
        }
    }

    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        Ok(sockopt::set_tcp_nodelay(self, is_on)?)
    }

    /// Lets writes wait while this many bytes have not left the socket. Bytes in flight do not count.
    #[allow(unsafe_code)]
    pub fn set_unsent_bytes_max(&self, bytes: usize) -> io::Result<()> {
        let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
        let (value, size) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
        let socket = self.as_fd().as_raw_fd();
        // SAFETY: the kernel reads `size` bytes at `value`, which are those of `bytes`.
        match unsafe {
            libc::setsockopt(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, value, size)
        } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// The bytes that were written, and that the other side has not received yet.
    #[allow(unsafe_code)]
    pub fn undelivered_bytes(&self) -> io::Result<usize> {
        use rustix::ioctl::{Getter, Opcode, ioctl};
        // SAFETY: on a socket, `TIOCOUTQ` writes one `int`.
        let bytes =
            unsafe { ioctl(self, Getter::<{ libc::TIOCOUTQ as Opcode }, libc::c_int>::new()) }?;
        Ok(usize::try_from(bytes).unwrap_or(0))
    }

    /// The address of the other side. An IPv4 client of a listener for both families has
    /// `10.0.0.1`, not `::ffff:10.0.0.1`.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let mut address = SocketAddr::try_from(getpeername(self)?.ok_or(Errno::NOTCONN)?)?;
        address.set_ip(address.ip().to_canonical());
        Ok(address)
    }
}

impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            Stream::Uring(stream) => stream.socket().as_fd(),
            Stream::Epoll(stream) => stream.file().as_fd(),
        }
    }
}

impl Debug for TcpStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_fd().fmt(formatter)
    }
}

impl AsyncRead for TcpStream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_receive(context, buffer, RecvFlags::empty())
    }
}

impl AsyncWrite for TcpStream {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &self.0 {
            Stream::Uring(stream) => stream.poll_send(context, bytes),
            Stream::Epoll(stream) => stream.poll_send(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Written bytes leave without a flush: at once on epoll, and after the runnable tasks on
        // io_uring.
        Poll::Ready(Ok(()))
    }

    /// Closes the sending side, after all written bytes.
    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Stream::Uring(stream) = &self.0 {
            ready!(stream.poll_sent(context))?;
        }
        Poll::Ready(Ok(shutdown(&*self, Shutdown::Write)?))
    }
}

/// A listening socket on this thread's executor.
///
/// On io_uring too, each connection takes a call of `accept`. A multishot request would take
/// descriptors before the caller has checked that enough are left.
pub struct TcpListener(Listener);

enum Listener {
    Uring(Rc<Ring>, Rc<OwnedFd>),
    Epoll(Polled<OwnedFd>),
}

impl From<OwnedFd> for TcpListener {
    /// Binds a listening socket to this thread's executor, and makes it non-blocking so that
    /// `accept` cannot block the executor.
    fn from(socket: OwnedFd) -> Self {
        ioctl_fionbio(&socket, true).expect("invariant: any open socket has this flag");
        Self(match RING.with_borrow(Clone::clone) {
            Some(ring) => Listener::Uring(ring, Rc::new(socket)),
            None => Listener::Epoll(Polled::new(socket)),
        })
    }
}

impl TcpListener {
    pub async fn accept(&self) -> io::Result<AcceptedTcpStream> {
        // Yield first, so that a flood of connections does not keep other tasks from running.
        futures_lite::future::yield_now().await;
        loop {
            match accept_with(self.socket(), SocketFlags::CLOEXEC) {
                Err(Errno::AGAIN) => {}
                accepted => return Ok(AcceptedTcpStream(accepted?)),
            }
            match &self.0 {
                Listener::Uring(ring, socket) => {
                    once::wait_until_ready(ring, socket, libc::POLLIN).await?
                }
                Listener::Epoll(socket) => socket.registration()?.readable().await?.clear_ready(),
            }
        }
    }

    /// Listens on `address` without setting socket options. For tests.
    pub fn bind(address: impl net::ToSocketAddrs) -> io::Result<Self> {
        net::TcpListener::bind(address).map(|listener| OwnedFd::from(listener).into())
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(getsockname(self.socket())?.try_into()?)
    }

    fn socket(&self) -> &OwnedFd {
        match &self.0 {
            Listener::Uring(_, socket) => socket,
            Listener::Epoll(socket) => socket.file(),
        }
    }
}

impl Debug for TcpListener {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket().fmt(formatter)
    }
}

/// An accepted connection that is not bound to an executor yet, and can move to another thread.
#[derive(Debug)]
pub struct AcceptedTcpStream(OwnedFd);

impl From<OwnedFd> for AcceptedTcpStream {
    fn from(socket: OwnedFd) -> Self {
        Self(socket)
    }
}

impl AsFd for AcceptedTcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AcceptedTcpStream {
    /// Moves the connection to the current executor.
    pub fn bind_to_executor(self) -> TcpStream {
        self.0.into()
    }
}
