//! HTTP/1.1 requests, with TLS or without, on one connection each. Calls block.
//!
//! hyper's client needs an executor, which most callers do not have. Bodies end by length, by chunks, or with the
//! connection.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::target::{ServerAddress, Target};
use crate::tls::{self, ClientTls, Encryption};
use futures_lite::future;
use futures_lite::io::{AsyncRead, AsyncWrite, BlockOn};

#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    pub connect: Duration,
    /// Until the response. `None` for a watch.
    pub response: Option<Duration>,
}

/// Limit of a response's head.
const HEAD_BYTES_MAX: u64 = 64 << 10;
/// For requests beside the command's own.
const DEFAULT: Timeouts =
    Timeouts { connect: Duration::from_secs(2), response: Some(Duration::from_secs(5)) };

/// A request without `Host`, `User-Agent`, `Connection` and `Content-Length`, which [`send`] adds.
#[derive(Debug, Clone, Default)]
pub struct HttpRequest {
    pub method: &'static str,
    /// With the query.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }
}

/// Why there is no response.
#[derive(Debug)]
pub enum Error {
    /// Nothing was sent.
    NotConnected(io::Error),
    /// The server may have handled the request.
    Broken(io::Error),
}

impl std::fmt::Display for Error {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Error::NotConnected(error) | Error::Broken(error)) = self;
        let text = tls::explain(error).unwrap_or_else(|| within_sentence(&error.to_string()));
        out.write_str(&text)
    }
}

impl std::error::Error for Error {}

/// An error of the system without its number, for use in a sentence: `connection refused`.
pub fn within_sentence(error: &str) -> String {
    let text = error.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    match (letters.next(), letters.next()) {
        // An abbreviation keeps its first letter.
        (Some(first), Some(second)) if !second.is_uppercase() => {
            let rest = text.get(first.len_utf8()..).unwrap_or_default();
            format!("{}{rest}", first.to_lowercase())
        }
        _ => text.to_owned(),
    }
}

/// `GET path` at an endpoint with or without a scheme.
pub fn get(endpoint: &str, tls: &ClientTls, path: &str) -> Result<Answer, Error> {
    let request = HttpRequest { method: "GET", path: path.to_owned(), ..Default::default() };
    send(endpoint, tls, &request, DEFAULT)
}

/// Sends a request and reads the whole response.
pub fn send(
    endpoint: &str,
    tls: &ClientTls,
    request: &HttpRequest,
    timeouts: Timeouts,
) -> Result<Answer, Error> {
    let refused = |why: String| Error::NotConnected(io::Error::new(ErrorKind::InvalidInput, why));
    let target: Target = endpoint.parse().map_err(|error| refused(format!("{error}")))?;
    let encryption =
        tls.encryption(&target, &target).map_err(|error| refused(error.to_string()))?;
    let mut stream = connect(&target, encryption, timeouts).map_err(Error::NotConnected)?;
    exchange(&mut stream, target.authority(), request).map_err(Error::Broken)
}

/// Any connection.
trait Socket: Read + Write + Unpin {}

impl<S: Read + Write + Unpin> Socket for S {}

fn connect(
    target: &Target,
    encryption: Option<Encryption>,
    timeouts: Timeouts,
) -> io::Result<Box<dyn Socket>> {
    let socket: Box<dyn Socket> = match &target.server {
        ServerAddress::Unix(path) => {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(timeouts.response)?;
            stream.set_write_timeout(timeouts.response)?;
            Box::new(stream)
        }
        ServerAddress::Tcp(authority) => {
            let port = if encryption.is_some() { 443 } else { 80 };
            let stream = connect_tcp(authority, port, timeouts.connect)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(timeouts.response)?;
            stream.set_write_timeout(timeouts.response)?;
            Box::new(stream)
        }
    };
    let Some(encryption) = encryption else { return Ok(socket) };
    let connected = future::block_on(encryption.connect(Blocking(socket)))?;
    Ok(Box::new(BlockOn::new(connected)))
}

/// A blocking socket for asynchronous code: every call completes at once.
struct Blocking(Box<dyn Socket>);

impl Blocking {
    /// Converts the error of a timeout, which looks like that of a non-blocking socket.
    fn ready(result: io::Result<usize>) -> Poll<io::Result<usize>> {
        Poll::Ready(result.map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
            _ => error,
        }))
    }
}

impl AsyncRead for Blocking {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Blocking::ready(self.0.read(bytes))
    }
}

