//! Reads one response. `httparse` parses the head and the sizes of chunks; the end of the body follows RFC 9112, section 6.3.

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
    /// Reads a response from `stream`, skipping 1xx responses, and no byte after it. Fails if the body exceeds `bytes_max`.
    pub async fn read(
        stream: &mut (impl AsyncBufRead + Unpin),
        bytes_max: usize,
    ) -> io::Result<HttpAnswer> {
        let mut reader = Reader { stream, body: Vec::new(), bytes_max };
        loop {
            let (head, (status, framing)) = reader.parse(parse_head, unanswered).await?;
            match framing {
                _ if (100..200).contains(&status) => continue,
                _ if status == 204 || status == 304 => {}
                Framing::Length(length) => reader.append(Some(length)).await?,
                Framing::Chunks => reader.append_chunks().await?,
                Framing::UntilClosed => reader.append(None).await?,
            }
            return Ok(HttpAnswer { status, head, body: reader.body });
        }
    }

    /// The names and values of the headers. Those that are not UTF-8 are skipped.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let lines = self.head.split(|&byte| byte == b'\n').skip(1);
        let headers = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
        headers.map(|(name, value)| (name, value.trim()))
    }

    /// The value of the first header with this name, in upper or lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        Some(self.headers().find(|(known, _)| known.eq_ignore_ascii_case(name))?.1)
    }

    /// Whether the server takes another request on the connection of this response.
    pub(super) fn keeps_alive(&self) -> bool {
        let mut options = self.header("connection").unwrap_or_default().split(',');
        self.head.starts_with(b"HTTP/1.1")
            && !options.any(|it| it.trim().eq_ignore_ascii_case("close"))
    }
}

/// How the end of a response's body is marked.
enum Framing {
    Length(u64),
    Chunks,
    UntilClosed,
}

/// The result of parsing a part of a response, such as its head: its length and value once complete. `None` if it is invalid.
type Parsed<T> = Option<Status<(usize, T)>>;

/// Reads only the head of a response, and returns its status.
pub(super) async fn read_status(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<u16> {
    let mut reader = Reader { stream, body: Vec::new(), bytes_max: 0 };
    reader.parse(parse_head, unanswered).await.map(|(_, (status, _))| status)
}

fn parse_head(bytes: &[u8]) -> Parsed<(u16, Framing)> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Status::Complete(length) = head.parse(bytes).ok()? else { return Some(Status::Partial) };
    let value =
        |name| Some(head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name))?.value);
    let framing = match (value("transfer-encoding"), value("content-length")) {
        (Some(coding), _) if coding.eq_ignore_ascii_case(b"chunked") => Framing::Chunks,
        (None, Some(digits)) => Framing::Length(str::from_utf8(digits).ok()?.parse().ok()?),
        _ => Framing::UntilClosed,
    };
    Some(Status::Complete((length, (head.code?, framing))))
}

/// Parses up to `N` headers, and the empty line after them.
fn skip_headers<const N: usize>(bytes: &[u8]) -> Parsed<()> {
    Some(match httparse::parse_headers(bytes, &mut [EMPTY_HEADER; N]).ok()? {
        Status::Complete((length, _)) => Status::Complete((length, ())),
        Status::Partial => Status::Partial,
    })
}

struct Reader<'a, S> {
    stream: &'a mut S,
    body: Vec<u8>,
    bytes_max: usize,
}

impl<S: AsyncBufRead + Unpin> Reader<'_, S> {
    /// Reads until `parser` has a complete item, and returns its bytes and value. `closed` is the error if the stream ends first.
    async fn parse<T>(
        &mut self,
        parser: fn(&[u8]) -> Parsed<T>,
        closed: fn() -> io::Error,
    ) -> io::Result<(Vec<u8>, T)> {
        let mut bytes = Vec::new();
        while bytes.len() < HEAD_BYTES_MAX {
            let consumed = bytes.len();
            bytes.extend_from_slice(self.stream.fill_buf().await?);
            match parser(&bytes).ok_or_else(invalid)? {
                Status::Partial if bytes.len() == consumed => return Err(closed()),
                Status::Partial => self.stream.consume(bytes.len() - consumed),
                Status::Complete((length, value)) => {
                    self.stream.consume(length - consumed);
                    bytes.truncate(length);
                    return Ok((bytes, value));
                }
            }
        }
        Err(invalid())
    }

    /// Appends `length` bytes of the stream to the body. `None`: all bytes until the server closes the connection.
    async fn append(&mut self, length: Option<u64>) -> io::Result<()> {
        let mut missing = length.unwrap_or(u64::MAX);
        while missing > 0 {
            let received = self.stream.fill_buf().await?;
            if received.is_empty() {
                return if length.is_some() { Err(cut_short()) } else { Ok(()) };
            }
            let taken = missing.min(received.len() as u64) as usize;
            if taken > self.bytes_max - self.body.len() {
                let text = format!("the response is longer than {} bytes", self.bytes_max);
                return Err(io::Error::other(text));
            }
            self.body.extend_from_slice(&received[..taken]);
            self.stream.consume(taken);
            missing -= taken as u64;
        }
        Ok(())
    }

    async fn append_chunks(&mut self) -> io::Result<()> {
        let size = |bytes: &[u8]| httparse::parse_chunk_size(bytes).ok();
        while let (_, length @ 1..) = self.parse(size, cut_short).await? {
            self.append(Some(length)).await?;
            // A line break follows the data of each chunk.
            self.parse(skip_headers::<0>, cut_short).await?;
        }
        self.parse(skip_headers::<HEADERS_MAX>, cut_short).await.map(drop)
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "not an HTTP/1.1 response")
}

fn unanswered() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed the connection")
}

fn cut_short() -> io::Error {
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
