//! The clock, tasks and sockets of the transport. The server provides real ones, and the simulator
//! its own.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use futures_lite::io::{AsyncRead, AsyncWrite};
use urd_base::race::after;
use urd_client::http1::Tunnel;

pub type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

/// A connected socket, or a layer on top of one.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> ByteStream for S {}

/// Everything that the transport needs from the machine. The transport applies all timeouts itself.
pub trait PeerHost {
    fn now(&self) -> Instant;

    /// When a periodic task should run next, at most `interval` from now. A host may align these
    /// times to save wake-ups.
    fn next_tick(&self, interval: Duration) -> Instant {
        self.now() + interval
    }

    fn sleep_until(&self, deadline: Instant) -> LocalFuture<()>;

    /// Runs `task` in the background.
    fn spawn(&self, task: LocalFuture<()>);

    /// The addresses of a name or an IP address, the preferred one first.
    fn resolve(&self, host: &str, port: u16) -> LocalFuture<io::Result<Vec<SocketAddr>>>;

    /// Opens a TCP connection, from the address `local` if that is possible.
    fn connect(
        &self,
        remote: SocketAddr,
        local: Option<IpAddr>,
    ) -> LocalFuture<io::Result<Box<dyn ByteStream>>>;

    /// The tunnel through a forward proxy that may lead to a peer, if direct connections do not.
    fn tunnel_to(&self, _host: &str, _port: u16, _is_encrypted: bool) -> Option<Tunnel> {
        None
    }

    /// Connects to a unix socket without waiting.
    fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn ByteStream>>;
}

impl dyn PeerHost {
    /// Completes after `duration`, which begins at the first poll.
    pub(super) async fn sleep(&self, duration: Duration) {
        self.sleep_until(self.now() + duration).await;
    }

    /// The output of `work`, or `None` if it takes longer than `timeout`.
    pub(super) async fn within<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        or(async { Some(work.await) }, after(self.sleep(timeout), None)).await
    }
}

/// A timer for a task that waits often. Making a new one for each wait would cost more than the
/// handling of a small message.
#[derive(Default)]
pub(super) struct ReusedTimer(Option<(Instant, LocalFuture<()>)>);

impl ReusedTimer {
    /// Completes at `deadline`. The running timer is kept if it expires at most `slack` earlier.
    pub(super) async fn wait(&mut self, host: &dyn PeerHost, deadline: Instant, slack: Duration) {
        self.0.take_if(|(at, _)| *at > deadline || *at + slack < deadline);
        loop {
            self.0.get_or_insert_with(|| (deadline, host.sleep_until(deadline))).1.as_mut().await;
            if self.0.take().is_some_and(|(at, _)| at == deadline) {
                return;
            }
        }
    }
}
