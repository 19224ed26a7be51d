//! Makes TCP sockets that behave as those of etcd do. They block, and belong to no executor.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

/// Connections that the kernel completes before they are accepted: enough for thousands of clients
/// that connect at once.
pub const BACKLOG: i32 = 4096;
/// Idle time before the first keepalive probe, as in etcd. It keeps quiet watches alive in NAT and
/// load balancers.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Time between unanswered keepalive probes, as in Go.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// How a listener shares its port with other listeners.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sharing {
    /// `SO_REUSEPORT`: other sockets may listen on the same address, and each gets some of the
    /// connections.
    pub reuses_port: bool,
    /// Whether the port's other IP family is left to another listener, so that `0.0.0.0` means only
    /// IPv4 and `[::]` only IPv6.
    pub is_single_family: bool,
}

/// Listens on `address`. As in Go, `0.0.0.0` and `[::]` both mean all addresses of IPv4 and, unless
/// it is off, of IPv6. With `sharing.is_single_family`, they mean only their own family. Accepted
/// connections inherit TCP keepalive.
///
/// # Errors
/// The address is in use, is not of this machine, or is forbidden.
pub fn listen(address: SocketAddr, sharing: Sharing) -> io::Result<TcpListener> {
    if !address.ip().is_unspecified() || sharing.is_single_family {
        return Ok(listen_on(address, sharing)?);
    }
    match listen_on((Ipv6Addr::UNSPECIFIED, address.port()).into(), sharing) {
        // IPv6 may be off on this machine, so try IPv4 alone.
        Err(errno) if errno != Errno::ADDRINUSE => {
            Ok(listen_on((Ipv4Addr::UNSPECIFIED, address.port()).into(), sharing)?)
        }
        listening => Ok(listening?),
    }
}

/// Listens on exactly `address`.
fn listen_on(address: SocketAddr, sharing: Sharing) -> Result<TcpListener, Errno> {
    let socket = socket(address)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if sharing.reuses_port {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if address.is_ipv6() && address.ip().is_unspecified() {
        // Set `IPV6_V6ONLY` explicitly, since its default depends on the sysctl
        // net.ipv6.bindv6only.
        sockopt::set_ipv6_v6only(&socket, sharing.is_single_family)?;
    }
    // Errors are ignored: a sandbox may lack the keepalive options, and connections work without
    // them.
    sockopt::set_socket_keepalive(&socket, true).ok();
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE).ok();
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL).ok();
    net::bind(&socket, &address)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Connects from `local` to `remote`, which must be of the same family. Blocks for at most
/// `timeout`.
///
/// # Errors
/// `local` is not of this machine, or there is no connection in time.
pub fn connect_from(
    local: SocketAddr,
    remote: SocketAddr,
    timeout: Duration,
) -> io::Result<OwnedFd> {
    let socket = socket(local)?;
    net::bind(&socket, &local)?;
    // Limit the time of `connect` by the send timeout, which Linux applies to it.
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(timeout))?;
    match net::connect(&socket, &remote) {
        Err(Errno::INPROGRESS) => return Err(io::ErrorKind::TimedOut.into()),
        connected => connected?,
    }
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, None)?;
    Ok(socket)
}

pub(super) fn socket(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)
}
