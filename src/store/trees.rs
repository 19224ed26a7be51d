//! Converts between the engine and the [tree](crate::tree) of earlier releases.
//!
//! A tree has the same [tables](super::keys), and two more with the changes of users' keys. Numbers are big-endian.
//!
//! | table | key | value |
//! |---|---|---|
//! | `rev` | `02`, main (8), sub (4) | `p` for a put or `t` for a deletion, user key |
//! | `rev` | `02`, main (8), sub (4) | `v` for a compressed put, length of the value (varint), user key |
//! | `kv` | `F0`, user key, `00 00`, !main (8), !sub (4) | `01` for a deletion. Otherwise a [head](super::record) up to the lease, and the value |
//!
//! In `kv`, each `00` of a user key is `00 FF`, and the newest version of each live key is *counted*. During a compaction, a
//! superseded change may be in `kv` only.

use prost::encoding::{decode_varint, encode_varint};
use urd_base::ids::Revision;
use urd_engine::{Engine, Failure};

use super::change_id::ChangeId;
use super::check::{is_readable, unreadable};
use super::keys::{META_KEY, MIRROR_KEY};
use super::meta::Meta;
use super::mvcc::append;
use super::record::{Live, Record};
use super::value::{Form, Value};
use super::view::View;
use crate::tree::build::Build;
use crate::tree::{BEGIN_BYTES, Tree};

const REV: u8 = 0x02;
const KV: u8 = 0xF0;
const DELETION: &[u8] = &[1];
/// Length of the main revision (8 bytes) and the sub revision (4 bytes) in a key of the B+tree.
const ID_BYTES: usize = 12;
/// Bytes that one step of converting an earlier release's B+tree buffers in memory, before they can be written to disk.
const STEP_BYTES: u64 = if cfg!(test) { 2000 } else { 128 << 20 };

fn id_bytes(id: ChangeId) -> impl Iterator<Item = u8> {
    id.main.0.to_be_bytes().into_iter().chain(id.sub.to_be_bytes())
}

fn kv_key(key: &[u8], id: ChangeId) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(2 * key.len() + 3 + ID_BYTES);
    encoded.push(KV);
    for &byte in key {
        encoded.push(byte);
        encoded.extend((byte == 0).then_some(0xFF));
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
    (main >= 0).then_some((ChangeId { main: Revision(main), sub }, value))
}

/// Copies the verified B+tree of an earlier release into the storage engine, in steps.
pub(crate) struct FromTree {
    tree: Tree,
    /// The key of the last B+tree record that was copied to the engine. Copying resumes after it.
    last: Option<Vec<u8>>,
    /// Revision of a compaction that was interrupted in the B+tree, or -1. Key versions that it would have removed are skipped.
    compacted: Revision,
    /// Number of B+tree records read, for progress reports. Each change has two: one ordered by revision, and one by key.
    read: u64,
}

