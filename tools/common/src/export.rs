//! The lines of `urdctl export`: one JSON object for each key, in which text stays text.
//!
//! A line before and one after the keys show that none is cut off. A file that somebody has
//! written or filtered may have neither.

use std::borrow::Cow;
use std::io::{self, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use urd_base::ids::LeaseId;
use urd_proto::mvccpb::KeyValue;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// In hexadecimal, because many JSON tools round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
}

/// The line before or after the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "export", rename_all = "lowercase")]
pub enum Boundary {
    Begin,
    End,
}

impl Boundary {
    pub fn write(self, out: &mut impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, &self)?;
        out.write_all(b"\n")
    }

    pub fn read(line: &str) -> Option<Boundary> {
        serde_json::from_str(line).ok()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error("it is not an object like {{\"key\":\"a\",\"value\":\"b\"}} ({0})")]
    Json(#[from] serde_json::Error),
    #[error("it needs either `{0}` as text, or `{0}_base64` in base64")]
    Bytes(&'static str),
    #[error("the key is empty")]
    EmptyKey,
    #[error("the lease is not a hexadecimal id")]
    Lease,
}

pub fn write_line(pair: &KeyValue, out: &mut impl Write) -> io::Result<()> {
    let spell = |bytes| match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => (Some(text.into()), None),
        _ => (None, Some(BASE64_STANDARD.encode(bytes))),
    };
    let ((key, key_base64), (value, value_base64)) = (spell(&pair.key), spell(&pair.value));
    let lease = (pair.lease != 0).then(|| LeaseId(pair.lease).to_string());
    serde_json::to_writer(&mut *out, &Line { key, key_base64, value, value_base64, lease })?;
    out.write_all(b"\n")
}

/// The result has no revisions and no version.
pub fn read_line(line: &str) -> Result<KeyValue, LineError> {
    let Line { key, key_base64, value, value_base64, lease } = serde_json::from_str(line)?;
    let bytes = |name, text: Option<Cow<'_, str>>, base64: Option<String>| match (text, base64) {
        (Some(text), None) => Ok(text.into_owned().into_bytes()),
        (None, Some(base64)) => BASE64_STANDARD.decode(base64).map_err(|_| LineError::Bytes(name)),
        _ => Err(LineError::Bytes(name)),
    };
    let key = bytes("key", key, key_base64)?;
    if key.is_empty() {
        return Err(LineError::EmptyKey);
    }
    let lease = lease.map_or(Ok(0), |id| i64::from_str_radix(&id, 16));
    Ok(KeyValue {
        key: key.into(),
        value: bytes("value", value, value_base64)?.into(),
        lease: lease.map_err(|_| LineError::Lease)?,
        ..KeyValue::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(pair: &KeyValue) -> String {
        let mut line = Vec::new();
        write_line(pair, &mut line).unwrap();
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn text_is_readable_and_any_bytes_come_back() {
        let pair =
            KeyValue {
                key: "/ü".into(), value: vec![255].into(), lease: 42, ..Default::default()
            };
        assert_eq!(line(&pair), "{\"key\":\"/ü\",\"value_base64\":\"/w==\",\"lease\":\"2a\"}\n");
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let [key, value] = [1, 0].map(|min| {
                Vec::from_iter((0..random.usize(min..4)).map(|_| random.u8(..160))).into()
            });
            let pair = KeyValue { key, value, lease: random.i64(..), ..Default::default() };
            let line = line(&pair);
            assert_eq!((line.lines().count(), read_line(&line).unwrap()), (1, pair));
        }
    }

    #[test]
    fn a_line_that_could_mean_something_else_is_refused() {
        for line in [
            r#"{"key":"a"}"#,
            r#"{"key":"","value":""}"#,
            r#"{"key":"a","value":"b","value_base64":"Yg=="}"#,
            r#"{"key":"a","value":"b","leas":"1"}"#,
            r#"{"key":"a","value":"b","lease":7}"#,
            r#"{"key":"a","value":"b"#,
        ] {
            assert!(read_line(line).is_err(), "{line}");
        }
    }
}
