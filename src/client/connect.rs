//! Connections for tonic and the HTTP/1.1 client: TCP or a unix socket, with or without TLS.
//!
//! TLS is the server's own ([`crate::tls`]), which uses the I/O traits of `futures`. Two adapters
//! translate them to those of tokio and hyper.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::future::Boxed;
use futures_lite::io::{AsyncRead, AsyncWrite};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::io::ReadBuf;
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::runtime;
use tokio::time::timeout;
use tonic::transport::{self, Channel, Endpoint, Uri};
use tower_service::Service;
use urd_base::url::Url;
use urd_settings::source::Timing;

use crate::tls::{self, MaybeTlsStream};

const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 16 << 10;
const NO_HANDSHAKE: &str = "the server has closed the connection during the TLS handshake; it may not use TLS at this address";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerAddress {
    /// `host:port`, or a host alone.
    Tcp(String),
    Unix(PathBuf),
}

#[derive(Clone, Debug)]
pub struct Encryption {
    pub config: Arc<ClientConfig>,
    /// The name that the server's certificate must have.
    pub name: ServerName<'static>,
}

impl Encryption {
    pub async fn connect<S>(self, stream: S) -> io::Result<MaybeTlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let connected = MaybeTlsStream::connect(stream, self.config, self.name).await;
        connected.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), NO_HANDSHAKE),
            _ => error,
        })
    }

    /// Offers only this application protocol in the handshake.
    pub fn with_protocol(mut self, alpn_protocol: &[u8]) -> Encryption {
        Arc::make_mut(&mut self.config).alpn_protocols = vec![alpn_protocol.to_vec()];
        self
    }

    pub fn without_resumption(mut self) -> Encryption {
        Arc::make_mut(&mut self.config).resumption = Resumption::disabled();
        self
    }
}

impl ServerAddress {
    /// The `:authority` of requests.
    pub fn authority(&self) -> &str {
        match self {
            ServerAddress::Tcp(authority) => authority,
            ServerAddress::Unix(_) => "localhost",
        }
    }

    /// The endpoint for tonic. Its connections come from a [`Connector`].
    ///
    /// # Errors
    /// The authority cannot be part of a URL.
    pub fn endpoint(&self, is_encrypted: bool) -> Result<Endpoint, String> {
        let url = |scheme: &str| format!("{scheme}://{}", self.authority());
        // tonic refuses to connect to https:// URLs, because it does not know that the connector
        // uses TLS. So it gets http://, and the real scheme goes into the origin, which requests
        // carry.
        let endpoint = Endpoint::from_shared(url("http")).map_err(|error| error.to_string())?;
        let scheme = if is_encrypted { "https" } else { "http" };
        let origin = url(scheme).parse::<Uri>().map_err(|error| error.to_string())?;
        Ok(endpoint.origin(origin))
    }
}

/// Connects to one address, and ignores the URL from tonic.
#[derive(Debug, Clone)]
pub struct Connector {
    server: ServerAddress,
    encryption: Option<Encryption>,
}

impl Connector {
    pub fn new(server: ServerAddress, encryption: Option<Encryption>) -> Connector {
        Connector { server, encryption }
    }

    /// The server's `host:port`, with the default port of HTTP or HTTPS if the address has none.
    pub(super) fn host_and_port(&self) -> String {
        let authority = self.authority();
        match authority.rsplit_once(':') {
            Some((_, port)) if port.parse::<u16>().is_ok() => authority.to_owned(),
            _ => format!("{authority}:{}", if self.encryption.is_some() { 443 } else { 80 }),
        }
    }

    /// Like [`ServerAddress::endpoint`], with the timeouts of `timing`.
    pub fn endpoint(&self, timing: Timing) -> Result<Endpoint, String> {
        let endpoint = self.server.endpoint(self.encryption.is_some())?;
        Ok(endpoint
            .connect_timeout(timing.dial_timeout)
            .http2_keep_alive_interval(timing.keepalive_interval)
            .keep_alive_timeout(timing.keepalive_timeout))
    }

    /// Opens an HTTP/2 connection.
    pub fn channel(self, endpoint: Endpoint) -> Boxed<Result<Channel, transport::Error>> {
        Box::pin(async move { endpoint.connect_with_connector(self).await })
    }

