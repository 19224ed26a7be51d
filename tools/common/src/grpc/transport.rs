//! The socket of a [`Connection`], with TLS or without.
//!
//! With TLS, all waiting bytes are encrypted into as few records as possible and sent with one
//! system call.
//!
//! The connections of an executor share one receive buffer. Only the bytes of an incomplete frame
//! are kept per connection.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use futures_lite::{AsyncRead, AsyncWrite};
use urd_client::tls::MaybeTlsStream;
use urd_runtime::TcpStream;

use super::connection::{Connection, ConnectionError, RECEIVE_BYTES_MIN};
use crate::tls::{self, Encryption};

const RECEIVE_BYTES: usize = 128 * 1024;
const _: () = assert!(RECEIVE_BYTES >= 2 * RECEIVE_BYTES_MIN);

thread_local! {
    static RECEIVE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; RECEIVE_BYTES]);
}

/// Why a connection cannot send or receive any more.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("cannot connect to {address}: {reason}")]
    Connect { address: ResolvedAddress, reason: String },
    #[error("connection lost: {}", text_with_tls_advice(.0))]
    Io(io::Error),
    #[error("connection lost: closed by the server")]
    Closed,
    #[error(transparent)]
    Connection(#[from] ConnectionError),
}

pub struct Transport {
    stream: MaybeTlsStream<TcpStream>,
    /// How many bytes of the connection's output buffer are already written to the socket.
    output_offset: usize,
    /// Received bytes of an incomplete frame.
    partial_frame: Vec<u8>,
    /// Bytes sent since the count was last reset, without those that TLS adds.
    pub bytes_sent: u64,
    pub bytes_received: u64,
}

impl Transport {
    pub async fn connect(
        address: &ResolvedAddress,
        encryption: Option<Encryption>,
        timeout: Duration,
    ) -> Result<Transport, TransportError> {
        Ok(Transport {
            stream: connect_stream(address, encryption, timeout).await?,
            output_offset: 0,
            partial_frame: Vec::new(),
            bytes_sent: 0,
            bytes_received: 0,
        })
    }

    /// Sends the output of `connection`. Ready once all is sent.
    pub fn poll_send<T>(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection<T>,
    ) -> Poll<Result<(), TransportError>> {
        let output = connection.output();
        while self.output_offset < output.len() {
            let written =
                ready!(Pin::new(&mut self.stream).poll_write(cx, &output[self.output_offset..]));
            let written = written.map_err(TransportError::Io)?;
            self.output_offset += written;
            self.bytes_sent += written as u64;
        }
        output.clear();
        self.output_offset = 0;
        if let MaybeTlsStream::Tls(_) = &self.stream {
            // Flush the TLS records that the socket has not taken yet.
            ready!(Pin::new(&mut self.stream).poll_flush(cx)).map_err(TransportError::Io)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads from the socket once, and passes the bytes to `connection`.
    pub fn poll_receive<T>(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection<T>,
    ) -> Poll<Result<(), TransportError>> {
        RECEIVE_BUFFER.with_borrow_mut(|buffer| {
            let partial_bytes = self.partial_frame.len();
            let received_bytes =
                ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer[partial_bytes..]));
            let received_bytes = received_bytes.map_err(TransportError::Io)?;
            if received_bytes == 0 {
                return Poll::Ready(Err(TransportError::Closed));
            }
            self.bytes_received += received_bytes as u64;
            // Put the previous read's incomplete frame into the space that was left in front of the
            // new bytes.
            buffer[..partial_bytes].copy_from_slice(&self.partial_frame);
            self.partial_frame.clear();
            let filled_bytes = partial_bytes + received_bytes;
            let parsed_bytes = connection.receive(&buffer[..filled_bytes])?;
            self.partial_frame.extend_from_slice(&buffer[parsed_bytes..filled_bytes]);
            Poll::Ready(Ok(()))
        })
    }

    /// Sends the preface and waits for the server's settings.
    pub async fn open<T>(&mut self, connection: &mut Connection<T>) -> Result<(), TransportError> {
        poll_fn(|cx| {
            while !connection.is_open() {
                // Read the server's SETTINGS even if the socket's send buffer is full: a later poll
                // sends the unsent output.
                if let Poll::Ready(Err(error)) = self.poll_send(cx, connection) {
                    return Poll::Ready(Err(error));
                }
                ready!(self.poll_receive(cx, connection))?;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }
}

/// `timeout` does not cover the TLS handshake.
pub async fn connect_stream(
    address: &ResolvedAddress,
    encryption: Option<Encryption>,
    timeout: Duration,
) -> Result<MaybeTlsStream<TcpStream>, TransportError> {
    let connect_error =
        |reason: String| TransportError::Connect { address: address.clone(), reason };
    let socket = connect_socket(address, timeout).await;
    let socket = socket.map_err(|error| connect_error(connect_error_text(error)))?;
    let Some(encryption) = encryption else { return Ok(MaybeTlsStream::Plain(socket)) };
    encryption.connect(socket).await.map_err(|error| connect_error(text_with_tls_advice(&error)))
}

/// `timeout` applies only to TCP.
async fn connect_socket(address: &ResolvedAddress, timeout: Duration) -> io::Result<TcpStream> {
    match address {
        ResolvedAddress::Unix(path) => TcpStream::connect_unix(path),
        ResolvedAddress::Tcp(address) => {
            let stream = TcpStream::connect_timeout(*address, timeout).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        }
    }
}

fn text_with_tls_advice(error: &io::Error) -> String {
    tls::explain(error).unwrap_or_else(|| error.to_string())
}

/// The text of a failed connect. A timeout that does not come from the kernel is just "timed out".
fn connect_error_text(error: io::Error) -> String {
    match (error.raw_os_error(), error.kind()) {
        (None, io::ErrorKind::TimedOut) => "timed out".into(),
        _ => error.to_string(),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResolvedAddress {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl From<SocketAddr> for ResolvedAddress {
    fn from(address: SocketAddr) -> ResolvedAddress {
        ResolvedAddress::Tcp(address)
    }
}

impl fmt::Display for ResolvedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ResolvedAddress::Tcp(address) => address.fmt(f),
            ResolvedAddress::Unix(path) => path.display().fmt(f),
        }
    }
}
