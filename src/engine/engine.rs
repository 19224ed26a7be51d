//! The write side of the storage engine: it changes keys and tables in memory, and publishes
//! snapshots.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::blocks::FileFormat;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::history::{History, HistoryChange};
use crate::index::{ALL_COMPACTED, CachedLookUps, Index, MemoryMerges};
use crate::plan::JobPlan;
use crate::reader::{EngineReader, EngineSnapshot, EngineStatistics, table_record_bytes};
use crate::run::IndexEntry;
use crate::sizes::EngineSizes;

/// Approximate size of an index entry without its key and payload.
const INDEX_ENTRY_OVERHEAD_BYTES: usize = 14;
/// A merge in memory holds its inputs and its result.
const INDEX_COPIES: u64 = 2;

/// The store's only writer. It reads its own changes at once; readers see them after
/// [`Engine::publish`].
#[derive(Default)]
pub struct Engine {
    pub(crate) data: EngineReader,
    pub(crate) key_merges: MemoryMerges,
    pub(crate) table_merges: MemoryMerges,
    pub(crate) plan: JobPlan,
    published: EngineSnapshot,
}

/// The position in the key index for a key's next change. Valid until any key changes, or the
/// engine publishes.
#[derive(Clone, Copy, Debug)]
pub struct InsertionPoint {
    buffer_position: usize,
    /// The key's newest change. `None` if the key is deleted or has never existed.
    previous: Option<ChangeId>,
    /// The engine's newest change at the look-up, to assert that the point is not stale.
    last_change_id: Option<ChangeId>,
}

impl Deref for Engine {
    type Target = EngineReader;

    fn deref(&self) -> &EngineReader {
        &self.data
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("statistics", &self.statistics()).finish_non_exhaustive()
    }
}

impl Engine {
    /// An empty engine. Its checkpoints must go to an empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the thresholds for all later changes and jobs. An engine that is made, opened or
    /// installed has the default ones.
    ///
    /// # Panics
    /// If a size is outside the bounds that [`EngineSizes`] documents.
    pub fn set_sizes(&mut self, sizes: EngineSizes) {
        sizes.assert_valid();
        self.data.sizes = sizes;
        // Other segments may be worth a rewrite now.
        self.plan.found_no_merge_or_rewrite = false;
    }

    #[must_use]
    pub fn with_sizes(mut self, sizes: EngineSizes) -> Self {
        self.set_sizes(sizes);
        self
    }

    pub fn sizes(&self) -> EngineSizes {
        self.data.sizes
    }

    /// From now on, writes files with block checksums, and converts the others in the background.
    /// The previous release can then neither open the directory nor receive its snapshots.
    #[inline]
    pub fn use_block_checksums(&mut self) {
        if self.data.format < FileFormat::BlockChecksums {
            self.data.format = FileFormat::BlockChecksums;
            self.plan.found_no_merge_or_rewrite = false;
        }
    }

    pub fn has_block_checksums(&self) -> bool {
        self.data.format == FileFormat::BlockChecksums
    }

    pub(crate) fn from_data(data: EngineReader, next_file_number: u64) -> Self {
        let mut engine = Self { data, ..Self::default() };
        engine.plan.next_file_number = next_file_number;
        engine.update_file_totals();
        engine.publish();
        engine
    }

    /// Caches key look-ups that were done in advance on a snapshot. The next call, or
    /// [`Engine::publish`], drops them. They are ignored if a compaction has reached the snapshot's
    /// revision: it may have removed the tombstone of a key deleted since.
    pub fn cache_look_ups(&mut self, look_ups: CachedLookUps) {
        self.data.keys.cache_look_ups(look_ups, self.data.history.compacted_before);
    }

    /// Looks up `key`: returns where to insert its next change, and its current version if the key
    /// exists.
    #[inline]
    pub fn look_up_for_write(
        &self,
        key: &[u8],
    ) -> Checked<(InsertionPoint, Option<IndexEntry<'_>>)> {
        let (entry, buffer_position) = self.data.keys.find(key, ChangeId::MAX)?;
        let entry = entry.filter(|entry| entry.is_live);
        let previous = entry.map(|entry| entry.id);
        let last_change_id = self.data.history.last_change_id();
        Ok((InsertionPoint { buffer_position, previous, last_change_id }, entry))
    }

