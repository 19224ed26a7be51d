//! Exports a view of the store as an etcd snapshot: a database, followed by its SHA-256.
//!
//! Only one chunk is in memory at a time. [`ExportPlan`] computes the length of every leaf page,
//! then [`EtcdExport`] makes the file from its first byte to its last.
//!
//! The file has everything that etcd's own snapshot has, except the cluster version and the storage
//! version. etcd sets both again, and does not start with a version above its own. The bucket
//! `urd` has the records of v2's keys, for which etcd's database has no place. Another bucket has
//! the [`history`] of the data.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use serde_json::json;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::AlarmType;
use urd_store::lease::Lease;
use urd_store::{ChangeBlock, ChangePlace, Checked, ExportedTable, KeptChanges, View};

use super::bolt::write::{ENTRIES_MAX, Layout, Leaf, LeafPage, NewBucket, PAGE_BYTES};
use super::buckets::{self, ChangeKey};
use super::history;

/// Size limit of a bbolt leaf page in the exported database. A leaf with a single larger key-value
/// exceeds it.
const LEAF_BYTES: u64 = 64 * 1024;
/// Length limit of a chunk of the snapshot's stream. Many gRPC clients accept messages of up to 4
/// MiB.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Length of the longest key in the bucket `key`.
const CHANGE_KEY_BYTES: u64 = 18;

/// For callers that run nothing between the steps, so any positive number would do.
const RECORDS_PER_STEP: usize = 1 << 16;

/// The source of a bucket's entries.
#[derive(Clone, Debug)]
enum BucketSource {
    Changes,
    Table(ExportedTable),
    /// Keys and values, sorted by key.
    Listed(Arc<[(Vec<u8>, Vec<u8>)]>),
}

/// A bucket of the snapshot, with the sizes of its leaf pages as far as they are computed.
#[derive(Debug)]
struct PlannedBucket {
    name: &'static str,
    source: BucketSource,
    leaves: Vec<Leaf>,
}

/// A leaf page that is not encoded yet.
struct PlannedLeaf {
    leaf: Leaf,
    source: BucketSource,
}

/// The whole snapshot of `view`, in memory.
pub fn to_bytes(view: View) -> io::Result<BytesMut> {
    let mut whole = BytesMut::new();
    ExportPlan::new(view).write_chunks(|chunk| {
        whole.extend_from_slice(chunk);
        Ok(())
    })?;
    Ok(whole)
}

/// The size of the database that etcd would get for `view`. This reads the whole history.
pub fn database_bytes(view: View) -> Checked<u64> {
    let mut plan = ExportPlan::new(view).without_own_buckets();
    while !plan.step(RECORDS_PER_STEP)? {}
    Ok(plan.finish().remaining_bytes)
}

/// The first phase of an export, which computes the length of each leaf page, and so of the
/// snapshot.
#[derive(Debug)]
pub struct ExportPlan {
    view: View,
    changes: KeptChanges,
    /// The snapshot's buckets, sorted by name.
    buckets: Vec<PlannedBucket>,
    /// The first bucket that is not completely measured.
    next_bucket: usize,
    /// Where measuring resumes in that bucket.
    next_key: Vec<u8>,
}

impl ExportPlan {
    pub fn new(view: View) -> Self {
        let bucket = |name, source| PlannedBucket { name, source, leaves: Vec::new() };
        let listed = |mut entries: Vec<_>| {
            entries.sort_unstable();
            BucketSource::Listed(entries.into())
        };
        let mut buckets = vec![
            bucket(buckets::ALARM, listed(alarm_entries(&view))),
            bucket(buckets::AUTH, listed(auth_entries(&view))),
            bucket(buckets::AUTH_ROLES, BucketSource::Table(ExportedTable::Roles)),
            bucket(buckets::AUTH_USERS, BucketSource::Table(ExportedTable::Users)),
            bucket(buckets::CLUSTER, listed(Vec::new())),
            bucket(buckets::KEY, BucketSource::Changes),
            bucket(buckets::LEASE, BucketSource::Table(ExportedTable::Leases)),
            bucket(buckets::MEMBERS, listed(member_entries(&view))),
            bucket(buckets::MEMBERS_REMOVED, listed(removed_member_entries(&view))),
            bucket(buckets::META, listed(meta_entries(&view))),
            bucket(buckets::URD, BucketSource::Table(ExportedTable::V2)),
        ];
        if let Some(entries) = history::entries(&view) {
            buckets.push(bucket(buckets::URD_HISTORY, listed(entries)));
        }
        let changes = KeptChanges::new(view.clone(), LEAF_BYTES);
        Self { view, changes, buckets, next_bucket: 0, next_key: Vec::new() }
    }

