//! Converts a response to JSON while it is sent.
//!
//! The message comes in parts that may end anywhere, and only a few bytes are kept between two
//! parts: even a long value is converted as it arrives. The fields keep the order of the message,
//! in which the items of a list must be neighbours. Responses have no maps, no packed lists and no
//! floating-point numbers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use urd_proto::schema::{Field, FieldKind, MessageType};

use crate::status::{Code, Status};

/// Most bytes of a protobuf field's key and length: two varints.
const FIELD_HEAD_BYTES_MAX: usize = 20;
/// Most protobuf bytes that a [`JsonCounter`] converts at once.
const COUNTED_BYTES_MAX: usize = 16 * 1024;

/// Converts one encoded response to JSON, part by part.
pub(super) struct JsonWriter {
    /// The stack of nested protobuf messages whose JSON objects are still open, the outermost
    /// first.
    open_objects: Vec<Object>,
    converted_bytes: usize,
    /// Received bytes that are not converted yet: an incomplete field, or fewer than base64 encodes
    /// at once.
    unconverted: Vec<u8>,
    /// While a `bytes` field is being converted: the offset of its end in the protobuf message.
    bytes_field_end: Option<usize>,
    has_begun: bool,
}

struct Object {
    message: &'static MessageType,
    /// The offset in the encoded response at which the protobuf message of this JSON object ends.
    end: usize,
    last_field: Option<&'static Field>,
}

struct Malformed;

