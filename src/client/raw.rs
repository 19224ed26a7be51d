//! A message that is forwarded without decoding. All unary calls use it, so failover is independent
//! of message types.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

/// An encoded protobuf message, which tonic sends and receives unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Raw(pub Bytes);

impl Raw {
    pub(crate) fn from_message(message: &impl Message) -> Raw {
        Raw(message.encode_to_vec().into())
    }

    pub(crate) fn decode_response<A: Message + Default>(self) -> Result<A, Status> {
        A::decode(self.0).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Message for Raw {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.0);
    }

    /// `Message` requires this method, but `decode` takes the bytes whole and does not call it.
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(wire_type, tag, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }

    fn decode(mut buffer: impl Buf) -> Result<Self, DecodeError> {
        Ok(Raw(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raw_message_keeps_its_bytes() {
        let bytes = Bytes::from_static(b"\x0a\x01a\x20\x07");
        let raw = Raw::decode(bytes.clone()).unwrap();
        assert_eq!(raw, Raw(bytes.clone()));
        assert_eq!(raw.encode_to_vec(), bytes);
    }
}
