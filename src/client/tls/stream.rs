//! A connection with or without TLS.
//!
//! One system call receives as many records as there are, and one sends all records of a write.
//! `rustls` keeps records that the socket cannot take yet: `poll_flush` waits for them.
//!
//! All connections of a thread share its buffers, so that an idle connection has none.

use std::cell::Cell;
use std::io::{self, BufRead, IoSlice, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::thread::LocalKey;

use futures_lite::future::poll_fn;
use futures_lite::io::{AsyncRead, AsyncWrite};
use rustls::pki_types::ServerName;
use rustls::{
    ClientConfig, ClientConnection, Connection, HandshakeKind, ServerConfig, ServerConnection,
};

use super::certificate::Certificate;
use super::failure::TlsFailure;
use super::names::CertificateNames;
use super::period::CertificateTime;
use super::records::ArrivingRecord;
use super::server_name::{self, ClientHelloScan, HANDSHAKE_RECORD};

const RECEIVE_BYTES: usize = 32 * 1024;
/// A request may follow the handshake at once, and should stay in the socket until it is asked for.
const HANDSHAKE_RECEIVE_BYTES: usize = 3 * 1024;
/// Decrypted bytes that `rustls` may keep before they must be read.
const PLAINTEXT_BYTES_MAX: usize = 16 * 1024;
/// Encrypted bytes that `rustls` may keep while the socket blocks.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

/// Go's error text for a client without TLS.
const NOT_TLS: &str = "first record does not look like a TLS handshake";

thread_local! {
    static RECEIVE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// A buffer that joins several TLS records for one write to the socket.
    static GATHER_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Lends one of this thread's buffers to `work`. A nested call, as for TLS through a proxy's TLS,
/// gets an empty buffer.
fn with_buffer<T>(
    key: &'static LocalKey<Cell<Vec<u8>>>,
    work: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    let mut buffer = key.take();
    let result = work(&mut buffer);
    key.set(buffer);
    result
}

/// A connection with or without TLS.
pub enum MaybeTlsStream<S> {
    Plain(S),
    /// A TLS connection whose handshake is complete.
    Tls(Box<Encrypted<S>>),
}

/// The result of [`MaybeTlsStream::poll_read_bounded`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundedRead {
    /// 0 at the end of the stream.
    Bytes(usize),
    /// The next bytes are in a record of this length, which can only be decrypted as a whole.
    LongRecord(usize),
}

pub struct Encrypted<S> {
    stream: S,
    pub(super) tls: Connection,
    arriving: ArrivingRecord,
    /// Encrypted bytes that were read from the socket, but do not fit into the buffers of `rustls`
    /// yet.
    undecrypted: Vec<u8>,
    /// The bytes of a `ClientHello` that have arrived so far. `None` if no `ClientHello` is
    /// expected.
    partial_hello: Option<Vec<u8>>,
    peer_names: Option<CertificateNames>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> MaybeTlsStream<S> {
    /// Waits for a client's handshake, without a timeout.
    ///
    /// # Errors
    /// The client does not use TLS, its certificate is refused, or it has disconnected.
    pub async fn accept(stream: S, config: Arc<ServerConfig>) -> io::Result<Self> {
        let tls = ServerConnection::new(config).map_err(tls_io_error)?;
        Self::handshake(stream, tls.into()).await
    }

    /// Begins TLS with a server whose certificate must be valid for `name`.
    ///
    /// # Errors
    /// The server does not use TLS, or one side refuses the other's certificate.
    pub async fn connect(
        stream: S,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<Self> {
        let tls = ClientConnection::new(config, name).map_err(tls_io_error)?;
        Self::handshake(stream, tls.into()).await
    }

    /// Like `poll_read`, for a reader that limits its memory. It reads no further ahead than to the
    /// end of a record of up to `record_bytes_max`.
    #[inline]
    pub fn poll_read_bounded(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        record_bytes_max: usize,
    ) -> Poll<io::Result<BoundedRead>> {
        let encrypted = match self {
            Self::Plain(stream) => {
                return Pin::new(stream).poll_read(context, buffer).map_ok(BoundedRead::Bytes);
            }
            Self::Tls(encrypted) => encrypted,
        };
        loop {
            if let Some(bytes) = encrypted.read_received(buffer)? {
                return Poll::Ready(Ok(BoundedRead::Bytes(bytes)));
            }
            let record = encrypted.arriving;
            if record.bytes() > record_bytes_max {
                return Poll::Ready(Ok(BoundedRead::LongRecord(record.bytes())));
            }
            ready!(encrypted.poll_receive(context, buffer.len().max(record.missing_bytes())))?;
        }
    }

    async fn handshake(stream: S, mut tls: Connection) -> io::Result<Self> {
        tls.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        let is_server = matches!(tls, Connection::Server(_));
        let partial_hello = is_server.then(Vec::new);
        let mut encrypted = Box::new(Encrypted {
            stream,
            tls,
            arriving: ArrivingRecord::default(),
            undecrypted: Vec::new(),
            partial_hello,
            peer_names: None,
        });
        poll_fn(|context| encrypted.poll_handshake(context)).await?;
        if let Some([certificate, ..]) = encrypted.tls.peer_certificates() {
            // The verifier has decided whether a negative serial number is allowed.
            let certificate =
                Certificate::parse_with_any_serial(certificate).map_err(tls_io_error)?;
            let is_resumed = encrypted.tls.handshake_kind() == Some(HandshakeKind::Resumed);
            if is_resumed && is_server {
                // Check the validity period again: for a resumed session, `rustls` does not verify
                // the certificate.
                let checked = certificate.period.check(CertificateTime::now());
                checked.map_err(|cause| tls_io_error(certificate.violation(cause.to_string())))?;
            }
            encrypted.peer_names = Some(CertificateNames::of(&certificate));
        }
        Ok(Self::Tls(encrypted))
    }
}

impl<S> MaybeTlsStream<S> {
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// The common name in the other side's certificate, which may be empty. `None` without a
    /// certificate.
    pub fn common_name(&self) -> Option<&str> {
        self.names().map(|names| names.common_name.as_str())
    }

    /// All names in the other side's certificate, if there is one.
    pub fn names(&self) -> Option<&CertificateNames> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(encrypted) => encrypted.peer_names.as_ref(),
        }
    }

    /// The serial numbers of the certificates that the other side has sent.
    pub fn serials(&self) -> Vec<Vec<u8>> {
        let Self::Tls(encrypted) = self else { return Vec::new() };
        let chain = encrypted.tls.peer_certificates().unwrap_or_default().iter();
        chain.filter_map(|der| Some(Certificate::parse_with_any_serial(der).ok()?.serial)).collect()
    }

    /// The protocol that ALPN has negotiated, such as `h2`. `None` without TLS or without ALPN.
    pub fn protocol(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(encrypted) => encrypted.tls.alpn_protocol(),
        }
    }

    /// Bytes that TLS holds for the socket or for the reader.
    pub fn buffered_bytes(&mut self) -> usize {
        let Self::Tls(encrypted) = self else { return 0 };
        let state = encrypted.tls.process_new_packets();
        encrypted.undecrypted.capacity()
            + state.map_or(0, |it| it.tls_bytes_to_write() + it.plaintext_bytes_to_read())
    }

    /// The underlying stream, without TLS.
    pub fn inner(&self) -> &S {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(encrypted) => &encrypted.stream,
        }
    }
}

