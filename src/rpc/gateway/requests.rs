//! The requests of a stream: JSON objects in an HTTP body, one after another, with or without space
//! between them.
//!
//! Each object is read as soon as it is complete, while the rest of the body is still arriving.

use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};

use super::connection::{GatewayConnection, body_bytes_max};
use super::json::read_request;
use crate::Method;
use crate::arrival::Arrival;
use crate::body::{Body, BodyPieces};
use crate::status::{Status, too_large};

/// Splits an HTTP body into the JSON objects of a request stream.
pub(super) struct JsonRequests {
    method: Method,
    /// The rest of the HTTP request's body. `None` once it has ended.
    body: Option<Body>,
    unread: BytesMut,
    /// The memory of `unread`.
    arrival: Arrival,
    scanner: Scanner,
    message_bytes_max: usize,
}

impl JsonRequests {
    pub(super) fn new(method: Method, body: Body, connection: &GatewayConnection) -> Self {
        Self {
            method,
            body: Some(body),
            unread: BytesMut::new(),
            scanner: Scanner::default(),
            arrival: Arrival::new(&connection.client.account),
            message_bytes_max: connection.message_bytes_max,
        }
    }

    /// The stream's next request, converted to protobuf. `None` after the last one, and after an
    /// error.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let Some(object) = ready!(self.poll_object(context)) else { return Poll::Ready(None) };
        let message =
            object.and_then(|json| read_request(self.method, &json, self.message_bytes_max));
        // An error ends the stream: drop the rest of the body, and release its memory.
        if message.is_err() {
            self.body = None;
            self.unread = BytesMut::new();
            self.arrival.finish();
        }
        Poll::Ready(Some(message))
    }

    /// The next JSON object of the request body. `None` at the body's end. An error if an
    /// incomplete object exceeds the size limit.
    fn poll_object(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BytesMut, Status>>> {
        loop {
            if let Some(object) = self.scanner.next(&mut self.unread) {
                if object.len() > self.unread.len() {
                    // Move the unread bytes to a new buffer to free the large one: streams are
                    // long-lived, and mostly idle.
                    self.unread = self.unread[..].into();
                }
                self.arrival.finish();
                self.arrival.set_bytes(self.unread.len());
                return Poll::Ready(Some(Ok(object)));
            }
            self.arrival.set_bytes(self.unread.len());
            let bytes_max = body_bytes_max(self.message_bytes_max);
            if self.unread.len() > bytes_max {
                return Poll::Ready(Some(Err(too_large(self.unread.len(), bytes_max))));
            }
            let Some(body) = &mut self.body else { return Poll::Ready(None) };
            ready!(self.arrival.poll_room(context, 0, bytes_max));
            match ready!(body.poll_piece(context)) {
                Some(piece) => self.unread.extend_from_slice(&piece),
                None => {
                    self.body = None;
                    if !self.unread.is_empty() {
                        // The body ends within a JSON object. Parse the fragment to get an error
                        // with a position.
                        return Poll::Ready(Some(Ok(self.unread.split())));
                    }
                }
            }
        }
    }
}

/// Finds the end of each JSON object in a stream of bytes.
#[derive(Default)]
struct Scanner {
    /// Bytes of the current JSON object that have been scanned.
    scanned_bytes: usize,
    /// Number of JSON objects and arrays that have begun and not ended.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Scanner {
    /// Takes the next JSON object if it is complete. Bytes that begin no object are all taken, so
    /// that the parser rejects them.
    fn next(&mut self, bytes: &mut BytesMut) -> Option<BytesMut> {
        if self.scanned_bytes == 0 {
            bytes.advance(bytes.iter().take_while(|byte| byte.is_ascii_whitespace()).count());
            if *bytes.first()? != b'{' {
                return Some(bytes.split());
            }
        }
        while let Some(&byte) = bytes.get(self.scanned_bytes) {
            self.scanned_bytes += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Some(bytes.split_to(std::mem::take(&mut self.scanned_bytes)));
                    }
                }
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(pieces: &[&str]) -> Vec<String> {
        let mut scanner = Scanner::default();
        let mut bytes = BytesMut::new();
        let mut found = Vec::new();
        for piece in pieces {
            bytes.extend_from_slice(piece.as_bytes());
            while let Some(object) = scanner.next(&mut bytes) {
                found.push(String::from_utf8(object.to_vec()).unwrap());
            }
        }
        found
    }

    #[test]
    fn finds_objects_across_pieces() {
        let text = r#" {"a":"}\"{","b":[{},{"c":"\\"}]}{} {"d":1}  {"e""#;
        let objects = [r#"{"a":"}\"{","b":[{},{"c":"\\"}]}"#, "{}", r#"{"d":1}"#];
        for at in 0..text.len() {
            let (begin, rest) = text.split_at(at);
            assert_eq!(cut(&[begin, rest]), objects, "{at}");
        }
        assert_eq!(cut(&["{}x", "y{}"]), ["{}", "x", "y{}"]);
    }
}
