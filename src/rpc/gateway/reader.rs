//! Converts the JSON of a request to protobuf, one value at a time.
//!
//! The decoded request is never in memory: a transaction may have a million operations, which the
//! service counts before it decodes them. `serde_json` reads only the values that are not messages
//! or lists, since it stops at 128 levels of JSON, and each level of transactions takes three.

use std::borrow::Cow;

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use serde::Deserialize;
use serde::de::IgnoredAny;
use urd_proto::schema::{Field, FieldKind, MessageType};
use urd_proto::txn::DEPTH_MAX;

use super::scalars::{self, JsonValue};

/// Messages within more than this many others are skipped. Each level of transactions takes two, so
/// the service still sees one level too many, and refuses the request.
const MESSAGE_DEPTH_MAX: usize = 2 * (DEPTH_MAX + 1);

/// Converts a message from JSON to protobuf, and ignores the text after it. An error has its cause
/// and position.
pub(super) fn read(message: &MessageType, json: &[u8]) -> Result<Vec<u8>, String> {
    let mut reader = Reader { json, position: 0, protobuf: Output::default() };
    reader.convert_message(message, 0)?;
    Ok(reader.protobuf.finish())
}

struct Reader<'a> {
    json: &'a [u8],
    position: usize,
    protobuf: Output,
}

/// The content of a JSON string. It is copied only if it has escapes.
#[derive(Deserialize)]
struct JsonString<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Reader<'a> {
    /// Converts a JSON object to the fields of `message`, and appends them to `self.protobuf`. The
    /// message lies within `depth` others. As in etcd, `null` means that a field is not set, and
    /// unknown fields are ignored.
    fn convert_message(&mut self, message: &MessageType, depth: usize) -> Result<(), String> {
        if depth > MESSAGE_DEPTH_MAX {
            return self.skip_value();
        }
        let mut seen_numbers = Vec::new();
        let mut oneof_name = None;
        self.read_items(*b"{}", |reader| {
            if reader.peek() != Some(b'"') {
                return Err(reader.error("expected a field's name in quotes"));
            }
            let JsonString(name) = reader.parse_value()?;
            reader.expect(b':')?;
            let field = message.fields.iter().find(|it| it.name == name || it.json_name == name);
            let Some(field) = field else { return reader.skip_value() };
            if seen_numbers.contains(&field.number) {
                return Err(reader.field_error(field, "is given twice"));
            }
            seen_numbers.push(field.number);
            if reader.is_null() {
                return reader.skip_value();
            }
            if field.is_in_oneof
                && let Some(other) = oneof_name.replace(field.name)
            {
                return Err(
                    reader.field_error(field, &format!("cannot be given together with `{other}`"))
                );
            }
            match (field.is_list, reader.peek()) {
                (false, _) => reader.convert_value(field, depth),
                (true, Some(b'[')) => {
                    reader.read_items(*b"[]", |reader| reader.convert_value(field, depth))
                }
                (true, _) => Err(reader.field_error(field, "must be a list")),
            }
        })
    }

    /// Converts the next JSON value to `field`, or to one of its items. The field's message lies
    /// within `depth` others.
    fn convert_value(&mut self, field: &Field, depth: usize) -> Result<(), String> {
        match (field.kind, self.peek()) {
            (FieldKind::Message(message), Some(b'{')) => {
                let open_field = self.protobuf.begin_field(field.number);
                self.convert_message(message, depth + 1)?;
                self.protobuf.end_field(open_field);
                Ok(())
            }
            _ => self.convert_scalar(field),
        }
    }

    /// Converts the next JSON value to `field`. Fails if the field is a message, or the value has
    /// another type.
    // Inlined, its locals would take stack at each level of nesting.
    #[inline(never)]
    fn convert_scalar(&mut self, field: &Field) -> Result<(), String> {
        let begin = self.position;
        let value = if self.peek() == Some(b'"') {
            JsonValue::Quoted(self.parse_value::<JsonString<'_>>()?.0)
        } else {
            self.skip_value()?;
            JsonValue::Bare(String::from_utf8_lossy(&self.json[begin..self.position]))
        };
        scalars::encode(field, value, &mut self.protobuf.bytes).ok_or_else(|| {
            let item = if field.is_list { "the item of " } else { "" };
            let form = scalars::expected_form(field.kind);
            format!("{item}`{}` at byte {begin} must be {form}", field.name)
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
    fn parse_value<T: Deserialize<'a>>(&mut self) -> Result<T, String> {
        let mut values =
            serde_json::Deserializer::from_slice(&self.json[self.position..]).into_iter();
        let value = values.next().ok_or_else(|| self.error("EOF while parsing a value"))?;
        let value = value.map_err(|error| self.syntax_error(&error))?;
        self.position += values.byte_offset();
        Ok(value)
    }

    fn skip_value(&mut self) -> Result<(), String> {
        self.parse_value::<IgnoredAny>().map(drop)
    }

    fn is_null(&mut self) -> bool {
        self.peek() == Some(b'n')
    }

    /// Skips white space, and returns the next byte without consuming it. `None` at the end of the
    /// JSON.
    fn peek(&mut self) -> Option<u8> {
        let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.position += self.json[self.position..].iter().take_while(is_space).count();
        self.json.get(self.position).copied()
    }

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

    /// The text for an `error` in the next JSON value, without the line and the column, which count
    /// from that value.
    fn syntax_error(&self, error: &serde_json::Error) -> String {
        let text = error.to_string();
        let cause = text.split(" at line ").next().unwrap_or_default();
        self.error(&format!("{cause} in the value"))
    }

    fn field_error(&self, field: &Field, what: &str) -> String {
        format!("`{}` at byte {} {what}", field.name, self.position)
    }
}

/// A protobuf message under construction, in which a field's length is written after its content.
/// One byte is reserved for each length. Longer lengths are inserted in a final pass, so that
/// content is not moved once for each level of nesting.
#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    /// `(offset, length)` of each length that does not fit its reserved byte.
    long_lengths: Vec<(usize, usize)>,
    /// By how much the output will grow when `long_lengths` are inserted.
    extra_bytes: usize,
}

/// A length-delimited protobuf field whose length prefix is not written yet.
#[derive(Clone, Copy)]
struct OpenField {
    length_offset: usize,
    /// [`Output::extra_bytes`] when the field began. Any increase since then belongs to this
    /// field's length.
    extra_bytes: usize,
}

impl Output {
    /// Writes the key of a length-delimited field, and reserves one byte for its length.
    fn begin_field(&mut self, field: u32) -> OpenField {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        self.bytes.push(0);
        OpenField { length_offset: self.bytes.len() - 1, extra_bytes: self.extra_bytes }
    }

    /// Writes the field's length, or leaves it to `finish` if it takes several bytes.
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
mod tests;