    /// Omits Urd's own buckets, for an etcd data directory. That has v2's keys in a `.snap` file:
    /// etcd updates them only there, so a copy in the database would become stale.
    pub fn without_own_buckets(mut self) -> Self {
        self.buckets.retain(|bucket| ![buckets::URD, buckets::URD_HISTORY].contains(&bucket.name));
        self
    }

    /// Measures about `records` more records. Returns true once the snapshot's length is known.
    pub fn step(&mut self, records: usize) -> Checked<bool> {
        let Some(bucket) = self.buckets.get_mut(self.next_bucket) else { return Ok(true) };
        let PlannedBucket { source, leaves, .. } = bucket;
        let is_measured = match source {
            // The changes come as blocks, one for each leaf, once all of them are measured.
            BucketSource::Changes => match self.changes.measure(records)? {
                Some(blocks) => {
                    leaves.extend(blocks.iter().map(leaf_of_block));
                    true
                }
                None => false,
            },
            BucketSource::Listed(entries) => {
                for (key, value) in entries.iter() {
                    add_to_leaves(leaves, key, value.len());
                }
                true
            }
            BucketSource::Table(table) => {
                let mut records_left = records;
                let from_key = std::mem::take(&mut self.next_key);
                table.for_each_entry(&self.view, &from_key, |key, record| {
                    if records_left == 0 {
                        self.next_key = key.to_vec();
                        return false;
                    }
                    records_left -= 1;
                    add_to_leaves(leaves, key, etcd_value(*table, key, record).len());
                    true
                })?;
                self.next_key.is_empty()
            }
        };
        if is_measured {
            self.next_bucket += 1;
        }
        Ok(self.next_bucket == self.buckets.len())
    }

    /// Panics unless [`ExportPlan::step`] has returned true.
    pub fn finish(self) -> EtcdExport {
        assert!(self.next_bucket == self.buckets.len(), "the snapshot is measured");
        let buckets = self.buckets.iter().map(|it| NewBucket { name: it.name, leaves: &it.leaves });
        let layout = Layout::new(&Vec::from_iter(buckets));
        let mut planned_leaves = VecDeque::new();
        for PlannedBucket { source, leaves, .. } in self.buckets {
            planned_leaves.extend(
                leaves.into_iter().map(|leaf| PlannedLeaf { leaf, source: source.clone() }),
            );
        }
        EtcdExport {
            view: self.view,
            changes: self.changes,
            planned_leaves,
            next_page: (layout.head.len() / PAGE_BYTES) as u64,
            encoded_bytes: layout.head.freeze(),
            remaining_bytes: layout.bytes,
            hash: Context::new(&SHA256),
        }
    }

