//! Protobuf messages in the form in which gRPC sends them.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

/// An encoded message with space for gRPC's frame head in front, so that framing it copies nothing.
#[derive(Debug)]
pub struct Encoded {
    buffer: BytesMut,
}

impl Encoded {
    /// Bytes of gRPC's frame head: a compression flag and the message's length, big-endian.
    pub const HEAD_BYTES: usize = 5;
    /// Bytes to reserve before a protobuf field's content, for gRPC's frame head and the field's
    /// tag and length.
    pub const FIELD_HEAD_BYTES: usize = 24;
    /// A frame head with the compression flag set, and no length yet.
    const COMPRESSED_HEAD: [u8; Self::HEAD_BYTES] = [1, 0, 0, 0, 0];

    #[inline]
    pub fn with_capacity(payload_bytes: usize) -> Self {
        let mut buffer = BytesMut::with_capacity(Self::HEAD_BYTES + payload_bytes);
        buffer.put_bytes(0, Self::HEAD_BYTES);
        Self { buffer }
    }

    /// An empty message whose frame head has the compression flag set. The caller appends
    /// compressed bytes.
    pub fn compressed() -> Self {
        Self { buffer: BytesMut::from(&Self::COMPRESSED_HEAD[..]) }
    }

    pub fn new(message: &impl prost::Message) -> Self {
        let mut encoded = Self::with_capacity(message.encoded_len());
        encoded.append(message);
        encoded
    }

    /// Makes a protobuf message with one field, without copying. `buffer` has
    /// [`Encoded::FIELD_HEAD_BYTES`] spare bytes for the headers, then the field's content.
    pub fn of_field(mut buffer: BytesMut, field_number: u32) -> Self {
        let content_bytes = buffer.len() - Self::FIELD_HEAD_BYTES;
        let mut head = vec![0; Self::HEAD_BYTES];
        encode_key(field_number, WireType::LengthDelimited, &mut head);
        encode_varint(content_bytes as u64, &mut head);
        // Put the headers right before the content, and drop the spare bytes before them.
        let begin = Self::FIELD_HEAD_BYTES - head.len();
        buffer[begin..Self::FIELD_HEAD_BYTES].copy_from_slice(&head);
        buffer.advance(begin);
        Self { buffer }
    }

    /// Appends the fields of `message`. Concatenated protobuf messages are one message.
    pub fn append(&mut self, message: &impl prost::Message) {
        message.encode(&mut self.buffer).expect("invariant: a BytesMut grows as needed");
    }

    /// The message's buffer, to which the caller may append encoded protobuf fields.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Bytes of the message, without gRPC's frame head.
    pub fn payload_len(&self) -> usize {
        self.buffer.len() - Self::HEAD_BYTES
    }

    /// The message without gRPC's frame head.
    pub fn payload(&self) -> &[u8] {
        self.buffer.get(Self::HEAD_BYTES..).unwrap_or_default()
    }

    /// The message without gRPC's frame head.
    pub fn into_payload(self) -> Bytes {
        self.buffer.freeze().slice(Self::HEAD_BYTES..)
    }

    /// The head of an uncompressed gRPC frame with `payload_bytes` bytes.
    pub fn head(payload_bytes: u32) -> [u8; Self::HEAD_BYTES] {
        let [a, b, c, d] = payload_bytes.to_be_bytes();
        [0, a, b, c, d]
    }

    /// Writes the message's length into gRPC's frame head, and returns the frame. `None` if the
    /// length does not fit four bytes.
    pub fn frame(&mut self) -> Option<&[u8]> {
        let length = u32::try_from(self.payload_len()).ok()?;
        let [_flag, length_bytes @ ..] =
            self.buffer.first_chunk_mut::<{ Encoded::HEAD_BYTES }>()?;
        *length_bytes = length.to_be_bytes();
        Some(&self.buffer)
    }

    /// The message with gRPC's frame head. Call [`Encoded::frame`] first: it writes the length into
    /// the head.
    pub fn into_bytes(self) -> Bytes {
        self.buffer.freeze()
    }
}

/// Short encoded messages one after the other, each with gRPC's frame head. They are sent together.
#[derive(Debug, Default)]
pub struct Frames {
    bytes: BytesMut,
    message_count: usize,
}

impl Frames {
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Adds a gRPC frame, whose message `write` appends to the buffer.
    pub fn push(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let begin = self.bytes.len();
        self.bytes.put_bytes(0, Encoded::HEAD_BYTES);
        write(&mut self.bytes);
        let payload_bytes = u32::try_from(self.bytes.len() - begin - Encoded::HEAD_BYTES);
        let head =
            Encoded::head(payload_bytes.expect("invariant: long messages are sent in parts"));
        self.bytes[begin..begin + Encoded::HEAD_BYTES].copy_from_slice(&head);
        self.message_count += 1;
    }

    pub fn len(&self) -> usize {
        self.message_count
    }

    pub fn is_empty(&self) -> bool {
        self.message_count == 0
    }

    pub fn total_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The size of each message, without gRPC's frame head.
    pub fn sizes(&self) -> impl Iterator<Item = usize> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let ([_, length @ ..], after) = rest.split_first_chunk::<{ Encoded::HEAD_BYTES }>()?;
            let payload_bytes = u32::from_be_bytes(*length) as usize;
            rest = after.get(payload_bytes..)?;
            Some(payload_bytes)
        })
    }

    /// Total size of the buffered gRPC messages, with their frame heads.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn into_bytes(self) -> Bytes {
        self.bytes.freeze()
    }

    /// Splits the buffer into its messages, without copying.
    pub fn into_messages(mut self) -> impl Iterator<Item = Encoded> {
        std::iter::from_fn(move || {
            let payload_bytes = self.sizes().next()?;
            Some(Encoded { buffer: self.bytes.split_to(Encoded::HEAD_BYTES + payload_bytes) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_encoded_in_place() {
        for length in [0, 1, 127, 128, 300_000] {
            let content = vec![7; length];
            let mut buffer = BytesMut::zeroed(Encoded::FIELD_HEAD_BYTES);
            buffer.put_slice(&content);
            let encoded = Encoded::of_field(buffer, 1);
            let mut expected = Encoded::with_capacity(0);
            prost::encoding::bytes::encode(1, &content, expected.buffer());
            assert_eq!(encoded.payload(), expected.payload());
        }
    }

    #[test]
    fn frames_are_the_messages_in_their_order() {
        let mut frames = Frames::default();
        for text in ["one", "", "three"] {
            frames.push(|buffer| buffer.put_slice(text.as_bytes()));
        }
        assert_eq!((frames.len(), frames.bytes()), (3, 3 * Encoded::HEAD_BYTES + 8));
        assert_eq!(frames.sizes().collect::<Vec<_>>(), [3, 0, 5]);
        let mut messages: Vec<Encoded> = frames.into_messages().collect();
        assert_eq!(
            messages.iter().map(Encoded::payload).collect::<Vec<_>>(),
            [&b"one"[..], b"", b"three"]
        );
        assert_eq!(messages[2].frame(), Some(&b"\0\0\0\0\x05three"[..]));
    }
}
