//! The buckets of etcd's database: their names, and how their keys and values are encoded.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | [`ChangeKey`] | [`KeyValue`]; of a deletion, only its key |
//! | `lease` | id | [`EtcdLease`] |
//! | `auth` | `authEnabled`; `authRevision` | 1 or 0 in one byte; [`number`] |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `alarm` | `etcdserverpb.AlarmMember` | nothing |
//! | `members` | [`member_key`] | [`EtcdMember`] as JSON |
//! | `members_removed` | [`member_key`] | `removed` |
//! | `cluster` | `clusterVersion`; `downgrade` | `3.6.0`; JSON |
//! | `meta` | see [`meta`] | |
//! | `urd` | a key of Urd's tables for v2's keys | the record; only Urd writes and reads this bucket |
//! | `urdHistory` | see [`history`](super::history) | only Urd writes and reads this bucket |
//!
//! Numbers are big-endian. The protobuf messages are those of the client API, except for leases.

use data_encoding::HEXLOWER;
use prost::Message;
use prost::bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use serde::{Deserialize, Serialize};

use urd_base::ids::Revision;
use urd_base::numbers::ByteReader;
use urd_proto::etcdserverpb;

use super::EtcdFileError;

/// The bucket with all changes of all keys, in the order of revisions.
pub const KEY: &str = "key";
pub const LEASE: &str = "lease";
pub const AUTH: &str = "auth";
pub const AUTH_USERS: &str = "authUsers";
pub const AUTH_ROLES: &str = "authRoles";
pub const ALARM: &str = "alarm";
pub const MEMBERS: &str = "members";
pub(crate) const MEMBERS_REMOVED: &str = "members_removed";
pub const CLUSTER: &str = "cluster";
/// The bucket with the last applied entry, the compacted revisions and the storage version.
pub const META: &str = "meta";
pub const URD: &str = "urd";
pub const URD_HISTORY: &str = "urdHistory";

/// Keys in the bucket `auth`.
pub mod auth {
    pub(crate) const ENABLED: &[u8] = b"authEnabled";
    pub const REVISION: &[u8] = b"authRevision";
}

/// Keys in the bucket `cluster`.
pub mod cluster {
    /// The cluster version, such as `3.6.0`.
    pub const VERSION: &[u8] = b"clusterVersion";
}

/// Keys in the bucket `meta`.
pub mod meta {
    /// The revision of the last compaction that has begun, as a [`ChangeKey`](super::ChangeKey).
    pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
    /// The same for the last finished compaction.
    pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
    /// The index of the last applied raft entry, as a [`number`](super::number).
    pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    /// The term of that entry, since etcd 3.5.
    pub const TERM: &[u8] = b"term";
    /// Raft's `ConfState` as JSON, since etcd 3.5.
    pub(crate) const CONF_STATE: &[u8] = b"confState";
    /// The schema version, such as `3.6.0`, since etcd 3.6.
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
}

/// The error for a record that cannot be decoded.
pub fn refused(bucket: &'static str, key: &[u8], reason: impl ToString) -> EtcdFileError {
    EtcdFileError::Record { bucket, key: HEXLOWER.encode(key), reason: reason.to_string() }
}

/// Decodes a big-endian `u64`. `None` unless `value` has exactly 8 bytes.
pub fn number(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?))
}

/// The key of a change in the bucket `key`: the main revision (8 bytes), `_`, the sub revision (8
/// bytes), and `t` for a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeKey {
    /// The main revision; never negative.
    pub main: Revision,
    /// The number of the change within its revision; never negative.
    pub sub: i64,
    pub is_deletion: bool,
}

impl ChangeKey {
    const SEPARATOR: u8 = b'_';
    const DELETION: u8 = b't';

    pub fn decode(key: &[u8]) -> Option<Self> {
        let mut reader = ByteReader { unread: key };
        let main = i64::from_be_bytes(reader.array()?);
        let [separator] = reader.array()?;
        let sub = i64::from_be_bytes(reader.array()?);
        let is_deletion = match reader.unread {
            [] => false,
            [Self::DELETION] => true,
            _ => return None,
        };
        if separator != Self::SEPARATOR || main < 0 || sub < 0 {
            return None;
        }
        Some(Self { main: Revision(main), sub, is_deletion })
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.main.0.to_be_bytes());
        out.push(Self::SEPARATOR);
        out.extend_from_slice(&self.sub.to_be_bytes());
        if self.is_deletion {
            out.push(Self::DELETION);
        }
    }
}

/// Decodes a record of the bucket `key`.
pub(super) fn decode_change<'a>(
    key: &[u8],
    value: &'a [u8],
) -> Result<(ChangeKey, KeyValue<'a>), EtcdFileError> {
    let change_key = ChangeKey::decode(key).ok_or_else(|| refused(KEY, key, "not a revision"))?;
    let record =
        KeyValue::decode(value).ok_or_else(|| refused(KEY, key, "not a KeyValue message"))?;
    Ok((change_key, record))
}