    /// An HTTP/2 connection that is opened by its first call. Needs a tokio runtime.
    pub fn lazy_channel(self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self)
    }

    pub(super) fn for_http1(mut self) -> Connector {
        if let Some(encryption) = &mut self.encryption {
            Arc::make_mut(&mut encryption.config).alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        self
    }

    /// Offers one more ALPN protocol, as the last choice.
    pub(super) fn offer(&mut self, protocol: &[u8]) {
        if let Some(encryption) = &mut self.encryption {
            Arc::make_mut(&mut encryption.config).alpn_protocols.push(protocol.to_vec());
        }
    }

    pub(super) fn authority(&self) -> &str {
        self.server.authority()
    }

    pub(super) async fn connect(self) -> io::Result<MaybeTlsStream<Socket>> {
        let socket = self.open_socket(Duration::MAX).await?;
        self.handshake(socket).await
    }

    /// Opens a socket without TLS. Tries the addresses of a TCP host in turn, each for
    /// `address_timeout`. An error is that of the last address.
    pub(super) async fn open_socket(&self, address_timeout: Duration) -> io::Result<Socket> {
        if let ServerAddress::Unix(path) = &self.server {
            return Ok(Socket(Box::pin(UnixStream::connect(path).await?)));
        }
        let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for address in lookup_host(self.host_and_port()).await? {
            last_error = match timeout(address_timeout, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => {
                    return stream.set_nodelay(true).map(|()| Socket(Box::pin(stream)));
                }
                Ok(Err(error)) => error,
                Err(_) => io::Error::new(io::ErrorKind::TimedOut, "connection timed out"),
            };
        }
        Err(last_error)
    }

    pub(super) async fn handshake(&self, socket: Socket) -> io::Result<MaybeTlsStream<Socket>> {
        match self.encryption.clone() {
            Some(encryption) => encryption.connect(socket).await,
            None => Ok(MaybeTlsStream::Plain(socket)),
        }
    }
}

impl Service<Uri> for Connector {
    type Response = HyperConnection;
    type Error = io::Error;
    type Future = Boxed<io::Result<HyperConnection>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connecting = self.clone().connect();
        Box::pin(async { connecting.await.map(HyperConnection) })
    }
}

/// A TCP socket, a unix socket, or a tunnel through an HTTP proxy.
trait TokioSocket: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send {}

impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send> TokioSocket for S {}

/// Adapts a tokio socket to `AsyncRead` and `AsyncWrite` of `futures`.
pub(super) struct Socket(Pin<Box<dyn TokioSocket>>);

impl Socket {
    /// A socket whose bytes go through `stream`, a tunnel through an HTTP proxy.
    pub(super) fn tunnel(stream: MaybeTlsStream<Socket>) -> Socket {
        Socket(Box::pin(TokioIo::new(HyperConnection(stream))))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(bytes);
        ready!(self.0.as_mut().poll_read(cx, &mut buffer))?;
        Poll::Ready(Ok(buffer.filled().len()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.as_mut().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_shutdown(cx)
    }
}

/// Adapts a plain or TLS connection to hyper's `Read` and `Write`.
pub struct HyperConnection(MaybeTlsStream<Socket>);

impl Read for HyperConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        // hyper's buffer may be uninitialized, but the stream needs initialized bytes. So read into
        // a local buffer, and copy.
        let mut scratch = [0; READ_BYTES];
        let length = buffer.remaining().min(READ_BYTES);
        let read_bytes = ready!(Pin::new(&mut self.0).poll_read(cx, &mut scratch[..length]))?;
        buffer.put_slice(&scratch[..read_bytes]);
        Poll::Ready(Ok(()))
    }
}

impl Write for HyperConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(cx)
    }
}

/// Connects to each of `endpoints`, which are `https://` URLs, and returns those with a valid
/// certificate. `ca_file` is the file with trusted CAs; without it, the system's CAs are trusted.
///
/// # Errors
/// The file cannot be used, or no certificate is valid.
pub fn verified(endpoints: Vec<String>, ca_file: Option<&Path>) -> Result<Vec<String>, String> {
    let settings =
        tls::Settings { trusted_ca_file: ca_file.map(Path::to_owned), ..tls::Settings::default() };
    let config = tls::TlsIdentity::load(&settings).map_err(|error| error.to_string())?.client();
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("check certificates: {error}"))?;
    let mut valid = Vec::new();
    let mut reasons = Vec::new();
    for endpoint in endpoints {
        let verifying = verify_certificate(&endpoint, Arc::clone(&config));
        // The timeout is created inside `block_on`, because it needs the runtime's clock.
        match runtime.block_on(async { timeout(VERIFY_TIMEOUT, verifying).await }) {
            Ok(Ok(())) => valid.push(endpoint),
            Ok(Err(reason)) => reasons.push(format!("{endpoint}: {reason}")),
            Err(_) => reasons.push(format!("{endpoint}: no response in time")),
        }
    }
    if valid.is_empty() { Err(reasons.join("; ")) } else { Ok(valid) }
}

/// Only performs the TLS handshake, and sends no request.
async fn verify_certificate(endpoint: &str, config: Arc<ClientConfig>) -> Result<(), String> {
    let url = Url::parse(endpoint)?;
    let name = ServerName::try_from(url.host().to_owned()).map_err(|error| error.to_string())?;
    let server = ServerAddress::Tcp(endpoint.trim_start_matches("https://").to_owned());
    let connected = Connector::new(server, Some(Encryption { config, name })).connect().await;
    connected.map(drop).map_err(|error| error.to_string())
}
