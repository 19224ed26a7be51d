//! Converts between the records of the engine and those of the tree.
//!
//! A tree has the same [tables](crate::keys), and two more with the changes of users' keys. Numbers are big-endian.
//!
//! | table | key | value |
//! |---|---|---|
//! | `rev` | `02`, main (8), sub (4) | `p` for a put or `t` for a deletion, user key |
//! | `rev` | `02`, main (8), sub (4) | `v` for a compressed put, length of the value (varint), user key |
//! | `kv` | `F0`, user key, `00 00`, !main (8), !sub (4) | `01` for a deletion. Otherwise a [head](crate::record) up to the lease, and the value |
//!
//! In `kv`, each `00` of a user key is `00 FF`, and the newest version of each live key is *counted*. During a compaction, a
//! superseded change may be in `kv` only.

use prost::encoding::{decode_varint, encode_varint};
use urd_base::ids::Revision;
use urd_engine::{Checked, Damage, Engine, EngineError};

use super::build::{Build, Piece};
use super::file::Format;
use super::open::Tree;
use crate::change_id::ChangeId;
use crate::check::{is_readable, unreadable};
use crate::keys::{META_KEY, MIRROR_KEY};
use crate::meta::Meta;
use crate::mvcc::append;
use crate::record::{KeyRecord, Live, Loaded};
use crate::value::{StoredValue, ValueForm};
use crate::view::View;

const REV: u8 = 0x02;
const KV: u8 = 0xF0;
const DELETION: &[u8] = &[1];
/// Length of the main revision (8 bytes) and the sub revision (4 bytes) in a key of the B+tree.
const ID_BYTES: usize = 12;

fn id_bytes(id: ChangeId) -> impl Iterator<Item = u8> {
    id.main.0.to_be_bytes().into_iter().chain(id.sub.to_be_bytes())
}

/// The B+tree's key for one version of a user key. Zeros are escaped and `00 00` ends the user key, so that keys keep their
/// order. The change's id is inverted, so that the newest version comes first.
fn kv_key(key: &[u8], id: ChangeId) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(2 * key.len() + 3 + ID_BYTES);
    encoded.push(KV);
    for &byte in key {
        encoded.push(byte);
        if byte == 0 {
            encoded.push(0xFF);
        }
    }
    encoded.extend([0, 0].into_iter().chain(id_bytes(id).map(|byte| !byte)));
    encoded
}

/// Decodes a record of the B+tree's table of changes by revision (`rev`) into the change's id and user key. `None` if malformed.
fn read_rev<'a>(key: &[u8], mut value: &'a [u8]) -> Option<(ChangeId, &'a [u8])> {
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
    Some((ChangeId { main: Revision(main), sub }, value))
}

/// What a change has done to its key.
enum KeyVersion<'a> {
    Put(KeyRecord<'a>),
    Deletion,
    /// An interrupted compaction would have removed the change, so the conversion skips it.
    Compacted,
}

/// The record of a key's version is missing or invalid.
struct Unreadable;

/// Copies the verified B+tree of an earlier release into the storage engine, in steps.
pub(super) struct FromTree {
    tree: Tree,
    /// The key of the last B+tree record that was copied to the engine. Copying resumes after it.
    last: Option<Vec<u8>>,
    /// Revision of a compaction that was interrupted in the B+tree, or -1. Key versions that it would have removed are skipped.
    compacted: Revision,
    /// Number of B+tree records read, for progress reports. Each change has two: one ordered by revision, and one by key.
    read: u64,
}

impl FromTree {
    /// Prepares to copy a verified tree. Fails unless the store's meta record in it has the same index and term as its meta page.
    pub(super) fn new(tree: Tree) -> Result<Self, EngineError> {
        let meta = tree.records(META_KEY).next().filter(|(key, _)| *key == META_KEY);
        let meta = meta.and_then(|(_, numbers)| Meta::decode(numbers));
        let meta = meta
            .filter(|it| (it.applied, it.term) == (tree.meta.stamp.index, tree.meta.stamp.term));
        let meta = meta.ok_or_else(|| {
            tree.invalid("the store's numbers do not match the meta page".to_owned())
        })?;
        // Converting the B+tree to engine files drops the key versions that an interrupted compaction has left, except during a
        // migration from etcd, which expects to find all versions that it has copied.
        let is_migrating =
            tree.records(MIRROR_KEY).next().is_some_and(|(key, _)| key == MIRROR_KEY);
        let has_gaps = meta.finished_compaction != meta.compacted && !is_migrating;
        let compacted = if has_gaps { meta.compacted } else { Revision(-1) };
        Ok(Self { tree, last: None, compacted, read: 0 })
    }

    /// Estimates the peak disk space for converting the B+tree to engine files, including the temporary space for merging them.
    pub(super) fn bytes_needed(&self) -> u64 {
        // A `REV` record has the user key of a change, and a `KV` record its value. All others are records of the tables.
        let sizes = self.tree.records(&[]).map(|(key, value)| match key.first() {
            Some(&REV) => 3 * value.len() + 80,
            Some(&KV) => value.len(),
            _ => 2 * (key.len() + value.len() + 12),
        });
        sizes.map(|bytes| bytes as u64).sum()
    }

    /// The fraction of the B+tree's records that has been copied to the engine, from 0 to 1.
    pub(super) fn progress(&self) -> f64 {
        self.read as f64 / self.tree.meta.records.max(self.read).max(1) as f64
    }

