//! Parses the responses on an HTTP/1.1 connection, and panics if they are invalid.

use http::Method;
use serde_json::Value;

/// The length of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Length {
    Bytes(usize),
    /// Chunked transfer encoding.
    Chunks,
    /// Until the connection is closed.
    Endless,
}

/// The status line and headers of a response.
#[derive(Clone, Debug)]
pub(super) struct Head {
    /// Method of the request. `None` if the server rejected the request before the service received
    /// it.
    pub(super) method: Option<Method>,
    pub(super) status: u16,
    pub(super) content_type: Option<String>,
    index: Option<String>,
    length: Length,
}

impl Head {
    /// Checks the head. `index` is the current index of the v2 API.
    pub(super) fn check(&self, index: u64) {
        assert!((200..600).contains(&self.status), "{self:?}");
        if let Some(said) = &self.index {
            let said: u64 = said.parse().expect("an index");
            assert!(said <= index, "the response has index {said}, but the current one is {index}");
        }
    }

    /// Whether the body has several events.
    pub(super) fn is_endless(&self) -> bool {
        !matches!(self.length, Length::Bytes(_))
    }

    /// Parses a head without its empty line.
    fn parse(bytes: &[u8], method: impl FnOnce() -> Option<Method>) -> Self {
        let text = str::from_utf8(bytes).expect("heads are ASCII");
        let mut lines = text.split("\r\n");
        let status = lines.next().and_then(|line| line.strip_prefix("HTTP/1."));
        let status = status.and_then(|line| line.split(' ').nth(1)?.parse().ok());
        let status: u16 = status.expect("a line with a status");
        let headers: Vec<(String, &str)> = lines
            .map(|line| line.split_once(": ").expect("a header"))
            .map(|(name, value)| (name.to_ascii_lowercase(), value))
            .collect();
        let header = |name: &str| {
            let mut found = headers.iter().filter(|(known, _)| known == name);
            let value = found.next().map(|(_, value)| (*value).to_owned());
            assert!(found.next().is_none(), "one header {name}");
            value
        };
        let method = if status == CONTINUE { None } else { method() };
        let length = header("content-length");
        let coding = header("transfer-encoding");
        let is_empty = status < 200 || [204, 304].contains(&status) || method == Some(Method::HEAD);
        let length = match (coding, length) {
            _ if is_empty => Length::Bytes(0),
            (Some(coding), length) => {
                assert!(coding == "chunked" && length.is_none(), "{coding} {length:?}");
                Length::Chunks
            }
            (None, Some(length)) => Length::Bytes(length.parse().expect("a length")),
            (None, None) => Length::Endless,
        };
        let content_type = header("content-type");
        let index = header("x-etcd-index");
        Self { method, status, content_type, index, length }
    }
}

#[derive(Clone, Debug)]
pub(super) enum ResponsePiece {
    Head(Head),
    /// The body, or a part of it.
    Piece(Vec<u8>),
    End,
}

const CONTINUE: u16 = 100;
const HEAD_END: &[u8] = b"\r\n\r\n";
const LINE_END: &[u8] = b"\r\n";

#[derive(Debug, Default)]
pub(super) struct ResponseParser {
    unread: Vec<u8>,
    /// The length of the current body.
    length: Option<Length>,
    /// Whether the start of the next response is unknown.
    is_lost: bool,
}

