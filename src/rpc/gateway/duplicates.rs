//! Distinguishes a field that JSON has twice from several alternatives of one `oneof`.
//!
//! `pbjson` reports both as a duplicate, even if the later alternative is `null`. etcd takes `null` for "not set".

use std::collections::BTreeSet;
use std::fmt;

use prost_reflect::MessageDescriptor;
use serde::Deserializer;
use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Error;

/// Fails if `json`, which `pbjson` has rejected with `error`, has a field twice. Only the outermost message may have a `oneof`.
pub(super) fn check(message: &MessageDescriptor, json: &[u8], error: Error) -> Result<(), Error> {
    // `pbjson` also reports two alternatives of a `oneof` as a duplicate. Only for other fields is its error certain.
    if let Some(rest) = error.to_string().strip_prefix("duplicate field `") {
        let field = rest.split('`').next().and_then(|name| message.get_field_by_json_name(name));
        if field.is_none_or(|field| field.containing_oneof().is_none()) {
            return Err(error);
        }
    }
    match serde_json::Deserializer::from_slice(json).deserialize_map(DuplicateFinder { message }) {
        Ok(Some(name)) => Err(Error::custom(format!("duplicate field `{name}`"))),
        // The next parser reports invalid JSON.
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Finds the name of a field of the message that an object has twice.
struct DuplicateFinder<'a> {
    message: &'a MessageDescriptor,
}

impl<'de> Visitor<'de> for DuplicateFinder<'_> {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    /// The name of a protobuf field that the JSON object has twice, under its protobuf name or its JSON name. `None` if there is
    /// no such field.
    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut seen_numbers = BTreeSet::new();
        let mut duplicate = None;
        while let Some((name, IgnoredAny)) = fields.next_entry::<String, _>()? {
            let field = self
                .message
                .get_field_by_name(&name)
                .or_else(|| self.message.get_field_by_json_name(&name));
            if field.is_some_and(|field| !seen_numbers.insert(field.number())) {
                duplicate = Some(name);
            }
        }
        Ok(duplicate)
    }
}
