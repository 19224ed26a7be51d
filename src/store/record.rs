//! One version of one user key. Its value is in the engine's history. Its numbers are the *head*, which the index has too:
//!
//! ```text
//! flags      1        bit 1: a lease follows; from bit 2 on: how the value is stored (`value::ValueForm`)
//! age        varint   mod revision - create revision: 0 for a new key
//! version    varint   1 for a new key
//! lease      varint   only when flagged
//! length     varint   of the user's value
//! ```
//!
//! So only a reader that needs the bytes of a value reads the history.

use prost::encoding::{decode_varint, encode_varint};
use urd_base::ids::{LeaseId, Revision};
use urd_engine::{Checked, EngineReader, HistoryChange, IndexEntry};

use super::change_id::ChangeId;
use super::value::{StoredValue, UnreadValue, ValueForm};

const HAS_LEASE: u8 = 1 << 1;
const FORM_SHIFT: u32 = 2;
const SOUND: &str = "invariant: a head was checked before it was stored";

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
pub(super) struct Live<'a, V = UnreadValue<'a>> {
    pub(super) key: &'a [u8],
    pub(super) id: ChangeId,
    pub(super) record: VersionRecord<V>,
}

/// A key-value with the bytes of its value.
pub(super) type Loaded<'a> = Live<'a, StoredValue<'a>>;

impl<'a> Live<'a> {
    /// Decodes the key-value of an index entry; `None` for a deletion. The value is read from the history on demand.
    #[inline]
    pub(super) fn of_entry(reader: &'a EngineReader, entry: IndexEntry<'a>) -> Option<Self> {
        if !entry.is_live {
            return None;
        }
        let id = ChangeId::from(entry.id);
        let value = |form, mut rest: &[u8]| {
            let len = decode_varint(&mut rest).expect(SOUND) as usize;
            UnreadValue { form, len, reader, id: entry.id }
        };
        let record = VersionRecord::read(id, entry.payload, value).expect(SOUND);
        Some(Self { key: entry.key, id, record })
    }

    /// This key-value with the bytes of its value, from the history.
    #[inline]
    pub(super) fn load(&self) -> Checked<Loaded<'a>> {
        Ok(self.with_value(self.record.value.read()?))
    }

    #[inline]
    pub(super) fn with_value(&self, value: StoredValue<'a>) -> Loaded<'a> {
        let VersionRecord { create_revision, version, lease, .. } = self.record;
        let record = KeyRecord { create_revision, version, lease, value };
        Loaded { key: self.key, id: self.id, record }
    }
}

impl<'a> Loaded<'a> {
    /// Decodes the key-value that a change in the history wrote; `None` for a deletion.
    #[inline]
    pub(super) fn of_change(change: &HistoryChange<'a>) -> Option<Self> {
        if !change.is_live {
            return None;
        }
        let id = ChangeId::from(change.id);
        let value = |form, _| StoredValue::stored(form, change.value);
        let record = KeyRecord::read(id, change.head, value).expect(SOUND);
        Some(Self { key: change.key, id, record })
    }

    /// Reads the key-value that change `id` wrote. Panics if `reader` lacks that change, or if it is a deletion.
    pub(super) fn known(reader: &'a EngineReader, id: ChangeId) -> Checked<Self> {
        let live = reader.change(id.into())?.and_then(|change| Self::of_change(&change));
        Ok(live.expect("invariant: a snapshot keeps its versions"))
    }
}

impl<V> Live<'_, V> {
    pub(super) fn mod_revision(&self) -> Revision {
        self.id.main
    }
}

/// Checks a stored change for damage: a put's metadata must decode, and its value must decompress to the recorded length.
pub(super) fn is_sound(change: &HistoryChange<'_>) -> bool {
    let mut length = None;
    let record = KeyRecord::read(change.id.into(), change.head, |form, mut rest| {
        length = decode_varint(&mut rest).ok();
        StoredValue::stored(form, change.value)
    });
    let is_whole = |record: KeyRecord<'_>| {
        record.value.is_readable() && length == Some(record.value.len() as u64)
    };
    !change.is_live || record.is_some_and(is_whole)
}

impl<V> VersionRecord<V> {
    /// Decodes the metadata of the key-value that change `at` wrote: flags, create revision, version and lease. The closure
    /// `value` builds the value, and gets the bytes after the metadata. `None` if the metadata are invalid.
    #[inline]
    pub(super) fn read<'a>(
        at: ChangeId,
        bytes: &'a [u8],
        value: impl FnOnce(ValueForm, &'a [u8]) -> V,
    ) -> Option<Self> {
        let (&flags, mut rest) = bytes.split_first()?;
        let mut number = || decode_varint(&mut rest).ok().map(u64::cast_signed);
        let age = number().filter(|age| (0..=at.main.0).contains(age))?;
        let version = number().filter(|version| *version >= 0)?;
        let lease = LeaseId(if flags & HAS_LEASE == 0 { 0 } else { number()? });
        let value = value(ValueForm::from_number(flags >> FORM_SHIFT)?, rest);
        Some(Self { create_revision: Revision(at.main.0 - age), version, lease, value })
    }
}

impl KeyRecord<'_> {
    /// Clears `buffer` and encodes the key-value's metadata into it: flags, create revision, version and lease.
    #[inline]
    pub(super) fn write_numbers(&self, at: ChangeId, buffer: &mut Vec<u8>) {
        debug_assert!(
            self.create_revision <= at.main,
            "invariant: a key is created before it is changed"
        );
        buffer.clear();
        let has_lease = self.lease != LeaseId(0);
        let lease_flag = if has_lease { HAS_LEASE } else { 0 };
        buffer.push(lease_flag | (self.value.form() as u8) << FORM_SHIFT);
        encode_varint((at.main.0 - self.create_revision.0) as u64, buffer);
        encode_varint(self.version as u64, buffer);
        if has_lease {
            encode_varint(self.lease.0 as u64, buffer);
        }
    }

    #[inline]
    pub(super) fn write_head(&self, at: ChangeId, buffer: &mut Vec<u8>) {
        self.write_numbers(at, buffer);
        encode_varint(self.value.len() as u64, buffer);
    }
}
