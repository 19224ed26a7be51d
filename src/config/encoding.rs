//! Decodes a configuration file. It is UTF-8, or UTF-16 if some editors or shells of Windows saved it.
//!
//! A byte-order mark tells the encoding. Without it, a zero byte next to the first character means UTF-16.

use super::yaml::{MalformedYaml, malformed};

/// Decodes a configuration file from UTF-8 or UTF-16, and drops its byte-order mark: `ff fe` or `fe ff` for UTF-16, `ef bb bf`
/// for UTF-8. Without such a mark, zero bytes around the first character reveal UTF-16 or UTF-32.
///
/// # Errors
/// The line number of the first invalid bytes, and a text with advice.
pub(super) fn decode(bytes: &[u8]) -> Result<String, MalformedYaml> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, ..] | [_, 0, 0, 0, ..] => {
            Err(malformed(1, "UTF-32 is not supported; save the file as UTF-8".to_owned()))
        }
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [first, 0, ..] if *first != 0 => decode_utf16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => decode_utf16(bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => decode_utf8(rest),
        _ => decode_utf8(bytes),
    }
}

/// Decodes a configuration file from UTF-8. The error has the line number of the first invalid byte, and advice.
fn decode_utf8(bytes: &[u8]) -> Result<String, MalformedYaml> {
    match str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(error) => {
            let (valid, rest) = bytes.split_at(error.valid_up_to());
            let line = 1 + valid.iter().filter(|byte| **byte == b'\n').count();
            let byte = rest.first().copied().unwrap_or_default();
            Err(malformed(
                line,
                format!("the byte 0x{byte:02x} is not UTF-8; save the file as UTF-8"),
            ))
        }
    }
}

/// Decodes UTF-16 in the byte order of `to_code_unit`. The error has the line number of the first invalid bytes, and advice.
fn decode_utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<String, MalformedYaml> {
    let (pairs, odd_byte) = bytes.as_chunks::<2>();
    let code_units = pairs.iter().map(|pair| to_code_unit(*pair));
    let mut text = String::with_capacity(bytes.len() / 2);
    let error_after = |text: &str| {
        let line = 1 + text.matches('\n').count();
        malformed(line, "this is not valid UTF-16; save the file as UTF-8".to_owned())
    };
    for character in char::decode_utf16(code_units) {
        text.push(character.map_err(|_| error_after(&text))?);
    }
    if odd_byte.is_empty() { Ok(text) } else { Err(error_after(&text)) }
}
