//! The server's [`PeerHost`]: the executor of the current thread, and the system's sockets and
//! resolver.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Once;
use std::time::{Duration, Instant};
use std::{env, io};

use urd_base::limits;
use urd_base::url::join_host_port;
use urd_client::http1::Tunnel;
use urd_client::lookup;
use urd_runtime::{self as runtime, TcpStream, Timer, tcp};

use super::host::{ByteStream, LocalFuture, PeerHost};

pub struct RuntimeHost;

impl PeerHost for RuntimeHost {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn next_tick(&self, interval: Duration) -> Instant {
        runtime::next_tick(interval)
    }

    fn sleep_until(&self, deadline: Instant) -> LocalFuture<()> {
        Box::pin(Timer::at(deadline))
    }

    fn spawn(&self, task: LocalFuture<()>) {
        runtime::spawn_local(task).detach();
    }

    fn resolve(&self, host: &str, port: u16) -> LocalFuture<io::Result<Vec<SocketAddr>>> {
        let host = host.to_owned();
        Box::pin(async move { lookup::addresses(&host, port).await })
    }

    fn connect(
        &self,
        remote: SocketAddr,
        local: Option<IpAddr>,
    ) -> LocalFuture<io::Result<Box<dyn ByteStream>>> {
        Box::pin(async move {
            let stream = connect_from(local, remote).await?;
            // Nagle's algorithm could delay a heartbeat until the previous one is acknowledged. An
            // error does no harm.
            stream.set_nodelay(true).ok();
            Ok(Box::new(stream) as _)
        })
    }

    /// Reads the same variables as etcd, which also never uses a proxy for loopback addresses.
    fn tunnel_to(&self, host: &str, port: u16, is_encrypted: bool) -> Option<Tunnel> {
        if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            return None;
        }
        let variable = |name: &str| {
            let values = [env::var(name), env::var(name.to_lowercase())];
            values.into_iter().flatten().find(|value| !value.is_empty())
        };
        let proxy = variable(if is_encrypted { "HTTPS_PROXY" } else { "HTTP_PROXY" })?;
        Tunnel::to(&join_host_port(host, port), &proxy, &variable("NO_PROXY").unwrap_or_default())
    }

    fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(TcpStream::connect_unix(path)?))
    }
}

/// Connects to `remote`. The source address is `local` if this machine has it and both are IPv4, or
/// both IPv6.
async fn connect_from(local: Option<IpAddr>, remote: SocketAddr) -> io::Result<TcpStream> {
    static WARN_ONCE: Once = Once::new();
    if let Some(local) = local.filter(|local| local.is_ipv4() == remote.is_ipv4()) {
        // This connect blocks, so it runs on another thread.
        let timeout = limits::PEER_HANDSHAKE_TIMEOUT;
        match lookup::on_thread(move || tcp::connect_from((local, 0).into(), remote, timeout)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => WARN_ONCE.call_once(|| {
                tracing::warn!(%local, "SetMemberLocalAddr has no effect: this machine does not have the advertised address");
            }),
            connected => return connected.map(TcpStream::from),
        }
    }
    TcpStream::connect(remote).await
}
