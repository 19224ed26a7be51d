//! Rebuilds a damaged directory from its history and its tables.
//!
//! The index is derived from the history. A damaged record can be fetched from another member,
//! since the same id has the same record everywhere. The manifest, the tables and the record ids
//! cannot be replaced.

use std::sync::Arc;

use urd_wal::disk::{Disk, ReadDisk};

use crate::change::ChangeId;
use crate::choice::AllowedJobs;
use crate::damage::{Checked, Damage};
use crate::directory::{self, CHECKPOINT_FILE, CheckpointFiles, EngineError};
use crate::engine::Engine;
use crate::history::{CHECKSUM_BYTES, HistoryChange, HistoryPart, Replacements};
use crate::output::FileRole;
use crate::reader::EngineReader;
use crate::sizes::EngineSizes;
use crate::staging::StagedStore;

/// The history and the tables of a damaged store.
#[derive(Clone)]
pub struct StoreSalvage {
    data: Arc<EngineReader>,
    /// The error of the first history or table file that could not be opened.
    first_damage: Option<Box<Damage>>,
}

impl StoreSalvage {
    /// Opens a damaged store read-only: its manifest, and those history and table files that can
    /// still be opened.
    pub async fn open<D: ReadDisk>(disk: &D) -> Result<Self, EngineError> {
        let Some(CheckpointFiles { manifest_blob, mut manifest, blobs }) =
            directory::open_manifest_and_files(disk, CHECKPOINT_FILE).await?
        else {
            return Err(
                Damage::at(&disk.path(CHECKPOINT_FILE), 0, "the file is missing or empty").into()
            );
        };
        let mut first_damage = None;
        let mut opened_blobs = Vec::new();
        for (file, blob) in std::mem::take(&mut manifest.files).into_iter().zip(blobs) {
            match blob {
                // The key index is not needed: it is built anew from the history.
                _ if file.role == FileRole::Keys => {}
                Ok(blob) => {
                    opened_blobs.push(if file.role == FileRole::History {
                        blob.without_checks()
                    } else {
                        blob
                    });
                    manifest.files.push(file);
                }
                Err(damage) => first_damage = first_damage.or(Some(damage)),
            }
        }
        let data = manifest.assemble(&manifest_blob, opened_blobs, |damage| {
            first_damage.get_or_insert(damage);
            Ok(())
        });
        Ok(Self { data: Arc::new(data?), first_damage })
    }

    /// The history record of change `id`, to repair another member's store. `None` if it is missing
    /// or damaged here.
    pub fn record(&self, id: ChangeId) -> Option<&[u8]> {
        self.data.record(id)
    }

    /// The ids of the damaged history records, which must be fetched from other members. Reads all
    /// files but the key index. Fails on damage that fetched records cannot repair.
    pub fn missing(&self) -> Checked<Vec<ChangeId>> {
        if let Some(damage) = &self.first_damage {
            return Err(damage.clone());
        }
        for run in &self.data.tables.runs {
            run.blob.read(0..run.blob.len())?;
        }
        let mut missing = Vec::new();
        for part in self.data.history.parts() {
            let records = part.records();
            for index in (0..records.len()).filter(|index| !records.is_dead(*index)) {
                if records.read_sequentially(index).is_err() {
                    missing.push(records.id(index)?);
                }
            }
        }
        Ok(missing)
    }

    /// Builds a repaired store beside the damaged files. `replacements` has the
    /// [missing](StoreSalvage::missing) records.
    pub async fn rebuild<D: Disk>(
        &self,
        disk: &D,
        replacements: Replacements,
        sizes: EngineSizes,
    ) -> Result<StagedStore<D>, EngineError> {
        StagedStore::build(disk, async |mut engine| {
            engine.data.format = self.data.format;
            self.replay_into(disk, Arc::new(replacements), engine.with_sizes(sizes)).await
        })
        .await
    }

    /// Replays the history and the tables into the empty `engine`, and then repeats the compaction.
    /// Checkpoints along the way bound the memory.
    async fn replay_into<D: Disk>(
        &self,
        disk: &D,
        replacements: Arc<Replacements>,
        mut engine: Engine,
    ) -> Result<Engine, EngineError> {
        for part in self.data.history.parts() {
            let part = part.clone();
            let replacements = Arc::clone(&replacements);
            let copy = move || replay_segment(&part, &replacements, &mut engine).map(|()| engine);
            engine = disk.compute(copy).await?;
            engine.checkpoint_if_full(disk).await?;
        }
        let mut next_table_key = Some(Vec::new());
        while let Some(key) = next_table_key {
            let data = Arc::clone(&self.data);
            let copy =
                move || copy_tables(&data, &key, &mut engine).map(|next_key| (next_key, engine));
            let (next_key, filled_engine) = disk.compute(copy).await?;
            next_table_key = next_key;
            engine = filled_engine;
            engine.checkpoint_if_full(disk).await?;
        }
        engine
            .run_all_jobs(
                disk,
                AllowedJobs { compact_until: self.data.compacted(), ..AllowedJobs::default() },
            )
            .await?;
        Ok(engine)
    }
}

/// Fails on a damaged record that has no valid replacement.
fn replay_segment(
    part: &HistoryPart,
    replacements: &Replacements,
    engine: &mut Engine,
) -> Checked<()> {
    let records = part.records();
    for index in (0..records.len()).filter(|index| !records.is_dead(*index)) {
        let change = match records.read_sequentially(index) {
            Ok(change) => change,
            Err(damage) => replacement_of(part, index, replacements).ok_or(damage)?,
        };
        let HistoryChange { id, key, is_live, metadata, value, .. } = change;
        if engine.history.last_change_id() >= Some(id) {
            return Err(part.segment.blob.damage(0, "a record is out of order"));
        }
        let (point, _) = engine.look_up_for_write(key)?;
        if is_live {
            engine.put(point, id, key, metadata, value)
        } else {
            engine.delete(point, id, key)
        }
    }
    Ok(())
}

fn replacement_of<'a>(
    part: &HistoryPart,
    index: usize,
    replacements: &'a Replacements,
) -> Option<HistoryChange<'a>> {
    let blob = &part.segment.blob;
    let id = part.records().id(index).ok()?;
    let copy = replacements.get(&id)?;
    // The copy was fetched by `id`. If that may be damaged too, it can be another record, so a part
    // of the two must match.
    if part.segment.byte_ranges_of_id(index).any(|range| blob.read(range).is_err()) {
        let damaged = blob.read_unverified(part.records().byte_range(index).ok()?).ok()?;
        let (checksum, contents) = damaged.split_at_checked(CHECKSUM_BYTES)?;
        let (copied_checksum, copied_contents) = copy.split_at_checked(CHECKSUM_BYTES)?;
        if checksum != copied_checksum && contents != copied_contents {
            return None;
        }
    }
    HistoryChange::decode(id, copy)
}

/// Copies table records from `key` on until `engine` needs a checkpoint. Returns the key to resume
/// at, or `None` at the end.
fn copy_tables(data: &EngineReader, key: &[u8], engine: &mut Engine) -> Checked<Option<Vec<u8>>> {
    let mut records = data.cursor_at(key)?;
    while let Some((key, value)) = records.try_next()? {
        if engine.is_write_buffer_full() {
            return Ok(Some(key.to_vec()));
        }
        engine.insert(key, value)?;
    }
    Ok(None)
}