/// An `mvccpb.KeyValue` that borrows its key and value from the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValue<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    /// The lease's id, or 0 without a lease.
    pub lease: i64,
}

impl<'a> KeyValue<'a> {
    pub fn decode(mut message: &'a [u8]) -> Option<Self> {
        let mut record = Self::default();
        while message.has_remaining() {
            let (field, wire_type) = decode_key(&mut message).ok()?;
            match (field, wire_type) {
                (1, WireType::LengthDelimited) => record.key = take_bytes(&mut message)?,
                (2, WireType::Varint) => record.create_revision = take_number(&mut message)?,
                (3, WireType::Varint) => record.mod_revision = take_number(&mut message)?,
                (4, WireType::Varint) => record.version = take_number(&mut message)?,
                (5, WireType::LengthDelimited) => record.value = take_bytes(&mut message)?,
                (6, WireType::Varint) => record.lease = take_number(&mut message)?,
                _ => skip_field(wire_type, field, &mut message, DecodeContext::default()).ok()?,
            }
        }
        Some(record)
    }
}

/// Takes a length-delimited protobuf value from the start of `message`. `None` if it is truncated.
fn take_bytes<'a>(message: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    message.split_off(..length)
}

fn take_number(message: &mut &[u8]) -> Option<i64> {
    // protobuf encodes an `int64` as the varint of its two's complement.
    Some(decode_varint(message).ok()?.cast_signed())
}

/// etcd's `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdLease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// Remaining TTL in seconds at etcd's last lease checkpoint. 0 without one: the whole granted
    /// TTL remains.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// The key of a member in the buckets `members` and `members_removed`.
pub fn member_key(id: u64) -> String {
    format!("{id:x}")
}

pub fn member_id(key: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok()
}

/// A member in etcd's JSON: a value of the bucket `members`, and an item of the peers' page
/// `/members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdMember {
    pub id: u64,
    #[serde(rename = "peerURLs", deserialize_with = "list_or_null")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(
        rename = "clientURLs",
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "list_or_null"
    )]
    pub client_urls: Vec<String>,
}

impl From<&etcdserverpb::Member> for EtcdMember {
    fn from(member: &etcdserverpb::Member) -> Self {
        Self {
            id: member.id,
            peer_urls: member.peer_urls.clone(),
            is_learner: member.is_learner,
            name: member.name.clone(),
            client_urls: member.client_urls.clone(),
        }
    }
}

/// Reads a list of strings, and `null` as an empty one, which is how Go writes a nil slice.
fn list_or_null<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_keys_are_those_of_etcd() {
        let put = ChangeKey { main: Revision(2), sub: 0, is_deletion: false };
        let deletion = ChangeKey { main: Revision(258), sub: 1, is_deletion: true };
        let mut bytes = Vec::new();
        put.encode(&mut bytes);
        assert_eq!(bytes, b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0");
        assert_eq!(ChangeKey::decode(&bytes), Some(put));
        bytes.clear();
        deletion.encode(&mut bytes);
        assert_eq!(bytes, b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x01t");
        assert_eq!(ChangeKey::decode(&bytes), Some(deletion));
        for invalid in [
            &bytes[..16],
            b"\0\0\0\0\0\0\0\x02-\0\0\0\0\0\0\0\0",
            &[0xFF; 17],
            b"",
            &[bytes.as_slice(), b"t"].concat(),
        ] {
            assert_eq!(ChangeKey::decode(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn key_values_are_messages_of_the_api() {
        let record = KeyValue {
            key: b"k",
            create_revision: 2,
            mod_revision: 300,
            version: 5,
            value: b"",
            lease: -7,
        };
        let message = urd_proto::mvccpb::KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: 300,
            version: 5,
            value: "".into(),
            lease: -7,
        };
        let bytes = message.encode_to_vec();
        assert_eq!(KeyValue::decode(&bytes), Some(record));
        for end in 1..bytes.len() {
            // A message that was cut short is refused, unless it ends between two fields.
            if let Some(part) = KeyValue::decode(&bytes[..end]) {
                assert!(part.lease == 0 && part.key == b"k");
            }
        }
        assert_eq!(KeyValue::decode(b"\x0A\x05abc"), None);
    }

    #[test]
    fn members_are_as_go_writes_them() {
        let json = r#"{"id":9,"peerURLs":["http://localhost:2380"],"name":"a","clientURLs":["http://localhost:2379"]}"#;
        let member: EtcdMember = serde_json::from_str(json).expect("a member");
        assert_eq!(serde_json::to_string(&member).expect("JSON"), json);
        let member: EtcdMember =
            serde_json::from_str(r#"{"id":9,"peerURLs":null,"isLearner":true}"#)
                .expect("a learner");
        assert_eq!(member, EtcdMember { id: 9, is_learner: true, ..EtcdMember::default() });
        assert_eq!(
            member_id(member_key(0x8E9E_05C5_2164_694D).as_bytes()),
            Some(0x8E9E_05C5_2164_694D)
        );
    }
}
