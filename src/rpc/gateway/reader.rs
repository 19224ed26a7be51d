//! Converts the JSON of a transaction to protobuf, one compare or operation at a time.
//!
//! The decoded transaction is never in memory: it may have a million operations, which the service counts before it decodes
//! them. `serde_json` reads all values but the transactions themselves, since it stops at 128 levels of JSON, and each level of
//! transactions takes three.

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use serde::de::{DeserializeOwned, IgnoredAny};
use urd_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};
use urd_proto::txn::DEPTH_MAX;

use super::messages::read_nested;

/// Converts a `TxnRequest` from JSON to protobuf, and ignores the text after it. An error has its cause and position.
pub(super) fn read(json: &[u8]) -> Result<Vec<u8>, String> {
    let mut reader = Reader { json, position: 0, protobuf: Output::default() };
    reader.convert_txn(0)?;
    Ok(reader.protobuf.finish())
}

struct Reader<'a> {
    json: &'a [u8],
    position: usize,
    protobuf: Output,
}

impl Reader<'_> {
    /// Converts a JSON `TxnRequest` that is nested in `depth` others. 1 to 3 are the numbers of its protobuf fields.
    fn convert_txn(&mut self, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            // Skip a transaction beyond the nesting limit: the service refuses the request anyway.
            return self.skip_value();
        }
        let mut seen_fields = Vec::new();
        self.read_object(|reader, name| {
            let field_number = match name {
                "compare" => 1,
                "success" => 2,
                "failure" => 3,
                _ => return reader.skip_value(),
            };
            if seen_fields.contains(&field_number) {
                return Err(reader.error(&format!("duplicate field `{name}`")));
            }
            seen_fields.push(field_number);
            if reader.is_null() {
                return reader.skip_value();
            }
            reader.read_items(*b"[]", |reader| {
                reader.write_field(field_number, |reader| match field_number {
                    1 => reader.convert_message::<Compare>("etcdserverpb.Compare"),
                    _ => reader.convert_op(depth),
                })
            })
        })
    }

    /// Converts a JSON `RequestOp` of a transaction at nesting level `depth`. 1 to 4 are the numbers of its protobuf fields.
    /// As in etcd, `null` means that a field is not set, and unknown fields are ignored.
    fn convert_op(&mut self, depth: usize) -> Result<(), String> {
        let mut has_request = false;
        self.read_object(|reader, name| {
            let field_number = match name {
                _ if reader.is_null() => return reader.skip_value(),
                "request_range" | "requestRange" => 1,
                "request_put" | "requestPut" => 2,
                "request_delete_range" | "requestDeleteRange" => 3,
                "request_txn" | "requestTxn" => 4,
                _ => return reader.skip_value(),
            };
            if std::mem::replace(&mut has_request, true) {
                return Err(reader.error("an operation has more than one request"));
            }
            reader.write_field(field_number, |reader| match field_number {
                1 => reader.convert_message::<RangeRequest>("etcdserverpb.RangeRequest"),
                2 => reader.convert_message::<PutRequest>("etcdserverpb.PutRequest"),
                3 => {
                    reader.convert_message::<DeleteRangeRequest>("etcdserverpb.DeleteRangeRequest")
                }
                _ => reader.convert_txn(depth + 1),
            })
        })
    }

    /// Converts the next JSON value to the protobuf message `M`, which has no lists. `name` is the full name of `M`.
    // Inlined, its large locals would take stack at each level of nesting.
    #[inline(never)]
    fn convert_message<M: Message + DeserializeOwned>(&mut self, name: &str) -> Result<(), String> {
        let begin = self.position;
        // Skip the value only to find its end.
        self.skip_value()?;
        let message = read_nested::<M>(name, &self.json[begin..self.position]);
        self.protobuf.bytes.extend(message.map_err(|error| error_in_value(&error, begin))?);
        Ok(())
    }

    /// Writes a length-delimited protobuf field. Its length is filled in after `write_content` has written its bytes.
    fn write_field(
        &mut self,
        field_number: u32,
        write_content: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let open_field = self.protobuf.begin_field(field_number);
        write_content(self)?;
        self.protobuf.end_field(open_field);
        Ok(())
    }

    /// Reads an object. `read_value` gets the name of each field, and reads its value.
    fn read_object(
        &mut self,
        mut read_value: impl FnMut(&mut Self, &str) -> Result<(), String>,
    ) -> Result<(), String> {
        self.read_items(*b"{}", |reader| {
            let name: String = reader.parse_value()?;
            reader.expect(b':')?;
            read_value(reader, &name)
        })
    }

    /// Reads a JSON array or object, and calls `read_item` for each comma-separated element.
    fn read_items(
        &mut self,
        [open, close]: [u8; 2],
        mut read_item: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.expect(open)?;
        let mut has_next = self.peek() != Some(close);
        while has_next {
            read_item(self)?;
            has_next = self.peek() == Some(b',');
            self.position += usize::from(has_next);
        }
        self.expect(close)
    }

    /// Parses the next JSON value with `serde_json`, and moves past it.
    #[inline(never)]
    fn parse_value<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        let mut values =
            serde_json::Deserializer::from_slice(&self.json[self.position..]).into_iter();
        let value = values.next().ok_or_else(|| self.error("EOF while parsing a value"))?;
        let value = value.map_err(|error| error_in_value(&error, self.position))?;
        self.position += values.byte_offset();
        Ok(value)
    }

    fn skip_value(&mut self) -> Result<(), String> {
        self.parse_value::<IgnoredAny>().map(drop)
    }

    fn is_null(&mut self) -> bool {
        self.peek() == Some(b'n')
    }

    /// Skips white space, and returns the next byte without consuming it. `None` at the end of the JSON.
    fn peek(&mut self) -> Option<u8> {
        let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.position += self.json[self.position..].iter().take_while(is_space).count();
        self.json.get(self.position).copied()
    }

    /// Consumes the next byte of the JSON after any white space. Fails unless it is `byte`.
    fn expect(&mut self, byte: u8) -> Result<(), String> {
        if self.peek() != Some(byte) {
            return Err(self.error(&format!("expected `{}`", char::from(byte))));
        }
        self.position += 1;
        Ok(())
    }

    fn error(&self, what: &str) -> String {
        format!("{what} at byte {}", self.position)
    }
}

