//! The received part of a call's response.

use super::status::CallError;
use super::window::StreamWindow;

/// Maximum number of bytes that are allocated for a message in advance, whatever length the server
/// declares.
const RESERVED_BYTES_MAX: usize = 64 << 20;
/// Size of the prefix of a gRPC message: the compressed flag and the length.
pub const MESSAGE_HEAD_BYTES: usize = 5;

/// Which part of a response to keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keep {
    #[default]
    Message,
    Nothing,
    /// The response is a stream. Each message is delivered on its own, as an
    /// [`ArrivedMessage`](super::connection::ArrivedMessage).
    EachMessage,
}

/// A response with the status OK.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallResponse {
    pub message_bytes: u64,
    /// The encoded response message. Empty unless the call was started with [`Keep::Message`].
    pub message: Vec<u8>,
    /// With [`Keep::Nothing`], the tag and the length of the message's first field.
    pub first_bytes: [u8; 2],
}

impl CallResponse {
    /// Whether a message that was not kept has more than its `ResponseHeader`, which is the first
    /// field of etcd's responses and shorter than 128 bytes.
    pub fn has_more_than_header(&self) -> bool {
        const HEADER_TAG: u8 = 0x0a;
        let [tag, length] = self.first_bytes;
        self.message_bytes > if tag == HEADER_TAG { 2 + u64::from(length) } else { 0 }
    }
}

/// The state of an open call's response.
pub(super) struct IncomingResponse<T> {
    pub(super) context: T,
    pub(super) has_headers: bool,
    pub(super) body: Body,
    pub(super) window: StreamWindow,
}

impl<T> IncomingResponse<T> {
    pub(super) fn new(context: T, keep: Keep) -> IncomingResponse<T> {
        let body = Body { keep, ..Body::default() };
        IncomingResponse { context, has_headers: false, body, window: StreamWindow::default() }
    }
}

/// The messages of a response: one, or any number in a stream.
#[derive(Default)]
pub(super) struct Body {
    prefix: [u8; MESSAGE_HEAD_BYTES],
    /// Received bytes of the current message, including gRPC's 5-byte prefix.
    received_bytes: u64,
    keep: Keep,
    message: Vec<u8>,
    first_bytes: [u8; 2],
}

impl Body {
    /// Parses the next bytes of a gRPC response's body, and passes each complete message of a
    /// stream to `on_message`. Fails for a compressed message, and for a second message in a unary
    /// response.
    pub(super) fn receive(
        &mut self,
        mut input: &[u8],
        mut on_message: impl FnMut(Vec<u8>),
    ) -> Result<(), CallError> {
        loop {
            // The prefix may span several inputs.
            let missing_prefix_bytes =
                (MESSAGE_HEAD_BYTES as u64).saturating_sub(self.received_bytes) as usize;
            let (prefix_part, rest) = input.split_at(missing_prefix_bytes.min(input.len()));
            if missing_prefix_bytes > 0 {
                let prefix_offset = MESSAGE_HEAD_BYTES - missing_prefix_bytes;
                self.prefix[prefix_offset..prefix_offset + prefix_part.len()]
                    .copy_from_slice(prefix_part);
            }
            self.received_bytes += prefix_part.len() as u64;
            if self.received_bytes < MESSAGE_HEAD_BYTES as u64 {
                return Ok(());
            }
            if self.prefix[0] != 0 {
                return Err(CallError::Malformed(
                    "its message is compressed, though not asked for",
                ));
            }
            let missing_bytes =
                usize::try_from(self.expected_bytes() - self.received_bytes).unwrap_or(usize::MAX);
            let (message_part, rest) = rest.split_at(missing_bytes.min(rest.len()));
            let offset = self.received_bytes as usize - MESSAGE_HEAD_BYTES;
            self.received_bytes += message_part.len() as u64;
            if self.keep == Keep::Nothing {
                for (kept, byte) in self.first_bytes.iter_mut().skip(offset).zip(message_part) {
                    *kept = *byte;
                }
            } else {
                if self.message.is_empty() {
                    self.message.reserve_exact(missing_bytes.min(RESERVED_BYTES_MAX));
                }
                self.message.extend_from_slice(message_part);
            }
            if self.keep == Keep::EachMessage && self.received_bytes == self.expected_bytes() {
                self.received_bytes = 0;
                on_message(std::mem::take(&mut self.message));
            } else if !rest.is_empty() {
                return Err(CallError::Malformed("it is longer than its message"));
            }
            if rest.is_empty() {
                return Ok(());
            }
            input = rest;
        }
    }

    /// The size of the current message with gRPC's 5-byte prefix. Valid once the prefix has
    /// arrived.
    fn expected_bytes(&self) -> u64 {
        let [_, length @ ..] = self.prefix;
        MESSAGE_HEAD_BYTES as u64 + u64::from(u32::from_be_bytes(length))
    }

    /// Missing bytes of the current message. 0 until gRPC's 5-byte prefix is complete.
    pub(super) fn missing_bytes(&self) -> u64 {
        if self.received_bytes < MESSAGE_HEAD_BYTES as u64 {
            0
        } else {
            self.expected_bytes() - self.received_bytes
        }
    }

    /// Takes the message of a call that ended with status OK. Empty for a stream, whose messages
    /// were delivered as they arrived.
    pub(super) fn take_response(&mut self) -> Result<CallResponse, CallError> {
        if self.keep == Keep::EachMessage && self.received_bytes == 0 {
            return Ok(CallResponse::default());
        }
        if self.received_bytes < MESSAGE_HEAD_BYTES as u64 {
            return Err(CallError::Malformed("it is OK but has no message"));
        }
        if self.received_bytes != self.expected_bytes() {
            return Err(CallError::Malformed("it ended within its message"));
        }
        let message_bytes = self.received_bytes - MESSAGE_HEAD_BYTES as u64;
        Ok(CallResponse {
            message_bytes,
            message: std::mem::take(&mut self.message),
            first_bytes: self.first_bytes,
        })
    }
}
