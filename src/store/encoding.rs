//! Key-values and headers in responses.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};
use urd_base::ids::Revision;
use urd_engine::Checked;
use urd_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use urd_proto::mvccpb::KeyValue;

use super::record::{LiveKeyValue, LoadedKeyValue};
use super::value::{StoredValue, ValueLength};

/// Tag of `RangeResponse.kvs`: field 2, length-delimited.
pub(super) const KVS_TAG: u8 = 2 << 3 | 2;
/// Tags of the fields of `KeyValue`.
const KEY_TAG: u8 = 1 << 3 | 2;
const CREATE_REVISION_TAG: u8 = 2 << 3;
pub(super) const MOD_REVISION_TAG: u8 = 3 << 3;
const VERSION_TAG: u8 = 4 << 3;
const VALUE_TAG: u8 = 5 << 3 | 2;
const LEASE_TAG: u8 = 6 << 3;

/// Keys and values longer than this are copied piece by piece into a [response that is encoded in
/// parts](super::large).
const LONG_BYTES: usize = 16 * 1024;

/// A response header with the store's revision. The API layer fills in the other fields.
pub(super) fn header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() })
}

/// Which fields of a key-value a response includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyValueShape {
    Whole,
    WithoutValue,
}

impl KeyValueShape {
    pub(super) fn of(request: &RangeRequest) -> Self {
        if request.keys_only { Self::WithoutValue } else { Self::Whole }
    }

    /// Reads the value of `live` if this shape has it. Otherwise the result has an empty value.
    #[inline]
    pub(super) fn load<'a>(self, live: &LiveKeyValue<'a>) -> Checked<LoadedKeyValue<'a>> {
        if self == Self::Whole { live.load() } else { Ok(live.with_value(StoredValue::EMPTY)) }
    }
}

pub(super) fn to_key_value(live: &LoadedKeyValue<'_>) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(live.key),
        create_revision: live.record.create_revision.0,
        mod_revision: live.mod_revision().0,
        version: live.record.version,
        value: live.record.value.to_bytes(),
        lease: live.record.lease.0,
    }
}

/// Appends a key-value with the fields of `shape` to a response, as its field `tag`. Returns the
/// bytes written.
#[inline]
pub(super) fn encode_key_value(
    tag: u8,
    live: &LiveKeyValue<'_>,
    shape: KeyValueShape,
    out: &mut BytesMut,
) -> Checked<usize> {
    let len_before = out.len();
    let live = shape.load(live)?;
    let fields = KeyValueFields::of(&live, shape);
    fields.encode_tag_and_length(tag, out);
    fields.encode(out);
    Ok(out.len() - len_before)
}

/// A `KeyValue` message that is encoded directly from the engine's bytes.
pub(super) struct KeyValueFields<'a, V = StoredValue<'a>> {
    live: &'a LiveKeyValue<'a, V>,
    /// Uncompressed length of the value.
    value_bytes: usize,
}

impl<'a, V: ValueLength> KeyValueFields<'a, V> {
    pub(super) fn of(live: &'a LiveKeyValue<'a, V>, shape: KeyValueShape) -> Self {
        let value_bytes =
            if shape == KeyValueShape::Whole { live.record.value.length() } else { 0 };
        Self { live, value_bytes }
    }

    /// Length of the `KeyValue` as protobuf. Empty and zero fields take no bytes, and each tag
    /// takes one.
    pub(super) fn encoded_len(&self) -> usize {
        bytes_field_len(self.live.key.len())
            + number_field_len(self.live.record.create_revision.0)
            + number_field_len(self.live.mod_revision().0)
            + number_field_len(self.live.record.version)
            + bytes_field_len(self.value_bytes)
            + number_field_len(self.live.record.lease.0)
    }

    /// Encoded size of this `KeyValue` in `RangeResponse.kvs`, with its tag and length.
    pub(super) fn field_len(&self) -> usize {
        delimited_field_bytes(self.encoded_len())
    }

