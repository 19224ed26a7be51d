//! Reads from a snapshot, or from the writer with its unpublished changes.

use std::fmt;
use std::ops::{ControlFlow, Deref};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use urd_base::ids::Revision;

use crate::blob::{Blob, FileId};
use crate::blocks::FileFormat;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::history::{History, HistoryChange, HistoryCursor, ReplacedVersions, SLOT_BYTES};
use crate::index::{
    ALL_COMPACTED, CachedLookUps, ChangeQuery, Charging, CountProgress, FoundChanges, Index,
    KeyCursor, MemoryMerges, TableCursor,
};
use crate::output::FileRole;
use crate::run::{IndexEntry, Residence, RunQueue, descend};
use crate::sizes::EngineSizes;

/// Approximate size of a table record beyond its key and value.
const TABLE_RECORD_OVERHEAD_BYTES: u64 = 12;

/// What a record of the tables counts towards the quota.
#[must_use]
pub fn table_record_bytes(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + TABLE_RECORD_OVERHEAD_BYTES
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStatistics {
    /// Total size of the engine's files and of its data in memory. At least `bytes_in_use`.
    pub bytes: u64,
    /// The size that the quota counts: see [`EngineReader::bytes_in_use`].
    pub bytes_in_use: u64,
    /// The number of changes and table records that `bytes_in_use` counts.
    pub records: u64,
    /// About the disk space that the deletion of all data would take until it is compacted.
    pub tombstone_bytes: u64,
    /// About the most that merges and rewrites write at a time.
    pub copied_bytes_max: u64,
    /// Memory for the changes that wait for the next checkpoint, with room to merge them.
    /// `flushing_bytes` counts those that a checkpoint is writing.
    pub unwritten_bytes: u64,
    pub flushing_bytes: u64,
    /// Bytes of changes that have left the memory, but are in no checkpoint yet.
    pub spilled_bytes: u64,
    /// Bytes of the files that the next checkpoint deletes.
    pub obsolete_bytes: u64,
    /// The number of the newest durable checkpoint. 0 if there is none.
    pub checkpoint: u64,
    pub files: u64,
    /// The most runs on disk that one look-up may have to search.
    pub runs: u64,
}

impl EngineStatistics {
    /// The part of `bytes` that is on the disk.
    pub fn file_bytes(&self) -> u64 {
        self.bytes - self.unwritten_bytes - self.flushing_bytes
    }
}

/// Where [`EngineReader::prefetch_changes`] has found a record. The default is an unknown place.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordPlace<'a>(&'a [u8]);

#[derive(Default)]
pub struct EngineReader {
    pub(crate) keys: Index,
    pub(crate) tables: Index,
    pub(crate) history: History,
    /// The size of the live table records.
    pub(crate) table_bytes: u64,
    pub(crate) expects_scattered_reads: Arc<AtomicBool>,
    /// The writer's thresholds. A snapshot has them only for its export, which makes files of the
    /// segments in memory.
    pub(crate) sizes: EngineSizes,
    pub(crate) format: FileFormat,
}

/// An immutable snapshot of the engine's data. Clones share it, and keep its files readable.
#[derive(Clone, Debug, Default)]
pub struct EngineSnapshot(pub(crate) Arc<EngineReader>);

impl Deref for EngineSnapshot {
    type Target = EngineReader;

    fn deref(&self) -> &EngineReader {
        &self.0
    }
}

impl fmt::Debug for EngineReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader")
            .field("last", &self.history.last_change_id())
            .finish_non_exhaustive()
    }
}

impl EngineReader {
    pub(crate) fn clone_for_readers(&self) -> Self {
        Self {
            keys: self.keys.clone_for_readers(),
            tables: self.tables.clone_for_readers(),
            history: self.history.clone_for_readers(),
            table_bytes: self.table_bytes,
            expects_scattered_reads: Arc::clone(&self.expects_scattered_reads),
            sizes: self.sizes,
            format: self.format,
        }
    }

    /// A copy of a snapshot that has all index entries in runs, so that it can be written as files.
    pub(crate) fn sealed(&self) -> Self {
        let mut copy = self.clone_for_readers();
        copy.keys.seal_buffer(
            &mut MemoryMerges::default(),
            self.history.compacted_before,
            &self.sizes,
        );
        copy.tables.seal_buffer(&mut MemoryMerges::default(), ALL_COMPACTED, &self.sizes);
        copy
    }

