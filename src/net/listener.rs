//! Listening sockets.
//!
//! With `SO_REUSEPORT` two servers could listen on one port by mistake, and each would get some of
//! the connections. So a second server gets an error, unless `--socket-reuse-port` is set.
//!
//! Any executor can serve a connection from [`Listener::accept`]. Its [`ListenerOptions`] are
//! copied to that executor.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use thiserror::Error;
use urd_client::tls::TlsIdentity;
use urd_rpc::Scope;
use urd_runtime::tcp::{self, Sharing};
use urd_runtime::unix::{self as socket, SocketFile};
use urd_runtime::{self as runtime, AcceptedTcpStream, TcpListener};

/// How the connections of one listener are served.
#[derive(Clone, Debug)]
pub struct ListenerOptions {
    pub scope: Scope,
    /// The certificates of an `https://` address. `None`: connections are not encrypted.
    pub identity: Option<Arc<TlsIdentity>>,
    /// Whether clients may also connect without TLS, because the address is configured with
    /// `http://` as well.
    pub is_tls_optional: bool,
}

/// Pause before `accept` is retried after the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Errors after which the listener still works. Linux reports a new connection's pending network
/// error as one of `accept(2)`.
const RETRIED_ACCEPT_ERRORS: &[Errno] = &[
    Errno::CONNABORTED,
    Errno::INTR,
    Errno::PERM,
    Errno::PROTO,
    Errno::NETDOWN,
    Errno::NOPROTOOPT,
    Errno::HOSTDOWN,
    Errno::NONET,
    Errno::HOSTUNREACH,
    Errno::OPNOTSUPP,
    Errno::NETUNREACH,
];

#[derive(Debug, Error)]
pub enum BindError {
    #[error(
        "cannot listen on {address}: the address is in use; another server may be running \
         (`ss -ltnp` shows which), stop it or choose another address"
    )]
    InUse { address: SocketAddr },
    #[error(
        "cannot listen on {address}: this machine has no such address; listen on one of its own \
         (`ip address` shows them), or on 0.0.0.0 for all"
    )]
    NotAvailable { address: SocketAddr },
    #[error(
        "cannot listen on {address}: permission denied; ports below 1024 need CAP_NET_BIND_SERVICE"
    )]
    NotPermitted { address: SocketAddr },
    #[error("cannot listen on {address}: {source}")]
    Other { address: SocketAddr, source: io::Error },
    #[error(
        "cannot listen on the unix socket {}: another server listens there (`ss -lxp` shows which), stop it or choose \
         another path",
        path.display()
    )]
    SocketInUse { path: PathBuf },
    #[error(
        "cannot listen on the unix socket {}: the path is a file that is not a socket; choose another path",
        path.display()
    )]
    NotASocket { path: PathBuf },
    #[error("cannot listen on the unix socket {}: {source}", path.display())]
    Socket { path: PathBuf, source: io::Error },
}

impl BindError {
    fn new(address: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { address },
            io::ErrorKind::AddrNotAvailable => Self::NotAvailable { address },
            io::ErrorKind::PermissionDenied => Self::NotPermitted { address },
            _ => Self::Other { address, source },
        }
    }

    /// `AlreadyExists` means that a file of another type is at `path`.
    fn of_unix_socket(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::SocketInUse { path },
            io::ErrorKind::AlreadyExists => Self::NotASocket { path },
            _ => Self::Socket { path, source },
        }
    }

    /// Whether binding failed because another process listens on the address. That process may be
    /// about to end.
    pub fn is_in_use(&self) -> bool {
        matches!(self, Self::InUse { .. } | Self::SocketInUse { .. })
    }
}

/// A listening socket without an executor: the server binds its addresses before it starts
/// executors.
#[derive(Debug)]
pub struct Bound {
    /// Removes a unix socket's file when dropped. Declared first, so that this happens before the
    /// socket is closed.
    file: Option<SocketFile>,
    listener: OwnedFd,
    /// The bound TCP address. `None` for a unix socket.
    address: Option<SocketAddr>,
}

impl Bound {
    /// Binds `address`. Clients can connect from now on, and wait in the backlog.
    pub fn bind(address: SocketAddr) -> Result<Self, BindError> {
        Self::bind_shared(address, Sharing::default())
    }

