//! Reads one response. `httparse` parses the head and the sizes of chunks; the end of the body
//! follows RFC 9112, section 6.3.

use std::io;

use futures_lite::io::{AsyncBufRead, AsyncBufReadExt};
use httparse::{EMPTY_HEADER, Status};

const HEADERS_MAX: usize = 100;
/// Maximum size of a response's head, of its trailers, and of the line before a chunk.
const HEAD_BYTES_MAX: usize = 400 << 10;

/// An HTTP response with its whole body.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HttpAnswer {
    pub status: u16,
    /// The status line and the headers, as they were received.
    head: Vec<u8>,
    pub body: Vec<u8>,
}

impl HttpAnswer {
    /// Reads one response from `stream`, and consumes no byte after it. Skips 1xx responses. Fails
    /// if the body exceeds `body_bytes_max`.
    pub async fn read(
        stream: &mut (impl AsyncBufRead + Unpin),
        body_bytes_max: usize,
    ) -> io::Result<HttpAnswer> {
        let mut reader = Reader { stream, body: Vec::new(), body_bytes_max };
        loop {
            let (head, Head { status, framing }) =
                reader.read_item(parse_head, no_response_error).await?;
            match framing {
                _ if (100..200).contains(&status) => continue,
                // "No Content" and "Not Modified" never have a body.
                _ if status == 204 || status == 304 => {}
                Framing::Length(length) => reader.append_body(Some(length)).await?,
                Framing::Chunks => reader.append_chunks().await?,
                Framing::UntilClosed => reader.append_body(None).await?,
            }
            return Ok(HttpAnswer { status, head, body: reader.body });
        }
    }

    /// The names and values of the headers. Those that are not UTF-8 are skipped.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        // The first line is the status line.
        let lines = self.head.split(|&byte| byte == b'\n').skip(1);
        let headers = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
        headers.map(|(name, value)| (name, value.trim()))
    }

    /// The value of the first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Whether the server takes another request on the connection of this response.
    pub(super) fn keeps_alive(&self) -> bool {
        let mut options = self.header("connection").unwrap_or_default().split(',');
        self.head.starts_with(b"HTTP/1.1")
            && !options.any(|it| it.trim().eq_ignore_ascii_case("close"))
    }
}

/// The parts of a response's head that decide how its body is read.
struct Head {
    status: u16,
    framing: Framing,
}

/// How the end of a response's body is marked.
enum Framing {
    Length(u64),
    Chunks,
    UntilClosed,
}

/// The result of parsing a part of a response, such as its head: its length and value once
/// complete. `None` if it is invalid.
type Parsed<T> = Option<Status<(usize, T)>>;

/// Reads only the head of a response, and returns its status.
pub(super) async fn read_status(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<u16> {
    let mut reader = Reader { stream, body: Vec::new(), body_bytes_max: 0 };
    reader.read_item(parse_head, no_response_error).await.map(|(_bytes, head)| head.status)
}

fn parse_head(bytes: &[u8]) -> Parsed<Head> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Status::Complete(length) = head.parse(bytes).ok()? else { return Some(Status::Partial) };
    let header_value =
        |name| Some(head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name))?.value);
    let framing = match (header_value("transfer-encoding"), header_value("content-length")) {
        (Some(coding), _) if coding.eq_ignore_ascii_case(b"chunked") => Framing::Chunks,
        (None, Some(digits)) => Framing::Length(str::from_utf8(digits).ok()?.parse().ok()?),
        _ => Framing::UntilClosed,
    };
    Some(Status::Complete((length, Head { status: head.code?, framing })))
}

/// Parses up to `N` headers and the empty line after them, and returns only their length. `None` if
/// they are invalid.
fn skip_headers<const N: usize>(bytes: &[u8]) -> Parsed<()> {
    Some(match httparse::parse_headers(bytes, &mut [EMPTY_HEADER; N]).ok()? {
        Status::Complete((length, _)) => Status::Complete((length, ())),
        Status::Partial => Status::Partial,
    })
}

struct Reader<'a, S> {
    stream: &'a mut S,
    body: Vec<u8>,
    body_bytes_max: usize,
}

