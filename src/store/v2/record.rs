//! The value of a `v2 node` record.
//!
//! ```text
//! flags       1        bit 0: a directory; bit 1: an expiration follows; bit 2: the value is apart
//! modified    varint   modified index
//! age         varint   modified index - created index
//! expiration  8        big-endian nanoseconds of Unix time, only when flagged
//! value       the rest; of a directory nothing; if it is apart, its id and length as varints
//! ```

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use urd_engine::{Checked, Engine, EngineReader};

use super::event::{EventNode, remaining_ttl};
use super::keys;
use super::value::{NodeValue, ValueRef};

const FLAG_DIR: u8 = 1 << 0;
const FLAG_EXPIRES: u8 = 1 << 1;
const FLAG_APART: u8 = 1 << 2;

/// The stored fields of a v2 file or directory. Its path is in the record's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeRecord {
    pub(super) dir: bool,
    pub(super) modified: u64,
    pub(super) created: u64,
    pub(super) expiration: Option<i64>,
    /// A file's value. Empty for a directory.
    pub(super) value: NodeValue,
}

impl NodeRecord {
    /// The record of v2's root directory `/`, which is not stored.
    pub(super) const ROOT: Self =
        Self { dir: true, modified: 0, created: 0, expiration: None, value: NodeValue::EMPTY };

    /// A parent directory that is created implicitly, for a new node below it.
    pub(super) fn implicit_directory(index: u64) -> Self {
        Self { modified: index, created: index, ..Self::ROOT }
    }

    /// Decodes a node's record. `None` if it is invalid.
    pub(super) fn read(mut bytes: &[u8]) -> Option<Self> {
        let flags = *bytes.split_off_first()?;
        let modified = decode_varint(&mut bytes).ok()?;
        let created = modified.checked_sub(decode_varint(&mut bytes).ok()?)?;
        let expiration =
            if flags & FLAG_EXPIRES == 0 { None } else { Some(bytes.try_get_i64().ok()?) };
        let dir = flags & FLAG_DIR != 0;
        if flags & !(FLAG_DIR | FLAG_EXPIRES | FLAG_APART) != 0 || (dir && !bytes.is_empty()) {
            return None;
        }
        let value = if flags & FLAG_APART == 0 {
            NodeValue::Inline(Bytes::copy_from_slice(bytes))
        } else {
            let id = decode_varint(&mut bytes).ok()?;
            let length = decode_varint(&mut bytes).ok()?.try_into().ok()?;
            bytes.is_empty().then_some(NodeValue::Apart(ValueRef { id, bytes: length }))?
        };
        Some(Self { dir, modified, created, expiration, value })
    }

    pub(super) fn decode_or_panic(bytes: &[u8]) -> Self {
        Self::read(bytes).expect("invariant: a node's record was written here")
    }

    /// Stores this v2 node at `path`. A node with a TTL is also added to the table that orders
    /// nodes by expiration.
    pub(super) fn insert(&self, engine: &mut Engine, path: &str) -> Checked<()> {
        let key = keys::node(path);
        engine.insert(&key, &self.encode())?;
        if let Some(expiring_key) = self.expiring_key(&key) {
            engine.insert(&expiring_key, &[])?;
        }
        Ok(())
    }

    /// The key in the table of expirations for this record, which has the key `node`. `None` if the
    /// node has no TTL.
    pub(super) fn expiring_key(&self, node: &[u8]) -> Option<Vec<u8>> {
        Some(keys::expiring(self.expiration?, self.created, node))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        debug_assert!(
            self.created <= self.modified && (!self.dir || self.value == NodeValue::EMPTY)
        );
        let mut buffer = Vec::new();
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        buffer.put_u8(
            flag(self.dir, FLAG_DIR)
                | flag(self.expiration.is_some(), FLAG_EXPIRES)
                | flag(self.value.reference().is_some(), FLAG_APART),
        );
        encode_varint(self.modified, &mut buffer);
        encode_varint(self.modified - self.created, &mut buffer);
        if let Some(expiration) = self.expiration {
            buffer.put_i64(expiration);
        }
        match &self.value {
            NodeValue::Inline(value) => buffer.put_slice(value),
            NodeValue::Apart(value) => {
                encode_varint(value.id, &mut buffer);
                encode_varint(value.bytes.into(), &mut buffer);
            }
        }
        buffer
    }

    /// The node as a response shows it at `now`, without a directory's contents.
    pub(super) fn into_node(
        self,
        reader: &EngineReader,
        key: String,
        now: i64,
    ) -> Checked<EventNode> {
        Ok(EventNode {
            key,
            value: (!self.dir).then(|| self.value.load(reader)).transpose()?,
            dir: self.dir,
            expiration: self.expiration,
            ttl: self.expiration.map_or(0, |expiration| remaining_ttl(expiration, now)),
            nodes: Vec::new(),
            modified_index: self.modified,
            created_index: self.created,
        })
    }
}

/// Whether the encoded v2 node is a directory.
pub(super) fn is_dir(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|flags| flags & FLAG_DIR != 0)
}

/// Whether an encoded node has further records, for its expiration or its value.
pub(super) fn has_other_records(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|flags| flags & (FLAG_EXPIRES | FLAG_APART) != 0)
}

/// The length of an encoded node's value if that is apart, or else 0.
pub(crate) fn node_bytes_apart(bytes: &[u8]) -> usize {
    let is_apart = bytes.first().is_some_and(|flags| flags & FLAG_APART != 0);
    if is_apart { NodeRecord::decode_or_panic(bytes).value.bytes_apart() } else { 0 }
}