    /// Computes the snapshot's layout in one go, and then calls `write` with each chunk of its
    /// stream.
    pub fn try_for_each_chunk<E>(
        mut self,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Checked<Result<(), E>> {
        while !self.step(RECORDS_PER_STEP)? {}
        let mut export = self.finish();
        while let Some(chunk_bytes) = export.next_bytes() {
            let mut chunk = BytesMut::with_capacity(chunk_bytes);
            export.write_next(&mut chunk)?;
            if let Err(error) = write(&chunk) {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Like [`Self::try_for_each_chunk`], for callers that cannot repair damage.
    pub(super) fn write_chunks(self, write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.try_for_each_chunk(write).map_err(|damage| io::Error::other(damage.with_remedy()))?
    }
}

/// Each key counts with its greatest possible length.
fn leaf_of_block(block: &ChangeBlock) -> Leaf {
    Leaf {
        first_key: encode_change_key(block.first).into(),
        entries: block.changes,
        bytes: block.bytes + CHANGE_KEY_BYTES * block.changes as u64,
    }
}

fn encode_change_key(ChangePlace { main, sub, is_deletion }: ChangePlace) -> Vec<u8> {
    let mut key = Vec::with_capacity(CHANGE_KEY_BYTES as usize);
    ChangeKey { main, sub: sub.into(), is_deletion }.encode(&mut key);
    key
}

/// Decodes a key that [`encode_change_key`] made.
fn decode_change_key(key: &[u8]) -> ChangePlace {
    let key = ChangeKey::decode(key).expect("invariant: it was encoded here");
    let sub = u32::try_from(key.sub).expect("invariant: it was encoded here");
    ChangePlace { main: key.main, sub, is_deletion: key.is_deletion }
}

/// Counts a key-value towards the last planned bbolt leaf page, or towards a new leaf if it does
/// not fit there.
fn add_to_leaves(leaves: &mut Vec<Leaf>, key: &[u8], value_bytes: usize) {
    let bytes = (key.len() + value_bytes) as u64;
    match leaves.last_mut() {
        Some(last) if last.bytes + bytes <= LEAF_BYTES && last.entries + 1 < ENTRIES_MAX => {
            last.entries += 1;
            last.bytes += bytes;
        }
        _ => leaves.push(Leaf { first_key: key.into(), entries: 1, bytes }),
    }
}

/// The value in etcd's bucket for a record of the store. Only leases have another encoding in etcd;
/// their key is their id.
fn etcd_value<'a>(table: ExportedTable, key: &[u8], record: &'a [u8]) -> Cow<'a, [u8]> {
    if table != ExportedTable::Leases {
        return Cow::Borrowed(record);
    }
    let Lease { ttl, remaining: remaining_ttl, .. } = Lease::read(record);
    let id = buckets::number(key).unwrap_or_default().cast_signed();
    Cow::Owned(buckets::EtcdLease { id, ttl, remaining_ttl }.encode_to_vec())
}

/// Encodes a view of the store as an etcd snapshot file, one chunk at a time.
pub struct EtcdExport {
    view: View,
    changes: KeptChanges,
    /// The leaves of all buckets that remain, in the order of the file.
    planned_leaves: VecDeque<PlannedLeaf>,
    /// The page number of the next leaf.
    next_page: u64,
    /// Encoded bytes that wait to be sent: the pages before the first leaf, a leaf that is too long
    /// for one message, or the hash.
    encoded_bytes: Bytes,
    /// Bytes of the exported database that are not written yet, without the final SHA-256.
    remaining_bytes: u64,
    hash: Context,
}

impl EtcdExport {
    /// Length of the next chunk of the snapshot's stream: bytes that are encoded already, or else
    /// as many whole leaves as fit. A leaf that is longer than a chunk is split. `None` at the end.
    pub fn next_bytes(&self) -> Option<usize> {
        if !self.encoded_bytes.is_empty() {
            return Some(self.encoded_bytes.len().min(CHUNK_BYTES_MAX));
        }
        let mut chunk_bytes = 0;
        for PlannedLeaf { leaf, .. } in &self.planned_leaves {
            let leaf_bytes = leaf.page_bytes() as usize;
            if chunk_bytes + leaf_bytes > CHUNK_BYTES_MAX {
                return Some(if chunk_bytes == 0 { CHUNK_BYTES_MAX } else { chunk_bytes });
            }
            chunk_bytes += leaf_bytes;
        }
        (chunk_bytes > 0).then_some(chunk_bytes)
    }

    /// Bytes of the snapshot that remain to be sent after the next chunk. As in etcd, the final
    /// SHA-256 does not count.
    pub fn remaining_after_next(&self) -> u64 {
        self.remaining_bytes.saturating_sub(self.next_bytes().unwrap_or(0) as u64)
    }

    /// Appends the next chunk of the snapshot file to `out`. The last chunk is the SHA-256.
    pub fn write_next(&mut self, out: &mut BytesMut) -> Checked<()> {
        let Some(chunk_bytes) = self.next_bytes() else { return Ok(()) };
        let begin = out.len();
        let is_leaf_oversized = self
            .planned_leaves
            .front()
            .is_some_and(|it| it.leaf.page_bytes() > CHUNK_BYTES_MAX as u64);
        // A leaf that is longer than a chunk is encoded once, and then sent in several chunks.
        if self.encoded_bytes.is_empty() && is_leaf_oversized {
            let mut leaf = BytesMut::new();
            self.write_leaf(&mut leaf)?;
            self.encoded_bytes = leaf.freeze();
        }
        if self.encoded_bytes.is_empty() {
            while out.len() - begin < chunk_bytes {
                self.write_leaf(out)?;
            }
        } else {
            out.put_slice(&self.encoded_bytes.split_to(chunk_bytes.min(self.encoded_bytes.len())));
        }
        let written = out.get(begin..).unwrap_or_default();
        assert_eq!(written.len(), chunk_bytes, "a piece has the length that was announced");
        // Without remaining bytes of the database, this chunk was the hash.
        if self.remaining_bytes > 0 {
            self.hash.update(written);
            self.remaining_bytes -= chunk_bytes as u64;
            if self.remaining_bytes == 0 {
                self.encoded_bytes = Bytes::copy_from_slice(self.hash.clone().finish().as_ref());
            }
        }
        Ok(())
    }

    fn write_leaf(&mut self, out: &mut BytesMut) -> Checked<()> {
        let next_leaf = self.planned_leaves.pop_front();
        let PlannedLeaf { leaf, source } =
            next_leaf.expect("invariant: the length counts no other leaves");
        let mut page = LeafPage::begin(out, self.next_page, &leaf);
        match source {
            BucketSource::Changes => write_changes(&self.changes, &leaf, &mut page)?,
            BucketSource::Table(table) => write_table_entries(&self.view, table, &leaf, &mut page)?,
            BucketSource::Listed(entries) => {
                let first_position = entries.partition_point(|(key, _)| **key < *leaf.first_key);
                for (key, value) in entries.iter().skip(first_position).take(leaf.entries) {
                    page.push(key, |out| out.put_slice(value));
                }
            }
        }
        page.finish();
        self.next_page += leaf.pages();
        Ok(())
    }
}

fn write_changes(changes: &KeptChanges, leaf: &Leaf, page: &mut LeafPage<'_>) -> Checked<()> {
    let first = decode_change_key(&leaf.first_key);
    let mut key = Vec::with_capacity(CHANGE_KEY_BYTES as usize);
    changes.for_each(first, leaf.entries, |ChangePlace { main, sub, is_deletion }, value| {
        key.clear();
        ChangeKey { main, sub: sub.into(), is_deletion }.encode(&mut key);
        page.push(&key, |out| value.encode(out));
    })
}

fn write_table_entries(
    view: &View,
    table: ExportedTable,
    leaf: &Leaf,
    page: &mut LeafPage<'_>,
) -> Checked<()> {
    let mut entries_left = leaf.entries;
    table.for_each_entry(view, &leaf.first_key, |key, record| {
        page.push(key, |out| out.put_slice(&etcd_value(table, key, record)));
        entries_left -= 1;
        entries_left > 0
    })
}

/// `AlarmType::None` selects all alarms.
fn alarm_entries(view: &View) -> Vec<(Vec<u8>, Vec<u8>)> {
    view.alarms(AlarmType::None).iter().map(|alarm| (alarm.encode_to_vec(), Vec::new())).collect()
}

fn auth_entries(view: &View) -> Vec<(Vec<u8>, Vec<u8>)> {
    let auth = view.auth();
    vec![
        (buckets::auth::ENABLED.to_vec(), vec![u8::from(auth.is_enabled())]),
        (buckets::auth::REVISION.to_vec(), auth.revision().to_be_bytes().to_vec()),
    ]
}

fn member_entries(view: &View) -> Vec<(Vec<u8>, Vec<u8>)> {
    let members = view.members().iter().map(|member| {
        let value = buckets::EtcdMember::from(member);
        let value = serde_json::to_vec(&value).expect("invariant: numbers and texts");
        (buckets::member_key(member.id).into(), value)
    });
    members.collect()
}

fn removed_member_entries(view: &View) -> Vec<(Vec<u8>, Vec<u8>)> {
    let removed = view.members().removed();
    removed.iter().map(|id| (buckets::member_key(id.0).into(), b"removed".to_vec())).collect()
}

fn meta_entries(view: &View) -> Vec<(Vec<u8>, Vec<u8>)> {
    use buckets::meta;
    let (voters, learners) = view.members().conf();
    let mut conf_state = json!({ "voters": voters, "auto_leave": false });
    if !learners.is_empty() {
        conf_state["learners"] = json!(learners);
    }
    let mut entries = vec![
        (meta::CONF_STATE.to_vec(), conf_state.to_string().into_bytes()),
        (meta::CONSISTENT_INDEX.to_vec(), view.applied().0.to_be_bytes().to_vec()),
        (meta::TERM.to_vec(), view.term().0.to_be_bytes().to_vec()),
    ];
    // The compacted revision is negative if there was no compaction.
    if view.compacted() >= Revision(0) {
        let compaction = ChangePlace { main: view.compacted(), sub: 0, is_deletion: false };
        for key in [meta::SCHEDULED_COMPACTION, meta::FINISHED_COMPACTION] {
            entries.push((key.to_vec(), encode_change_key(compaction)));
        }
    }
    entries
}

#[cfg(test)]
mod tests;