fn invalid_data_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn tls_io_error(error: impl Into<rustls::Error>) -> io::Error {
    invalid_data_error(TlsFailure(error.into()))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Encrypted<S> {
    /// Waits for the first record with data, and copies its first bytes without consuming them.
    /// Returns their number.
    pub async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.tls.reader().fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                record => return record?.read(buffer),
            }
            poll_fn(|context| self.poll_receive(context, RECEIVE_BYTES)).await?;
        }
    }

    fn poll_handshake(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            // Send pending handshake messages first. Data that arrives with the handshake stays in
            // `rustls` until a read.
            ready!(self.poll_send_records(context))?;
            if !self.tls.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            if ready!(self.poll_receive(context, HANDSHAKE_RECEIVE_BYTES))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    /// Reads from the socket once and decrypts the bytes. Returns the number of bytes read, 0 at
    /// the end of the stream.
    fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<io::Result<usize>> {
        let result = with_buffer(&RECEIVE_BUFFER, |buffer| {
            buffer.resize(RECEIVE_BYTES, 0);
            let space = &mut buffer[..bytes_max.clamp(1, RECEIVE_BYTES)];
            let received_bytes = ready!(Pin::new(&mut self.stream).poll_read(context, space))?;
            let records = buffer.get(..received_bytes).unwrap_or_default();
            self.arriving.advance(records);
            match self.partial_hello.take() {
                Some(partial_hello) if received_bytes > 0 => {
                    self.receive_hello(partial_hello, records)?
                }
                _ => self.decrypt(records)?,
            }
            if self.arriving == ArrivingRecord::default() {
                // `rustls` shrinks the buffer of a long record only when it tries to read again.
                self.tls.read_tls(&mut NothingYet).ok();
            }
            Poll::Ready(Ok(received_bytes))
        });
        // If `rustls` has queued an alert or another TLS message, send it now instead of with the
        // next write.
        if self.tls.wants_write()
            && let Poll::Ready(Err(error)) = self.poll_send_records(context)
        {
            return Poll::Ready(Err(error));
        }
        result
    }

    /// Appends `received` to the records of a `ClientHello`, and passes them to `rustls` once the
    /// message is complete. Fails if the client's first byte is not that of a TLS handshake.
    fn receive_hello(&mut self, mut hello_records: Vec<u8>, received: &[u8]) -> io::Result<()> {
        hello_records.extend_from_slice(received);
        let is_first_hello = self.tls.handshake_kind().is_none();
        if is_first_hello && !hello_records.starts_with(&[HANDSHAKE_RECORD]) {
            // As in etcd, a client without TLS gets no alert, which it would not understand.
            return Err(invalid_data_error(NOT_TLS));
        }
        let hello = server_name::hide_invalid_name(&mut hello_records);
        if hello == ClientHelloScan::Incomplete {
            self.partial_hello = Some(hello_records);
            return Ok(());
        }
        self.decrypt(&hello_records)?;
        // After a HelloRetryRequest the client repeats the name in a second `ClientHello`, so
        // intercept that one too.
        let is_retry_requested =
            self.tls.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest);
        let awaits_second_hello =
            hello == ClientHelloScan::Hidden && is_first_hello && is_retry_requested;
        self.partial_hello = awaits_second_hello.then(Vec::new);
        Ok(())
    }

    /// Decrypts `bytes` while `rustls` has space, and keeps the rest in `undecrypted`. Empty
    /// `bytes` mean the end of the stream.
    fn decrypt(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            self.tls.read_tls(&mut bytes)?;
            let state = self.tls.process_new_packets().map_err(tls_io_error)?;
            if state.plaintext_bytes_to_read() > PLAINTEXT_BYTES_MAX {
                self.undecrypted.extend_from_slice(bytes);
                return Ok(());
            }
            // Bytes after the other side's `close_notify` are dropped.
            if bytes.is_empty() || state.peer_has_closed() {
                return Ok(());
            }
        }
    }

    fn poll_send_records(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.tls.wants_write() {
            let mut socket = SyncWriter { stream: &mut self.stream, context };
            match self.tls.write_tls(&mut socket) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// `None` if more has to be received first.
    fn read_received(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            match self.tls.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Treat a close without `close_notify` as a normal end, since many clients send
                // none. HTTP and peer frames have lengths, so truncation is still detected.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Some(0)),
                result => return result.map(Some),
            }
            if self.undecrypted.is_empty() {
                return Ok(None);
            }
            let bytes = std::mem::take(&mut self.undecrypted);
            self.decrypt(&bytes)?;
        }
    }

    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(bytes) = self.read_received(buffer)? {
                return Poll::Ready(Ok(bytes));
            }
            ready!(self.poll_receive(context, RECEIVE_BYTES))?;
        }
    }

    /// Waits until earlier records are sent, which applies backpressure to the caller.
    fn poll_write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send_records(context))?;
        let written = self.tls.writer().write(bytes)?;
        match self.poll_send_records(context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            // `rustls` keeps the records that the socket did not take. The next write or
            // `poll_flush` sends them.
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(written)),
        }
    }
}

