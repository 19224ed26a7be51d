//! A full consistency check. Once it has passed, no read or job meets data that it cannot handle.
//!
//! Every file is read sequentially. The index and the history are compared by summing a hash of
//! each change, so neither has to be searched.

use std::hash::{Hash, Hasher};

use urd_base::ids::Revision;

use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::{Checked, Damage};
use crate::history::{HistoryChange, HistoryPart, SLOT_BYTES, bytes_in_history_and_index};
use crate::index::Index;
use crate::reader::{EngineReader, table_record_bytes};
use crate::run::IndexEntry;

const SMALL_TABLES_BYTES: usize = 32 << 20;

/// `previous` is the put that `entry` overwrites or deletes. It is `None` if the key did not exist,
/// or if `entry` is at or before the compacted revision.
fn hash_change(entry: &IndexEntry<'_>, previous: Option<ChangeId>) -> u64 {
    let mut hasher = twox_hash::XxHash64::with_seed(0);
    (entry.key, entry.id, entry.is_live, entry.payload, previous).hash(&mut hasher);
    hasher.finish()
}

/// The error for files that are intact, but disagree with each other or with the manifest's
/// counters. No single byte is at fault, so it names offset 0 of the manifest, the file
/// `checkpoint`.
fn mismatch(what: &str) -> Box<Damage> {
    Damage::at("checkpoint", 0, what)
}

impl EngineReader {
    pub fn damaged_pages(&self, count_max: usize) -> Vec<Damage> {
        self.blobs().flat_map(Blob::damaged_pages).map(|damage| *damage).take(count_max).collect()
    }

    /// Verifies the table files if they are small, so that `Store::open` can report damage.
    pub fn verify_small_tables(&self) -> Result<(), Box<Damage>> {
        let blobs = self.tables.runs.iter().map(|run| &run.blob);
        if blobs.clone().map(Blob::len).sum::<usize>() > SMALL_TABLES_BYTES {
            return Ok(());
        }
        for blob in blobs {
            blob.read(0..blob.len())?;
        }
        Ok(())
    }

    /// Checks all files, and that the index agrees with the history. Returns the first damage. All
    /// changes must be published.
    pub fn check(&self) -> Result<(), Box<Damage>> {
        for run in self.keys.runs.iter().chain(&self.tables.runs) {
            run.blob.verify()?;
            run.check()?;
        }
        self.check_tables()?;
        self.check_index_against_history()
    }

    fn check_tables(&self) -> Checked<()> {
        let mut table_bytes = 0;
        check_key_chains(&self.tables, |entry, newer_id, _older_entry| {
            // Only a key's newest entry counts towards the size.
            if newer_id.is_none() && entry.is_live {
                table_bytes += table_record_bytes(entry.key, entry.payload.len());
            }
            // Tables have no revisions, so all their entries must have the default id.
            entry.id == ChangeId::default()
        })?;
        if table_bytes != self.table_bytes {
            return Err(mismatch("the tables have an unexpected size"));
        }
        Ok(())
    }

    fn check_index_against_history(&self) -> Checked<()> {
        let compacted_before = self.history.compacted_before;
        // Add up a hash of each change in the index. `check_segment` subtracts those of the
        // history, so the sum must end at 0.
        let mut hash_sum = 0_u64;
        check_key_chains(&self.keys, |entry, newer_id, older| {
            let previous = older.filter(|older| older.is_live).map(|older| older.id);
            if entry.id.revision >= compacted_before {
                hash_sum = hash_sum.wrapping_add(hash_change(&entry, previous));
            } else if entry.is_live
                && newer_id.is_none_or(|newer_id| newer_id.revision >= compacted_before)
            {
                // Of a key's compacted changes, the history keeps only the newest, and only if it
                // is a put.
                hash_sum = hash_sum.wrapping_add(hash_change(&entry, None));
            }
            older.is_none_or(|older| older.id < entry.id)
        })?;
        if self.keys.runs.iter().any(|run| run.footer.compacted_before > compacted_before) {
            return Err(mismatch("a run lacks changes that are not compacted"));
        }
        let mut kept_bytes = 0;
        for part in self.history.parts() {
            check_segment(part, compacted_before, &mut hash_sum, &mut kept_bytes)?;
        }
        if hash_sum != 0 || kept_bytes != self.history.kept_bytes {
            return Err(mismatch("the index and the history have different changes"));
        }
        Ok(())
    }
}

/// Checks that each index entry agrees with its key's previous entry on whether the key existed
/// between them. Also fails if `accepts(entry, id_of_the_next_change_of_its_key, previous_entry)`
/// returns false.
fn check_key_chains<'a>(
    index: &'a Index,
    mut accepts: impl FnMut(IndexEntry<'a>, Option<ChangeId>, Option<IndexEntry<'a>>) -> bool,
) -> Checked<()> {
    let mut entries = index.entries(&[])?;
    let mut next = entries.try_next()?;
    let mut newer_id = None;
    while let Some((entry, _)) = next {
        next = entries.try_next()?;
        let older = next.map(|(older, _)| older).filter(|older| older.key == entry.key);
        let agrees_with_older = entry.was_live == older.is_some_and(|older| older.is_live);
        if !agrees_with_older || !accepts(entry, newer_id, older) {
            let key = entry.key[..entry.key.len().min(100)].escape_ascii();
            return Err(mismatch(&format!("the entries of \"{key}\" are not consecutive")));
        }
        newer_id = older.is_some().then_some(entry.id);
    }
    Ok(())
}

/// For each record that is not dead, adds its size to `kept_bytes` and subtracts its hash from
/// `hash_sum`.
fn check_segment(
    part: &HistoryPart,
    compacted_before: Revision,
    hash_sum: &mut u64,
    kept_bytes: &mut u64,
) -> Checked<()> {
    let blob = &part.segment.blob;
    // Verified only now, so that the records are still in the page cache when they are read.
    blob.verify()?;
    let records = part.records();
    let mut previous_id = None;
    let mut dead_records = 0;
    let mut dead_bytes = 0;
    for index in 0..records.len() {
        let change = records.read_sequentially(index)?;
        let record = records.byte_range(index)?;
        if previous_id >= Some(change.id) {
            return Err(blob.damage(record.start, "a record is out of order"));
        }
        previous_id = Some(change.id);
        if records.is_dead(index) {
            dead_records += 1;
            dead_bytes += (record.len() + SLOT_BYTES) as u64;
            continue;
        }
        *kept_bytes += bytes_in_history_and_index(record.len(), change.key.len());
        let HistoryChange { key, id, is_live, .. } = change;
        // Do not compare a deletion at the compacted revision with the index: only the history is
        // certain to keep it.
        if is_live || id.revision.0 != compacted_before.0 - 1 {
            // The hash ignores `was_live`.
            let entry = IndexEntry { key, id, is_live, was_live: false, payload: change.metadata };
            let previous = if id.revision >= compacted_before { change.previous } else { None };
            *hash_sum = hash_sum.wrapping_sub(hash_change(&entry, previous));
        }
    }
    if dead_records + part.kept_records() != records.len() as u64 || dead_bytes != part.dead_bytes()
    {
        return Err(blob.damage(0, "its dead record markers have an unexpected size"));
    }
    Ok(())
}
