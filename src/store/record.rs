//! One version of one user key. Its value is in the engine's history. Its numbers are the
//! *metadata*, which the index has too:
//!
//! ```text
//! flags      1        bit 1: a lease follows; from bit 2 on: the `ValueForm`
//! age        varint   mod revision - create revision: 0 for a new key
//! version    varint   1 for a new key
//! lease      varint   only when flagged
//! length     varint   of the user's value
//! ```
//!
//! So only a reader that needs the bytes of a value reads the history.

use prost::encoding::{decode_varint, encode_varint};
use urd_base::ids::{LeaseId, Revision};
use urd_engine::{ChangeId, Checked, EngineReader, HistoryChange, IndexEntry, RecordPlace};

use super::value::{StoredValue, UnreadValue, ValueForm};

const HAS_LEASE: u8 = 1 << 1;
const FORM_SHIFT: u32 = 2;
const CHECKED_WHEN_STORED: &str = "invariant: a head was checked before it was stored";

/// One version of a key, as a put wrote it: create revision, version, lease and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRecord<V> {
    pub create_revision: Revision,
    /// Counts the puts since the key was created, from 1.
    pub version: i64,
    /// The id of the key's lease, or [`Lease::NONE`](crate::lease::Lease::NONE).
    pub lease: LeaseId,
    pub value: V,
}

/// One version of a key, with the bytes of its value.
pub type KeyRecord<'a> = VersionRecord<StoredValue<'a>>;

/// A key-value as a put wrote it, never a tombstone, with the id of that change.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveKeyValue<'a, V = UnreadValue<'a>> {
    pub(super) key: &'a [u8],
    pub(super) id: ChangeId,
    pub(super) record: VersionRecord<V>,
}

/// A key-value with the bytes of its value.
pub(super) type LoadedKeyValue<'a> = LiveKeyValue<'a, StoredValue<'a>>;

impl<'a> LiveKeyValue<'a> {
    /// Decodes the key-value of an index entry; `None` for a deletion. The value is read from the
    /// history on demand.
    #[inline(always)]
    pub(super) fn of_entry(reader: &'a EngineReader, entry: IndexEntry<'a>) -> Option<Self> {
        if !entry.is_live {
            return None;
        }
        let make_value = |form, mut after_metadata: &[u8]| {
            let len = decode_varint(&mut after_metadata).expect(CHECKED_WHEN_STORED) as usize;
            UnreadValue { form, len, reader, id: entry.id, place: RecordPlace::default() }
        };
        let record =
            VersionRecord::read(entry.id, entry.payload, make_value).expect(CHECKED_WHEN_STORED);
        Some(Self { key: entry.key, id: entry.id, record })
    }

    pub(super) fn detach(&self) -> DetachedKeyValue {
        let VersionRecord { create_revision, version, lease, value } = self.record;
        let record =
            VersionRecord { create_revision, version, lease, value: (value.form, value.len) };
        DetachedKeyValue { key: self.key.into(), id: self.id, record }
    }

    /// This key-value with the bytes of its value, from the history.
    #[inline]
    pub(super) fn load(&self) -> Checked<LoadedKeyValue<'a>> {
        Ok(self.with_value(self.record.value.read()?))
    }

    #[inline]
    pub(super) fn with_value(&self, value: StoredValue<'a>) -> LoadedKeyValue<'a> {
        let VersionRecord { create_revision, version, lease, .. } = self.record;
        let record = KeyRecord { create_revision, version, lease, value };
        LoadedKeyValue { key: self.key, id: self.id, record }
    }
}

/// A copy of a [`LiveKeyValue`] that outlives its reader.
#[derive(Clone, Debug)]
pub(super) struct DetachedKeyValue {
    key: Box<[u8]>,
    id: ChangeId,
    /// With the form and the length of the value.
    record: VersionRecord<(ValueForm, usize)>,
}

impl DetachedKeyValue {
    pub(super) fn key_bytes(&self) -> usize {
        self.key.len()
    }