    fn charging(&self, role: FileRole) -> Charging {
        Charging::new(self.index(role).1, &self.sizes)
    }

    /// The index of `role`, and the revision before which a merge of its runs keeps only the newest
    /// change of each key.
    pub(crate) fn index(&self, role: FileRole) -> (&Index, Revision) {
        if role == FileRole::Keys {
            (&self.keys, self.history.compacted_before)
        } else {
            (&self.tables, ALL_COMPACTED)
        }
    }
}

/// Reads of the unversioned tables, which hold leases, users and the like.
impl EngineReader {
    pub fn get(&self, key: &[u8]) -> Checked<Option<&[u8]>> {
        let (entry, _) = self.tables.find(key, ChangeId::MAX)?;
        Ok(entry.filter(|entry| entry.is_live).map(|entry| entry.payload))
    }

    pub fn cursor_at(&self, key: &[u8]) -> Checked<TableCursor<'_>> {
        TableCursor::new(&self.tables, self.charging(FileRole::Tables), key, None)
    }

    /// The bound saves the cursor from scanning tombstones beyond `end`.
    pub fn cursor_in(&self, key: &[u8], end: Vec<u8>) -> Checked<TableCursor<'_>> {
        TableCursor::new(&self.tables, self.charging(FileRole::Tables), key, Some(end))
    }
}

