//! Removes the fields that this release does not know from an encoded message.
//!
//! This works on the wire format, in linear time. Comparing the message's length with
//! `encoded_len()` would not be enough: a negative enum sent in 5 bytes is encoded again in 10,
//! which hides 5 bytes of unknown fields. Also, prost measures a nested message again at each level
//! when it encodes, which is slow for deep transactions.

use prost::encoding::decode_varint;

use crate::schema::{FieldKind, MessageType};
use crate::txn::next_field;

/// A copy of `message` without unknown fields at any depth. `None` if it has none, in which case
/// only tags and lengths are read.
///
/// The message must have been decoded successfully before, which also bounds the recursion.
#[inline]
pub fn strip(schema: &MessageType, message: &[u8]) -> Option<Vec<u8>> {
    if !has_unknown(schema, message) {
        return None;
    }
    let mut stripped = Vec::with_capacity(message.len());
    copy_known(schema, message, &mut stripped)?;
    Some(stripped)
}

fn kind_of(schema: &MessageType, number: u32) -> Option<FieldKind> {
    schema.fields.iter().find(|field| field.number == number).map(|field| field.kind)
}

fn has_unknown(schema: &MessageType, mut message: &[u8]) -> bool {
    while !message.is_empty()
        && let Some((number, content)) = next_field(&mut message)
    {
        match (kind_of(schema, number), content) {
            (None, _) => return true,
            (Some(FieldKind::Message(nested)), Some(content)) if has_unknown(nested, content) => {
                return true;
            }
            _ => {}
        }
    }
    false
}

/// `None` if the message is malformed.
#[cold]
fn copy_known(schema: &MessageType, mut message: &[u8], out: &mut Vec<u8>) -> Option<()> {
    while !message.is_empty() {
        let before = message;
        let (number, content) = next_field(&mut message)?;
        let field = &before[..before.len() - message.len()];
        match (kind_of(schema, number), content) {
            (None, _) => {}
            (Some(FieldKind::Message(nested)), Some(content)) => {
                let mut header = &field[..field.len() - content.len()];
                out.extend_from_slice(header);
                // Skip the tag, which leaves the length.
                decode_varint(&mut header).ok()?;
                let start = out.len();
                copy_known(nested, content, out)?;
                let length = out.len() - start;
                overwrite_varint(&mut out[start - header.len()..start], length);
            }
            (Some(_), _) => out.extend_from_slice(field),
        }
    }
    Some(())
}

/// Replaces a varint by one that is not larger. It is padded to the same width, as protobuf allows,
/// so that the bytes after it need not move.
fn overwrite_varint(varint: &mut [u8], mut value: usize) {
    for byte in varint {
        *byte = (*byte & 0x80) | (value & 0x7f) as u8;
        value >>= 7;
    }
}
