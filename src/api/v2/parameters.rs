//! The fields of a request for a key. They are checked in etcd's order, since the error names the
//! first invalid one.

use std::fmt::Display;

use bytes::Bytes;
use http::{Method, Request};
use urd_settings::values;
use urd_store::v2::{V2Error, V2ErrorCode};

use super::form::Form;

/// The checked fields of a v2 request for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyParameters {
    pub value: Bytes,
    /// `prevValue`: the write succeeds only if the key has this value. Empty means no such
    /// condition.
    pub prev_value: Bytes,
    /// `prevIndex`: the write succeeds only if the key was last modified at this index. 0 means no
    /// such condition.
    pub prev_index: u64,
    /// The index at which a watch begins. 0: from now on.
    pub wait_index: u64,
    pub recursive: bool,
    pub sorted: bool,
    pub wait: bool,
    pub dir: bool,
    pub quorum: bool,
    pub stream: bool,
    pub no_value_on_success: bool,
    /// The key's TTL in seconds. `None`: the key does not expire.
    pub ttl: Option<u64>,
    pub prev_exist: Option<bool>,
    pub refresh: bool,
}

impl KeyParameters {
    pub(super) fn read(request: &Request<Bytes>) -> Result<Self, V2Error> {
        let form = Form::read(request).map_err(|text| error_of(V2ErrorCode::InvalidForm, text))?;
        let mut parameters = Self {
            prev_index: index_field(&form, "prevIndex")?,
            wait_index: index_field(&form, "waitIndex")?,
            recursive: flag(&form, "recursive")?,
            sorted: flag(&form, "sorted")?,
            wait: flag(&form, "wait")?,
            dir: flag(&form, "dir")?,
            quorum: flag(&form, "quorum")?,
            stream: flag(&form, "stream")?,
            ..Self::default()
        };
        if parameters.wait && request.method() != Method::GET {
            let text = r#""wait" can only be used with GET requests"#;
            return Err(error_of(V2ErrorCode::InvalidField, text));
        }
        let prev_value = form.get("prevValue");
        if prev_value.is_some_and(<[u8]>::is_empty) {
            return Err(error_of(V2ErrorCode::PrevValueRequired, r#""prevValue" cannot be empty"#));
        }
        parameters.prev_value = copy_or_empty(prev_value);
        parameters.no_value_on_success = flag(&form, "noValueOnSuccess")?;
        parameters.ttl = match form.get("ttl").unwrap_or_default() {
            b"" => None,
            _ => parse_field(&form, "ttl", parse_unsigned, V2ErrorCode::TtlNaN, "\"ttl\"")?,
        };
        parameters.prev_exist = optional_flag(&form, "prevExist")?;
        parameters.refresh = optional_flag(&form, "refresh")?.unwrap_or_default();
        parameters.value = copy_or_empty(form.get("value"));
        if parameters.refresh && !parameters.value.is_empty() {
            return Err(error_of(V2ErrorCode::RefreshValue, "A value was provided on a refresh"));
        }
        if parameters.refresh && parameters.ttl.is_none() {
            return Err(error_of(V2ErrorCode::RefreshTtlRequired, "No TTL value set"));
        }
        Ok(parameters)
    }

    pub(super) fn compares(&self) -> bool {
        self.prev_index > 0 || !self.prev_value.is_empty()
    }
}

fn copy_or_empty(field: Option<&[u8]>) -> Bytes {
    Bytes::copy_from_slice(field.unwrap_or_default())
}

/// An error that does not come from the store, and so has no index.
pub(super) fn error_of(code: V2ErrorCode, cause: impl Into<String>) -> V2Error {
    V2Error { code, cause: cause.into(), index: 0 }
}

/// Reads a field with `parse`; `None` if it is missing. The error has `code`, and names the field
/// as `name_in_error`.
fn parse_field<T>(
    form: &Form,
    name: &str,
    parse: fn(&[u8]) -> Option<T>,
    code: V2ErrorCode,
    name_in_error: impl Display,
) -> Result<Option<T>, V2Error> {
    let Some(text) = form.get(name) else { return Ok(None) };
    parse(text)
        .map(Some)
        .ok_or_else(|| error_of(code, format!("invalid value for {name_in_error}")))
}

/// As in etcd, the error quotes the field's name.
fn index_field(form: &Form, name: &str) -> Result<u64, V2Error> {
    Ok(parse_field(form, name, parse_unsigned, V2ErrorCode::IndexNaN, format_args!("{name:?}"))?
        .unwrap_or(0))
}

/// Parses a decimal `u64`. `None` on overflow or for anything but digits: unlike Rust, Go rejects a
/// plus sign.
fn parse_unsigned(text: &[u8]) -> Option<u64> {
    if !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// As in etcd, the error quotes the field's name.
fn flag(form: &Form, name: &str) -> Result<bool, V2Error> {
    Ok(parse_field(form, name, parse_boolean, V2ErrorCode::InvalidField, format_args!("{name:?}"))?
        .unwrap_or(false))
}

/// As in etcd, the error does not quote the field's name.
fn optional_flag(form: &Form, name: &str) -> Result<Option<bool>, V2Error> {
    parse_field(form, name, parse_boolean, V2ErrorCode::InvalidField, name)
}

/// Parses a boolean as Go's `strconv.ParseBool` does. `None` if the text is invalid.
fn parse_boolean(text: &[u8]) -> Option<bool> {
    values::boolean(std::str::from_utf8(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(method: Method, query: &str) -> Result<KeyParameters, V2Error> {
        let uri = format!("/v2/keys/a?{query}");
        KeyParameters::read(&Request::builder().method(method).uri(uri).body(Bytes::new()).unwrap())
    }

    #[test]
    fn reads_all_fields() {
        let query = "value=v&prevValue=p&prevIndex=3&waitIndex=4&recursive=1&sorted=t&dir=TRUE\
                     &quorum=True&stream=T&noValueOnSuccess=true&ttl=0&prevExist=F";
        let expected = KeyParameters {
            value: Bytes::from("v"),
            prev_value: Bytes::from("p"),
            prev_index: 3,
            wait_index: 4,
            recursive: true,
            sorted: true,
            wait: false,
            dir: true,
            quorum: true,
            stream: true,
            no_value_on_success: true,
            ttl: Some(0),
            prev_exist: Some(false),
            refresh: false,
        };
        assert_eq!(read(Method::PUT, query), Ok(expected));
        assert_eq!(read(Method::PUT, ""), Ok(KeyParameters::default()));
        assert_eq!(read(Method::PUT, "ttl="), Ok(KeyParameters::default()));
        assert!(read(Method::PUT, "refresh=true&ttl=5&value=").unwrap().refresh);
        assert!(read(Method::GET, "wait=1").unwrap().wait);
    }

    #[test]
    fn reports_the_first_invalid_field() {
        let wrong = [
            ("prevIndex=%2B1", 203, "invalid value for \"prevIndex\""),
            ("waitIndex=", 203, "invalid value for \"waitIndex\""),
            ("recursive=x", 209, "invalid value for \"recursive\""),
            ("sorted=yes", 209, "invalid value for \"sorted\""),
            ("wait=tRUE", 209, "invalid value for \"wait\""),
            ("dir=", 209, "invalid value for \"dir\""),
            ("quorum=2", 209, "invalid value for \"quorum\""),
            ("stream=+true", 209, "invalid value for \"stream\""),
            ("prevValue=", 201, "\"prevValue\" cannot be empty"),
            ("noValueOnSuccess=x", 209, "invalid value for \"noValueOnSuccess\""),
            ("ttl=-1", 202, "invalid value for \"ttl\""),
            ("prevExist=", 209, "invalid value for prevExist"),
            ("refresh=x", 209, "invalid value for refresh"),
        ];
        for (nth, (_, number, cause)) in wrong.iter().enumerate() {
            let query: Vec<&str> = wrong[nth..].iter().rev().map(|(query, ..)| *query).collect();
            let error = read(Method::PUT, &query.join("&")).unwrap_err();
            assert_eq!((error.code.number(), &error.cause[..], error.index), (*number, *cause, 0));
        }
        for (query, number) in [
            ("wait=true&prevValue=", 209),
            ("refresh=true&value=x", 211),
            ("refresh=true&ttl=", 212),
            ("prevIndex=99999999999999999999", 203),
            ("a;b", 210),
        ] {
            assert_eq!(read(Method::POST, query).unwrap_err().code.number(), number, "{query}");
        }
    }
}
