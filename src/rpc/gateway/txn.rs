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

use super::messages::read_inner;

/// Converts a `TxnRequest` from JSON to protobuf, and ignores the text after it. An error has its cause and position.
pub(super) fn read(json: &[u8]) -> Result<Vec<u8>, String> {
    let mut reader = Reader { json, at: 0, out: Output::default() };
    reader.txn(0)?;
    Ok(reader.out.finish())
}

struct Reader<'a> {
    json: &'a [u8],
    at: usize,
    out: Output,
}

impl Reader<'_> {
    /// Converts a JSON `TxnRequest` that is nested in `depth` others. 1 to 3 are the numbers of its protobuf fields.
    fn txn(&mut self, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            // Skip a transaction beyond the nesting limit: the service refuses the request anyway.
            return self.skip();
        }
        let mut seen = Vec::new();
        self.object(|reader, name| {
            let field = match name {
                "compare" => 1,
                "success" => 2,
                "failure" => 3,
                _ => return reader.skip(),
            };
            if seen.contains(&field) {
                return Err(reader.error(&format!("duplicate field `{name}`")));
            }
            seen.push(field);
            if reader.is_null() {
                return reader.skip();
            }
            reader.items(*b"[]", |reader| {
                reader.field(field, |reader| match field {
                    1 => reader.message::<Compare>("etcdserverpb.Compare"),
                    _ => reader.op(depth),
                })
            })
        })
    }

    /// Converts a JSON `RequestOp` of a transaction at nesting level `depth`. 1 to 4 are the numbers of its protobuf fields.
    /// As in etcd, `null` means that a field is not set, and unknown fields are ignored.
    fn op(&mut self, depth: usize) -> Result<(), String> {
        let mut has_request = false;
        self.object(|reader, name| {
            let field = match name {
                _ if reader.is_null() => return reader.skip(),
                "request_range" | "requestRange" => 1,
                "request_put" | "requestPut" => 2,
                "request_delete_range" | "requestDeleteRange" => 3,
                "request_txn" | "requestTxn" => 4,
                _ => return reader.skip(),
            };
            if std::mem::replace(&mut has_request, true) {
                return Err(reader.error("an operation has more than one request"));
            }
            reader.field(field, |reader| match field {
                1 => reader.message::<RangeRequest>("etcdserverpb.RangeRequest"),
                2 => reader.message::<PutRequest>("etcdserverpb.PutRequest"),
                3 => reader.message::<DeleteRangeRequest>("etcdserverpb.DeleteRangeRequest"),
                _ => reader.txn(depth + 1),
            })
        })
    }

    /// Converts the next JSON value to the protobuf message `M`, which has no lists. `name` is the full name of `M`.
    // Inlined, its large locals would take stack at each level of nesting.
    #[inline(never)]
    fn message<M: Message + DeserializeOwned>(&mut self, name: &str) -> Result<(), String> {
        let begin = self.at;
        self.skip()?;
        let message = read_inner::<M>(name, &self.json[begin..self.at]);
        self.out.bytes.extend(message.map_err(|error| in_value(&error, begin))?);
        Ok(())
    }

    /// Writes a length-delimited protobuf field. The closure `content` writes its bytes.
    fn field(
        &mut self,
        field: u32,
        content: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let open = self.out.open(field);
        content(self)?;
        self.out.close(open);
        Ok(())
    }

    /// Reads an object. `value` gets the name of each field, and reads its value.
    fn object(
        &mut self,
        mut value: impl FnMut(&mut Self, &str) -> Result<(), String>,
    ) -> Result<(), String> {
        self.items(*b"{}", |reader| {
            let name: String = reader.value()?;
            reader.expect(b':')?;
            value(reader, &name)
        })
    }

    /// Reads a JSON array or object, and calls `item` for each comma-separated element.
    fn items(
        &mut self,
        [open, close]: [u8; 2],
        mut item: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.expect(open)?;
        let mut has_next = self.peek() != Some(close);
        while has_next {
            item(self)?;
            has_next = self.peek() == Some(b',');
            self.at += usize::from(has_next);
        }
        self.expect(close)
    }

    /// Parses the next JSON value with `serde_json`, and moves past it.
    #[inline(never)]
    fn value<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        let mut values = serde_json::Deserializer::from_slice(&self.json[self.at..]).into_iter();
        let value = values.next().ok_or_else(|| self.error("EOF while parsing a value"))?;
        let value = value.map_err(|error| in_value(&error, self.at))?;
        self.at += values.byte_offset();
        Ok(value)
    }

    fn skip(&mut self) -> Result<(), String> {
        self.value::<IgnoredAny>().map(drop)
    }

    fn is_null(&mut self) -> bool {
        self.peek() == Some(b'n')
    }

    /// Skips white space, and returns the next byte without consuming it. `None` at the end of the JSON.
    fn peek(&mut self) -> Option<u8> {
        let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.at += self.json[self.at..].iter().take_while(is_space).count();
        self.json.get(self.at).copied()
    }

    fn expect(&mut self, byte: u8) -> Result<(), String> {
        if self.peek() != Some(byte) {
            return Err(self.error(&format!("expected `{}`", char::from(byte))));
        }
        self.at += 1;
        Ok(())
    }

    fn error(&self, what: &str) -> String {
        format!("{what} at byte {}", self.at)
    }
}

fn in_value(error: &serde_json::Error, begin: usize) -> String {
    format!("{error} of the value at byte {begin}")
}

/// A protobuf message under construction, in which a field's length is written after its content. One byte is reserved for each
/// length. Longer lengths are inserted in a final pass, so that content is not moved once for each level of nesting.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// `(offset, length)` of each protobuf length prefix that exceeds its one reserved byte. A final pass inserts them.
    lengths: Vec<(usize, usize)>,
    /// Bytes by which the protobuf output will grow when one-byte placeholders are replaced by longer length prefixes.
    added: usize,
}

/// A length-delimited protobuf field whose length prefix is not written yet.
#[derive(Clone, Copy)]
struct Open {
    /// Offset in the output of the byte that is reserved for this protobuf field's length.
    at: usize,
    /// [`Output::added`] when this protobuf field began. Its increase since then is the bytes that the length prefixes of nested
    /// fields will add to this field.
    added: usize,
}

impl Output {
    fn open(&mut self, field: u32) -> Open {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        self.bytes.push(0);
        Open { at: self.bytes.len() - 1, added: self.added }
    }

    /// Ends a protobuf field, and writes its length into the byte reserved at `at`. A longer length is left to `finish`; `added`
    /// counts the bytes that such lengths will add, which the enclosing fields' lengths must include.
    fn close(&mut self, Open { at, added }: Open) {
        let length = self.bytes.len() - at - 1 + self.added - added;
        match encoded_len_varint(length as u64) {
            1 => self.bytes[at] = length as u8,
            bytes => {
                self.lengths.push((at, length));
                self.added += bytes - 1;
            }
        }
    }

    /// Returns the protobuf message, after inserting the field lengths that did not fit into their one reserved byte.
    fn finish(mut self) -> Vec<u8> {
        self.lengths.sort_unstable();
        let mut message = Vec::with_capacity(self.bytes.len() + self.added);
        let mut next = 0;
        for (at, length) in self.lengths {
            message.extend_from_slice(&self.bytes[next..at]);
            encode_varint(length as u64, &mut message);
            next = at + 1;
        }
        message.extend_from_slice(&self.bytes[next..]);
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