impl FromTree {
    pub(crate) fn new(tree: Tree) -> Result<Self, Failure> {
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
    pub(crate) fn bytes_needed(&self) -> u64 {
        let sizes = self.tree.records(&[]).map(|(key, value)| match key.first() {
            Some(&REV) => 3 * value.len() + 80,
            Some(&KV) => value.len(),
            _ => 2 * (key.len() + value.len() + 12),
        });
        sizes.map(|bytes| bytes as u64).sum()
    }

    /// The fraction of the B+tree's records that has been copied to the engine, from 0 to 1.
    pub(crate) fn progress(&self) -> f64 {
        self.read as f64 / self.tree.meta.records.max(self.read).max(1) as f64
    }

    /// Copies about `STEP_BYTES` of the tree's records into `engine`. True once all are copied.
    pub(crate) fn step(&mut self, engine: &mut Engine) -> Result<bool, Failure> {
        let from = self.last.take().map_or(Vec::new(), |last| [&last[..], &[0]].concat());
        let mut last = None;
        let mut head = Vec::new();
        let until = engine.statistics().unwritten_bytes + STEP_BYTES;
        for (key, value) in self.tree.records(&from).take_while(|(key, _)| key.first() != Some(&KV))
        {
            let invalid = || self.tree.invalid(unreadable(key));
            if last.replace(key) >= Some(key) || key < &from[..] {
                return Err(invalid());
            }
            if key.first() == Some(&REV) {
                let (at, user_key) = read_rev(key, value).ok_or_else(invalid)?;
                if let Some(record) = self.version(at, user_key).ok_or_else(invalid)? {
                    let (place, _) = engine.place(user_key);
                    append(engine, (place, at), user_key, record.as_ref(), &mut head);
                }
                self.read += 1;
            } else if is_readable(key, value) {
                engine.insert(key, value);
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

    /// Reads from the B+tree the version of `user_key` that change `at` wrote. `None`: its record is missing or invalid.
    /// `Some(None)`: it is skipped as compacted. `Some(Some(None))`: it is a deletion.
    fn version(&self, at: ChangeId, user_key: &[u8]) -> Option<Option<Option<Record<'_>>>> {
        let wanted = kv_key(user_key, at);
        let is_old = at.main <= self.compacted;
        let newest = is_old.then(|| kv_key(user_key, ChangeId::last_of(self.compacted)));
        let (key, value) = self.tree.records(newest.as_ref().unwrap_or(&wanted)).next()?;
        if key != wanted {
            return is_old.then_some(None);
        }
        if value == DELETION {
            return Some((at.main >= self.compacted).then_some(None));
        }
        let record = Record::read(at, value, Value::stored)?;
        record.value.is_readable().then_some(Some(Some(record)))
    }
}

impl View {
    /// Converts this view to the B+tree of earlier releases. `write` gets pages with their file offset, the meta page last.
    pub(crate) fn build_tree<E>(
        &self,
        mut write: impl FnMut(u64, Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut build = Build::default();
        let mut end = BEGIN_BYTES;
        let reader = self.snapshot();
        let mut write_next = |pages: Vec<u8>| {
            let offset = end;
            end += pages.len() as u64;
            write(offset, pages)
        };
        let mut add = |key: &[u8], value: &[u8], is_counted| {
            build.add(key, value, is_counted);
            if build.ready_bytes() >= 1 << 20 { write_next(build.take_pages()) } else { Ok(()) }
        };
        let mut tables = reader.cursor_at(&[]).peekable();
        let mut record = Vec::new();
        while let Some((key, value)) = tables.next_if(|(key, _)| *key < &[REV][..]) {
            add(key, value, false)?;
        }
        // The B+tree needs the tombstones at the compacted revision. Take them from the history: the index may have dropped them.
        let mut deleted = Vec::new();
        for change in reader.changes(Default::default()) {
            let id = ChangeId::from(change.id);
            record.clear();
            match Live::of_change(&change).map(|live| live.record.value) {
                None => record.push(b't'),
                Some(value) if value.form() == Form::Plain => record.push(b'p'),
                Some(value) => {
                    record.push(b'v');
                    encode_varint(value.len() as u64, &mut record);
                }
            }
            record.extend_from_slice(change.key);
            add(&[REV].into_iter().chain(id_bytes(id)).collect::<Vec<_>>(), &record, false)?;
            deleted.extend(
                (!change.is_live && id.main == self.finished_compaction())
                    .then(|| kv_key(change.key, id)),
            );
        }
        tables.try_for_each(|(key, value)| add(key, value, false))?;
        deleted.sort_unstable_by(|one, other| other.cmp(one));
        let mut last_key = None;
        for entry in reader.versions(&[]) {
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
            let version = Live::known(reader, live.id).record;
            version.write_numbers(live.id, &mut record);
            record.extend_from_slice(version.value.stored_bytes());
            add(&key, &record, is_newest)?;
        }
        deleted.iter().rev().try_for_each(|key| add(key, DELETION, false))?;
        let meta = build.finish(self.stamp(), self.tree_format());
        write_next(build.take_pages())?;
        write(meta.offset(), meta.encode())
    }
}
