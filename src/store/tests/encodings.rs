//! The encodings of keys and records.

use urd_base::ids::{LeaseId, Revision};
use urd_engine::ChangeId;

use crate::StoredValue;
use crate::keys;
use crate::record::KeyRecord;

fn change(main: i64, sub: u32) -> ChangeId {
    ChangeId { revision: Revision(main), sub }
}

#[test]
fn keys_of_leases_are_in_the_order_of_ids_then_of_user_keys() {
    let mut encoded = Vec::new();
    let ids = [i64::MIN, -1, 1, 255, 256, i64::MAX].map(LeaseId);
    for id in ids {
        let key = keys::lease(id).to_vec();
        assert_eq!(keys::parse_lease_key(&key), Some(id));
        assert_eq!(keys::parse_attached_key(&key), None);
        encoded.push(key);
    }
    for (id, user_key) in
        ids.into_iter().flat_map(|id| [&b""[..], b"\0", b"a"].map(|key| (id, key)))
    {
        let mut key = Vec::new();
        keys::encode_attached(&mut key, id, user_key);
        assert_eq!(keys::parse_attached_key(&key), Some((id, user_key)));
        assert_eq!(keys::parse_lease_key(&key), None);
        encoded.push(key);
    }
    assert!(encoded.is_sorted_by(|a, b| a < b));
}

#[test]
fn records_are_read_back() {
    let numbers = [1, 127, 128, i64::MAX / 2];
    for (created, version, lease) in
        numbers.into_iter().flat_map(|n| numbers.map(|m| (n, m, n - 1))).chain([(5, 1, -1)])
    {
        let at = change(i64::MAX, 0);
        let value = StoredValue::plain(b"\x80value");
        let record =
            KeyRecord { create_revision: Revision(created), version, lease: LeaseId(lease), value };
        let mut bytes = Vec::new();
        record.encode_metadata(at, &mut bytes);
        bytes.extend(b"\x80value");
        assert_eq!(KeyRecord::read(at, &bytes, StoredValue::stored), Some(record));
    }
}

#[test]
fn the_head_of_a_new_key_takes_four_bytes() {
    let mut bytes = Vec::new();
    let value = StoredValue::plain(b"value");
    let record = KeyRecord { create_revision: Revision(9), version: 1, lease: LeaseId(0), value };
    record.encode_metadata_and_length(change(9, 0), &mut bytes);
    assert_eq!(bytes, [0, 0, 1, 5]);
}