    /// Adds a version of `key`. `point` comes from [`Engine::look_up_for_write`], and `id` must be
    /// after all existing changes and the compacted revision. Keep `metadata` short, because it is
    /// also copied into the index.
    #[inline]
    pub fn put(
        &mut self,
        point: InsertionPoint,
        id: ChangeId,
        key: &[u8],
        metadata: &[u8],
        value: &[u8],
    ) {
        self.append_change(
            point,
            &HistoryChange { id, key, is_live: true, previous: point.previous, metadata, value },
        );
    }

    /// Adds a deletion of `key`, which need not exist. `point` comes from
    /// [`Engine::look_up_for_write`].
    pub fn delete(&mut self, point: InsertionPoint, id: ChangeId, key: &[u8]) {
        self.append_change(
            point,
            &HistoryChange {
                id,
                key,
                is_live: false,
                previous: point.previous,
                metadata: &[],
                value: &[],
            },
        );
    }

    #[inline]
    fn append_change(&mut self, point: InsertionPoint, change: &HistoryChange<'_>) {
        let EngineReader { keys, history, sizes, .. } = &mut self.data;
        assert_eq!(
            point.last_change_id,
            history.last_change_id(),
            "invariant: an insertion point is used before the next change"
        );
        let HistoryChange { id, key, is_live, previous, metadata, .. } = *change;
        let record_bytes = history.push(change, sizes);
        let entry_bytes = (key.len() + metadata.len() + INDEX_ENTRY_OVERHEAD_BYTES) as u64;
        self.plan.unwritten_bytes += record_bytes + INDEX_COPIES * entry_bytes;
        let entry =
            IndexEntry { key, id, is_live, was_live: previous.is_some(), payload: metadata };
        keys.insert(point.buffer_position, &entry);
        if keys.is_buffer_full(sizes.buffer_entries) {
            keys.seal_buffer(&mut self.key_merges, history.compacted_before, sizes);
        }
    }

    /// Removes all versioned keys with their history, and forgets all compactions.
    pub fn clear_keys(&mut self) {
        self.plan.schedule_deletion_of_key_files(&self.data);
        self.data.keys = Index::default();
        self.data.history = History::default();
        self.key_merges = MemoryMerges::default();
        self.update_file_totals();
    }

