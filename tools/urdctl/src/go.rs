//! Text in Go's forms, which etcdctl's users and scripts know: quoted strings, numbers, booleans
//! and JSON.

use urd_base::go::push_json;
pub(crate) use urd_base::go::{GoDuration, quote};
pub(crate) use urd_tools::flags::duration;
pub(crate) use urd_tools::size::show_size;

/// The bytes of a string in double quotes, as Go's `strconv.Unquote` returns them. `None` if the
/// syntax is invalid.
pub(crate) fn unquote(quoted: &[u8]) -> Option<Vec<u8>> {
    let mut rest = quoted.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    let mut bytes = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.split_off_first() {
        match first {
            b'\\' => rest = unescape(rest, &mut bytes)?,
            b'"' | b'\n' => return None,
            other => bytes.push(other),
        }
    }
    Some(bytes)
}

/// Decodes the escape that follows a backslash, and appends it to `bytes`. Returns the rest of
/// `text`, or `None` if invalid.
fn unescape<'a>(text: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (&letter, mut rest) = text.split_first()?;
    let byte = match letter {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        b'\\' | b'"' => letter,
        b'x' => take_number(&mut rest, 2, 16)?.try_into().ok()?,
        b'u' | b'U' => {
            let digit_count = if letter == b'u' { 4 } else { 8 };
            let character = char::from_u32(take_number(&mut rest, digit_count, 16)?)?;
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        b'0'..=b'7' => {
            // An octal escape has no letter: its first character is already one of the three
            // digits.
            rest = text;
            take_number(&mut rest, 3, 8)?.try_into().ok()?
        }
        _ => return None,
    };
    bytes.push(byte);
    Some(rest)
}

/// Removes exactly `digit_count` digits from the start of `text`, and returns their value. `None`
/// if there are fewer.
fn take_number(text: &mut &[u8], digit_count: usize, radix: u32) -> Option<u32> {
    let mut digits = text.split_off(..digit_count)?.iter();
    digits.try_fold(0, |number, &digit| Some(number * radix + char::from(digit).to_digit(radix)?))
}

/// Reads a number as `strconv.ParseInt` does, with the same error texts.
pub(crate) fn parse_i64(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix)
        .map_err(|error| strconv_error_text("ParseInt", text, error.kind()))
}

/// Reads a number as `strconv.ParseUint` does, with the same error texts.
pub(crate) fn parse_u64(text: &str, radix: u32) -> Result<u64, String> {
    // Rust accepts a leading `+`. To refuse it as invalid syntax, parse the empty string instead.
    let digits = if text.starts_with('+') { "" } else { text };
    u64::from_str_radix(digits, radix)
        .map_err(|error| strconv_error_text("ParseUint", text, error.kind()))
}

fn strconv_error_text(function: &str, text: &str, kind: &std::num::IntErrorKind) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let reason = match kind {
        PosOverflow | NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {}: {reason}", quote(text.as_bytes()))
}

/// Parses a flag's value as an integer: decimal, or with one of Go's prefixes `0x`, `0o`, `0b` and
/// `0`.
pub(crate) fn flag_number(text: &str) -> Result<i64, String> {
    urd_settings::values::integer(text).map_err(|reason| {
        let reason = reason.replace("parse error", "invalid syntax");
        format!("strconv.ParseInt: parsing {}: {reason}", quote(text.as_bytes()))
    })
}

pub(crate) fn flag_bool(text: &str) -> Result<bool, String> {
    let error_text = |_| format!("{} is neither true nor false", quote(text.as_bytes()));
    urd_settings::values::boolean(text).map_err(error_text)
}

/// Quotes `text` as a JSON string, with the escapes of Go's encoder.
pub(crate) fn json_string(text: &str) -> String {
    let mut quoted = String::from("\"");
    for character in text.chars() {
        push_json(&mut quoted, character);
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn quoted_strings_are_read_as_in_go() {
        for (bytes, quoted) in [
            (&b"plain 'word'"[..], r#""plain 'word'""#),
            (b"a\"b\\c\n\t\x07\x00\x7f", r#""a\"b\\c\n\t\a\x00\x7f""#),
            (b"\xff\xfe", r#""\xff\xfe""#),
            ("\u{e9}\u{200b}\u{1f600}\u{e000}".as_bytes(), "\"\u{e9}\\u200b\u{1f600}\\ue000\""),
        ] {
            assert_eq!(unquote(quoted.as_bytes()).as_deref(), Some(bytes));
        }
        assert_eq!(unquote(br#""\101\u00e9""#).as_deref(), Some("A\u{e9}".as_bytes()));
        for wrong in [&br#""\q""#[..], br#""\x1""#, br#""a"b""#, b"\"", b"x"] {
            assert_eq!(unquote(wrong), None, "{}", String::from_utf8_lossy(wrong));
        }
    }

    #[test]
    fn durations_are_read_as_in_go() {
        for (text, nanoseconds) in
            [("5s", 5_000_000_000), ("1m30s", 90_000_000_000), ("1.5ms", 1_500_000), ("0", 0)]
        {
            assert_eq!(duration(text), Ok(Duration::from_nanos(nanoseconds)), "{text}");
        }
        for wrong in ["", "5", "s", "5 s", "-1s", "1x"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn numbers_are_refused_in_gos_words() {
        assert_eq!(parse_i64("-7f", 16), Ok(-127));
        assert_eq!(
            parse_u64("zz", 16).unwrap_err(),
            "strconv.ParseUint: parsing \"zz\": invalid syntax"
        );
        assert_eq!(
            parse_i64("99999999999999999999", 10).unwrap_err(),
            "strconv.ParseInt: parsing \"99999999999999999999\": value out of range"
        );
        assert_eq!(
            (flag_number("0x10"), flag_number("-5"), flag_number("0")),
            (Ok(16), Ok(-5), Ok(0))
        );
    }
}