fn error_in_value(error: &serde_json::Error, begin: usize) -> String {
    format!("{error} of the value at byte {begin}")
}

/// A protobuf message under construction, in which a field's length is written after its content. One byte is reserved for each
/// length. Longer lengths are inserted in a final pass, so that content is not moved once for each level of nesting.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// `(offset, length)` of each protobuf length prefix that exceeds its one reserved byte. A final pass inserts them.
    long_lengths: Vec<(usize, usize)>,
    /// Bytes by which the protobuf output will grow when one-byte placeholders are replaced by longer length prefixes.
    extra_bytes: usize,
}

/// A length-delimited protobuf field whose length prefix is not written yet.
#[derive(Clone, Copy)]
struct OpenField {
    /// Offset in the output of the byte that is reserved for this protobuf field's length.
    length_offset: usize,
    /// [`Output::extra_bytes`] when this protobuf field began. Its increase since then is the bytes that the length prefixes of
    /// nested fields will add to this field.
    extra_bytes: usize,
}

impl Output {
    /// Begins a length-delimited protobuf field: writes its key, and reserves one byte for the length, which `end_field` sets.
    fn begin_field(&mut self, field: u32) -> OpenField {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        self.bytes.push(0);
        OpenField { length_offset: self.bytes.len() - 1, extra_bytes: self.extra_bytes }
    }

    /// Ends a protobuf field, and writes its length into the byte reserved at `length_offset`. A length of several bytes is left
    /// to `finish`. `extra_bytes` counts the bytes that such lengths will add, which the enclosing fields' lengths must include.
    fn end_field(
        &mut self,
        OpenField { length_offset, extra_bytes: extra_bytes_before }: OpenField,
    ) {
        let length = self.bytes.len() - length_offset - 1 + self.extra_bytes - extra_bytes_before;
        match encoded_len_varint(length as u64) {
            1 => self.bytes[length_offset] = length as u8,
            varint_bytes => {
                self.long_lengths.push((length_offset, length));
                self.extra_bytes += varint_bytes - 1;
            }
        }
    }

    /// Returns the protobuf message, after inserting the field lengths that did not fit into their one reserved byte.
    fn finish(mut self) -> Vec<u8> {
        self.long_lengths.sort_unstable();
        let mut message = Vec::with_capacity(self.bytes.len() + self.extra_bytes);
        let mut copied_up_to = 0;
        for (length_offset, length) in self.long_lengths {
            message.extend_from_slice(&self.bytes[copied_up_to..length_offset]);
            encode_varint(length as u64, &mut message);
            copied_up_to = length_offset + 1;
        }
        message.extend_from_slice(&self.bytes[copied_up_to..]);
        message
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::TxnRequest;
    use urd_proto::txn::Census;

    use super::*;

    #[test]
    fn the_message_is_that_of_the_generated_conversion() {
        let long = "QUJD".repeat(9000);
        let put = format!(r#"{{"requestPut":{{"key":"YQ==","value":"{long}"}}}}"#);
        for json in [
            "{}".to_owned(),
            r#" { "compare" : [ { "key":"YQ==", "version":0 } , {} ], "x":[1,{"y":null}], "success":[{}] }"#
                .to_owned(),
            format!(
                r#"{{"success":[{put},{{"x":1,"request_txn":{{"failure":[{put},{{"request_range":{{}}}}]}}}}],
                "failure":[{{"request_delete_range":{{"key":"YQ=="}}}}]}}"#
            ),
        ] {
            let expected: TxnRequest = serde_json::from_str(&json).unwrap();
            assert!(read(json.as_bytes()).unwrap() == expected.encode_to_vec(), "{json:.200}");
        }
        let loose =
            r#"{"compare":null,"success":[{"request_put":null,"request_range":{"limit":2.0}}]} x"#;
        assert_eq!(read(loose.as_bytes()).unwrap(), b"\x12\x04\x0a\x02\x18\x02");
    }

    #[test]
    fn errors_name_their_place() {
        for (json, error) in [
            ("[]", "expected `{` at byte 0"),
            (r#"{"success":[{},]}"#, "expected `{` at byte 15"),
            (r#"{"success":[{}"#, "expected `]` at byte 14"),
            (r#"{"success":[],"success":[]}"#, "duplicate field `success` at byte 24"),
            (r#"{"success":[{"request_put":{},"request_txn":{}}]}"#, "one request at byte 44"),
            (r#"{"compare":[{"key":5}]}"#, "of the value at byte 12"),
            (r#"{"compare":nothing}"#, "of the value at byte 11"),
        ] {
            let found = read(json.as_bytes()).unwrap_err();
            assert!(found.ends_with(error), "{json}: {found}");
        }
    }

    #[test]
    fn levels_beyond_the_limit_need_no_stack() {
        let json = r#"{"success":[{"request_txn":"#.repeat(20_000) + "{}" + &"}]}".repeat(20_000);
        let message = read(json.as_bytes()).unwrap();
        assert_eq!(Census::of_request(&message).unwrap().depth, DEPTH_MAX + 1);
    }
}
