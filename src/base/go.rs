//! Text in the forms of Go's standard library, which etcd's users and scripts know.

use std::fmt::{self, Write as _};
use std::time::Duration;

/// Names of gRPC's status codes, by number.
pub const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Prints a duration as Go does, such as `1.5ms` or `2m3s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GoDuration(pub Duration);

impl fmt::Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanoseconds = self.0.as_nanos();
        let (whole, fraction, fraction_digits, unit) = match nanoseconds {
            0 => return f.write_str("0s"),
            1..1_000 => (nanoseconds, 0, 0, "ns"),
            1_000..1_000_000 => (nanoseconds / 1_000, nanoseconds % 1_000, 3, "µs"),
            1_000_000..1_000_000_000 => (nanoseconds / 1_000_000, nanoseconds % 1_000_000, 6, "ms"),
            _ => {
                let minutes = self.0.as_secs() / 60;
                let seconds = self.0.as_secs() % 60;
                if minutes >= 60 {
                    write!(f, "{}h", minutes / 60)?;
                }
                if minutes > 0 {
                    write!(f, "{}m", minutes % 60)?;
                }
                (seconds.into(), self.0.subsec_nanos().into(), 9, "s")
            }
        };
        // Print the fraction without trailing zeros, and without the point if nothing else is left.
        let fraction = format!(".{fraction:0fraction_digits$}");
        let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
        write!(f, "{whole}{fraction}{unit}")
    }
}

/// Puts bytes in double quotes and escapes them, as Go's `%q` does.
pub fn quote(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            quote_character(character, &mut text);
        }
        for byte in chunk.invalid() {
            text += &format!("\\x{byte:02x}");
        }
    }
    text.push('"');
    text
}

fn quote_character(character: char, text: &mut String) {
    match character {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        '\'' => text.push('\''),
        '\x07' => text.push_str("\\a"),
        '\x08' => text.push_str("\\b"),
        '\x0c' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\x0b' => text.push_str("\\v"),
        _ if is_printable(character) => text.push(character),
        '\0'..='\x7f' => *text += &format!("\\x{:02x}", u32::from(character)),
        '\u{80}'..='\u{ffff}' => *text += &format!("\\u{:04x}", u32::from(character)),
        _ => *text += &format!("\\U{:08x}", u32::from(character)),
    }
}

fn is_printable(character: char) -> bool {
    // Prepend a letter, because `escape_debug` treats a combining mark as unprintable at the start
    // of a string.
    let with_letter = format!("x{character}");
    with_letter.escape_debug().count() == with_letter.chars().count()
}

/// Appends a character of a JSON string. Like Go's encoder it also escapes what has a meaning in
/// HTML or JavaScript.
pub fn push_json(text: &mut String, character: char) {
    match character {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '<' | '>' | '&' | '\0'..='\x1f' | '\u{2028}' | '\u{2029}' => {
            write!(text, "\\u{:04x}", u32::from(character)).expect("invariant: a String grows");
        }
        character => text.push(character),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_printed_as_in_go() {
        for (nanoseconds, text) in [
            (0, "0s"),
            (1, "1ns"),
            (88_386, "88.386µs"),
            (6_477_935, "6.477935ms"),
            (300_000_000, "300ms"),
            (1_000_000_000, "1s"),
            (62_050_000_000, "1m2.05s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(GoDuration(Duration::from_nanos(nanoseconds)).to_string(), text);
        }
    }

    #[test]
    fn bytes_are_quoted_as_in_go() {
        for (bytes, quoted) in [
            (&b"plain 'word'"[..], r#""plain 'word'""#),
            (b"a\"b\\c\n\t\x07\x00\x7f", r#""a\"b\\c\n\t\a\x00\x7f""#),
            (b"\xff\xfe", r#""\xff\xfe""#),
            ("\u{e9}\u{200b}\u{1f600}\u{e000}".as_bytes(), "\"\u{e9}\\u200b\u{1f600}\\ue000\""),
        ] {
            assert_eq!(quote(bytes), quoted);
        }
    }
}
