//! Repairs damaged records of the history by rewriting only the segments that have them.
//!
//! Other members have the same records, but not the same runs or slots, so a patch cannot repair those.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use urd_wal::disk::Disk;

use crate::change::ChangeId;
use crate::damage::Checked;
use crate::directory::{self, EngineError};
use crate::engine::Engine;
use crate::history::{HistoryChange, HistoryPart, Replacements, Rewrite};
use crate::manifest::Manifest;
use crate::output::{FileRole, FileSource, OutputFile};
use crate::sizes::EngineSizes;
use crate::staging::{STAGED_MANIFEST, StagedStore, Staging};

/// Each record costs a round trip and stays in memory, so larger damage is left to a snapshot.
const RECORDS_MAX: usize = 2048;
const BYTES_MAX: usize = 64 << 20;

pub struct HistoryPatch {
    engine: Engine,
    damaged: Vec<HistoryPart>,
    /// The length of each record that has no replacement yet.
    missing: BTreeMap<ChangeId, usize>,
    replacements: Replacements,
}

impl HistoryPatch {
    /// Reads all files. `None` unless they have damage, and a patch can repair all of it.
    pub async fn plan(disk: &impl Disk) -> Option<Self> {
        let engine = crate::open::read(disk).await.ok()?;
        disk.compute(move || Self::examine(engine).ok().flatten()).await
    }

    fn examine(engine: Engine) -> Checked<Option<Self>> {
        for run in engine.keys.runs.iter().chain(&engine.tables.runs) {
            run.blob.verify()?;
        }
        let mut damaged = Vec::new();
        let mut missing = BTreeMap::new();
        let mut missing_bytes = 0;
        for part in engine.history.parts().filter(|it| it.segment.blob.verify().is_err()) {
            let records = part.records();
            for index in 0..records.len() {
                let bytes = records.byte_range(index)?.len();
                if !records.is_dead(index) && records.read(index).is_err() {
                    missing.insert(records.id(index)?, bytes);
                    missing_bytes += bytes;
                }
                if missing.len() > RECORDS_MAX || missing_bytes > BYTES_MAX {
                    return Ok(None);
                }
            }
            damaged.push(part.clone());
        }
        let replacements = Replacements::new();
        Ok((!damaged.is_empty()).then_some(Self { engine, damaged, missing, replacements }))
    }

    pub fn missing(&self) -> Vec<ChangeId> {
        self.missing.keys().copied().collect()
    }

    /// Takes another member's copy of a missing record, if it agrees with this member's index and
    /// has the same length. Members that were imported or rebuilt may encode a change differently.
    pub fn offer(&mut self, id: ChangeId, record: &[u8]) -> bool {
        let is_indexed = |change| self.is_indexed(change).unwrap_or(false);
        let fits = self.missing.get(&id) == Some(&record.len())
            && HistoryChange::decode(id, record).is_some_and(is_indexed);
        if fits {
            self.missing.remove(&id);
            self.replacements.insert(id, record.to_vec());
        }
        fits
    }

    fn is_indexed(&self, change: HistoryChange<'_>) -> Checked<bool> {
        let HistoryChange { id, key, .. } = change;
        let Some(entry) = self.engine.find(key, id)? else { return Ok(false) };
        let previous = self.engine.find(key, id.just_before())?.filter(|it| it.is_live);
        // Nothing follows the link of a compacted change, whose target may be gone.
        let is_linked = id.revision < self.engine.history.compacted_before
            || change.previous == previous.map(|it| it.id);
        Ok(is_linked
            && (entry.id, entry.is_live, entry.payload) == (id, change.is_live, change.metadata))
    }

    /// Writes the repaired segments, and a manifest that lists them with all intact files.
    pub async fn stage<D: Disk>(
        &self,
        disk: &D,
        sizes: EngineSizes,
    ) -> Result<StagedStore<D>, EngineError> {
        assert!(self.missing.is_empty(), "invariant: all records are fetched first");
        let staging = Staging::begin(disk.clone()).await?;
        if let Err(failure) = self.write(&staging, sizes).await {
            staging.discard().await;
            return Err(failure);
        }
        Ok(StagedStore(staging))
    }

    async fn write(
        &self,
        staging: &Staging<impl Disk>,
        sizes: EngineSizes,
    ) -> Result<(), EngineError> {
        let mut manifest = Manifest::of(&self.engine);
        manifest.checkpoint_number = self.engine.plan.checkpoint_number + 1;
        for (number, part) in (staging.first_file_number..).zip(&self.damaged) {
            let rewrite =
                Rewrite::new(std::slice::from_ref(part), self.engine.format.salt_for(number));
            let source = FileSource::Rewrite(rewrite.replacing(self.replacements.clone()));
            let output =
                OutputFile::new(FileRole::History, number, source, part.kept_record_bytes());
            let (_, blob) =
                directory::write(&staging.disk, output, &sizes, &AtomicBool::new(false)).await?;
            let listed =
                manifest.files.iter_mut().find(|it| Some(it.id) == part.segment.blob.file_id());
            let listed = listed.expect("invariant: the manifest lists each segment");
            listed.id = blob.file_id().expect("invariant: it is a file");
            listed.dead = None;
        }
        directory::write_temporary_manifest(&staging.disk, STAGED_MANIFEST, manifest).await
    }
}
