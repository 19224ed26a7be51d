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
use futures_lite::io::{AsyncRead, AsyncWrite};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use thiserror::Error;
use urd_client::lookup;
use urd_client::tls::{self, Identity};
use urd_runtime::tcp;
use urd_runtime::{self as runtime, TcpStream};

use super::address::{Address, Endpoint};
use super::frame::{self, Deframer, Hello, Kind, Malformed};
use super::refused;

pub type Stream = tls::Stream<TcpStream>;

/// The ALPN name of the peer protocol. HTTP clients on a peer address do not offer it in their TLS handshake.
pub const PROTOCOL: &[u8] = b"urd-peer";

const RECEIVE_BYTES: usize = 64 * 1024;

thread_local! {
    /// The buffer for reads from sockets. Connections share it, so that an idle one costs little memory.
    static RECEIVED: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BYTES]);
}

/// Why a connection ended.
#[derive(Debug, Error)]
pub(super) enum Broken {
    #[error("{}", refused::explain_outgoing(.0).unwrap_or_else(|| .0.to_string()))]
    Io(#[from] io::Error),
    #[error("the peer has closed the connection")]
    Closed,
    #[error("the peer has sent nothing for {0:?}")]
    Silent(Duration),
    #[error("the peer has read nothing for {0:?}")]
    Stalled(Duration),
    #[error("malformed: {0}")]
    Malformed(#[from] Malformed),
    #[error("{0}")]
    Version(String),
    #[error("the members have different histories or disks")]
    Refuted,
}

impl Broken {
    /// The error for a frame that the peer protocol does not allow in the connection's current state.
    pub(super) fn unexpected_frame() -> Self {
        Malformed::Body("an unexpected frame").into()
    }
}

type Shared = Rc<RefCell<Stream>>;

pub(super) struct Reader {
    stream: Shared,
    deframer: Deframer,
    /// Most bytes that the body of the next frame may have.
    pub(super) body_max: usize,
}

#[derive(Clone)]
pub(super) struct Writer {
    stream: Shared,
}

pub(super) fn halves(stream: Stream, body_max: usize) -> (Reader, Writer) {
    // Turn off Nagle's algorithm, which could delay a heartbeat until the previous one is acknowledged. An error does no harm.
    stream.inner().set_nodelay(true).ok();
    let stream = Rc::new(RefCell::new(stream));
    let deframer = Deframer::default();
    (Reader { stream: Rc::clone(&stream), deframer, body_max }, Writer { stream })
}

impl Reader {
    /// Reads the first frame of a connection to this member. `None` if it is not a HELLO.
    pub(super) async fn hello(&mut self, time: Duration) -> Result<Option<Hello>, Broken> {
        let (kind, body) = self.frame_within(time).await?;
        if kind != Kind::Hello {
            return Ok(None);
        }
        Ok(Some(Hello::decode(self.deframer.highest(), &body)?))
    }

    pub(super) async fn frame(&mut self) -> Result<(Kind, Bytes), Broken> {
        loop {
            if let Some(frame) = self.deframer.next(self.body_max)? {
                return Ok(frame);
            }
            let Self { stream, deframer, .. } = self;
            let receive = poll_fn(|context| {
                RECEIVED.with_borrow_mut(|buffer| {
                    let mut stream = stream.borrow_mut();
                    let received = ready!(Pin::new(&mut *stream).poll_read(context, buffer))?;
                    deframer.extend(&buffer[..received]);
                    Poll::Ready(Ok::<_, io::Error>(received))
                })
            });
            if receive.await? == 0 {
                return Err(Broken::Closed);
            }
        }
    }

    /// The next frame, which must be complete within `time`.
    pub(super) async fn frame_within(&mut self, time: Duration) -> Result<(Kind, Bytes), Broken> {
        within(time, Broken::Silent(time), self.frame()).await
    }
}

impl Writer {
    /// Writes one frame, whose body `fill` appends. Returns the length of the whole frame.
    pub(super) async fn frame(
        &self,
        kind: Kind,
        stall_max: Duration,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> Result<usize, Broken> {
        let mut out = Vec::new();
        frame::put(&mut out, kind, fill);
        self.write(&out, stall_max).await.map(|()| out.len())
    }

    /// Writes all of `bytes`. Fails if the peer reads nothing for `stall_max`.
    pub(super) async fn write(&self, bytes: &[u8], stall_max: Duration) -> Result<(), Broken> {
        let mut left = bytes;
        while !left.is_empty() {
            let once = async {
                let written = poll_fn(|context| {
                    Pin::new(&mut *self.stream.borrow_mut()).poll_write(context, left)
                });
                let written = written.await?;
                if written == left.len() {
                    // Flush, since TLS may still buffer encrypted bytes. On a plain connection the flush does nothing.
                    poll_fn(|context| Pin::new(&mut *self.stream.borrow_mut()).poll_flush(context))
                        .await?;
                }
                Ok(written)
            };
            let written = within(stall_max, Broken::Stalled(stall_max), once).await?;
            if written == 0 {
                return Err(Broken::Closed);
            }
            left = &left[written..];
        }
        Ok(())
    }

    /// Shuts down the write direction, if that is possible without waiting. The socket closes when reader and writer are dropped.
    pub(super) async fn close(&self) {
        poll_fn(|context| {
            // The result of the shutdown is ignored: the connection ends in any case.
            drop(Pin::new(&mut *self.stream.borrow_mut()).poll_close(context));
            Poll::Ready(())
        })
        .await;
    }
}

/// The result of `work`, or the error `late` if it takes longer than `time`.
pub(super) async fn within<T, E>(
    time: Duration,
    late: E,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    runtime::within(time, work).await.unwrap_or(Err(late))
}

/// Connects to `address`, with TLS if the address requires it. TLS needs `identity`.
///
/// The first release accepted `https://` in peer URLs, but did not encrypt. So that such a cluster can be upgraded, a member
/// without any certificate file for peers connects without TLS if the peer does not support TLS.
pub(super) async fn connect(
    address: &Address,
    identity: Option<&Identity>,
    time: Duration,
) -> io::Result<Stream> {
    let local = identity.and_then(|identity| identity.settings().local_address);
    let stream = open(address, local, time).await?;
    if !address.is_encrypted {
        return Ok(Stream::Plain(stream));
    }
    let identity = identity.ok_or_else(|| io::Error::other("TLS is not set up here"))?;
    match encrypt(stream, address, identity, time).await {
        Err(error) if identity.settings().files().next().is_none() && is_without_tls(&error) => {
            tracing::warn!(
                %address,
                "connected to a member without TLS, though its peer URL says https: set TLS up, or correct the URL by \
                 `member update`"
            );
            Ok(Stream::Plain(open(address, local, time).await?))
        }
        encrypted => encrypted,
    }
}

async fn open(address: &Address, local: Option<IpAddr>, time: Duration) -> io::Result<TcpStream> {
    match &address.endpoint {
        Endpoint::Unix(path) => TcpStream::connect_unix(path),
        Endpoint::Tcp { host, port } => connect_tcp(host, *port, local, time).await,
    }
}

async fn encrypt(
    stream: TcpStream,
    address: &Address,
    identity: &Identity,
    time: Duration,
) -> io::Result<Stream> {
    let late = io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long");
    let name = ServerName::try_from(address.server_name().to_owned()).map_err(io::Error::other)?;
    let mut config = ClientConfig::clone(&identity.client());
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    // The TLS handshake's future is boxed, since it is large and rarely needed.
    Box::pin(within(time, late, Stream::connect(stream, Arc::new(config), name))).await
}

/// Whether a handshake failed because the peer does not support TLS.
fn is_without_tls(error: &io::Error) -> bool {
    match tls::Failure::of(error) {
        Some(failure) => matches!(failure.0, rustls::Error::InvalidMessage(_)),
        None => {
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        }
    }
}

/// Completes the TLS handshake of a member or an HTTP client on a peer address. The caller limits the time.
///
/// # Errors
/// The client does not support TLS, has no valid certificate, or has closed the connection.
pub async fn accept_tls(stream: TcpStream, identity: &Identity) -> io::Result<Stream> {
    let mut config = ServerConfig::clone(&identity.server());
    config.alpn_protocols.insert(0, PROTOCOL.to_vec());
    Stream::accept(stream, Arc::new(config)).await
}

async fn connect_tcp(
    host: &str,
    port: u16,
    local: Option<IpAddr>,
    time: Duration,
) -> io::Result<TcpStream> {
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for address in lookup::addresses(host, port).await? {
        match connect_from(local, address, time).await {
            Ok(stream) => return Ok(stream),
            Err(failed) => error = failed,
        }
    }
    Err(error)
}

/// Connects to `remote`. The source address is `local` if this machine has it and both are IPv4, or both IPv6.
async fn connect_from(
    local: Option<IpAddr>,
    remote: SocketAddr,
    time: Duration,
) -> io::Result<TcpStream> {
    static WARNING: Once = Once::new();
    if let Some(local) = local.filter(|local| local.is_ipv4() == remote.is_ipv4()) {
        match lookup::on_thread(move || tcp::connect_from((local, 0).into(), remote, time)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => WARNING.call_once(|| {
                tracing::warn!(%local, "SetMemberLocalAddr has no effect: this machine does not have the advertised address");
            }),
            connected => return connected.map(TcpStream::from),
        }
    }
    TcpStream::connect_timeout(remote, time).await
}
