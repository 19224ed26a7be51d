//! Stream sockets on an executor.
//!
//! [`TcpStream`] and [`TcpListener`] only use operations that unix sockets have too. So unix sockets use these types, and need no
//! other code for connections. They have no IP address, and setting `TCP_NODELAY` fails.
//!
//! On both kinds of executors, a send is tried at once, and a receive only if the socket may have bytes. Both are calls with
//! `MSG_DONTWAIT`, so a stream may be in blocking mode.

use std::future::poll_fn;
use std::io;
use std::net::{self, Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::io::{AsyncRead, AsyncWrite};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{RecvFlags, SendFlags, SocketFlags, accept_with, recv, send};

use super::choice::Io;
use super::executor::current;
use super::polled::Polled;
use super::timer::within;

impl Polled<net::TcpStream> {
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
                    // A short read has emptied the socket. Clearing its readiness spares the next call a futile `recv`.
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
#[derive(Debug)]
pub struct TcpStream(Stream);

#[derive(Debug)]
enum Stream {
    Uring(glommio::net::TcpStream),
    Epoll(Polled<net::TcpStream>),
}

impl From<OwnedFd> for TcpStream {
    #[allow(unsafe_code)]
    fn from(socket: OwnedFd) -> Self {
        Self(match current() {
            // SAFETY: `into_raw_fd` gives up the ownership, so the new stream is the only owner.
            Io::Uring => Stream::Uring(unsafe { FromRawFd::from_raw_fd(socket.into_raw_fd()) }),
            Io::Epoll => Stream::Epoll(Polled::new(socket.into())),
        })
    }
}

impl TcpStream {
    /// Connects to `address`, with no timeout but the kernel's.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        Ok(Self(match current() {
            Io::Uring => Stream::Uring(glommio::net::TcpStream::connect(address).await?),
            Io::Epoll => Stream::Epoll(Polled::new(
                tokio::net::TcpStream::connect(address).await?.into_std()?,
            )),
        }))
    }

    /// Connects, or fails with `TimedOut` after `time`.
    pub async fn connect_timeout(address: SocketAddr, time: Duration) -> io::Result<Self> {
        if current() == Io::Uring {
            let stream = glommio::net::TcpStream::connect_timeout(address, time).await?;
            return Ok(Self(Stream::Uring(stream)));
        }
        let late = || Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out"));
        within(time, Self::connect(address)).await.unwrap_or_else(late)
    }

    /// Connects to a unix socket. Does not wait if its backlog is full.
    pub fn connect_unix(path: &Path) -> io::Result<Self> {
        crate::unix::connect_unix(path).map(Self::from)
    }

    /// Waits for bytes, and copies them to `buffer` without consuming them. Returns their number, which is 0 at EOF.
    pub async fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Stream::Uring(stream) => Ok(stream.peek(buffer).await?),
            Stream::Epoll(stream) => {
                poll_fn(|context| stream.poll_receive(context, buffer, RecvFlags::PEEK)).await
            }
        }
    }

    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        Ok(rustix::net::sockopt::set_tcp_nodelay(self, is_on)?)
    }

    /// The address of the other side. An IPv4 client of a listener for both families has `10.0.0.1`, not `::ffff:10.0.0.1`.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let mut address = match &self.0 {
            Stream::Uring(stream) => stream.peer_addr()?,
            Stream::Epoll(stream) => stream.file().peer_addr()?,
        };
        address.set_ip(address.ip().to_canonical());
        Ok(address)
    }
}

impl AsRawFd for TcpStream {
    fn as_raw_fd(&self) -> RawFd {
        match &self.0 {
            Stream::Uring(stream) => stream.as_raw_fd(),
            Stream::Epoll(stream) => stream.file().as_raw_fd(),
        }
    }
}

impl AsFd for TcpStream {
    #[allow(unsafe_code)]
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the stream owns the descriptor, and closes it only when it is dropped.
        unsafe { BorrowedFd::borrow_raw(self.as_raw_fd()) }
    }
}

impl AsyncRead for TcpStream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Stream::Uring(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Epoll(stream) => stream.poll_receive(context, buffer, RecvFlags::empty()),
        }
    }
}

impl AsyncWrite for TcpStream {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Stream::Uring(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Epoll(stream) => stream.poll_send(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // There is nothing to flush: writes go straight to the kernel.
        Poll::Ready(Ok(()))
    }

    /// Closes the sending side.
    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Stream::Uring(stream) => Pin::new(stream).poll_close(context),
            Stream::Epoll(stream) => Poll::Ready(stream.file().shutdown(Shutdown::Write)),
        }
    }
}

/// A listening socket on this thread's executor.
#[derive(Debug)]
pub struct TcpListener(Listener);

#[derive(Debug)]
enum Listener {
    Uring(glommio::net::TcpListener),
    Epoll(Polled<net::TcpListener>),
}

impl From<OwnedFd> for TcpListener {
    #[allow(unsafe_code)]
    fn from(socket: OwnedFd) -> Self {
        Self(match current() {
            // SAFETY: `into_raw_fd` gives up the ownership, so the new listener is the only owner.
            Io::Uring => Listener::Uring(unsafe { FromRawFd::from_raw_fd(socket.into_raw_fd()) }),
            Io::Epoll => {
                ioctl_fionbio(&socket, true).expect("invariant: any open socket has this flag");
                Listener::Epoll(Polled::new(socket.into()))
            }
        })
    }
}

impl TcpListener {
    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<AcceptedTcpStream> {
        Ok(AcceptedTcpStream(match &self.0 {
            Listener::Uring(listener) => Accepted::Uring(listener.shared_accept().await?),
            Listener::Epoll(listener) => loop {
                match accept_with(listener.file(), SocketFlags::CLOEXEC) {
                    Err(Errno::AGAIN) => listener.registration()?.readable().await?.clear_ready(),
                    accepted => break Accepted::Epoll(accepted?),
                }
            },
        }))
    }

    /// Listens on `address` without setting socket options. For tests.
    pub fn bind(address: impl net::ToSocketAddrs) -> io::Result<Self> {
        net::TcpListener::bind(address).map(|listener| OwnedFd::from(listener).into())
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Listener::Uring(listener) => Ok(listener.local_addr()?),
            Listener::Epoll(listener) => listener.file().local_addr(),
        }
    }
}

/// An accepted connection that is not bound to an executor yet. It can move to any with the same backend (io_uring or epoll).
#[derive(Debug)]
pub struct AcceptedTcpStream(Accepted);

#[derive(Debug)]
enum Accepted {
    Uring(glommio::net::AcceptedTcpStream),
    Epoll(OwnedFd),
}

impl AcceptedTcpStream {
    /// Moves the connection to the current executor. Always call it: on io_uring the descriptor leaks otherwise.
    pub fn bind_to_executor(self) -> TcpStream {
        match self.0 {
            Accepted::Uring(accepted) => TcpStream(Stream::Uring(accepted.bind_to_executor())),
            Accepted::Epoll(socket) => socket.into(),
        }
    }
}
