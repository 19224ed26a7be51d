//! The received part of a call's response.

use super::status::CallError;
use super::window::StreamWindow;

/// Most bytes that are allocated for a message in advance, whatever length the server declares.
const RESERVED_BYTES_MAX: usize = 64 << 20;
/// Size of the prefix of a gRPC message: the compressed flag and the length.
pub const MESSAGE_HEAD_BYTES: usize = 5;

/// Which part of a response to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    Message,
    Nothing,
    /// The response is a stream. Each message is delivered on its own, as an
    /// [`ArrivedMessage`](super::connection::ArrivedMessage).
    Each,
}

/// A response with the status OK.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallResponse {
    pub message_bytes: u64,
    /// The encoded response message. Empty unless the call was started with [`Keep::Message`].
    pub message: Vec<u8>,
}

/// The state of an open call's response.
pub(super) struct IncomingResponse<T> {
    pub(super) context: T,
    /// The response's headers have arrived.
    pub(super) begun: bool,
    pub(super) body: Body,
    pub(super) window: StreamWindow,
}

impl<T> IncomingResponse<T> {
    pub(super) fn new(context: T, keep: Keep) -> IncomingResponse<T> {
        let body = Body { head: [0; MESSAGE_HEAD_BYTES], received: 0, keep, message: Vec::new() };
        IncomingResponse { context, begun: false, body, window: StreamWindow::default() }
    }
}

/// The messages of a response: one, or any number in a stream.
pub(super) struct Body {
    head: [u8; MESSAGE_HEAD_BYTES],
    /// Received bytes of the current message, including gRPC's 5-byte prefix.
    received: u64,
    keep: Keep,
    message: Vec<u8>,
}

impl Body {
    /// Parses the next bytes of a gRPC response's body, and passes each complete message of a stream to `arrived`. Fails for a
    /// compressed message, and for a second message in a unary response.
    pub(super) fn receive(
        &mut self,
        mut portion: &[u8],
        mut arrived: impl FnMut(Vec<u8>),
    ) -> Result<(), CallError> {
        loop {
            let head_rest = (MESSAGE_HEAD_BYTES as u64).saturating_sub(self.received) as usize;
            let (head, rest) = portion.split_at(head_rest.min(portion.len()));
            if head_rest > 0 {
                let begin = MESSAGE_HEAD_BYTES - head_rest;
                self.head[begin..begin + head.len()].copy_from_slice(head);
            }
            self.received += head.len() as u64;
            if self.received < MESSAGE_HEAD_BYTES as u64 {
                return Ok(());
            }
            if self.head[0] != 0 {
                return Err(CallError::Malformed(
                    "its message is compressed, though not asked for",
                ));
            }
            let missing = usize::try_from(self.expected() - self.received).unwrap_or(usize::MAX);
            let (message, rest) = rest.split_at(missing.min(rest.len()));
            self.received += message.len() as u64;
            if self.keep != Keep::Nothing {
                if self.message.is_empty() {
                    // The server may declare a false length, so the first allocation is limited.
                    self.message.reserve_exact(missing.min(RESERVED_BYTES_MAX));
                }
                self.message.extend_from_slice(message);
            }
            if self.keep == Keep::Each && self.received == self.expected() {
                self.received = 0;
                arrived(std::mem::take(&mut self.message));
            } else if !rest.is_empty() {
                return Err(CallError::Malformed("it is longer than its message"));
            }
            if rest.is_empty() {
                return Ok(());
            }
            portion = rest;
        }
    }

    /// The size of the current message with gRPC's 5-byte prefix. Valid once the prefix has arrived.
    fn expected(&self) -> u64 {
        let [_, length @ ..] = self.head;
        MESSAGE_HEAD_BYTES as u64 + u64::from(u32::from_be_bytes(length))
    }

    /// Missing bytes of the current message. 0 until gRPC's 5-byte prefix is complete.
    pub(super) fn missing(&self) -> u64 {
        if self.received < MESSAGE_HEAD_BYTES as u64 { 0 } else { self.expected() - self.received }
    }

    /// Takes the message of a call that ended with status OK. Empty for a stream, whose messages were delivered as they arrived.
    pub(super) fn take_response(&mut self) -> Result<CallResponse, CallError> {
        if self.keep == Keep::Each && self.received == 0 {
            return Ok(CallResponse::default());
        }
        if self.received < MESSAGE_HEAD_BYTES as u64 {
            return Err(CallError::Malformed("it is OK but has no message"));
        }
        if self.received != self.expected() {
            return Err(CallError::Malformed("it ended within its message"));
        }
        let message_bytes = self.received - MESSAGE_HEAD_BYTES as u64;
        Ok(CallResponse { message_bytes, message: std::mem::take(&mut self.message) })
    }
}
