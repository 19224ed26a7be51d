//! Builds the JSON objects of the audit log.

use std::fmt::{Display, Write as _};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// The fields of a JSON object, without its braces.
#[derive(Debug, Default)]
pub(super) struct JsonFields {
    pub(super) json: String,
}

impl JsonFields {
    /// Adds a JSON field whose value is written without quotes or escapes: a number, a boolean, or JSON text.
    pub(super) fn unquoted(&mut self, name: &str, value: impl Display) -> &mut Self {
        if !self.json.is_empty() {
            self.json.push(',');
        }
        self.json.extend(["\"", name, "\":"]);
        write!(self.json, "{value}").expect("invariant: writing to a String does not fail");
        self
    }

    pub(super) fn text(&mut self, name: &str, value: &str) -> &mut Self {
        self.unquoted(name, serde_json::Value::from(value))
    }

    /// Adds a JSON field with `id` as a hexadecimal string, as etcdctl prints it. JSON's numbers cannot hold all 64-bit ids.
    pub(super) fn id(&mut self, name: &str, id: u64) -> &mut Self {
        self.unquoted(name, format_args!("\"{id:x}\""))
    }

    /// Adds a JSON field with `value` as a string. A value that is not UTF-8 is written in base64, and `_base64` ends the name.
    pub(super) fn bytes(&mut self, name: &str, value: &[u8]) -> &mut Self {
        match std::str::from_utf8(value) {
            Ok(text) => self.text(name, text),
            Err(_) => self.text(&format!("{name}_base64"), &STANDARD.encode(value)),
        }
    }

    /// Adds the field `key`, and for a range of keys also `range_end`.
    pub(super) fn range(&mut self, key: &[u8], range_end: &[u8]) -> &mut Self {
        self.bytes("key", key);
        if !range_end.is_empty() {
            self.bytes("range_end", range_end);
        }
        self
    }
}