impl<S: AsyncBufRead + Unpin> Reader<'_, S> {
    /// Reads until `parser` has a complete item, and returns its bytes and value. `closed_error` is
    /// the error if the stream ends first. Consumes no byte after that item.
    async fn read_item<T>(
        &mut self,
        parser: fn(&[u8]) -> Parsed<T>,
        closed_error: fn() -> io::Error,
    ) -> io::Result<(Vec<u8>, T)> {
        let mut bytes = Vec::new();
        while bytes.len() < HEAD_BYTES_MAX {
            let consumed_bytes = bytes.len();
            bytes.extend_from_slice(self.stream.fill_buf().await?);
            match parser(&bytes).ok_or_else(invalid_response_error)? {
                Status::Partial if bytes.len() == consumed_bytes => return Err(closed_error()),
                Status::Partial => self.stream.consume(bytes.len() - consumed_bytes),
                Status::Complete((length, value)) => {
                    self.stream.consume(length - consumed_bytes);
                    bytes.truncate(length);
                    return Ok((bytes, value));
                }
            }
        }
        Err(invalid_response_error())
    }

    /// Appends `length` bytes of the stream to the body. `None`: all bytes until the server closes
    /// the connection.
    async fn append_body(&mut self, length: Option<u64>) -> io::Result<()> {
        let mut missing_bytes = length.unwrap_or(u64::MAX);
        while missing_bytes > 0 {
            let received = self.stream.fill_buf().await?;
            if received.is_empty() {
                return if length.is_some() { Err(truncated_error()) } else { Ok(()) };
            }
            let taken_bytes = missing_bytes.min(received.len() as u64) as usize;
            if taken_bytes > self.body_bytes_max - self.body.len() {
                let text = format!("the response is longer than {} bytes", self.body_bytes_max);
                return Err(io::Error::other(text));
            }
            self.body.extend_from_slice(&received[..taken_bytes]);
            self.stream.consume(taken_bytes);
            missing_bytes -= taken_bytes as u64;
        }
        Ok(())
    }

    /// Trailers are skipped.
    async fn append_chunks(&mut self) -> io::Result<()> {
        let parse_size = |bytes: &[u8]| httparse::parse_chunk_size(bytes).ok();
        while let (_, length @ 1..) = self.read_item(parse_size, truncated_error).await? {
            self.append_body(Some(length)).await?;
            // A line break follows the data of each chunk. It parses as an empty list of headers.
            self.read_item(skip_headers::<0>, truncated_error).await?;
        }
        self.read_item(skip_headers::<HEADERS_MAX>, truncated_error).await.map(drop)
    }
}

fn invalid_response_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "not an HTTP/1.1 response")
}

fn no_response_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed the connection")
}

fn truncated_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the response's end is missing")
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use futures_lite::io::BufReader;

    use super::*;

    const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

    /// A response with a random body and framing, and that body.
    fn random_response(random: &mut fastrand::Rng) -> (String, String) {
        let mut part = || (0..random.usize(1..40)).map(|_| random.char('\n'..='1')).collect();
        let parts: [String; 3] = [part(), part(), part()];
        let parts = &parts[random.usize(..=3)..];
        let body = parts.concat();
        let chunks: String =
            parts.iter().map(|it| format!("{:x};a=b\r\n{it}\r\n", it.len())).collect();
        match random.u8(..4) {
            0 => {
                (format!("HTTP/1.1 200 OK\r\ncontent-length: {} \r\n\r\n{body}", body.len()), body)
            }
            1 => (format!("{CHUNKED}{chunks}0\r\nTrailer: 1\r\n\r\n"), body),
            2 => (format!("HTTP/1.1 100 Continue\r\n\r\n{CHUNKED}{chunks}0\r\n\r\n"), body),
            _ => ("HTTP/1.1 204 No Content\r\n\r\n".to_owned(), String::new()),
        }
    }

    #[test]
    fn a_response_is_read_to_its_last_byte_and_fails_without_it() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (response, body) = random_response(&mut random);
            let twice = response.repeat(2);
            let mut stream = BufReader::with_capacity(random.usize(1..100), twice.as_bytes());
            for _ in 0..2 {
                let answer = block_on(HttpAnswer::read(&mut stream, body.len())).unwrap();
                assert_eq!(answer.body, body.as_bytes(), "{response:?}");
            }
            assert_eq!(block_on(stream.fill_buf()).unwrap(), b"");
            for end in 0..response.len() {
                let read = block_on(HttpAnswer::read(&mut &response.as_bytes()[..end], usize::MAX));
                assert!(read.is_err(), "{end} bytes of {response:?}");
            }
        }
    }

    #[test]
    fn wrong_lengths_are_refused() {
        for response in [
            "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n".to_owned(),
            format!("HTTP/1.1 200 OK\r\nA: {}\r\n\r\n", "a".repeat(2 * HEAD_BYTES_MAX)),
            format!("{CHUNKED}1\r\nab\r\n0\r\n\r\n"),
            format!("{CHUNKED}x\r\n"),
            format!("{CHUNKED}10000000000000000\r\n\r\n"),
        ] {
            let mut stream = BufReader::with_capacity(64 << 10, response.as_bytes());
            let error = block_on(HttpAnswer::read(&mut stream, usize::MAX)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }
}
