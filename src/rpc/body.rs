//! Bodies of plain HTTP requests and responses.

use std::task::{Context, Poll};

use bytes::Bytes;
use urd_base::limits;

pub enum Body {
    Whole(Bytes),
    /// A body that arrives in pieces over time.
    Pieces(Box<dyn BodyPieces>),
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        Self::Whole(bytes)
    }
}

/// A whole body is one piece, or none if it is empty.
impl BodyPieces for Body {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        match self {
            Self::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Whole(bytes) => Poll::Ready(Some(std::mem::take(bytes))),
            Self::Pieces(pieces) => pieces.poll_piece(context),
        }
    }

    fn is_cut_off(&self) -> bool {
        matches!(self, Self::Pieces(pieces) if pieces.is_cut_off())
    }

    fn announced_bytes(&self) -> usize {
        match self {
            Self::Whole(_) => 0,
            Self::Pieces(pieces) => pieces.announced_bytes(),
        }
    }
}

/// A streamed HTTP body. It is dropped when it has ended, or when its reader has gone.
pub trait BodyPieces {
    /// The next piece; `None` ends the body.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>>;
    /// Whether the streamed body ended in the middle of a message. If so, the response is aborted,
    /// so that the client notices.
    fn is_cut_off(&self) -> bool {
        false
    }
    /// The bytes that follow the last piece in the same message, if that is known. HTTP/1.1 sends
    /// such a message as one chunk.
    fn announced_bytes(&self) -> usize {
        0
    }
}

/// Fails if a JSON text has more than [`limits::TEXT_REQUEST_ITEMS_MAX`] values. This bounds the
/// parser's memory: a value of two bytes takes tens of bytes once parsed.
pub fn check_json_value_count(json: &[u8]) -> Result<(), String> {
    let mut values = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_in_string => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            // Each value in an object or array follows an opening bracket or a comma.
            b'{' | b'[' | b',' if !is_in_string => values += 1,
            _ => {}
        }
    }
    let max = limits::TEXT_REQUEST_ITEMS_MAX;
    if values > max {
        return Err(format!("the request has {values} JSON values; at most {max} are allowed"));
    }
    Ok(())
}
