//! Requests and responses on one connection, without timers.

use std::io;

use bytes::Bytes;
use futures_lite::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};

use super::response::{HttpAnswer, read_status};

const RECEIVE_BYTES: usize = 16 << 10;

/// A request without `Host` and `Content-Length`, which [`HttpRequest::encode`] adds.
#[derive(Debug, Clone)]
pub struct HttpRequest {
    pub method: &'static str,
    /// The path with the query, percent-encoded.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
}

impl HttpRequest {
    pub fn new(method: &'static str, path: &str) -> HttpRequest {
        HttpRequest { method, path: path.to_owned(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Encodes the request as HTTP/1.1. Fails if the path is not percent-encoded, or if a header's
    /// value has a line break.
    pub fn encode(&self, host: &str) -> io::Result<Vec<u8>> {
        let length = self.body.len().to_string();
        let mut headers = vec![("Host", host)];
        headers.extend(self.headers.iter().map(|(name, value)| (*name, value.as_str())));
        if !["GET", "CONNECT"].contains(&self.method) {
            headers.push(("Content-Length", &length));
        }
        if !self.path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other("the path is not percent-encoded"));
        }
        // The body is appended to the same buffer. The 256 bytes are an estimate for the headers.
        let mut head = String::with_capacity(256 + self.path.len() + self.body.len());
        head.extend([self.method, " ", &self.path, " HTTP/1.1\r\n"]);
        for (name, value) in headers {
            if value.contains(['\r', '\n']) {
                return Err(io::Error::other(format!("the header {name} has a line break")));
            }
            head.extend([name, ": ", value, "\r\n"]);
        }
        let mut bytes = (head + "\r\n").into_bytes();
        bytes.extend_from_slice(&self.body);
        Ok(bytes)
    }
}

/// An HTTP/1.1 connection, which carries one request at a time.
pub struct HttpSession<S> {
    stream: BufReader<S>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> HttpSession<S> {
    pub fn new(stream: S) -> Self {
        HttpSession { stream: BufReader::with_capacity(RECEIVE_BYTES, stream) }
    }

    /// Sends an encoded request and reads the response. Fails if its body exceeds `bytes_max`.
    /// After an error, drop the session.
    pub async fn send(&mut self, request: &[u8], bytes_max: usize) -> io::Result<HttpAnswer> {
        let write_result = self.write(request).await;
        // Read even after a failed write: a server that refuses an upload may respond and close
        // before the upload ends.
        let answer = HttpAnswer::read(&mut self.stream, bytes_max).await;
        answer.map_err(|error| write_result.err().unwrap_or(error))
    }

    /// Sends an encoded request, and reads only the head of the response. Returns its status.
    pub(crate) async fn send_for_status(&mut self, request: &[u8]) -> io::Result<u16> {
        self.write(request).await?;
        read_status(&mut self.stream).await
    }

    /// Sends an encoded `CONNECT` request to a proxy, and returns the stream, which then leads to
    /// the requested server.
    pub(super) async fn into_tunnel(mut self, request: &[u8]) -> io::Result<S> {
        match self.send_for_status(request).await? {
            200..300 => Ok(self.stream.into_inner()),
            status => Err(io::Error::other(format!("it responds {status} to CONNECT"))),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Waits between two requests until the session is unusable: the server has closed it, or has
    /// sent bytes unasked.
    pub(super) async fn wait_until_closed(&mut self) {
        self.stream.fill_buf().await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_or_a_header_cannot_add_a_line() {
        let request = HttpRequest { body: "b".into(), ..HttpRequest::new("PUT", "/a") };
        assert_eq!(
            request.encode("h").unwrap(),
            b"PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nb"
        );
        assert!(request.encode("h\r\nA: b").is_err());
        assert!(HttpRequest::new("GET", "/a\r\nA:b").encode("h").is_err());
    }
}
