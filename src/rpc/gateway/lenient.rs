//! Rewrites JSON that etcd's gateway takes, and that `pbjson` and `prost-reflect` reject:
//!
//! - base64 with line ends, as MIME's encoders write it;
//! - integers as texts with a fraction or an exponent (`"5.0"`, `"1e3"`);
//! - values of enumerations as fractions (`2.0`), or with unknown names, which mean the default;
//! - unknown fields whose names look like extensions (`"[a.b]"`).

use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

/// Integers below this are exact as floating-point numbers.
const EXACT_INTEGER_MAX: f64 = (1_u64 << 53) as f64;

/// Rewrites the lenient JSON forms that etcd accepts in `value`, of type `message`, to strict ones. Invalid values stay.
pub(super) fn normalize(message: &MessageDescriptor, value: &mut Value) {
    let Value::Object(fields) = value else { return };
    fields.retain(|name, value| {
        let field = message.get_field_by_name(name);
        // Drop unknown fields: etcd ignores them, but `prost-reflect` rejects names that look like extensions.
        let Some(field) = field.or_else(|| message.get_field_by_json_name(name)) else {
            return false;
        };
        let kind = field.kind();
        match value {
            Value::Array(items) => {
                items.retain_mut(|item| normalize_one(&kind, item));
                true
            }
            value => normalize_one(&kind, value),
        }
    });
}

/// Rewrites one JSON value of type `kind` to its strict form. Returns false if the value is to be left out.
fn normalize_one(kind: &Kind, value: &mut Value) -> bool {
    let number = match (kind, &mut *value) {
        (Kind::Message(message), value) => {
            normalize(message, value);
            None
        }
        (Kind::Bytes, Value::String(text)) => {
            text.retain(|character| !matches!(character, '\r' | '\n'));
            None
        }
        // As in etcd, an unknown name of an enumeration means the default, so it is left out.
        (Kind::Enum(names), Value::String(name)) => return names.get_value_by_name(name).is_some(),
        (Kind::Enum(_), Value::Number(number)) => number.as_f64(),
        (Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64, Value::String(text)) => {
            serde_json::from_str::<f64>(text).ok()
        }
        _ => None,
    };
    // Write a number such as `"1e3"` or `2.0` as an integer, if an `f64` holds it exactly.
    if let Some(number) = number.filter(|it| it.fract() == 0.0 && it.abs() < EXACT_INTEGER_MAX) {
        *value = Value::from(number as i64);
    }
    true
}
