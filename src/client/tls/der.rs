//! Reads the DER values of certificates for which `x509-parser` has no reader, or one with other rules than Go's.

use x509_parser::asn1_rs::{Any, Class, FromDer, Oid, Tag};

/// The ASN.1 tag of `value`. `None` unless its class is universal, and it is primitive or constructed as DER requires.
pub(super) fn kind(value: &Any<'_>) -> Option<Tag> {
    let is_constructed = matches!(value.tag(), Tag::Sequence | Tag::Set);
    let is_plain =
        value.class() == Class::Universal && value.header.is_constructed() == is_constructed;
    is_plain.then(|| value.tag())
}

/// Parses consecutive DER values, and returns each with its raw bytes, header included. `None` if one is invalid.
pub(super) fn encoded_values(mut bytes: &[u8]) -> Option<Vec<(Any<'_>, &[u8])>> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let (rest, value) = Any::from_der(bytes).ok()?;
        found.push((value, bytes.get(..bytes.len() - rest.len())?));
        bytes = rest;
    }
    Some(found)
}

/// The values that follow each other in `bytes`. `None` if one is invalid.
pub(super) fn values(bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    Some(encoded_values(bytes)?.into_iter().map(|(value, _)| value).collect())
}

/// The elements of the DER sequence at the start of `bytes`. `None` if no valid sequence is there.
pub(super) fn sequence(bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    let (_, value) = Any::from_der(bytes).ok()?;
    elements(&value)
}

/// The elements of a DER sequence. `None` if `value` has another type, or an element is invalid.
pub(super) fn elements<'a>(value: &Any<'a>) -> Option<Vec<Any<'a>>> {
    (kind(value)? == Tag::Sequence).then(|| values(value.data))?
}

/// The content bytes of an ASN.1 object identifier. `None` if `value` has another type or is empty.
pub(super) fn identifier<'a>(value: &Any<'a>) -> Option<&'a [u8]> {
    (kind(value)? == Tag::Oid && !value.data.is_empty()).then_some(value.data)
}

/// An object identifier as text, such as `2.5.29.17`. As in Go, each number must fit into 31 bits.
pub(super) fn dotted(oid: &Oid<'_>) -> Result<String, String> {
    let numbers: Vec<u64> = oid.iter().into_iter().flatten().collect();
    if numbers.is_empty() || numbers.iter().any(|number| *number >= 1 << 31) {
        return Err("has an object identifier with a number of more than 31 bits".to_owned());
    }
    Ok(numbers.iter().map(u64::to_string).collect::<Vec<_>>().join("."))
}

/// The text of an attribute in a subject or issuer. `None` for the types and characters that Go does not read.
pub(super) fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let ascii = |is_allowed: fn(&u8) -> bool| {
        bytes.iter().all(is_allowed).then(|| String::from_utf8_lossy(bytes).into_owned())
    };
    match kind(value)? {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::PrintableString => {
            ascii(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte))
        }
        Tag::Ia5String => ascii(u8::is_ascii),
        Tag::NumericString => ascii(|byte| byte.is_ascii_digit() || *byte == b' '),
        // A T61String is read as Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (pairs, []) = bytes.as_chunks::<2>() else { return None };
            let pairs = pairs.strip_suffix(&[[0, 0]]).unwrap_or(pairs);
            pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into())).collect()
        }
        _ => None,
    }
}
