//! Opens a stream to a peer address: resolves its name, races its IP addresses, and starts TLS.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::{AsyncReadExt, AsyncWriteExt, FutureExt, StreamExt};
use futures_util::stream::FuturesUnordered;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use urd_client::http1::Tunnel;
use urd_client::tls::{MaybeTlsStream, TlsIdentity};

use super::address::{PeerAddress, PeerEndpoint};
use super::host::{ByteStream, PeerHost};
use super::upgrade::{PROTOCOL, parse_status};

/// How long an attempt to connect runs alone, before the next address is tried beside it.
const HEAD_START: Duration = Duration::from_millis(300);

type DialledStream = MaybeTlsStream<Box<dyn ByteStream>>;

/// What a process needs to connect to members.
#[derive(Clone, Copy)]
pub(super) struct Dialler<'a> {
    pub(super) host: &'a Rc<dyn PeerHost>,
    /// Needed for addresses with TLS.
    pub(super) identity: Option<&'a Arc<TlsIdentity>>,
    /// The limit for a TCP connection to one address. Name lookups have only the resolver's own
    /// limit.
    pub(super) connect_timeout: Duration,
    /// The limit for each later step.
    pub(super) timeout: Duration,
}

impl Dialler<'_> {
    /// Connects to `address`, with TLS if the address requires it.
    pub(super) async fn connect(self, address: &PeerAddress) -> io::Result<DialledStream> {
        let stream = self.connect_socket(address).await?;
        if !address.is_encrypted {
            return Ok(MaybeTlsStream::Plain(stream));
        }
        let identity = self.identity.ok_or_else(|| io::Error::other("TLS is not set up here"))?;
        self.start_tls(stream, address, identity).await
    }

    /// Connects directly, or else through the forward proxy. Machines often have a proxy for other
    /// purposes, so the direct route comes first.
    async fn connect_socket(self, address: &PeerAddress) -> io::Result<Box<dyn ByteStream>> {
        let (host, port) = match &address.endpoint {
            PeerEndpoint::Unix(path) => return self.host.connect_unix(path),
            PeerEndpoint::Tcp { host, port } => (host, *port),
        };
        let direct = self.connect_tcp(host, port);
        let Some(tunnel) = self.host.tunnel_to(host, port, address.is_encrypted) else {
            return direct.await;
        };
        let tunnelled = async {
            self.open_tunnel(&tunnel).await.map_err(|error| {
                io::Error::other(format!("the proxy in HTTP_PROXY or HTTPS_PROXY: {error}"))
            })
        };
        let attempts = [direct.boxed_local(), tunnelled.boxed_local()];
        self.first_success(attempts.into_iter()).await.map_err(|errors| {
            let texts: Vec<_> = errors.iter().map(ToString::to_string).collect();
            io::Error::other(texts.join("; "))
        })
    }

    async fn open_tunnel(self, tunnel: &Tunnel) -> io::Result<Box<dyn ByteStream>> {
        let mut stream = self.connect_tcp(&tunnel.proxy_host, tunnel.proxy_port).await?;
        let status = self.host.within(self.timeout, request_tunnel(&mut stream, tunnel)).await;
        match status.ok_or_else(|| timed_out("no response to CONNECT"))?? {
            200..300 => Ok(stream),
            status => Err(io::Error::other(format!(
                "it responds {status} to CONNECT, which it must allow for the peer port"
            ))),
        }
    }

    async fn connect_tcp(self, host: &str, port: u16) -> io::Result<Box<dyn ByteStream>> {
        let remotes = self.host.resolve(host, port).await?;
        // The TLS settings may name a source address, so that it matches this member's certificate.
        let local = self.identity.and_then(|identity| identity.settings().local_address);
        let connect = async |remote: SocketAddr| {
            let connected =
                self.host.within(self.connect_timeout, self.host.connect(remote, local)).await;
            connected.ok_or_else(|| timed_out("connection timed out"))?
        };
        let connected = self.first_success(remotes.into_iter().map(&connect)).await;
        connected.map_err(|mut errors| {
            errors.pop().unwrap_or_else(|| io::Error::other("the host name has no address"))
        })
    }

    /// Does the client's TLS handshake. A member chooses the peer protocol by ALPN, and a proxy
    /// chooses HTTP or nothing.
    async fn start_tls(
        self,
        stream: Box<dyn ByteStream>,
        address: &PeerAddress,
        identity: &TlsIdentity,
    ) -> io::Result<DialledStream> {
        let name =
            ServerName::try_from(address.server_name().to_owned()).map_err(io::Error::other)?;
        let mut config = ClientConfig::clone(&identity.client());
        config.alpn_protocols = vec![PROTOCOL.into(), "http/1.1".into()];
        // The TLS handshake's future is boxed, since it is large and rarely needed.
        let handshake = Box::pin(MaybeTlsStream::connect(stream, Arc::new(config), name));
        let encrypted = self.host.within(self.timeout, handshake).await;
        encrypted.ok_or_else(|| timed_out("the TLS handshake took too long"))?
    }

    /// Returns the first of `attempts` that succeeds, or else all errors. The next attempt starts
    /// when one fails, or after [`HEAD_START`], so an address that drops packets costs little time.
    pub(super) async fn first_success<T, E>(
        self,
        attempts: impl Iterator<Item = impl Future<Output = Result<T, E>>>,
    ) -> Result<T, Vec<E>> {
        let mut waiting = attempts.peekable();
        let mut running = FuturesUnordered::new();
        let mut errors = Vec::new();
        loop {
            running.extend(waiting.next());
            let ended = match waiting.peek() {
                Some(_) => self.host.within(HEAD_START, running.next()).await,
                None => Some(running.next().await),
            };
            match ended {
                Some(Some(Ok(success))) => return Ok(success),
                Some(Some(Err(error))) => errors.push(error),
                Some(None) => return Err(errors),
                None => {}
            }
        }
    }
}

/// Returns the status of the proxy's response. No byte of the member can follow it, because the
/// dialling side sends first.
async fn request_tunnel(stream: &mut impl ByteStream, tunnel: &Tunnel) -> io::Result<u16> {
    stream.write_all(&tunnel.request).await?;
    let mut head = Vec::new();
    let mut buffer = [0; 1024];
    loop {
        match stream.read(&mut buffer).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => head.extend_from_slice(&buffer[..length]),
        }
        if let Some((status, _)) = parse_status(&head).map_err(io::Error::other)? {
            return Ok(status);
        }
    }
}

fn timed_out(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, text)
}

/// Completes the TLS handshake of a member or an HTTP client on a peer address. The caller limits
/// the time.
///
/// # Errors
/// The client does not support TLS, has no valid certificate, or has closed the connection.
pub async fn accept_tls<S: ByteStream>(
    stream: S,
    identity: &TlsIdentity,
) -> io::Result<MaybeTlsStream<S>> {
    let mut config = ServerConfig::clone(&identity.server());
    // Prefer the peer protocol, for which members ask by ALPN, to the protocols of HTTP clients.
    config.alpn_protocols.insert(0, PROTOCOL.into());
    MaybeTlsStream::accept(stream, Arc::new(config)).await
}