impl AsyncWrite for Blocking {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Blocking::ready(self.0.write(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.flush())
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}

fn connect_tcp(authority: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let with_port = if has_port { authority.to_owned() } else { format!("{authority}:{port}") };
    let mut failed = io::Error::new(ErrorKind::NotFound, "the name has no address");
    for address in with_port.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

fn exchange(
    stream: &mut Box<dyn Socket>,
    authority: &str,
    request: &HttpRequest,
) -> io::Result<Answer> {
    let mut head = format!(
        "{} {} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: urd-tools\r\nConnection: close\r\n",
        request.method, request.path
    );
    for (name, value) in &request.headers {
        head += &format!("{name}: {value}\r\n");
    }
    if request.method != "GET" {
        head += &format!("Content-Length: {}\r\n", request.body.len());
    }
    head += "\r\n";
    stream.write_all(&[head.as_bytes(), &request.body].concat())?;
    stream.flush()?;
    let mut reader = BufReader::new(stream);
    let (status, headers) = read_head(&mut reader)?;
    let header = |name: &str| {
        headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    };
    let body =
        if header("transfer-encoding").is_some_and(|value| value.eq_ignore_ascii_case("chunked")) {
            read_chunks(&mut reader)?
        } else {
            let mut body = Vec::new();
            match header("content-length").and_then(|length| length.parse().ok()) {
                Some(length) => {
                    reader.take(length).read_to_end(&mut body)?;
                    if body.len() as u64 != length {
                        return Err(broken("the response's end is missing"));
                    }
                }
                None if status == 204 => {}
                None => {
                    reader.read_to_end(&mut body)?;
                }
            }
            body
        };
    Ok(Answer { status, headers, body })
}

fn broken(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_owned())
}

/// Reads the status and the headers of a response.
pub fn read_head(reader: &mut impl BufRead) -> io::Result<(u16, Vec<(String, String)>)> {
    let mut reader = reader.take(HEAD_BYTES_MAX);
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let mut words = line.split_whitespace();
    let is_http = words.next().is_some_and(|version| version.starts_with("HTTP/1."));
    let status = words.next().and_then(|status| status.parse().ok()).filter(|_| is_http);
    let status = status.ok_or_else(|| broken("not an HTTP/1.1 response"))?;
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Err(broken("the response's head has no end"));
        }
        match line.trim_end().split_once(':') {
            Some((name, value)) => headers.push((name.to_owned(), value.trim().to_owned())),
            None if line.trim_end().is_empty() => return Ok((status, headers)),
            None => return Err(broken("a line of the response's head has no colon")),
        }
    }
}

/// Reads a chunked body to its end.
pub fn read_chunks(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    while read_chunk(reader, &mut body)? {}
    Ok(body)
}

/// Appends the next chunk to `body`. Returns false at the end of the body.
pub fn read_chunk(reader: &mut impl BufRead, body: &mut Vec<u8>) -> io::Result<bool> {
    let mut line = String::new();
    reader.take(HEAD_BYTES_MAX).read_line(&mut line)?;
    let length = line.trim_end().split(';').next().unwrap_or_default();
    let length = u64::from_str_radix(length, 16).map_err(|_| broken("a chunk without a length"))?;
    if reader.take(length).read_to_end(body)? as u64 != length {
        return Err(broken("a chunk's end is missing"));
    }
    // The end of line after a chunk.
    reader.take(HEAD_BYTES_MAX).read_line(&mut line)?;
    Ok(length > 0)
}

/// A path with percent-encoding.
pub fn escape_path(path: &str) -> String {
    escape(path, |byte| b"-_.~/$&+,:;=@".contains(&byte))
}

/// Names and values as a query or form.
pub fn form(pairs: &[(&str, String)]) -> String {
    let escape = |text: &str| escape(text, |byte| b"-_.~ ".contains(&byte)).replace(' ', "+");
    let pairs = pairs.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value)));
    pairs.collect::<Vec<_>>().join("&")
}

fn escape(text: &str, is_kept: impl Fn(u8) -> bool) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || is_kept(byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_read_by_length_and_in_chunks() {
        let mut text = &b"HTTP/1.1 201 Created\r\nX-Etcd-Index: 7\r\n\r\n"[..];
        let (status, headers) = read_head(&mut text).expect("a head");
        assert_eq!((status, headers), (201, vec![("X-Etcd-Index".to_owned(), "7".to_owned())]));
        let mut chunks = &b"3\r\nabc\r\n2;x\r\nde\r\n0\r\n\r\n"[..];
        assert_eq!(read_chunks(&mut chunks).expect("chunks"), b"abcde");
        for wrong in [&b"3\r\nab"[..], b"x\r\n", b"SSH-2.0\r\n\r\n"] {
            assert!(read_chunks(&mut &wrong[..]).is_err());
            assert!(read_head(&mut &wrong[..]).is_err());
        }
    }

    #[test]
    fn errors_of_the_system_fit_into_sentences() {
        let refused = io::Error::from_raw_os_error(111).to_string();
        assert_eq!(within_sentence(&refused), "connection refused");
        assert_eq!(within_sentence("TLS: the CA is unknown"), "TLS: the CA is unknown");
        assert_eq!(within_sentence(""), "");
    }

    #[test]
    fn paths_and_forms_are_escaped() {
        assert_eq!(escape_path("/v2/keys/a b%/\u{e9}"), "/v2/keys/a%20b%25/%C3%A9");
        assert_eq!(
            form(&[("value", "a b&c=d".to_owned()), ("ttl", "5".to_owned())]),
            "value=a+b%26c%3Dd&ttl=5"
        );
    }
}
