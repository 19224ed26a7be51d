//! Replaces the copy after the source has compacted past it.
//!
//! Nothing shows then whether a missing key was deleted at the source or lost in a restore. The
//! copy may be the only one of that key, so the leader first saves it as a file. The new copy is
//! staged in the store beside the old one, so a full disk or a lost leader costs neither.

use std::io::Write;

use urd_base::ids::Revision;
use urd_formats::etcd::export::{ExportPlan, database_bytes};
use urd_store::View;
use urd_store::migration::{MigrationRecord, Step};

use super::copy::{TEMPORARY_FILE, Temporary};
use super::host::{MigratingMember, SnapshotFiles};
use super::interruption::Interruption;
use super::state::{PAUSE_MAX, Replicator};

const PREFIX: &str = "former-copy-";
const KEPT_FILES: usize = 2;
const LOG_GROWTH_BYTES: u64 = 256 << 20;

impl<M: MigratingMember> Replicator<M> {
    pub(crate) async fn stage_new_copy(&self) -> Result<(), Interruption> {
        let source_bytes = u64::try_from(self.source_status().await?.db_size).unwrap_or(0);
        let view = self.member.view();
        let replaced = view.migration_record().ok_or(Interruption::PhaseChanged)?;
        let mut proposals = self.proposals().replacing(Revision(replaced.revision));
        let needed_bytes = self.save_former_copy(view, source_bytes)?;
        let interruption = Interruption::Compacted;
        tracing::warn!(%interruption, "copying etcd's data again from the start");
        let download = self.download_snapshot().await?;
        for step in self.snapshot_steps(&download.database)? {
            self.wait_for_room(needed_bytes).await;
            proposals.add(step?).await?;
        }
        proposals.wait_for_all().await
    }

    pub(crate) async fn install_new_copy(
        &self,
        record: &MigrationRecord,
    ) -> Result<(), Interruption> {
        let begun = self.member.now();
        self.propose_all(record.steps_to_install().map(Step::Install)).await?;
        self.log_end_of_copy(begun);
        Ok(())
    }

    /// Leaves the members' reserves for the entry that takes over with the old copy.
    async fn wait_for_room(&self, needed_bytes: u64) {
        while self.member.refuses_growth() {
            let first = "the members whose disks are full";
            self.record_failure(&Interruption::NoRoomToCopy {
                needed_mib: mib(needed_bytes),
                first,
            });
            self.member.sleep(PAUSE_MAX).await;
            self.member.migration().clear_failure();
        }
    }

    /// Returns the room that the new copy needs, and fails unless this member has it.
    fn save_former_copy(&self, view: View, source_bytes: u64) -> Result<u64, Interruption> {
        let files = self.member.files();
        let name = file_name(view.revision());
        let not_saved = |error| Interruption::File { path: files.path(&name), error };
        let own_bytes = self.measure_copy(&view)?;
        let new_bytes = room_for_new_copy(own_bytes, source_bytes);
        let saved = saved_copies(files.list().map_err(not_saved)?);
        // An earlier attempt has saved it, or an operator has created the file to skip this.
        let is_saved = saved.iter().any(|it| it.revision == view.revision());
        // A file is deleted only in exchange for a newer one.
        let (save_bytes, older) = if is_saved { (0, &[][..]) } else { (own_bytes, &saved[..]) };
        let needed_bytes = save_bytes.saturating_add(new_bytes);
        let free_bytes = files.free_bytes();
        let expendable = choose_expendable(older, needed_bytes.saturating_sub(free_bytes));
        let expendable = expendable.map_err(|missing_bytes| {
            if new_bytes > free_bytes {
                Interruption::NoRoomToCopy { needed_mib: mib(needed_bytes), first: "the leader" }
            } else {
                Interruption::NoRoomToSave {
                    path: files.path(&name),
                    missing_mib: mib(missing_bytes),
                }
            }
        })?;
        for older_name in expendable.iter().map(|it| file_name(it.revision)) {
            tracing::info!(file = %files.path(&older_name).display(), "deleting an older saved copy");
            files.remove(&older_name).map_err(not_saved)?;
        }
        self.member.migration().clear_failure();
        if is_saved {
            return Ok(new_bytes);
        }
        let _partial = Temporary(&self.member);
        let mut file = files.create(TEMPORARY_FILE).map_err(not_saved)?;
        self.fail_if_damaged(ExportPlan::new(view).try_for_each_chunk(|chunk| {
            if !self.leads() {
                return Err(Interruption::NotLeading);
            }
            file.write_all(chunk).map_err(not_saved)
        }))??;
        files.keep_as(TEMPORARY_FILE, &name).map_err(not_saved)?;
        tracing::warn!(
            file = %files.path(&name).display(),
            "saved a snapshot of the copy that will be replaced: if the source was restored, it \
             has the changes that the source has lost, and otherwise you can delete it"
        );
        Ok(new_bytes)
    }