/// Reads of the versioned keys. A parameter `until` must not be before the compacted revision.
impl EngineReader {
    /// The newest change of `key` up to `until`. `None` if there is none, or if it was a deletion
    /// that has been compacted away.
    #[inline]
    pub fn find(&self, key: &[u8], until: ChangeId) -> Checked<Option<IndexEntry<'_>>> {
        // Request the Bloom filters of all runs at once, so that the search's CPU cache misses
        // overlap.
        self.keys.prefetch_filter_blocks(key);
        self.keys.find(key, until).map(|(entry, _buffer_position)| entry)
    }

    /// Iterates in ascending order over the keys from `from` on, each with its newest index entry
    /// up to the change `until`.
    pub fn keys_from(&self, from: &[u8], until: ChangeId) -> Checked<KeyCursor<'_>> {
        KeyCursor::ascending_from(&self.keys, self.charging(FileRole::Keys), from, until)
    }

    /// Iterates backwards over the keys before `end` (`None`: all), each with its newest index
    /// entry up to the change `until`.
    pub fn keys_before(&self, end: Option<&[u8]>, until: ChangeId) -> Checked<KeyCursor<'_>> {
        KeyCursor::descending_before(&self.keys, self.charging(FileRole::Keys), end, until)
    }

    /// All versions that compactions have kept of the keys from `from` on, sorted by key, each
    /// key's newest first.
    pub fn versions(&self, from: &[u8]) -> Checked<VersionCursor<'_>> {
        let entries = self.keys.entries(from)?;
        let compacted_before = self.history.compacted_before;
        Ok(VersionCursor { entries, compacted_before, compacted_key: None })
    }

    /// The oldest changes of some keys in a span of revisions. `None` if the index cannot find them
    /// in bounded work, because the range has too many keys or the first revision too many changes.
    pub fn find_changes(&self, query: &ChangeQuery<'_>) -> Checked<Option<FoundChanges<'_>>> {
        assert!(
            query.revisions.start >= self.history.compacted_before && !query.revisions.is_empty(),
            "invariant: the index has all changes of the requested revisions"
        );
        self.keys.find_changes(query)
    }

    /// Visits the index from the change `until` of the key `from` on: by key, the newest change
    /// first. `visit` also gets the bytes that the quota counts, or `None` for a change that a
    /// compaction has removed. No value is read.
    pub fn visit_sizes<B>(
        &self,
        from: &[u8],
        until: ChangeId,
        mut visit: impl FnMut(IndexEntry<'_>, Option<u64>) -> ControlFlow<B>,
    ) -> Checked<Option<B>> {
        let mut entries = self.keys.entries(from)?;
        entries.seek_version(from, until)?;
        while let Some((entry, _)) = entries.try_next()? {
            let range = self.history.find(entry.id)?.map(|(records, at)| records.byte_range(at));
            let bytes = range.transpose()?.map(|range| (range.len() + SLOT_BYTES) as u64);
            if let ControlFlow::Break(end) = visit(entry, bytes) {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// The number of keys in `from..to` that exist now. A `to` of `None` means no upper bound.
    pub fn count(&self, from: &[u8], to: Option<&[u8]>) -> Checked<u64> {
        self.keys.count(from, to)
    }

    /// Counts the keys in `from..to` that existed just after the change `until`. `None` once
    /// `budget_entries` of the index are read: call it again with the same `progress`. It adds the
    /// key counts that branches store, and reads a leaf only if the range begins or ends there, or
    /// if it has creations or deletions both before and after `until`.
    pub fn count_at(
        &self,
        progress: &mut CountProgress,
        from: &[u8],
        to: Option<&[u8]>,
        until: ChangeId,
        budget_entries: &mut usize,
    ) -> Checked<Option<u64>> {
        self.keys.continue_count(progress, from, to, until, budget_entries)
    }

    /// The number of table records in `from..to`.
    pub fn count_records(&self, from: &[u8], to: &[u8]) -> Checked<u64> {
        self.tables.count(from, Some(to))
    }

    pub fn table_records(&self) -> u64 {
        self.tables.live_keys
    }

    pub fn live_keys(&self) -> u64 {
        self.keys.live_keys
    }

    /// Reads the put or deletion `id`, with its value, from the history. `None` if a compaction has
    /// removed it.
    #[inline]
    pub fn change(&self, id: ChangeId) -> Checked<Option<HistoryChange<'_>>> {
        let Some((records, index)) = self.history.find(id)? else { return Ok(None) };
        Ok(Some(records.read(index)?.0))
    }

    /// Like [`EngineReader::change`], without a search if the record is at `place`.
    #[inline]
    pub fn change_at<'a>(
        &'a self,
        id: ChangeId,
        place: RecordPlace<'a>,
    ) -> Checked<Option<HistoryChange<'a>>> {
        // The record's checksum covers its id. If it is wrong, the search reports the damage.
        HistoryChange::decode(id, place.0).map_or_else(|| self.change(id), |it| Ok(Some(it)))
    }

    /// The encoded history record `id`, for repairing another member's damaged copy. `None` if it
    /// is missing or damaged here too.
    pub fn record(&self, id: ChangeId) -> Option<&[u8]> {
        self.history.record(id)
    }

    /// The changes from `from` on that no compaction has removed.
    pub fn changes(&self, from: ChangeId) -> Checked<HistoryCursor<'_>> {
        self.history.changes(from)
    }

    /// Scans about `budget_bytes` more of the history for overwritten or deleted key versions, and
    /// adds them to `replaced`. Returns true once the scan is complete. `visit` gets each scanned
    /// change once, in order, and returns what it takes from the budget. These are the changes
    /// after the last completed compaction, up to the last revision of `replaced`.
    pub fn collect_replaced(
        &self,
        replaced: &mut ReplacedVersions,
        budget_bytes: &mut usize,
        visit: impl FnMut(&HistoryChange<'_>) -> usize,
    ) -> Checked<bool> {
        replaced.collect(&self.history, budget_bytes, visit)
    }

    /// The number of changes that no compaction has removed.
    pub fn kept_changes(&self) -> u64 {
        self.history.kept_records
    }

    /// The revision up to which compactions have removed changes. `None` before the first
    /// compaction.
    pub fn compacted(&self) -> Option<Revision> {
        self.history.compacted()
    }

    /// The size of the kept changes and of the tables. A key counts once per version, as in etcd's
    /// file, so that data which fits etcd's quota also fits ours. The index repeats the keys, and
    /// therefore does not count.
    pub fn bytes_in_use(&self) -> u64 {
        // The tables repeat the keys that have a lease. That share is not recorded, so subtract the
        // size of all keys.
        self.history.kept_record_bytes + self.table_bytes.saturating_sub(self.history.key_bytes())
    }

    /// About the size of the files without compacted or replaced data. Unlike
    /// [`EngineReader::bytes_in_use`], it counts a key's bytes wherever they are stored: in the
    /// history, in the index, and in the tables if the key has a lease.
    pub(crate) fn bytes_without_garbage(&self) -> u64 {
        self.history.kept_bytes + self.table_bytes
    }

    /// The history has each live key at least once.
    pub(crate) fn bound_live_key_bytes(&mut self) {
        let bytes_max = if self.keys.live_keys == 0 { 0 } else { self.history.key_bytes() };
        self.keys.live_key_bytes = self.keys.live_key_bytes.min(bytes_max);
    }

    /// A deletion repeats its key in the history and in the index, and that of a table record is no
    /// longer than the record.
    pub(crate) fn tombstone_bytes(&self) -> u64 {
        const OVERHEAD_BYTES: u64 = 50;
        2 * self.keys.live_key_bytes + OVERHEAD_BYTES * self.keys.live_keys + self.table_bytes
    }

    /// Merges may copy both indexes while a rewrite fills one file.
    pub(crate) fn copied_bytes_max(&self) -> u64 {
        let record_bytes = self.history.kept_record_bytes;
        let index_bytes = self.bytes_without_garbage().saturating_sub(record_bytes);
        index_bytes + record_bytes.min(self.sizes.file_segment_bytes)
    }
}

/// Prefetching and advice to the kernel, which change only the speed of reads.
impl EngineReader {
    /// Prefetches the first bytes of the records `ids` into the CPU's cache. If the kernel's
    /// read-ahead is turned off, requests the records from the disk instead. `found` gets the place
    /// of each.
    pub fn prefetch_changes<'a>(
        &'a self,
        ids: impl Iterator<Item = ChangeId> + Clone,
        mut found: impl FnMut(RecordPlace<'a>),
    ) -> Checked<()> {
        // The searches below read the slots.
        for id in ids.clone() {
            self.history.prefetch_slot(id);
        }
        let is_read_ahead_off = self.expects_scattered_reads();
        for id in ids {
            let Some((records, index)) = self.history.find(id)? else {
                found(RecordPlace::default());
                continue;
            };
            let range = records.byte_range(index)?;
            found(RecordPlace(records.unverified_bytes(range.clone())));
            if is_read_ahead_off {
                records.prefetch_from_disk(range)
            } else {
                records.prefetch_record(range)
            }
        }
        Ok(())
    }

    /// Looks up a few dozen keys as one batch. Pass the result to `Engine::cache_look_ups` to speed
    /// up writes to them.
    pub fn look_up<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        residence: Residence,
    ) -> Checked<CachedLookUps> {
        CachedLookUps::new(&self.keys.runs, &self.keys.identity, keys, residence)
    }

    /// Prefetches from the disk the index leaves that have the newest changes of `keys`, without
    /// waiting for them.
    pub fn request_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Checked<()> {
        descend(&self.keys.runs, keys, Residence::Disk).map(drop)
    }

    /// Prefetches the Bloom filters of the key index from the disk, without waiting. They are about
    /// a twentieth of the index.
    pub fn request_filters(&self) {
        for run in &self.keys.runs {
            run.request_filter();
        }
    }

    pub(crate) fn expects_scattered_reads(&self) -> bool {
        self.expects_scattered_reads.load(Relaxed)
    }

    /// Turns the kernel's read-ahead for the engine's files off (`true`, for random reads) or on.
    pub fn expect_scattered_reads(&self, enabled: bool) {
        self.expects_scattered_reads.store(enabled, Relaxed);
        for blob in self.blobs() {
            blob.expect_scattered_reads(enabled);
        }
    }

    pub(crate) fn file_ids(&self) -> impl Iterator<Item = FileId> {
        self.blobs().filter_map(Blob::file_id)
    }

    /// The bytes of all runs and segments, in files or in memory.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = &Blob> {
        let runs = self.keys.runs.iter().chain(&self.tables.runs).map(|run| &run.blob);
        runs.chain(self.history.parts().map(|part| &part.segment.blob))
    }
}

/// See [`EngineReader::versions`].
pub struct VersionCursor<'a> {
    entries: RunQueue<'a>,
    compacted_before: Revision,
    /// The key of the last entry that was before the compacted revision.
    compacted_key: Option<&'a [u8]>,
}

impl<'a> VersionCursor<'a> {
    pub fn try_next(&mut self) -> Checked<Option<IndexEntry<'a>>> {
        while let Some((entry, _)) = self.entries.try_next()? {
            if entry.id.revision >= self.compacted_before {
                return Ok(Some(entry));
            }
            // Of a key's compacted changes, only the newest is kept, and only if it is a put.
            let is_newest = self.compacted_key != Some(entry.key);
            self.compacted_key = Some(entry.key);
            if is_newest && entry.is_live {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}
