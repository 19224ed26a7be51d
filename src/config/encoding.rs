//! Decodes a configuration file: UTF-8, or the UTF-16 that some Windows editors and shells write.

use super::yaml::{MalformedYaml, malformed};

/// Detects the encoding from the byte-order mark, which is dropped. Without one, zero bytes around
/// the first character indicate UTF-16 or UTF-32.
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
