//! The HTTP/1.1 client of the server and the tools: hyper, with a new connection for each request.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::Boxed;
use http::{HeaderMap, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::Builder;

use crate::connect::{Connection, Connector};

/// An error of the socket, of TLS or of hyper.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Timeouts of an HTTP/1.1 request. `Duration::MAX` means no timeout.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Time for each address of the host to accept the connection.
    pub connect: Duration,
    /// Time for each of these: the TLS handshake, the response's head, and the next part of its body.
    pub response: Duration,
}

/// A request without `Host`, `Connection` and `Content-Length`, which [`send`] adds.
#[derive(Debug, Clone)]
pub struct HttpRequest {
    pub method: &'static str,
    /// The path with the query, at most 65,534 bytes.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
}

impl HttpRequest {
    /// A request without headers and without a body.
    pub fn new(method: &'static str, path: &str) -> HttpRequest {
        HttpRequest { method, path: path.to_owned(), headers: Vec::new(), body: Bytes::new() }
    }

    fn build(self, host: &str) -> http::Result<Request<Full<Bytes>>> {
        let request = Request::builder().method(self.method).uri(self.path);
        let mut request = request.header(header::HOST, host).header(header::CONNECTION, "close");
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        if self.method != "GET" {
            request = request.header(header::CONTENT_LENGTH, self.body.len());
        }
        request.body(Full::new(self.body))
    }
}

/// A response with its whole body.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nothing was sent.
    #[error("{0}")]
    NotSent(Cause),
    /// The request failed after the connection was opened. The server may have handled it.
    #[error("{0}")]
    Broken(Cause),
}

/// Sends a request and reads the whole response. Needs a runtime of tokio.
///
/// The future is boxed, so that only this crate compiles hyper's client.
pub fn send(
    connector: Connector,
    request: HttpRequest,
    timeouts: Timeouts,
) -> Boxed<Result<Answer, Error>> {
    let connecting = async move {
        let request = request.build(connector.authority())?;
        let socket = connector.open_socket(timeouts.connect).await?;
        let connection = within(timeouts.response, connector.handshake(socket)).await??;
        Ok::<_, Cause>((connection, request))
    };
    Box::pin(async move {
        let (connection, request) = connecting.await.map_err(Error::NotSent)?;
        exchange(connection, request, timeouts.response).await.map_err(Error::Broken)
    })
}

async fn exchange(
    connection: Connection,
    request: Request<Full<Bytes>>,
    timeout: Duration,
) -> Result<Answer, Cause> {
    let (mut sender, connection) =
        Builder::new().title_case_headers(true).handshake(connection).await?;
    let requesting = async {
        let (head, mut frames) = within(timeout, sender.send_request(request)).await??.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = within(timeout, frames.frame()).await? {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    };
    tokio::pin!(requesting);
    tokio::select! {
        answer = &mut requesting => answer,
        // The connection may end before the response has been read.
        _ = connection => requesting.await,
    }
}

async fn within<T>(timeout: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await.map_err(|_| io::ErrorKind::TimedOut.into())
}
