//! Ends a connection when the other member's certificate is revoked. This covers the connections
//! that this member dials too, because they carry its log.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_lite::io::{AsyncRead, AsyncWrite};
use urd_client::tls::{MaybeTlsStream, TlsIdentity};

use super::host::ByteStream;

/// A stream whose reads and writes fail once `identity` revokes the other side's certificate.
pub fn until_revoked<S: ByteStream + 'static>(
    stream: MaybeTlsStream<S>,
    identity: Option<&Arc<TlsIdentity>>,
) -> Box<dyn ByteStream> {
    match identity.filter(|it| it.settings().crl_file.is_some()) {
        Some(identity) => Box::new(Revocable {
            serials: stream.serials(),
            stream,
            identity: Arc::clone(identity),
        }),
        None => Box::new(stream),
    }
}

struct Revocable<S> {
    stream: S,
    serials: Vec<Vec<u8>>,
    identity: Arc<TlsIdentity>,
}

impl<S: ByteStream> Revocable<S> {
    fn checked(&mut self) -> io::Result<Pin<&mut S>> {
        if self.identity.revokes(&self.serials) {
            return Err(io::Error::other("its certificate is revoked in --peer-crl-file"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: ByteStream> AsyncRead for Revocable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_read(context, bytes)
    }
}

impl<S: ByteStream> AsyncWrite for Revocable<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.checked()?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(context)
    }
}