    /// Copies about `step_bytes` of the tree's records into `engine`. True once all are copied.
    pub(super) fn step(
        &mut self,
        engine: &mut Engine,
        step_bytes: u64,
    ) -> Result<bool, EngineError> {
        let from = self.last.take().map_or(Vec::new(), |last| [&last[..], &[0]].concat());
        let mut last = None;
        let mut head = Vec::new();
        let until = engine.statistics().unwritten_bytes.saturating_add(step_bytes);
        for (key, value) in self.tree.records(&from).take_while(|(key, _)| key.first() != Some(&KV))
        {
            let invalid = || self.tree.invalid(unreadable(key));
            if last >= Some(key) || key < &from[..] {
                return Err(invalid());
            }
            last = Some(key);
            // Changes are copied in the order of revisions (`REV`). Each looks up its value among the versions by key (`KV`).
            if key.first() == Some(&REV) {
                let (at, user_key) = read_rev(key, value).ok_or_else(invalid)?;
                let mut copy = |record: Option<&KeyRecord<'_>>| {
                    let (place, _) = engine.look_up_for_write(user_key)?;
                    append(engine, place, at, user_key, record, &mut head);
                    Checked::Ok(())
                };
                match self.version(at, user_key).map_err(|Unreadable| invalid())? {
                    KeyVersion::Put(record) => copy(Some(&record))?,
                    KeyVersion::Deletion => copy(None)?,
                    KeyVersion::Compacted => {}
                }
                self.read += 1;
            } else if is_readable(key, value) {
                engine.insert(key, value)?;
            } else {
                return Err(invalid());
            }
            self.read += 1;
            if engine.statistics().unwritten_bytes >= until {
                self.last = Some(key.to_vec());
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads from the B+tree the version of `user_key` that change `at` wrote.
    fn version(&self, at: ChangeId, user_key: &[u8]) -> Result<KeyVersion<'_>, Unreadable> {
        let wanted = kv_key(user_key, at);
        let is_old = at.main <= self.compacted;
        // Of the versions up to the compacted revision, only the newest is kept.
        let from =
            if is_old { &kv_key(user_key, ChangeId::last_of(self.compacted)) } else { &wanted };
        let (key, value) = self.tree.records(from).next().ok_or(Unreadable)?;
        if key != wanted {
            return if is_old { Ok(KeyVersion::Compacted) } else { Err(Unreadable) };
        }
        if value == DELETION {
            let is_kept = at.main >= self.compacted;
            return Ok(if is_kept { KeyVersion::Deletion } else { KeyVersion::Compacted });
        }
        match KeyRecord::read(at, value, StoredValue::stored) {
            Some(record) if record.value.is_readable() => Ok(KeyVersion::Put(record)),
            _ => Err(Unreadable),
        }
    }
}

impl Format {
    /// The lowest format that can hold the data of `view`. Auth data, a migration or compressed values raise it, so that releases
    /// without these features refuse the file instead of misreading it.
    pub(crate) fn of(view: &View) -> Self {
        if view.has_compressed() {
            Self::V3
        } else if view.fits_first_release() {
            Self::V1
        } else {
            Self::V2
        }
    }
}

/// Converts `view` to the B+tree of earlier releases. `write` gets pages with their file offset, the meta page last.
pub(super) fn build_tree<E: From<Box<Damage>>>(
    view: &View,
    mut write: impl FnMut(Piece) -> Result<(), E>,
) -> Result<(), E> {
    let mut build = Build::default();
    let reader = view.snapshot();
    let mut add = |key: &[u8], value: &[u8], is_counted| {
        build.add(key, value, is_counted);
        if build.ready_bytes() >= 1 << 20 { write(build.take_pages()) } else { Ok(()) }
    };
    let mut tables = reader.cursor_in(&[], vec![REV])?;
    let mut record = Vec::new();
    while let Some((key, value)) = tables.try_next()? {
        add(key, value, false)?;
    }
    // The B+tree needs the tombstones at the compacted revision. Take them from the history: the index may have dropped them.
    let mut deleted = Vec::new();
    let mut cursor = reader.changes(Default::default())?;
    while let Some(change) = cursor.try_next()? {
        let id = ChangeId::from(change.id);
        record.clear();
        // A change's record begins with `t` for a tombstone, `p` for a put, or `v` and the length for a compressed put.
        match Loaded::of_change(&change).map(|live| live.record.value) {
            None => record.push(b't'),
            Some(value) if value.form() == ValueForm::Plain => record.push(b'p'),
            Some(value) => {
                record.push(b'v');
                encode_varint(value.len() as u64, &mut record);
            }
        }
        record.extend_from_slice(change.key);
        add(&[REV].into_iter().chain(id_bytes(id)).collect::<Vec<_>>(), &record, false)?;
        if !change.is_live && id.main == view.finished_compaction() {
            deleted.push(kv_key(change.key, id));
        }
    }
    let mut cursor = reader.cursor_at(&[REV])?;
    while let Some((key, value)) = cursor.try_next()? {
        add(key, value, false)?;
    }
    deleted.sort_unstable_by(|one, other| other.cmp(one));
    let mut last_key = None;
    let mut cursor = reader.versions(&[])?;
    while let Some(entry) = cursor.try_next()? {
        let key = kv_key(entry.key, entry.id.into());
        while let Some(before) = deleted.pop_if(|deleted| *deleted < key) {
            add(&before, DELETION, false)?;
        }
        let is_newest = last_key.replace(entry.key) != Some(entry.key);
        let Some(live) = Live::of_entry(reader, entry) else {
            add(&key, DELETION, false)?;
            continue;
        };
        // Read this key version from the history, not the index: this function has already verified the history's copy.
        let version = Loaded::known(reader, live.id)?.record;
        version.write_numbers(live.id, &mut record);
        record.extend_from_slice(version.value.stored_bytes());
        add(&key, &record, is_newest)?;
    }
    for key in deleted.iter().rev() {
        add(key, DELETION, false)?;
    }
    build.finish(view.stamp(), Format::of(view)).into_iter().try_for_each(write)
}