    /// `reader` must still have this version.
    pub(super) fn attach<'a>(&'a self, reader: &'a EngineReader) -> LiveKeyValue<'a> {
        let VersionRecord { create_revision, version, lease, value: (form, len) } = self.record;
        let value = UnreadValue { form, len, reader, id: self.id, place: RecordPlace::default() };
        let record = VersionRecord { create_revision, version, lease, value };
        LiveKeyValue { key: &self.key, id: self.id, record }
    }
}

impl<'a> LoadedKeyValue<'a> {
    /// Decodes the key-value that a change in the history wrote; `None` for a deletion.
    #[inline]
    pub(super) fn of_change(change: &HistoryChange<'a>) -> Option<Self> {
        if !change.is_live {
            return None;
        }
        let make_value =
            |compression, _encoded_length| StoredValue::stored(compression, change.value);
        let record =
            KeyRecord::read(change.id, change.metadata, make_value).expect(CHECKED_WHEN_STORED);
        Some(Self { key: change.key, id: change.id, record })
    }

    /// Reads the key-value that change `id` wrote. Panics if `reader` lacks that change, or if it
    /// is a deletion.
    pub(super) fn read_existing(reader: &'a EngineReader, id: ChangeId) -> Checked<Self> {
        let live = reader.change(id)?.and_then(|change| Self::of_change(&change));
        Ok(live.expect("invariant: a snapshot keeps its versions"))
    }
}

impl<V> LiveKeyValue<'_, V> {
    pub(super) fn mod_revision(&self) -> Revision {
        self.id.revision
    }
}

/// Checks a stored change for damage: a put's metadata must decode, and its value must decompress
/// to the recorded length.
pub(super) fn is_valid_change(change: &HistoryChange<'_>) -> bool {
    if !change.is_live {
        return true;
    }
    let is_value_valid = |compression, mut encoded_length: &[u8]| {
        let value = StoredValue::stored(compression, change.value);
        value.is_readable() && decode_varint(&mut encoded_length) == Ok(value.len() as u64)
    };
    // `read` passes the metadata's last field to the closure, and returns the closure's result as
    // `value`.
    VersionRecord::read(change.id, change.metadata, is_value_valid)
        .is_some_and(|record| record.value)
}

impl<V> VersionRecord<V> {
    /// Decodes the metadata up to the lease, and passes the value's form and the remaining bytes to
    /// `make_value`. `None` if the metadata is invalid.
    #[inline]
    pub(super) fn read<'a>(
        change_id: ChangeId,
        bytes: &'a [u8],
        make_value: impl FnOnce(ValueForm, &'a [u8]) -> V,
    ) -> Option<Self> {
        let (&flags, mut rest) = bytes.split_first()?;
        let mut next_varint = || decode_varint(&mut rest).ok().map(u64::cast_signed);
        let age = next_varint().filter(|age| (0..=change_id.revision.0).contains(age))?;
        let version = next_varint().filter(|version| *version >= 0)?;
        let lease = LeaseId(if flags & HAS_LEASE == 0 { 0 } else { next_varint()? });
        let value = make_value(ValueForm::from_number(flags >> FORM_SHIFT)?, rest);
        Some(Self { create_revision: Revision(change_id.revision.0 - age), version, lease, value })
    }
}

impl KeyRecord<'_> {
    /// Replaces the contents of `buffer` with the metadata up to the lease.
    #[inline]
    pub(super) fn encode_metadata(&self, change_id: ChangeId, buffer: &mut Vec<u8>) {
        debug_assert!(
            self.create_revision <= change_id.revision,
            "invariant: a key is created before it is changed"
        );
        buffer.clear();
        let has_lease = self.lease != LeaseId(0);
        let lease_flag = if has_lease { HAS_LEASE } else { 0 };
        buffer.push(lease_flag | (self.value.form() as u8) << FORM_SHIFT);
        encode_varint((change_id.revision.0 - self.create_revision.0) as u64, buffer);
        encode_varint(self.version as u64, buffer);
        if has_lease {
            encode_varint(self.lease.0 as u64, buffer);
        }
    }

    /// Replaces the contents of `buffer` with the whole metadata.
    #[inline]
    pub(super) fn encode_metadata_and_length(&self, change_id: ChangeId, buffer: &mut Vec<u8>) {
        self.encode_metadata(change_id, buffer);
        encode_varint(self.value.len() as u64, buffer);
    }
}