struct NothingYet;

impl Read for NothingYet {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Adapts an asynchronous stream to the `std::io::Write` that `rustls` needs.
struct SyncWriter<'a, 'b, S> {
    stream: &'a mut S,
    context: &'a mut Context<'b>,
}

impl<S: AsyncWrite + Unpin> Write for SyncWriter<'_, '_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match Pin::new(&mut *self.stream).poll_write(self.context, bytes) {
            Poll::Ready(result) => result,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Joins the records, so that one system call sends them all.
    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        if let [record] = records {
            return self.write(record);
        }
        with_buffer(&GATHER_BUFFER, |gathered| {
            gathered.clear();
            for record in records {
                gathered.extend_from_slice(record);
            }
            self.write(gathered)
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for MaybeTlsStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(encrypted) => encrypted.poll_read(context, buffer),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MaybeTlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(encrypted) => encrypted.poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(encrypted) => {
                ready!(encrypted.poll_send_records(context))?;
                Pin::new(&mut encrypted.stream).poll_flush(context)
            }
        }
    }

    fn poll_close(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_close(context),
            Self::Tls(encrypted) => {
                // `rustls` queues `close_notify` only once, so each poll may make this call.
                encrypted.tls.send_close_notify();
                ready!(encrypted.poll_send_records(context))?;
                Pin::new(&mut encrypted.stream).poll_close(context)
            }
        }
    }
}
