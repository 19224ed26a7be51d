//! Checks all data. Afterwards no read and no job meets anything that it cannot handle.
//!
//! Every file is read in its order. The index and the history are compared by the sum of a hash of each change, so neither is
//! searched.

use std::hash::{Hash, Hasher};

use crate::blob::{Blob, PAGE_BYTES};
use crate::change::ChangeId;
use crate::damage::{Checked, Damage};
use crate::history::{HistoryChange, HistoryPart, SLOT_BYTES, cost};
use crate::index::Index;
use crate::reader::{EngineReader, RECORD_BYTES};
use crate::run::IndexEntry;

const SMALL_TABLES_BYTES: usize = 32 << 20;

/// Hashes a change; the sums of these hashes must be equal in the index and the history. `previous` is the key's previous change,
/// unless that is compacted.
fn hash(entry: &IndexEntry<'_>, previous: Option<ChangeId>) -> u64 {
    let mut hasher = twox_hash::XxHash64::with_seed(0);
    (entry.key, entry.id, entry.is_live, entry.payload, previous).hash(&mut hasher);
    hasher.finish()
}

fn mismatch(what: &str) -> Box<Damage> {
    Damage::at("checkpoint", 0, what)
}

impl EngineReader {
    /// Verifies the page checksums of the engine's data files, and returns up to `most` damaged pages.
    pub fn damaged_pages(&self, most: usize) -> Vec<Damage> {
        let pages = |blob: &'_ Blob| {
            let pages = (0..blob.len()).step_by(PAGE_BYTES);
            let damaged = pages.filter_map(|offset| {
                blob.read_ahead(offset, offset + PAGE_BYTES);
                blob.verified(offset..offset + 1).err()
            });
            damaged.chain(blob.verify_padding().err()).take(most).collect::<Vec<_>>()
        };
        self.blobs().flat_map(pages).map(|damage| *damage).take(most).collect()
    }

    /// Verifies the files of the tables (leases, users and so on) if they are small, so that `Store::open` can report damage.
    pub fn verify_small_tables(&self) -> Result<(), Box<Damage>> {
        let blobs = self.tables.runs.iter().map(|run| &run.blob);
        if blobs.clone().map(Blob::len).sum::<usize>() > SMALL_TABLES_BYTES {
            return Ok(());
        }
        for blob in blobs {
            blob.get(0..blob.len())?;
        }
        Ok(())
    }

    /// Checks all files, and that the index agrees with the history. Returns the first damage. All changes must be published.
    pub fn check(&self) -> Result<(), Box<Damage>> {
        if let Some(damage) = self.damaged_pages(1).pop() {
            return Err(Box::new(damage));
        }
        for run in self.keys.runs.iter().chain(&self.tables.runs) {
            run.check()?;
        }
        let mut bytes = 0;
        chains(&self.tables, |entry, newer, _| {
            if newer.is_none() && entry.is_live {
                bytes += (entry.key.len() + entry.payload.len()) as u64 + RECORD_BYTES;
            }
            entry.id == ChangeId::default()
        })?;
        if bytes != self.table_bytes {
            return Err(mismatch("the tables have another size"));
        }
        let compacted_before = self.history.compacted_before;
        let mut sum = 0_u64;
        chains(&self.keys, |entry, newer, older| {
            let previous = older.filter(|older| older.is_live).map(|older| older.id);
            if entry.id.revision >= compacted_before {
                sum = sum.wrapping_add(hash(&entry, previous));
            } else if entry.is_live && newer.is_none_or(|newer| newer.revision >= compacted_before)
            {
                // Of a key's compacted changes, the history keeps only the newest, and only if it is a put.
                sum = sum.wrapping_add(hash(&entry, None));
            }
            older.is_none_or(|older| older.id < entry.id)
        })?;
        if self.keys.runs.iter().any(|run| run.footer.compacted_before > compacted_before) {
            return Err(mismatch("a run lacks changes that are not compacted"));
        }
        let mut kept_bytes = 0;
        for part in self.history.parts() {
            check_part(part, compacted_before, &mut sum, &mut kept_bytes)?;
        }
        if sum != 0 || kept_bytes != self.history.kept_bytes {
            return Err(mismatch("the index and the history have different changes"));
        }
        Ok(())
    }
}

/// Checks that each index entry agrees with its key's previous entry on whether the key existed between them. Also fails if
/// `accepts(entry, id_of_the_next_change_of_its_key, previous_entry)` returns false.
fn chains<'a>(
    index: &'a Index,
    mut accepts: impl FnMut(IndexEntry<'a>, Option<ChangeId>, Option<IndexEntry<'a>>) -> bool,
) -> Checked<()> {
    let mut entries = index.entries(&[])?;
    let mut next = entries.try_next()?;
    let mut newer = None;
    while let Some((entry, _)) = next {
        next = entries.try_next()?;
        let older = next.map(|(older, _)| older).filter(|older| older.key == entry.key);
        let follows = entry.was_live == older.is_some_and(|older| older.is_live);
        if !follows || !accepts(entry, newer, older) {
            let key = entry.key[..entry.key.len().min(100)].escape_ascii();
            return Err(mismatch(&format!("the entries of \"{key}\" do not follow each other")));
        }
        newer = if older.is_some() { Some(entry.id) } else { None };
    }
    Ok(())
}

/// Checks a history segment. For each change that is not compacted, adds its size to `kept_bytes` and subtracts its hash from
/// `sum`, the total of the index entries' hashes.
fn check_part(
    part: &HistoryPart,
    compacted_before: u64,
    sum: &mut u64,
    kept_bytes: &mut u64,
) -> Checked<()> {
    let blob = &part.segment.blob;
    let records = part.segment.records();
    let mut last = None;
    let mut dead = 0;
    let mut dead_bytes = 0;
    for index in 0..records.len() {
        let (change, record) = records.read_next(index)?;
        if last >= Some(change.id) {
            return Err(blob.damage(records.range(index)?.start, "a record is out of order"));
        }
        last = Some(change.id);
        if part.is_dead(index) {
            dead += 1;
            dead_bytes += (record.len() + SLOT_BYTES) as u64;
            continue;
        }
        *kept_bytes += cost(record.len(), change.key.len());
        let HistoryChange { key, id, is_live, .. } = change;
        // Do not compare a deletion at the compacted revision with the index: only the history is certain to keep it.
        if is_live || id.revision + 1 != compacted_before {
            let entry = IndexEntry { key, id, is_live, was_live: false, payload: change.head };
            let previous = if id.revision >= compacted_before { change.previous } else { None };
            *sum = sum.wrapping_sub(hash(&entry, previous));
        }
    }
    if dead + part.kept() != records.len() as u64 || dead_bytes != part.dead_bytes() {
        return Err(blob.damage(0, "the marks of its dead records have another size"));
    }
    Ok(())
}
