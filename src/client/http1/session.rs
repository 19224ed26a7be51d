//! Requests and responses on one connection, without timers.

use bytes::Bytes;
use futures_lite::future::{or, pending};
use futures_lite::io::{AsyncRead, AsyncWrite};
use http::{HeaderMap, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, Builder, SendRequest};

use crate::connect::Connection;

/// An error of the socket, of TLS or of hyper.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A request without `Host` and `Content-Length`, which [`HttpRequest::build`] adds.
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

    /// The request for [`Session::send`]. Fails if HTTP does not allow its path or a header.
    pub fn build(self, host: &str) -> Result<Request<Full<Bytes>>, Cause> {
        let request = Request::builder().method(self.method).uri(self.path);
        let mut request = request.header(header::HOST, host);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        if self.method != "GET" {
            request = request.header(header::CONTENT_LENGTH, self.body.len());
        }
        Ok(request.body(Full::new(self.body))?)
    }
}

/// A response with its whole body.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// An HTTP/1.1 connection. It needs no task: its bytes move while a caller awaits a method.
pub struct Session<S: AsyncRead + AsyncWrite + Unpin> {
    sender: SendRequest<Full<Bytes>>,
    driver: Driver<S>,
}

/// hyper's future that reads and writes the socket. `None` after the connection has ended.
type Driver<S> = Option<http1::Connection<Connection<S>, Full<Bytes>>>;

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    pub async fn open(connection: Connection<S>) -> Result<Self, Cause> {
        let (sender, driver) =
            Builder::new().title_case_headers(true).handshake(connection).await?;
        Ok(Session { sender, driver: Some(driver) })
    }

    /// Sends a request and reads the whole response, whose body may have `bytes_max`. After an error, drop the session.
    pub async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        bytes_max: usize,
    ) -> Result<Answer, Cause> {
        let driving = async {
            Self::drive(&mut self.driver).await;
            // The response, or the error, can still be read after the connection has ended.
            pending().await
        };
        let requesting = async {
            self.sender.ready().await?;
            let (head, mut frames) = self.sender.send_request(request).await?.into_parts();
            let mut body = Vec::new();
            while let Some(frame) = frames.frame().await {
                body.extend_from_slice(&frame?.into_data().unwrap_or_default());
                if body.len() > bytes_max {
                    return Err(format!("the response is longer than {bytes_max} bytes").into());
                }
            }
            Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
        };
        or(requesting, driving).await
    }

    /// Waits between two requests until the server closes the connection.
    pub(super) async fn closed(&mut self) {
        Self::drive(&mut self.driver).await;
    }

    async fn drive(driver: &mut Driver<S>) {
        if let Some(running) = driver {
            running.await.ok();
        }
        *driver = None;
    }
}
