//! An HTTP/1.1 connection without socket and clock, for fuzzing.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Request;
use hyper::rt::ReadBufCursor;
use hyper::service::service_fn;
use urd_base::waker::WakerSlot;
use urd_rpc::{Body, Scope, Service};

use super::body::read_whole_body;
use super::{ResponseBody, hyper_builder};

/// The client's end of an in-memory HTTP/1.1 connection, for fuzzing. [`serve`] has the server's
/// end.
#[derive(Clone, Default)]
pub struct ProbeClient {
    wire: Rc<RefCell<Wire>>,
}

#[derive(Default)]
struct Wire {
    to_server: Vec<u8>,
    is_closed: bool,
    server_waker: WakerSlot,
    to_client: Vec<u8>,
}

impl ProbeClient {
    pub fn send(&self, bytes: &[u8]) {
        let mut wire = self.wire.borrow_mut();
        wire.to_server.extend_from_slice(bytes);
        wire.server_waker.wake();
    }

    /// The server reads EOF after the remaining bytes.
    pub fn close(&self) {
        let mut wire = self.wire.borrow_mut();
        wire.is_closed = true;
        wire.server_waker.wake();
    }

    /// Takes the bytes that the server has sent.
    #[must_use]
    pub fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.wire.borrow_mut().to_client)
    }
}

/// Runs the HTTP/1.1 server on the in-memory connection of `client`, until that connection ends.
pub fn serve<S: Service>(
    client: &ProbeClient,
    service: Rc<S>,
    message_bytes_max: usize,
) -> impl Future<Output = ()> + 'static {
    let server = Server { wire: Rc::clone(&client.wire) };
    async move {
        let handler = service_fn(|request: Request<_>| async {
            let (head, body) = request.into_parts();
            let read = read_whole_body(body, message_bytes_max, 0, &Arc::default(), drop).await;
            let response = match read {
                Ok((body, _)) => {
                    let request = Request::from_parts(head, body);
                    service.http(Scope::Clients, &Rc::default(), request).await
                }
                Err(failure) => failure.plain_response().map(Body::Whole),
            };
            Ok::<_, Infallible>(response.map(|body| ResponseBody {
                body,
                long_chunks: None,
                busy_guard: None,
            }))
        });
        // Ignore the connection's error: it concerns only the client.
        hyper_builder().serve_connection(server, handler).await.ok();
    }
}

struct Server {
    wire: Rc<RefCell<Wire>>,
}

impl hyper::rt::Read for Server {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wire = self.wire.borrow_mut();
        if wire.to_server.is_empty() && !wire.is_closed {
            wire.server_waker.register(context.waker());
            return Poll::Pending;
        }
        let taken = wire.to_server.len().min(buffer.remaining());
        buffer.put_slice(wire.to_server.drain(..taken).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Write for Server {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.wire.borrow_mut().to_client.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