impl JsonWriter {
    /// `bytes` is the length of the whole protobuf message.
    pub(super) fn new(message: &'static MessageType, bytes: usize) -> Self {
        let open_objects = vec![Object { message, end: bytes, last_field: None }];
        Self {
            open_objects,
            converted_bytes: 0,
            unconverted: Vec::new(),
            bytes_field_end: None,
            has_begun: false,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub(super) fn has_ended(&self) -> bool {
        self.open_objects.is_empty()
    }

    /// Converts `part`, the next bytes of the protobuf response, and appends the result to `json`.
    pub(super) fn write(&mut self, part: &[u8], json: &mut Vec<u8>) -> Result<(), Status> {
        if !std::mem::replace(&mut self.has_begun, true) {
            json.push(b'{');
        }
        let joined = [&self.unconverted[..], part].concat();
        let mut input = &joined[..];
        let malformed = |Malformed| Status::new(Code::Internal, "the response is malformed");
        while let Some(used_bytes) = self.convert_next(input, json).map_err(malformed)? {
            self.converted_bytes += used_bytes;
            input = &input[used_bytes..];
        }
        self.unconverted = input.to_vec();
        Ok(())
    }

    /// Converts the next protobuf field, or a part of it, to JSON, or closes an object. Returns the
    /// bytes used of `input`; `None` if more input is needed or the response has ended.
    fn convert_next(
        &mut self,
        input: &[u8],
        json: &mut Vec<u8>,
    ) -> Result<Option<usize>, Malformed> {
        if let Some(end) = self.bytes_field_end {
            return Ok(self.write_base64(input, end - self.converted_bytes, json));
        }
        let Some(object) = self.open_objects.last_mut() else { return Ok(None) };
        if self.converted_bytes == object.end {
            object.end_list(json);
            json.push(b'}');
            self.open_objects.pop();
            return Ok(Some(0));
        }
        let mut content = input;
        // A field begins with its key and a varint: the value of a number, or else the length of
        // the content.
        let head = decode_key(&mut content).and_then(|key| Ok((key, decode_varint(&mut content)?)));
        let Ok(((field_number, wire_type), varint)) = head else {
            // Short input may only be incomplete.
            return if input.len() < FIELD_HEAD_BYTES_MAX { Ok(None) } else { Err(Malformed) };
        };
        let head_bytes = input.len() - content.len();
        let length = match wire_type {
            WireType::Varint => 0,
            WireType::LengthDelimited => usize::try_from(varint).map_err(|_| Malformed)?,
            _ => return Err(Malformed),
        };
        let end = (self.converted_bytes + head_bytes)
            .checked_add(length)
            .filter(|end| *end <= object.end);
        let end = end.ok_or(Malformed)?;
        // Skip unknown fields, which a newer etcd behind the proxy may send.
        let Some(field) = object.message.fields.iter().find(|it| it.number == field_number) else {
            if content.len() < length {
                return Ok(None);
            }
            return Ok(Some(head_bytes + length));
        };
        match field.kind {
            FieldKind::Message(message) => {
                object.begin_value(field, json);
                json.push(b'{');
                self.open_objects.push(Object { message, end, last_field: None });
            }
            // Omit from the JSON a non-repeated field with protobuf's default value: zero or empty.
            _ if varint == 0 && !field.is_list => {}
            FieldKind::Bytes => {
                object.begin_value(field, json);
                json.push(b'"');
                self.bytes_field_end = Some(end);
            }
            FieldKind::String => {
                let Some(text) = content.get(..length) else { return Ok(None) };
                object.begin_value(field, json);
                let text = String::from_utf8_lossy(text);
                serde_json::to_writer(json, &text).map_err(|_| Malformed)?;
                return Ok(Some(head_bytes + length));
            }
            kind => {
                object.begin_value(field, json);
                write_number(kind, varint, json).map_err(|_| Malformed)?;
            }
        }
        Ok(Some(head_bytes))
    }

    /// Writes base64 for a `bytes` field with `missing_bytes` left. Returns the bytes used of
    /// `input`; `None` if it needs more.
    fn write_base64(
        &mut self,
        input: &[u8],
        missing_bytes: usize,
        json: &mut Vec<u8>,
    ) -> Option<usize> {
        let ends_field = input.len() >= missing_bytes;
        // Before the field's end, encode only whole groups of three bytes: base64 would pad the
        // rest.
        let used_bytes = if ends_field { missing_bytes } else { input.len() / 3 * 3 };
        json.extend_from_slice(STANDARD.encode(&input[..used_bytes]).as_bytes());
        if ends_field {
            json.push(b'"');
            self.bytes_field_end = None;
        }
        (ends_field || used_bytes > 0).then_some(used_bytes)
    }
}

/// Finds the length of a response's JSON, without keeping it.
pub(super) struct JsonCounter {
    writer: JsonWriter,
    json_bytes: usize,
}

impl JsonCounter {
    pub(super) fn new(writer: JsonWriter) -> Self {
        Self { writer, json_bytes: 0 }
    }

    /// A malformed message has no total. Its real conversion reports the error.
    pub(super) fn count(&mut self, part: &[u8]) {
        let mut json = Vec::new();
        for slice in part.chunks(COUNTED_BYTES_MAX) {
            if self.writer.write(slice, &mut json).is_err() {
                return;
            }
            self.json_bytes += json.len();
            json.clear();
        }
    }

    /// `None` until the whole message is counted.
    pub(super) fn total(&self) -> Option<usize> {
        self.writer.has_ended().then_some(self.json_bytes)
    }
}

impl Object {
    /// Writes the JSON before a value: a comma, and the field's name unless the value continues a
    /// list.
    fn begin_value(&mut self, field: &'static Field, json: &mut Vec<u8>) {
        if field.is_list && self.last_field.is_some_and(|last| last.number == field.number) {
            return json.push(b',');
        }
        self.end_list(json);
        if self.last_field.replace(field).is_some() {
            json.push(b',');
        }
        json.push(b'"');
        json.extend_from_slice(field.name.as_bytes());
        json.extend_from_slice(if field.is_list { b"\":[" } else { b"\":" });
    }

    fn end_list(&self, json: &mut Vec<u8>) {
        if self.last_field.is_some_and(|last| last.is_list) {
            json.push(b']');
        }
    }
}

/// Writes the value of a protobuf varint field as JSON: a boolean, an enum name or a number. 64-bit
/// numbers are quoted.
fn write_number(kind: FieldKind, value: u64, json: &mut Vec<u8>) -> std::io::Result<()> {
    use std::io::Write;
    match kind {
        FieldKind::Bool => write!(json, "{}", value != 0),
        FieldKind::Int64 => write!(json, "\"{}\"", value.cast_signed()),
        FieldKind::Uint64 => write!(json, "\"{value}\""),
        FieldKind::Enum(values) => {
            match values.iter().find(|(_, number)| *number == value as i32) {
                Some((name, _)) => write!(json, "\"{name}\""),
                None => write!(json, "{}", value as i32),
            }
        }
        _ => write!(json, "{}", value.cast_signed()),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use serde::Serialize;
    use urd_proto::etcdserverpb as pb;
    use urd_proto::etcdserverpb::response_op::Response;
    use urd_proto::mvccpb::{Event, KeyValue};
    use urd_proto::txn::Nesting;

    use super::*;
    use crate::Method;
    use crate::gateway::json::method_type;

    fn assert_same_json(method: Method, response: &(impl Message + Serialize)) {
        let message = response.encode_to_vec();
        for size in [1, 2, 3, 7, 100, message.len()] {
            let mut writer = JsonWriter::new(method_type(method).response, message.len());
            let mut json = Vec::new();
            for part in message.chunks(size) {
                assert!(!writer.has_ended() && writer.unconverted.len() < FIELD_HEAD_BYTES_MAX);
                writer.write(part, &mut json).unwrap();
            }
            assert!(writer.has_ended());
            assert_eq!(String::from_utf8(json).unwrap(), serde_json::to_string(response).unwrap());
        }
    }

    #[test]
    fn parts_of_any_size_make_the_json_of_the_generated_conversion() {
        let kv = |key: &'static str| KeyValue {
            key: key.into(),
            value: vec![0xfb; 200 + key.len()].into(),
            version: 1,
            lease: -7,
            ..KeyValue::default()
        };
        let header = Some(pb::ResponseHeader { cluster_id: u64::MAX, ..Default::default() });
        let kvs = vec![kv("a"), kv(""), KeyValue::default(), kv("cd")];
        let range = pb::RangeResponse { header, kvs, more: true, count: 3 };
        assert_same_json(Method::Range, &range);

        let range = pb::ResponseOp { response: Some(Response::ResponseRange(range)) };
        let inner = pb::TxnResponse { header, succeeded: true, responses: vec![range.clone()] };
        let responses = vec![inner.into_op(), pb::TxnResponse::default().into_op(), range];
        assert_same_json(Method::Txn, &pb::TxnResponse { header, succeeded: false, responses });

        let event = Event { r#type: 1, kv: Some(kv("a")), prev_kv: Some(kv("a")) };
        let events = vec![event; 2];
        let cancel_reason = "\"why\"\n".to_owned();
        let watch = pb::WatchResponse { watch_id: -1, cancel_reason, events, ..Default::default() };
        assert_same_json(Method::Watch, &watch);

        let keys = vec!["a".into(), "".into()];
        let lease = pb::LeaseTimeToLiveResponse { id: 5, keys, ..Default::default() };
        assert_same_json(Method::LeaseTimeToLive, &lease);
    }

    #[test]
    fn a_malformed_message_is_an_error() {
        for message in [&[0xff; 30][..], b"\x12\x05\x0a\x09key"] {
            let mut writer = JsonWriter::new(method_type(Method::Range).response, message.len());
            assert!(writer.write(message, &mut Vec::new()).is_err());
        }
    }
}
