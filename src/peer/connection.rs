//! A connection that carries frames, as a half to read and a half to write.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Once};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::poll_once;
use futures_lite::io::{AsyncRead, AsyncWrite};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use thiserror::Error;
use urd_client::lookup;
use urd_client::tls::{self, TlsIdentity};
use urd_runtime::tcp;
use urd_runtime::{self as runtime, TcpStream};

use super::address::{PeerAddress, PeerEndpoint};
use super::frame::{self, Hello, MalformedFrame, PeerDeframer, PeerFrameKind};
use super::refused;

pub type PeerStream = tls::MaybeTlsStream<TcpStream>;

/// The ALPN name of the peer protocol. HTTP clients on a peer address do not offer it in their TLS handshake.
pub const PROTOCOL: &[u8] = b"urd-peer";

const RECEIVE_BUFFER_BYTES: usize = 64 * 1024;

thread_local! {
    /// The buffer for reads from sockets. Connections share it, so that an idle one costs little memory.
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BUFFER_BYTES]);
}

/// Why a connection ended.
#[derive(Debug, Error)]
pub(super) enum BrokenConnection {
    #[error("{}", refused::explain_outgoing(.0).unwrap_or_else(|| .0.to_string()))]
    Io(#[from] io::Error),
    #[error("the peer has closed the connection")]
    Closed,
    #[error("the peer has sent nothing for {0:?}")]
    Silent(Duration),
    #[error("the peer has read nothing for {0:?}")]
    Stalled(Duration),
    #[error("malformed: {0}")]
    Malformed(#[from] MalformedFrame),
    #[error("{0}")]
    Version(String),
    #[error("the members have different histories or disks")]
    CardMismatch,
}

impl BrokenConnection {
    /// The error for a frame that the peer protocol does not allow in the connection's current state.
    pub(super) fn unexpected_frame() -> Self {
        MalformedFrame::Body("an unexpected frame").into()
    }
}

type SharedStream = Rc<RefCell<PeerStream>>;

pub(super) struct PeerFrameReader {
    stream: SharedStream,
    deframer: PeerDeframer,
    /// Most bytes that the body of the next frame may have.
    pub(super) body_bytes_max: usize,
}

#[derive(Clone)]
pub(super) struct PeerFrameWriter {
    stream: SharedStream,
}

/// Splits a connection into a reader and a writer of frames. The reader refuses a body of more than `body_bytes_max`.
pub(super) fn split_stream(
    stream: PeerStream,
    body_bytes_max: usize,
) -> (PeerFrameReader, PeerFrameWriter) {
    // Turn off Nagle's algorithm, which could delay a heartbeat until the previous one is acknowledged. An error does no harm.
    stream.inner().set_nodelay(true).ok();
    let stream = Rc::new(RefCell::new(stream));
    let deframer = PeerDeframer::default();
    (
        PeerFrameReader { stream: Rc::clone(&stream), deframer, body_bytes_max },
        PeerFrameWriter { stream },
    )
}

impl PeerFrameReader {
    /// Reads the first frame of a connection to this member. `None` if it is not a HELLO.
    pub(super) async fn read_hello(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<Hello>, BrokenConnection> {
        let (kind, body) = self.read_frame_within(timeout).await?;
        if kind != PeerFrameKind::Hello {
            return Ok(None);
        }
        // The sender's highest protocol version is in two bytes of the frame's head, which the deframer has kept.
        Ok(Some(Hello::decode(self.deframer.highest_version_bytes(), &body)?))
    }

    /// Waits for the next frame, and returns its kind and body. Fails at EOF, or if the frame is too long or damaged.
    pub(super) async fn read_frame(&mut self) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        loop {
            if let Some(frame) = self.deframer.next_frame(self.body_bytes_max)? {
                return Ok(frame);
            }
            let Self { stream, deframer, .. } = self;
            let wanted_bytes = deframer.missing_bytes().unwrap_or(RECEIVE_BUFFER_BYTES);
            let receive = poll_fn(|context| {
                RECEIVE_BUFFER.with_borrow_mut(|buffer| {
                    let buffer = &mut buffer[..wanted_bytes.min(RECEIVE_BUFFER_BYTES)];
                    let mut stream = stream.borrow_mut();
                    let received = ready!(Pin::new(&mut *stream).poll_read(context, buffer))?;
                    deframer.extend(&buffer[..received]);
                    Poll::Ready(Ok::<_, io::Error>(received))
                })
            });
            if receive.await? == 0 {
                return Err(BrokenConnection::Closed);
            }
        }
    }

    /// The next frame, which must be complete within `timeout`.
    pub(super) async fn read_frame_within(
        &mut self,
        timeout: Duration,
    ) -> Result<(PeerFrameKind, Bytes), BrokenConnection> {
        within(timeout, BrokenConnection::Silent(timeout), self.read_frame()).await
    }
}

impl PeerFrameWriter {
    /// Writes one frame. Returns the length of the whole frame.
    pub(super) async fn write_frame(
        &self,
        kind: PeerFrameKind,
        body: &[u8],
        stall_max: Duration,
    ) -> Result<usize, BrokenConnection> {
        let mut out = Vec::new();
        frame::put(&mut out, kind, |out| out.extend_from_slice(body));
        self.write(&out, stall_max).await.map(|()| out.len())
    }

    /// Writes all of `bytes`. Fails if the peer reads nothing for `stall_max`.
    pub(super) async fn write(
        &self,
        bytes: &[u8],
        stall_max: Duration,
    ) -> Result<(), BrokenConnection> {
        let mut unwritten = bytes;
        while !unwritten.is_empty() {
            let write_once = async {
                let written = poll_fn(|context| {
                    Pin::new(&mut *self.stream.borrow_mut()).poll_write(context, unwritten)
                });
                let written = written.await?;
                if written == unwritten.len() {
                    // Flush, since TLS may still buffer encrypted bytes. On a plain connection the flush does nothing.
                    poll_fn(|context| Pin::new(&mut *self.stream.borrow_mut()).poll_flush(context))
                        .await?;
                }
                Ok(written)
            };
            let written =
                within(stall_max, BrokenConnection::Stalled(stall_max), write_once).await?;
            if written == 0 {
                return Err(BrokenConnection::Closed);
            }
            unwritten = &unwritten[written..];
        }
        Ok(())
    }

    /// Shuts down the write direction, if that is possible without waiting. The socket closes when reader and writer are dropped.
    pub(super) async fn close(&self) {
        let closed =
            poll_fn(|context| Pin::new(&mut *self.stream.borrow_mut()).poll_close(context));
        // The result of the shutdown is ignored: the connection ends in any case.
        poll_once(closed).await;
    }
}

/// The result of `work`, or the error `timeout_error` if it takes longer than `timeout`.
pub(super) async fn within<T, E>(
    timeout: Duration,
    timeout_error: E,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    runtime::within(timeout, work).await.unwrap_or(Err(timeout_error))
}

/// Connects to `address`, with TLS if the address requires it. TLS needs `identity`.
///
/// The first release accepted `https://` in peer URLs, but did not encrypt. So that such a cluster can be upgraded, a member
/// without any certificate file for peers connects without TLS if the peer does not support TLS.
pub(super) async fn connect(
    address: &PeerAddress,
    identity: Option<&TlsIdentity>,
    timeout: Duration,
) -> io::Result<PeerStream> {
    // The TLS settings may name a source address, so that it matches this member's certificate.
    let source_ip = identity.and_then(|identity| identity.settings().local_address);
    let stream = connect_socket(address, source_ip, timeout).await?;
    if !address.is_encrypted {
        return Ok(PeerStream::Plain(stream));
    }
    let identity = identity.ok_or_else(|| io::Error::other("TLS is not set up here"))?;
    match start_tls(stream, address, identity, timeout).await {
        Err(error) if identity.settings().files().next().is_none() && is_without_tls(&error) => {
            tracing::warn!(
                %address,
                "connected to a member without TLS, though its peer URL says https: set TLS up, or correct the URL by \
                 `member update`"
            );
            Ok(PeerStream::Plain(connect_socket(address, source_ip, timeout).await?))
        }
        encrypted => encrypted,
    }
}

/// Connects to a peer's unix socket or TCP port, without TLS. `source_ip` and `timeout` apply only to TCP.
async fn connect_socket(
    address: &PeerAddress,
    source_ip: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<TcpStream> {
    match &address.endpoint {
        PeerEndpoint::Unix(path) => TcpStream::connect_unix(path),
        PeerEndpoint::Tcp { host, port } => connect_tcp(host, *port, source_ip, timeout).await,
    }
}

/// Does the client's TLS handshake on `stream`. It asks for the peer protocol by ALPN, which distinguishes members from HTTP
/// clients.
async fn start_tls(
    stream: TcpStream,
    address: &PeerAddress,
    identity: &TlsIdentity,
    timeout: Duration,
) -> io::Result<PeerStream> {
    let timeout_error = io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long");
    let name = ServerName::try_from(address.server_name().to_owned()).map_err(io::Error::other)?;
    let mut config = ClientConfig::clone(&identity.client());
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    // The TLS handshake's future is boxed, since it is large and rarely needed.
    Box::pin(within(timeout, timeout_error, PeerStream::connect(stream, Arc::new(config), name)))
        .await
}

/// Whether a TLS handshake failed because the peer does not support TLS: it has sent other bytes, or closed the connection.
fn is_without_tls(error: &io::Error) -> bool {
    match tls::TlsFailure::of(error) {
        Some(tls::TlsFailure(cause)) => matches!(cause, rustls::Error::InvalidMessage(_)),
        None => {
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        }
    }
}

/// Completes the TLS handshake of a member or an HTTP client on a peer address. The caller limits the time.
///
/// # Errors
/// The client does not support TLS, has no valid certificate, or has closed the connection.
pub async fn accept_tls(stream: TcpStream, identity: &TlsIdentity) -> io::Result<PeerStream> {
    let mut config = ServerConfig::clone(&identity.server());
    // Prefer the peer protocol, for which members ask by ALPN, to the protocols of HTTP clients.
    config.alpn_protocols.insert(0, PROTOCOL.to_vec());
    PeerStream::accept(stream, Arc::new(config)).await
}

/// Resolves `host`, and tries its addresses in order, each for up to `timeout`. If all fail, returns the last error.
async fn connect_tcp(
    host: &str,
    port: u16,
    source_ip: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for address in lookup::addresses(host, port).await? {
        match connect_from(source_ip, address, timeout).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Connects to `remote`. The source address is `local` if this machine has it and both are IPv4, or both IPv6.
async fn connect_from(
    local: Option<IpAddr>,
    remote: SocketAddr,
    timeout: Duration,
) -> io::Result<TcpStream> {
    static WARN_ONCE: Once = Once::new();
    if let Some(local) = local.filter(|local| local.is_ipv4() == remote.is_ipv4()) {
        // This connect blocks, so it runs on another thread.
        match lookup::on_thread(move || tcp::connect_from((local, 0).into(), remote, timeout)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => WARN_ONCE.call_once(|| {
                tracing::warn!(%local, "SetMemberLocalAddr has no effect: this machine does not have the advertised address");
            }),
            connected => return connected.map(TcpStream::from),
        }
    }
    TcpStream::connect_timeout(remote, timeout).await
}