    /// Inserts or replaces a table record.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> Checked<()> {
        self.set_table_record(key, Some(value)).map(drop)
    }

    /// Removes a table record, and returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> Checked<bool> {
        self.set_table_record(key, None)
    }

    /// Removes the table records in `from..end`.
    pub fn remove_range(&mut self, from: &[u8], end: &[u8]) -> Checked<()> {
        let mut keys = Vec::new();
        let mut records = self.cursor_in(from, end.to_vec())?;
        while let Some((key, _)) = records.try_next()? {
            keys.push(key.to_vec());
        }
        for key in keys {
            self.remove(&key)?;
        }
        Ok(())
    }

    /// Inserts, replaces or (`None`) removes a table record without looking it up first, so it
    /// reads no file. The caller must know the record's value `before`.
    pub fn set_known(&mut self, key: &[u8], before: Option<&[u8]>, value: Option<&[u8]>) {
        debug_assert!(
            self.get(key).map_or(true, |stored| stored == before),
            "invariant: the caller knows the record"
        );
        if before != value {
            let position = self.data.tables.buffer_position_of(key, ChangeId::MAX);
            self.write_table_record(position, key, before.map(<[u8]>::len), value);
        }
    }

    /// Removes a table record that the caller has just read, without looking it up again.
    pub fn remove_known(&mut self, key: &[u8], value_bytes: usize) {
        debug_assert!(
            self.get(key).map_or(true, |stored| stored.map(<[u8]>::len) == Some(value_bytes)),
            "invariant: the caller knows the record"
        );
        let position = self.data.tables.buffer_position_in_order(key);
        self.write_table_record(position, key, Some(value_bytes), None);
    }

    /// Returns whether `key` had a record before.
    fn set_table_record(&mut self, key: &[u8], value: Option<&[u8]>) -> Checked<bool> {
        let (entry, buffer_position) = self.data.tables.find(key, ChangeId::MAX)?;
        let old_value = entry.filter(|entry| entry.is_live).map(|entry| entry.payload);
        let old_value_bytes = old_value.map(<[u8]>::len);
        if old_value != value {
            self.write_table_record(buffer_position, key, old_value_bytes, value);
        }
        Ok(old_value_bytes.is_some())
    }

    /// Buffers a table record, or its removal if `value` is `None`.
    fn write_table_record(
        &mut self,
        buffer_position: usize,
        key: &[u8],
        old_value_bytes: Option<usize>,
        value: Option<&[u8]>,
    ) {
        let EngineReader { tables, table_bytes, sizes, .. } = &mut self.data;
        let payload = value.unwrap_or_default();
        let record_bytes = table_record_bytes(key, payload.len());
        if value.is_some() {
            *table_bytes += record_bytes;
        }
        if let Some(value_bytes) = old_value_bytes {
            *table_bytes -= table_record_bytes(key, value_bytes);
        }
        self.plan.unwritten_bytes += INDEX_COPIES * record_bytes;
        let entry = IndexEntry {
            key,
            id: ChangeId::default(),
            is_live: value.is_some(),
            was_live: old_value_bytes.is_some(),
            payload,
        };
        tables.insert(buffer_position, &entry);
        if tables.is_buffer_full(sizes.table_buffer_entries) {
            tables.seal_buffer(&mut self.table_merges, ALL_COMPACTED, sizes);
        }
    }

    /// Moves all buffered changes into runs and segments in memory.
    pub(crate) fn seal_buffers(&mut self) {
        let EngineReader { keys, tables, history, sizes, .. } = &mut self.data;
        keys.seal_buffer(&mut self.key_merges, history.compacted_before, sizes);
        tables.seal_buffer(&mut self.table_merges, ALL_COMPACTED, sizes);
        history.seal_buffer(sizes);
    }

    /// Makes all changes, and the results of all finished jobs, visible to readers. Drops the
    /// cached key look-ups.
    pub fn publish(&mut self) -> EngineSnapshot {
        let EngineReader { keys, tables, history, sizes, .. } = &mut self.data;
        if !keys.is_buffer_cheap_to_copy() {
            keys.seal_buffer(&mut self.key_merges, history.compacted_before, sizes);
        }
        if !tables.is_buffer_cheap_to_copy() {
            tables.seal_buffer(&mut self.table_merges, ALL_COMPACTED, sizes);
        }
        history.seal_buffer(sizes);
        keys.cached_look_ups = None;
        self.published = EngineSnapshot(Arc::new(self.data.clone_for_readers()));
        self.snapshot()
    }

    /// The snapshot that was published last.
    pub fn snapshot(&self) -> EngineSnapshot {
        self.published.clone()
    }

    /// A copy of the published data for trial changes. It shares this engine's files, so it must
    /// not run jobs.
    #[must_use]
    pub fn scratch_copy(&self) -> Self {
        Self::from_data(self.published.clone_for_readers(), self.plan.next_file_number)
    }

    pub fn statistics(&self) -> EngineStatistics {
        let Self { data, plan, .. } = self;
        let obsolete_bytes = plan.obsolete_bytes();
        let memory_bytes = plan.unwritten_bytes + plan.flushing_bytes;
        EngineStatistics {
            // The lower bound includes `bytes_in_use`, so a status never shows more bytes in use
            // than in total.
            bytes: data
                .bytes_without_garbage()
                .max(plan.file_bytes + obsolete_bytes + memory_bytes),
            bytes_in_use: data.bytes_in_use(),
            records: data.history.kept_records + data.tables.live_keys,
            tombstone_bytes: data.tombstone_bytes(),
            copied_bytes_max: data.copied_bytes_max(),
            unwritten_bytes: plan.unwritten_bytes,
            flushing_bytes: plan.flushing_bytes,
            spilled_bytes: plan.spilled_bytes,
            obsolete_bytes,
            checkpoint: plan.checkpoint_number,
            files: plan.file_count,
            runs: plan.runs_in_files,
        }
    }

    pub(crate) fn update_file_totals(&mut self) {
        self.plan.runs_in_files =
            self.data.keys.runs_in_files().max(self.data.tables.runs_in_files()) as u64;
        self.plan.file_count = self.data.file_ids().count() as u64;
        self.plan.file_bytes = self.data.file_ids().map(|file| file.bytes).sum();
    }
}
