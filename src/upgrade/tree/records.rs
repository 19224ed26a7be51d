//! Converts the records of the tree into those of the engine.
//!
//! A tree has the same tables as the store, and two more with the changes of users' keys. Numbers
//! are big-endian.
//!
//! - `rev` has the key `02`, main (8), sub (4). Its value is a kind followed by the user key. The
//!   kind is `p` for a put, `t` for a deletion, or `v` and the value's length (varint) for a
//!   compressed put.
//! - `kv` has the key `F0`, user key, `00 00`, !main (8), !sub (4). Its value is `01` for a
//!   deletion, and otherwise the metadata up to the lease, followed by the value.
//!
//! In `kv`, each `00` of a user key is `00 FF`, and the newest version of each live key is
//! *counted*. During a compaction, a superseded change may be in `kv` only.

use prost::encoding::decode_varint;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, Engine, EngineError};
use urd_store::KeyRecord;
use urd_store::raw::{
    self, META_KEY, MIGRATION_KEY, NOT_COMPACTED, StoreMeta, is_valid_record,
    unreadable_record_message,
};

use super::open::Tree;

const REV_TABLE: u8 = 0x02;
const KV_TABLE: u8 = 0xF0;
const TOMBSTONE: &[u8] = &[1];
/// Length of the main revision (8 bytes) and the sub revision (4 bytes) in a key of the B+tree.
const ID_BYTES: usize = 12;

fn id_bytes(id: ChangeId) -> impl Iterator<Item = u8> {
    id.revision.0.to_be_bytes().into_iter().chain(id.sub.to_be_bytes())
}

/// The B+tree's key for one version of a user key. Zeros are escaped and `00 00` ends the user key,
/// so that keys keep their order. The change's id is inverted, so that the newest version comes
/// first.
fn kv_key(key: &[u8], id: ChangeId) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(2 * key.len() + 3 + ID_BYTES);
    encoded.push(KV_TABLE);
    for &byte in key {
        encoded.push(byte);
        if byte == 0 {
            encoded.push(0xFF);
        }
    }
    encoded.extend([0, 0].into_iter().chain(id_bytes(id).map(|byte| !byte)));
    encoded
}

/// Decodes a `rev` record into the change's id and user key.
fn decode_rev_record<'a>(key: &[u8], mut value: &'a [u8]) -> Option<(ChangeId, &'a [u8])> {
    let (main, sub) = key.get(1..)?.split_first_chunk()?;
    let main = i64::from_be_bytes(*main);
    let sub = u32::from_be_bytes(sub.try_into().ok()?);
    match value.split_off_first()? {
        b'p' | b't' => {}
        b'v' => _ = decode_varint(&mut value).ok()?,
        _ => return None,
    }
    if main < 0 {
        return None;
    }
    Some((ChangeId { revision: Revision(main), sub }, value))
}

/// What a change has done to its key.
enum KeyVersion<'a> {
    Put(KeyRecord<'a>),
    Deletion,
    /// An interrupted compaction would have removed the change, so the conversion skips it.
    Compacted,
}

impl KeyVersion<'_> {
    /// Appends this version of `user_key` to `engine`, unless it is compacted. `metadata_buffer` is
    /// scratch space.
    fn append_to(
        &self,
        engine: &mut Engine,
        change_id: ChangeId,
        user_key: &[u8],
        metadata_buffer: &mut Vec<u8>,
    ) -> Checked<()> {
        let record = match self {
            Self::Put(record) => Some(record),
            Self::Deletion => None,
            Self::Compacted => return Ok(()),
        };
        raw::append_version(engine, change_id, user_key, record, metadata_buffer)
    }
}

/// The record of a key's version is missing or invalid.
struct Unreadable;

/// Copies the verified B+tree of an earlier release into the storage engine, in steps.
pub(super) struct TreeConverter {
    tree: Tree,
    /// The B+tree's key at which the next step begins to copy.
    resume_key: Vec<u8>,
    /// Revision of a compaction that was interrupted in the B+tree, or -1. Key versions that it
    /// would have removed are skipped.
    interrupted_compaction: Revision,
    /// Number of B+tree records read, for progress reports. Each change has two: one ordered by
    /// revision, and one by key.
    records_read: u64,
}