    /// Reads the whole store, but only once while the retries wait for room.
    fn measure_copy(&self, view: &View) -> Result<u64, Interruption> {
        if let Some((revision, bytes)) = self.measured_copy.get()
            && revision == view.revision()
        {
            return Ok(bytes);
        }
        let bytes = self.fail_if_damaged(database_bytes(view.clone()))?;
        self.measured_copy.set(Some((view.revision(), bytes)));
        Ok(bytes)
    }
}

fn file_name(revision: Revision) -> String {
    format!("{PREFIX}{revision}.db")
}

fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// An estimate. The new data is on disk up to three times: as the download, as staged steps, and in
/// the files that merge those or install them. Part of it is also in the log. Clearing the old copy
/// frees its size.
fn room_for_new_copy(own_bytes: u64, source_bytes: u64) -> u64 {
    let bytes = source_bytes.max(own_bytes);
    bytes.saturating_mul(3).saturating_add(bytes.min(LOG_GROWTH_BYTES)) - own_bytes
}

struct SavedCopy {
    revision: Revision,
    bytes: u64,
}

/// Empty files come first, and then the oldest.
fn saved_copies(files: Vec<(String, u64)>) -> Vec<SavedCopy> {
    let parse = |(name, bytes): (String, u64)| {
        let revision = Revision(name.strip_prefix(PREFIX)?.strip_suffix(".db")?.parse().ok()?);
        Some(SavedCopy { revision, bytes })
    };
    let mut saved: Vec<_> = files.into_iter().filter_map(parse).collect();
    saved.sort_by_key(|it| (it.bytes > 0, it.revision));
    saved
}

/// The files to delete before saving another, which frees at least `missing_bytes`. The error is
/// what would be missing even without any of them.
fn choose_expendable(saved: &[SavedCopy], missing_bytes: u64) -> Result<&[SavedCopy], u64> {
    let bytes = |files: &[SavedCopy]| files.iter().map(|it| it.bytes).sum::<u64>();
    (saved.len().saturating_sub(KEPT_FILES - 1)..=saved.len())
        .map(|count| &saved[..count])
        .find(|oldest| bytes(oldest) >= missing_bytes)
        .ok_or_else(|| missing_bytes - bytes(saved))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_copies_make_room_unless_that_is_not_enough() {
        let files = [("9.db", 100), ("10.db", 100), ("8.db.mine", 100), ("11.db", 0)];
        let saved =
            saved_copies(files.map(|(end, bytes)| (format!("{PREFIX}{end}"), bytes)).into());
        let deleted = |missing_bytes| {
            choose_expendable(&saved, missing_bytes)
                .map(|files| Vec::from_iter(files.iter().map(|it| it.revision.0)))
        };
        assert_eq!(deleted(0), Ok(vec![11, 9]));
        assert_eq!(deleted(101), Ok(vec![11, 9, 10]));
        assert_eq!(deleted(230), Err(30));
    }
}
