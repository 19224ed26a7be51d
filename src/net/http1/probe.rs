//! An HTTP/1.1 connection without socket and clock, for fuzzing.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::rt::ReadBufCursor;
use hyper::service::service_fn;
use urd_base::waker::WakerSlot;
use urd_rpc::{Body, Scope, Service};

use super::{Sending, builder, whole};

/// The client's end of an in-memory HTTP/1.1 connection, for fuzzing. [`serve`] has the server's end.
#[derive(Clone, Default)]
pub struct Client(Rc<RefCell<Wire>>);

#[derive(Default)]
struct Wire {
    received: Vec<u8>,
    is_closed: bool,
    /// Wakes the server's task when it waits for bytes from the simulated client.
    reader: WakerSlot,
    sent: Vec<u8>,
}

impl Client {
    pub fn send(&self, bytes: &[u8]) {
        let mut wire = self.0.borrow_mut();
        wire.received.extend_from_slice(bytes);
        wire.reader.wake();
    }

    pub fn close(&self) {
        let mut wire = self.0.borrow_mut();
        wire.is_closed = true;
        wire.reader.wake();
    }

    /// Removes and returns the bytes that the server has sent to this simulated client.
    #[must_use]
    pub fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.borrow_mut().sent)
    }
}

/// Runs the HTTP/1.1 server on the in-memory connection of `client`, until that connection ends.
pub fn serve<S: Service>(
    client: &Client,
    service: Rc<S>,
    message_bytes_max: usize,
) -> impl Future<Output = ()> + 'static {
    let server = Server(Rc::clone(&client.0));
    async move {
        let handler = service_fn(|request| {
            let service = Rc::clone(&service);
            async move {
                let response = match whole(request, message_bytes_max, &Arc::default()).await {
                    Ok(request) => service.http(Scope::Clients, &Rc::default(), request).await,
                    Err(refusal) => refusal.map(Body::Whole),
                };
                Ok::<_, Infallible>(response.map(|body| Sending { body, _busy: None }))
            }
        });
        // Ignore the connection's error: it concerns only the client.
        builder().serve_connection(server, handler).await.ok();
    }
}

struct Server(Rc<RefCell<Wire>>);

impl hyper::rt::Read for Server {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wire = self.0.borrow_mut();
        if wire.received.is_empty() && !wire.is_closed {
            wire.reader.register(context.waker());
            return Poll::Pending;
        }
        let taken = wire.received.len().min(buffer.remaining());
        buffer.put_slice(wire.received.get(..taken).unwrap_or_default());
        wire.received.drain(..taken);
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Write for Server {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.borrow_mut().sent.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