    /// A second descriptor of the same socket. Only the original removes the file of a unix socket.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { file: None, listener: self.listener.try_clone()?, address: self.address })
    }

    /// Binds `address`. `sharing` says whether other listeners may use the same address, or its
    /// port in the other IP family.
    pub fn bind_shared(address: SocketAddr, sharing: Sharing) -> Result<Self, BindError> {
        let to_bind_error = |source| BindError::new(address, source);
        let listener = tcp::listen(address, sharing).map_err(to_bind_error)?;
        // For port 0 the kernel has chosen a port, so read it back.
        let address =
            SocketAddr::new(address.ip(), listener.local_addr().map_err(to_bind_error)?.port());
        Ok(Self { listener: listener.into(), address: Some(address), file: None })
    }

    /// Binds a unix socket at `path`. As in etcd, the umask decides the file's permissions. The
    /// file is removed when the listener is dropped.
    pub fn bind_unix(path: &Path) -> Result<Self, BindError> {
        let to_bind_error = |source| BindError::of_unix_socket(path, source);
        let (listener, file) = socket::bind_unix(path).map_err(to_bind_error)?;
        // The socket listens already. Calling `listen` again raises its backlog to that of TCP
        // listeners.
        rustix::net::listen(&listener, tcp::BACKLOG)
            .map_err(|errno| to_bind_error(errno.into()))?;
        Ok(Self { listener, address: None, file: Some(file) })
    }

    /// The address with its port, also if port 0 was requested. `None` for a unix socket.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Accepts a connection if one is waiting.
    pub(super) fn try_accept(&self) -> io::Result<AcceptedTcpStream> {
        rustix::io::ioctl_fionbio(&self.listener, true)?;
        Ok(rustix::net::accept_with(&self.listener, rustix::net::SocketFlags::CLOEXEC)?.into())
    }

    pub fn listen(self) -> Listener {
        Listener { listener: self.listener.into(), _file: self.file }
    }
}

/// A listening socket on an executor.
#[derive(Debug)]
pub struct Listener {
    /// Removes a unix socket's file when dropped. Declared first, so that this happens before the
    /// socket is closed.
    _file: Option<SocketFile>,
    listener: TcpListener,
}

impl Listener {
    /// Waits for the next connection.
    ///
    /// Errors of a single connection are skipped. If the process has no free descriptors, this
    /// waits for one. Any other error means that the listening socket cannot be used any more.
    pub async fn accept(&self) -> io::Result<AcceptedTcpStream> {
        let mut has_warned = false;
        loop {
            let error = match self.listener.accept().await {
                Ok(accepted) => return Ok(accepted),
                Err(error) => error,
            };
            match AcceptRetry::after(&error) {
                AcceptRetry::AtOnce => {}
                AcceptRetry::AfterPause => {
                    if !has_warned {
                        has_warned = true;
                        tracing::warn!(
                            %error,
                            "cannot accept connections; raise the open file limit (ulimit -n)"
                        );
                    }
                    runtime::sleep(ACCEPT_PAUSE).await;
                }
                AcceptRetry::Never => return Err(error),
            }
        }
    }
}

/// When [`Listener::accept`] repeats a failed `accept(2)`.
#[derive(Debug, PartialEq, Eq)]
enum AcceptRetry {
    AtOnce,
    AfterPause,
    Never,
}

impl AcceptRetry {
    fn after(error: &io::Error) -> Self {
        match Errno::from_io_error(error) {
            Some(errno) if RETRIED_ACCEPT_ERRORS.contains(&errno) => Self::AtOnce,
            Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => Self::AfterPause,
            _ => Self::Never,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AcceptRetry::{AfterPause, AtOnce, Never};
    use super::*;

    #[test]
    fn only_errors_of_the_listening_socket_end_accept() {
        let cases: [(&[Errno], AcceptRetry); 5] = [
            (&[Errno::CONNABORTED, Errno::INTR, Errno::PERM], AtOnce),
            (&[Errno::PROTO, Errno::NOPROTOOPT, Errno::OPNOTSUPP, Errno::NONET], AtOnce),
            (&[Errno::NETDOWN, Errno::NETUNREACH, Errno::HOSTDOWN, Errno::HOSTUNREACH], AtOnce),
            (&[Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM], AfterPause),
            (&[Errno::BADF, Errno::INVAL, Errno::NOTSOCK], Never),
        ];
        for (errnos, expected) in cases {
            for &errno in errnos {
                assert_eq!(AcceptRetry::after(&errno.into()), expected, "{errno}");
            }
        }
        assert_eq!(AcceptRetry::after(&io::Error::other("no errno")), Never);
    }
}
