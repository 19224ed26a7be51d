//! HTTP/1.1 requests. [`get`] uses the tools' client. The others use a plain socket: they send a
//! request as it is given, keep all bytes after a response's head, and show where chunks end.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use urd_tools::http::{self, HttpRequest, Timeouts};
use urd_tools::tls::{ClientTls, HTTP_1};

/// A response with its headers as sent.
#[derive(Debug)]
pub(crate) struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Answer {
    /// The first header of that name.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }
}

pub(crate) fn get(endpoint: &str, path: &str) -> std::io::Result<Answer> {
    let timeouts = Timeouts { connect: super::READY_TIMEOUT, response: super::READY_TIMEOUT };
    let sent =
        http::send(endpoint, &ClientTls::none(HTTP_1), HttpRequest::new("GET", path), timeouts);
    let answer = sent.map_err(std::io::Error::other)?;
    let headers = answer.headers().map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let body = String::from_utf8_lossy(&answer.body).into_owned();
    Ok(Answer { status: answer.status, headers: headers.collect(), body })
}

/// A request without a body on its own connection.
pub(crate) fn request(endpoint: &str, method: &str, path: &str) -> std::io::Result<Answer> {
    exchange(endpoint, super::READY_TIMEOUT, &RawRequest { method, path, headers: &[], body: b"" })
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RawRequest<'a> {
    pub method: &'a str,
    /// With the query.
    pub path: &'a str,
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
}

/// A request on its own connection. `timeout` limits the wait for data.
pub(crate) fn exchange(
    endpoint: &str,
    timeout: Duration,
    request: &RawRequest<'_>,
) -> std::io::Result<Answer> {
    let mut stream = TcpStream::connect(endpoint)?;
    stream.set_read_timeout(Some(timeout))?;
    send(&mut stream, endpoint, request, "Connection: close\r\n")?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let RawRequest { method, path, .. } = request;
    parse(&bytes).ok_or_else(|| {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        std::io::Error::other(format!("{method} {path}: not an HTTP/1.1 answer: {text:?}"))
    })
}

fn send(
    stream: &mut TcpStream,
    endpoint: &str,
    request: &RawRequest<'_>,
    more: &str,
) -> std::io::Result<()> {
    let RawRequest { method, path, headers, body } = request;
    let mut bytes = format!("{method} {path} HTTP/1.1\r\nHost: {endpoint}\r\n{more}").into_bytes();
    for (name, value) in *headers {
        write!(bytes, "{name}: {value}\r\n")?;
    }
    if !body.is_empty() {
        write!(bytes, "Content-Length: {}\r\n", body.len())?;
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(body);
    stream.write_all(&bytes)
}

/// A response whose body is read chunk by chunk.
#[derive(Debug)]
pub(crate) struct Poll {
    stream: BufReader<TcpStream>,
    /// Its body is empty unless it was complete.
    pub head: Answer,
}

impl Poll {
    /// Sends a GET and reads the head of the response.
    pub(crate) fn open(endpoint: &str, path: &str, timeout: Duration) -> std::io::Result<Poll> {
        let mut stream = TcpStream::connect(endpoint)?;
        stream.set_read_timeout(Some(timeout))?;
        send(
            &mut stream,
            endpoint,
            &RawRequest { method: "GET", path, headers: &[], body: b"" },
            "",
        )?;
        let mut stream = BufReader::new(stream);
        let mut head = read_head(&mut stream)?;
        if let Some(length) = head.header("content-length").and_then(|text| text.parse().ok()) {
            let mut body = vec![0; length];
            stream.read_exact(&mut body)?;
            head.body = String::from_utf8_lossy(&body).into_owned();
        }
        Ok(Poll { stream, head })
    }

    /// The next chunk. `None` at the end of the body.
    pub(crate) fn next(&mut self) -> std::io::Result<Option<String>> {
        let mut chunk = Vec::new();
        let has_more = read_chunk(&mut self.stream, &mut chunk)?;
        if !has_more {
            return Ok(None);
        }
        Ok(Some(String::from_utf8_lossy(&chunk).into_owned()))
    }
}

/// A response without its body. The names of its headers are in lower case.
fn read_head(reader: &mut impl BufRead) -> std::io::Result<Answer> {
    let status = read_line(reader)?;
    let status =
        status.strip_prefix("HTTP/1.").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
    let status = status.ok_or_else(|| std::io::Error::other("not an HTTP/1.1 response"))?;
    let mut headers = Vec::new();
    loop {
        let line = read_line(reader)?;
        match line.split_once(':') {
            Some((name, value)) => {
                headers.push((name.to_ascii_lowercase(), value.trim().to_owned()))
            }
            None if line.is_empty() => return Ok(Answer { status, headers, body: String::new() }),
            None => {
                return Err(std::io::Error::other("a line of the response's head has no colon"));
            }
        }
    }
}

/// A line without its end. Fails at the end of the input.
fn read_line(reader: &mut impl BufRead) -> std::io::Result<String> {
    let line = reader.lines().next().ok_or(std::io::ErrorKind::UnexpectedEof)??;
    Ok(line.trim_end().to_owned())
}

/// Appends the next chunk to `body`. Returns false at the end of the body.
fn read_chunk(reader: &mut impl BufRead, body: &mut Vec<u8>) -> std::io::Result<bool> {
    let line = read_line(reader)?;
    let length = usize::from_str_radix(line.split(';').next().unwrap_or_default(), 16);
    let mut chunk = vec![0; length.map_err(std::io::Error::other)?];
    reader.read_exact(&mut chunk)?;
    body.extend_from_slice(&chunk);
    // The end of line after a chunk.
    reader.read_line(&mut String::new())?;
    Ok(!chunk.is_empty())
}

fn parse(mut bytes: &[u8]) -> Option<Answer> {
    let head = read_head(&mut bytes).ok()?;
    // The response to HEAD has a length but no body.
    let is_chunked = head.header("transfer-encoding") == Some("chunked") && !bytes.is_empty();
    let mut body = if is_chunked { Vec::new() } else { bytes.to_vec() };
    while is_chunked && read_chunk(&mut bytes, &mut body).ok()? {}
    Some(Answer { body: String::from_utf8_lossy(&body).into_owned(), ..head })
}

/// The value of a Prometheus sample without labels.
pub(crate) fn metric(endpoint: &str, name: &str) -> f64 {
    let answer = get(endpoint, "/metrics").unwrap_or_else(|error| panic!("read /metrics: {error}"));
    answer
        .body
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
        .unwrap_or_else(|| panic!("/metrics of {endpoint} has no {name}:\n{}", answer.body))
}