impl TreeConverter {
    /// Prepares to copy a verified tree. Fails unless the store's meta record in it has the same
    /// index and term as its meta page.
    pub(super) fn new(tree: Tree) -> Result<Self, EngineError> {
        let meta = tree.get(META_KEY).and_then(StoreMeta::decode);
        let meta = meta
            .filter(|it| (it.applied, it.term) == (tree.meta.stamp.index, tree.meta.stamp.term));
        let meta = meta.ok_or_else(|| {
            tree.invalid("the store's metadata does not match the meta page".to_owned())
        })?;
        // Finish an interrupted compaction, except during a migration, which expects to find all
        // versions that it has copied.
        let is_migrating = tree.get(MIGRATION_KEY).is_some();
        let finishes_compaction = meta.finished_compaction != meta.compacted && !is_migrating;
        let interrupted_compaction =
            if finishes_compaction { meta.compacted } else { NOT_COMPACTED };
        Ok(Self { tree, resume_key: Vec::new(), interrupted_compaction, records_read: 0 })
    }

    /// Estimates the peak disk space for converting the B+tree to engine files, including the
    /// temporary space for merging them.
    pub(super) fn bytes_needed(&self) -> u64 {
        // A `REV_TABLE` record has the user key of a change, and a `KV_TABLE` record its value. The
        // others are leases, users and so on. Allow three copies of a user key, one of a value and
        // two of any other record. 80 and 12 are rough allowances in bytes for the ids, lengths and
        // offsets that the engine stores with each.
        let sizes = self.tree.records_from(&[]).map(|(key, value)| match key.first() {
            Some(&REV_TABLE) => 3 * value.len() + 80,
            Some(&KV_TABLE) => value.len(),
            _ => 2 * (key.len() + value.len() + 12),
        });
        sizes.map(|bytes| bytes as u64).sum()
    }

    pub(super) fn progress(&self) -> f64 {
        self.records_read as f64 / self.tree.meta.records.max(self.records_read).max(1) as f64
    }

    /// Copies about `step_bytes` of the tree's records into `engine`. True once all are copied. The
    /// scan ends at `KV_TABLE`, the last table: its records were copied with their changes.
    pub(super) fn step(
        &mut self,
        engine: &mut Engine,
        step_bytes: u64,
    ) -> Result<bool, EngineError> {
        let mut previous_key = None;
        let mut metadata_buffer = Vec::new();
        let unwritten_bytes_max = engine.statistics().unwritten_bytes.saturating_add(step_bytes);
        for (key, value) in self
            .tree
            .records_from(&self.resume_key)
            .take_while(|(key, _)| key.first() != Some(&KV_TABLE))
        {
            let invalid = || self.tree.invalid(unreadable_record_message(key));
            // The keys of a valid tree ascend.
            if previous_key >= Some(key) || key < &self.resume_key[..] {
                return Err(invalid());
            }
            previous_key = Some(key);
            // Changes are copied in the order of revisions (`REV_TABLE`). Each looks up its value
            // among the versions by key (`KV_TABLE`).
            if key.first() == Some(&REV_TABLE) {
                let (change_id, user_key) = decode_rev_record(key, value).ok_or_else(invalid)?;
                let version =
                    self.read_version(change_id, user_key).map_err(|Unreadable| invalid())?;
                version.append_to(engine, change_id, user_key, &mut metadata_buffer)?;
                // For the progress, also count the change's record in `KV_TABLE`.
                self.records_read += 1;
            } else if is_valid_record(key, value) {
                engine.insert(key, value)?;
            } else {
                return Err(invalid());
            }
            self.records_read += 1;
            if engine.statistics().unwritten_bytes >= unwritten_bytes_max {
                // Resume at the smallest key after this one: this key with a zero byte appended.
                self.resume_key = [key, &[0]].concat();
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn read_version(
        &self,
        change_id: ChangeId,
        user_key: &[u8],
    ) -> Result<KeyVersion<'_>, Unreadable> {
        let wanted_key = kv_key(user_key, change_id);
        let is_in_compaction = change_id.revision <= self.interrupted_compaction;
        // Of the versions up to the compacted revision, only the newest is kept. A key's versions
        // are stored newest first, so search for that one, and see whether it is the wanted one.
        let start_key = if is_in_compaction {
            &kv_key(user_key, ChangeId::last_of(self.interrupted_compaction))
        } else {
            &wanted_key
        };
        let (key, value) = self.tree.records_from(start_key).next().ok_or(Unreadable)?;
        if key != wanted_key {
            return if is_in_compaction { Ok(KeyVersion::Compacted) } else { Err(Unreadable) };
        }
        if value == TOMBSTONE {
            // A compaction removes the tombstones before its revision.
            let is_kept = change_id.revision >= self.interrupted_compaction;
            return Ok(if is_kept { KeyVersion::Deletion } else { KeyVersion::Compacted });
        }
        raw::decode_put(change_id, value).map(KeyVersion::Put).ok_or(Unreadable)
    }
}
