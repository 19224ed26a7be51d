//! Connecting, also again after a loss.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use urd_runtime::{self as runtime, Timer};

use super::connection::Connection;
use super::login::SharedLogin;
use super::request_head::RequestHead;
use super::transport::{ResolvedAddress, Transport, TransportError};
use crate::tls::Encryption;

/// Pauses between attempts to reconnect double from `PAUSE_MIN` to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Timeout for connecting to one of several servers. It is short because a paused process accepts
/// and never responds.
const BRIEF_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// A server to connect to, the calls to make there, and a timeout.
#[derive(Clone, Debug)]
pub struct Dial {
    pub address: ResolvedAddress,
    /// The server's `host:port`, which is resolved again if connecting to `address` fails. `None`
    /// for a unix socket.
    pub host_and_port: Option<String>,
    pub request_head: RequestHead,
    pub timeout: Duration,
    pub encryption: Option<Encryption>,
    /// The source of the auth token that each request carries. `None` without credentials.
    pub login: Option<Arc<SharedLogin>>,
}

/// An open socket with its HTTP/2 state. `T` is the context of each call.
pub struct Connected<T> {
    pub transport: Transport,
    pub connection: Connection<T>,
}

impl Dial {
    #[cfg(test)]
    pub fn plain(address: ResolvedAddress, head: RequestHead, timeout: Duration) -> Dial {
        Dial {
            address,
            host_and_port: None,
            request_head: head,
            timeout,
            encryption: None,
            login: None,
        }
    }

    /// Connects and waits for the server's settings.
    pub async fn connect<T>(&self) -> Result<Connected<T>, TransportError> {
        self.connect_within(self.timeout).await
    }

    /// Connects with a timeout that is short enough to try another server afterwards.
    pub async fn connect_briefly<T>(&self) -> Result<Connected<T>, TransportError> {
        self.connect_within(self.timeout.min(BRIEF_TIMEOUT_MAX)).await
    }

    /// Reconnects after a loss, with retries until the timeout. Pauses first if the lost connection
    /// got no response (`had_response` is false), to avoid a busy loop with a server that accepts
    /// connections and closes them at once.
    pub async fn reconnect<T>(&self, had_response: bool) -> Result<Connected<T>, TransportError> {
        let deadline = Instant::now() + self.timeout;
        let mut pause = if had_response { Duration::ZERO } else { PAUSE_MIN };
        loop {
            if !pause.is_zero() {
                Timer::new(pause).await;
            }
            let time_left = deadline.saturating_duration_since(Instant::now());
            match self.connect_within(time_left.max(PAUSE_MIN)).await {
                Ok(connected) => return Ok(connected),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => {}
            }
            pause = (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        }
    }

    /// Connects to the known address. If that fails, tries the other addresses of the server's
    /// name. Each attempt may take `timeout`. An error is that of the known address.
    async fn connect_within<T>(&self, timeout: Duration) -> Result<Connected<T>, TransportError> {
        let error = match self.connect_to(&self.address, timeout).await {
            Ok(connected) => return Ok(connected),
            Err(error) => error,
        };
        for address in self.other_addresses().await {
            if let Ok(connected) = self.connect_to(&address, timeout).await {
                return Ok(connected);
            }
        }
        Err(error)
    }

    /// The addresses to which the server's name resolves now, other than the known `address`. Empty
    /// if the server has no host name, or if the lookup fails.
    async fn other_addresses(&self) -> Vec<ResolvedAddress> {
        let host_and_port =
            self.host_and_port.clone().filter(|it| it.parse::<SocketAddr>().is_err());
        let Some(host_and_port) = host_and_port else { return Vec::new() };
        let look_up = move || host_and_port.to_socket_addrs().map(Iterator::collect::<Vec<_>>);
        let found = runtime::spawn_blocking(look_up).await.unwrap_or_default();
        found
            .into_iter()
            .map(ResolvedAddress::Tcp)
            .filter(|address| *address != self.address)
            .collect()
    }

    async fn connect_to<T>(
        &self,
        address: &ResolvedAddress,
        timeout: Duration,
    ) -> Result<Connected<T>, TransportError> {
        let connected = async {
            let mut connection = Connection::new(self.request_head.clone());
            if let Some(login) = &self.login {
                connection.set_token(login.token());
            }
            let encryption = self.encryption.clone();
            let mut transport = Transport::connect(address, encryption, timeout).await?;
            transport.open(&mut connection).await?;
            Ok(Connected { transport, connection })
        };
        let timed_out = async {
            Timer::new(timeout).await;
            let reason = format!("no HTTP/2 settings within {timeout:?}");
            Err(TransportError::Connect { address: address.clone(), reason })
        };
        connected.or(timed_out).await
    }
}