    /// Writes the `tag` and the length that precede this `KeyValue` in a response. Also reserves
    /// space for the `KeyValue`, unless it is [long](LONG_BYTES), and so may be copied in parts.
    pub(super) fn encode_tag_and_length(&self, tag: u8, out: &mut BytesMut) {
        let bytes = self.encoded_len();
        if !self.is_long() {
            out.reserve(delimited_field_bytes(bytes));
        }
        encode_tagged(tag, bytes as u64, out);
    }

    /// Encodes the `KeyValue` up to its value's bytes: key, revisions, version, and the value's tag
    /// and length.
    pub(super) fn encode_before_value(&self, out: &mut impl BufMut) {
        encode_key(self.live.key, out);
        self.encode_between_key_and_value(out);
    }

    /// Encodes the key's tag and length.
    pub(super) fn encode_before_key(&self, out: &mut impl BufMut) {
        if !self.live.key.is_empty() {
            encode_tagged(KEY_TAG, self.live.key.len() as u64, out);
        }
    }

    pub(super) fn encode_between_key_and_value(&self, out: &mut impl BufMut) {
        encode_number(CREATE_REVISION_TAG, self.live.record.create_revision.0, out);
        encode_number(MOD_REVISION_TAG, self.live.mod_revision().0, out);
        encode_number(VERSION_TAG, self.live.record.version, out);
        if self.value_bytes > 0 {
            encode_tagged(VALUE_TAG, self.value_bytes as u64, out);
        }
    }

    pub(super) fn is_long(&self) -> bool {
        self.value_bytes.max(self.live.key.len()) > LONG_BYTES
    }

    /// Encodes the lease, the only field of a `KeyValue` that follows the value.
    pub(super) fn encode_after_value(&self, out: &mut impl BufMut) {
        encode_number(LEASE_TAG, self.live.record.lease.0, out);
    }
}

impl<'a> KeyValueFields<'a> {
    /// The value to encode, which is empty for a `keys_only` range.
    pub(super) fn value(&self) -> StoredValue<'a> {
        if self.value_bytes == 0 { StoredValue::EMPTY } else { self.live.record.value }
    }

    /// Appends the `KeyValue` as protobuf, with its value decompressed.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        self.encode_before_value(out);
        self.value().append_uncompressed(out);
        self.encode_after_value(out);
    }
}

/// The size of a varint field with a tag of one byte. proto3 omits a zero.
#[inline]
fn number_field_len(number: i64) -> usize {
    match number {
        0 => 0,
        _ => 1 + encoded_len_varint(number as u64),
    }
}

fn encode_number(tag: u8, number: i64, out: &mut impl BufMut) {
    if number != 0 {
        encode_tagged(tag, number as u64, out);
    }
}

/// Encodes a tag of one byte and a varint: the value of an integer field, or the length of a
/// length-delimited one.
#[inline]
pub(super) fn encode_tagged(tag: u8, number: u64, out: &mut impl BufMut) {
    out.put_u8(tag);
    encode_varint(number, out);
}

/// The size of a length-delimited protobuf field with a tag of one byte and `content` bytes.
#[inline]
pub(super) fn delimited_field_bytes(content: usize) -> usize {
    1 + encoded_len_varint(content as u64) + content
}

/// The size of a protobuf field of type `bytes` with `content` bytes and a tag of one byte. proto3
/// omits an empty one.
#[inline]
pub(super) fn bytes_field_len(content: usize) -> usize {
    if content == 0 { 0 } else { delimited_field_bytes(content) }
}

/// Encodes the field `KeyValue.key`. A tombstone's message has no other field.
#[inline]
pub(super) fn encode_key(user_key: &[u8], out: &mut impl BufMut) {
    if !user_key.is_empty() {
        encode_tagged(KEY_TAG, user_key.len() as u64, out);
        out.put_slice(user_key);
    }
}