impl ResponseParser {
    /// Adds `bytes` and returns the complete parts. `method` returns the method of the next request
    /// that the service received.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        mut method: impl FnMut() -> Option<Method>,
    ) -> Vec<ResponsePiece> {
        self.unread.extend_from_slice(bytes);
        let mut received = Vec::new();
        while !self.is_lost {
            match self.length {
                None => {
                    let Some(head) = self.take_until(HEAD_END) else { break };
                    let head = Head::parse(&head, &mut method);
                    if head.status == CONTINUE {
                        continue;
                    }
                    // Without the method it is unknown whether the response has a body.
                    self.is_lost = head.method.is_none() && head.length != Length::Bytes(0);
                    self.length = Some(head.length);
                    received.push(ResponsePiece::Head(head));
                }
                Some(Length::Bytes(length)) => {
                    if self.unread.len() < length {
                        break;
                    }
                    let body: Vec<u8> = self.unread.drain(..length).collect();
                    if !body.is_empty() {
                        received.push(ResponsePiece::Piece(body));
                    }
                    self.length = None;
                    received.push(ResponsePiece::End);
                }
                Some(Length::Chunks) => {
                    let Some(chunk) = self.take_chunk() else { break };
                    if chunk.is_empty() {
                        self.length = None;
                        received.push(ResponsePiece::End);
                    } else {
                        received.push(ResponsePiece::Piece(chunk));
                    }
                }
                Some(Length::Endless) => {
                    let piece = std::mem::take(&mut self.unread);
                    if !piece.is_empty() {
                        received.push(ResponsePiece::Piece(piece));
                    }
                    break;
                }
            }
        }
        received
    }

    fn take_until(&mut self, end: &[u8]) -> Option<Vec<u8>> {
        let at = self.unread.windows(end.len()).position(|window| window == end)?;
        let taken = self.unread.drain(..at + end.len()).take(at).collect();
        Some(taken)
    }

    fn take_chunk(&mut self) -> Option<Vec<u8>> {
        let at = self.unread.windows(2).position(|window| window == LINE_END)?;
        let size = str::from_utf8(&self.unread[..at]).ok();
        let size = size.and_then(|size| usize::from_str_radix(size, 16).ok()).expect("a size");
        let begin = at + LINE_END.len();
        let end = at + LINE_END.len() + size;
        if self.unread.len() < end + LINE_END.len() {
            return None;
        }
        assert_eq!(&self.unread[end..end + LINE_END.len()], LINE_END, "the end of a chunk");
        let chunk = self.unread[begin..end].to_vec();
        self.unread.drain(..end + LINE_END.len());
        Some(chunk)
    }
}

/// Parses a sequence of JSON values.
pub(super) fn json(text: &[u8]) -> Vec<Value> {
    let mut values = Vec::new();
    for value in serde_json::Deserializer::from_slice(text).into_iter() {
        match value {
            Ok(value) => values.push(value),
            // Directories can be nested deeper than this parser supports.
            Err(error) if error.to_string().starts_with("recursion limit") => break,
            Err(error) => panic!("invalid JSON: {error}: {}", String::from_utf8_lossy(text)),
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_can_arrive_in_pieces() {
        let wire = b"HTTP/1.1 100 Continue\r\n\r\n\
                     HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}\
                     HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n\
                     HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\n[1]\r\n0\r\n\r\n\
                     HTTP/1.0 200 OK\r\n\r\n[2]";
        for size in [1, 7, wire.len()] {
            let mut methods = [Method::PUT, Method::HEAD, Method::GET, Method::GET].into_iter();
            let mut reader = ResponseParser::default();
            let mut said = String::new();
            for bytes in wire.chunks(size) {
                for received in reader.read(bytes, || methods.next()) {
                    match received {
                        ResponsePiece::Head(head) => said.push_str(head.method.unwrap().as_str()),
                        ResponsePiece::Piece(piece) => {
                            said.push_str(str::from_utf8(&piece).unwrap())
                        }
                        ResponsePiece::End => said.push('.'),
                    }
                }
            }
            assert_eq!(said, "PUT{}.HEAD.GET[1].GET[2]", "in pieces of {size}");
        }
    }

    #[test]
    fn json_values_are_parsed() {
        assert_eq!(json(b"{\"a\":1}\n[]\n").len(), 2);
        assert!(json(b"").is_empty() && json(&[b'['; 200]).is_empty());
    }

    #[test]
    #[should_panic = "invalid JSON"]
    fn invalid_json_panics() {
        json(b"{\"a\":\xff}");
    }
}
