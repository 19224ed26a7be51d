//! Reads a certificate revocation list (RFC 5280, 5.1). As in etcd, only its serial numbers count:
//! its issuer, dates and signature are not verified.

use super::certificate::normalize_serial;
use super::der::{self, DerReader, GENERALIZED_TIME, INTEGER, SEQUENCE, UTC_TIME};

/// The serial numbers that the DER `list` revokes, without leading zeros. `None` if a field is
/// missing or misplaced, also in one of its entries.
pub(super) fn revoked_serials(list: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut parts = DerReader::new(list).enter(SEQUENCE)?;
    let mut fields = parts.enter(SEQUENCE)?;
    let _outer_algorithm = parts.read_algorithm()?;
    let _signature = parts.read_bit_string()?;

    let _version = fields.read_content_or_empty(INTEGER)?;
    let _algorithm = fields.read_algorithm()?;
    let _issuer = fields.read_value(SEQUENCE)?;
    let _this_update = read_time(&mut fields)?;
    // This field is optional.
    let _next_update = read_time(&mut fields);
    let entries = fields.read_content_or_empty(SEQUENCE)?;
    let _extensions = fields.read_content_or_empty(der::constructed_field_tag(0))?;
    if !fields.is_empty() {
        return None;
    }
    DerReader::new(entries).read_each(read_entry)
}

/// Reads the entry of one revoked certificate, and returns its serial number.
fn read_entry(entries: &mut DerReader<'_>) -> Option<Vec<u8>> {
    let mut fields = entries.enter(SEQUENCE)?;
    let serial = fields.read_content(INTEGER)?;
    let _revoked_at = read_time(&mut fields)?;
    // An entry with a damaged length may contain the next one, which must not pass for its
    // extensions.
    let extensions = fields.read_content_or_empty(SEQUENCE)?;
    DerReader::new(extensions).read_each(|list| list.enter(SEQUENCE)?.read_oid_bytes())?;
    if !fields.is_empty() {
        return None;
    }
    Some(normalize_serial(serial))
}

/// Reads the text of a time. `None` if the next value is not a time; it then stays unread.
fn read_time<'a>(fields: &mut DerReader<'a>) -> Option<&'a [u8]> {
    let tag = [UTC_TIME, GENERALIZED_TIME].into_iter().find(|tag| fields.next_is(*tag))?;
    fields.read_content(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: &[u8] = b"\x02\x01\x01";
    const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
    const ISSUER: &[u8] = b"\x30\x00";
    const TIME: &[u8] = b"\x17\x0d260101000000Z";
    const LATE_TIME: &[u8] = b"\x18\x0f20600101000000Z";
    const EXTENSIONS: &[u8] = b"\xa0\x02\x30\x00";

    fn sequence(values: &[&[u8]]) -> Vec<u8> {
        let content = values.concat();
        assert!(content.len() < 0x80, "the length has one byte");
        [vec![SEQUENCE, content.len() as u8], content].concat()
    }

    fn serials_of(fields: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        revoked_serials(&sequence(&[&sequence(fields), ED25519, b"\x03\x01\x00"]))
    }

    #[test]
    fn optional_fields_may_be_missing() {
        let entries = sequence(&[&sequence(&[b"\x02\x02\x00\x80", TIME])]);
        let all_fields = [VERSION_2, ED25519, ISSUER, TIME, LATE_TIME, &entries, EXTENSIONS];
        assert_eq!(serials_of(&all_fields), Some(vec![vec![0x80]]));
        assert_eq!(serials_of(&[ED25519, ISSUER, TIME, &entries]), Some(vec![vec![0x80]]));
        assert_eq!(serials_of(&[ED25519, ISSUER, TIME]), Some(Vec::new()));
    }

    #[test]
    fn a_damaged_list_is_not_used_in_part() {
        let entry = sequence(&[b"\x02\x01\x07", TIME]);
        let damaged = sequence(&[&entry, der::NULL, &entry]);
        assert_eq!(serials_of(&[ED25519, ISSUER, TIME, &damaged]), None);
        let entries = sequence(&[&entry]);
        assert_eq!(serials_of(&[ED25519, ISSUER, TIME, der::NULL, &entries]), None);
        assert_eq!(serials_of(&[ED25519, ISSUER, &entries]), None);
        let nested = sequence(&[&sequence(&[b"\x02\x01\x08", TIME, &entry])]);
        assert_eq!(serials_of(&[ED25519, ISSUER, TIME, &nested]), None);
    }

    #[test]
    fn no_changed_byte_hides_an_entry() {
        let reason = sequence(&[b"\x30\x0a\x06\x03\x55\x1d\x15\x04\x03\x0a\x01\x01"]);
        let plain_entry = sequence(&[b"\x02\x01\x07", TIME]);
        let entries = sequence(&[&plain_entry, &sequence(&[b"\x02\x01\x08", TIME, &reason])]);
        assert_eq!(serials_of(&[ED25519, ISSUER, TIME, &entries]), Some(vec![vec![7], vec![8]]));
        for position in 0..entries.len() {
            for byte in 0..=u8::MAX {
                let mut changed = entries.clone();
                changed[position] = byte;
                let serials = serials_of(&[ED25519, ISSUER, TIME, TIME, &changed, EXTENSIONS]);
                assert!(serials.is_none_or(|serials| serials.len() == 2), "{position} {byte}");
            }
        }
    }
}
