//! Saves the copied data as a snapshot file before a new copy replaces them.
//!
//! Once the source has compacted past the copied revision, nothing shows whether a missing key was
//! deleted there or lost in a restore. The copy may then be the only one of that key.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use urd_base::files::{create_private, remove_if_present, sync_path};
use urd_base::ids::MemberId;
use urd_formats::etcd::export::{ExportPlan, database_bytes};
use urd_store::View;
use urd_store::members::Members;
use urd_wal::disk::free_bytes;

use super::copy::{Download, Temporary};
use super::{Interruption, MigratingMember, Replicator};
use crate::member_report::{Reported, member_name};

const PREFIX: &str = "former-copy-";
const KEPT_FILES: usize = 2;
const LOG_GROWTH_BYTES: u64 = 256 << 20;
/// Covers checksums and partly used blocks, so that they cannot cause one download after another.
const FILE_OVERHEAD_BYTES: u64 = 1 << 20;

impl<M: MigratingMember> Replicator<M> {
    /// Saves the copy, and downloads its replacement. Fails unless a majority, including this
    /// member, has room to install that.
    pub(super) async fn prepare_new_copy(&self) -> Result<Download, Interruption> {
        let source_bytes = u64::try_from(self.source_status().await?.db_size).unwrap_or(0);
        let view = self.member.view();
        let saved_revision = view.revision();
        let new_bytes = self.save_former_copy(view, source_bytes).await?;
        let interruption = Interruption::Compacted;
        tracing::warn!(%interruption, "copying etcd's data again from the start");
        let download = self.download_snapshot().await?;
        // Both steps can take minutes, in which a member may stop or a disk may fill. Members can
        // share a disk, so the download counts for all of them.
        let used_bytes = download.database.database_bytes() + FILE_OVERHEAD_BYTES;
        let remaining_bytes = new_bytes.saturating_sub(used_bytes);
        self.check_majority(remaining_bytes, new_bytes).await?;
        if free_bytes(&self.directory) < remaining_bytes {
            return Err(no_room_on_leader(new_bytes));
        }
        // Changes that were still pending when the copy was saved would be missing from the file.
        if self.member.view().revision() != saved_revision {
            return Err(interruption);
        }
        Ok(download)
    }

    async fn check_majority(&self, bytes_min: u64, advised_bytes: u64) -> Result<(), Interruption> {
        let reports = self.member.request_reports().await.map_err(|_| Interruption::NotLeading)?;
        check_followers(self.member.view().members(), &reports, bytes_min, advised_bytes)
    }

    /// Returns the room that the new copy needs.
    async fn save_former_copy(&self, view: View, source_bytes: u64) -> Result<u64, Interruption> {
        let path = self.directory.join(format!("{PREFIX}{}.db", view.revision()));
        let not_saved = |error| Interruption::File { path: path.clone(), error };
        let own_bytes = self.measure_copy(&view)?;
        let new_bytes = room_for_new_copy(own_bytes, source_bytes);
        // An earlier attempt has saved it, or an operator has created the file to skip this.
        let is_saved = path.exists();
        let save_bytes = if is_saved { 0 } else { own_bytes };
        self.check_majority(new_bytes, save_bytes.saturating_add(new_bytes)).await?;
        self.make_room(&path, save_bytes, new_bytes)?;
        self.member.clear_failure();
        if is_saved {
            return Ok(new_bytes);
        }
        let partial = Temporary::in_directory(&self.directory);
        let mut file = create_private(&partial.0).map_err(not_saved)?;
        self.fail_if_damaged(ExportPlan::new(view).try_for_each_chunk(|chunk| {
            if !self.leads() {
                return Err(Interruption::NotLeading);
            }
            file.write_all(chunk).map_err(not_saved)
        }))??;
        file.sync_all().map_err(not_saved)?;
        fs::rename(&partial.0, &path).map_err(not_saved)?;
        sync_path(&self.directory).map_err(not_saved)?;
        tracing::warn!(
            file = %path.display(),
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

    /// Deletes older files, so that `save_bytes` fit at `path`, and `new_bytes` remain free.
    fn make_room(&self, path: &Path, save_bytes: u64, new_bytes: u64) -> Result<(), Interruption> {
        let file_error = |error| Interruption::File { path: path.to_owned(), error };
        // A file is deleted only in exchange for a newer one.
        let older = if save_bytes == 0 {
            Vec::new()
        } else {
            list_saved(&self.directory).map_err(file_error)?
        };
        let free_bytes = free_bytes(&self.directory);
        let missing_bytes = save_bytes.saturating_add(new_bytes).saturating_sub(free_bytes);
        let expendable = choose_expendable(&older, missing_bytes).map_err(|missing_bytes| {
            if new_bytes > free_bytes {
                return no_room_on_leader(save_bytes.saturating_add(new_bytes));
            }
            let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
            Interruption::NoRoomToSave { path, missing_mib: mib(missing_bytes) }
        })?;
        for file in expendable {
            tracing::info!(file = %file.path.display(), "deleting an older saved copy");
            remove_if_present(&file.path).map_err(file_error)?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Room {
    Enough,
    TooLittle,
    Unknown,
}

fn room_of(id: MemberId, reports: &[Reported], bytes_min: u64) -> Room {
    let Some(Ok(report)) = reports.iter().find(|it| it.member == id).map(|it| &it.report) else {
        return Room::Unknown;
    };
    // The leader checks its own disk separately. Earlier releases send no health report.
    let Some(health) = report.health.as_ref().filter(|_| report.leader != id.0) else {
        return Room::Enough;
    };
    match health.free_bytes {
        Some(free_bytes) if free_bytes < bytes_min || report.is_disk_full => Room::TooLittle,
        Some(_) if !health.is_disk_stalled() => Room::Enough,
        _ => Room::Unknown,
    }
}

/// Requires a majority with `bytes_min` free. The error asks for `advised_bytes`, which is enough
/// for a member that becomes the leader.
fn check_followers(
    members: &Members,
    reports: &[Reported],
    bytes_min: u64,
    advised_bytes: u64,
) -> Result<(), Interruption> {
    let room = |id| room_of(id, reports, bytes_min);
    let names_with = |wanted| {
        let matching = members.voters().filter(|it| room(MemberId(it.id)) == wanted);
        let mut names = Vec::from_iter(matching.map(member_name));
        names.sort();
        names.join(", ")
    };
    if members.has_majority(|id| room(id) == Room::Enough) {
        Ok(())
    } else if members.has_majority(|id| room(id) != Room::Unknown) {
        let names = names_with(Room::TooLittle);
        Err(Interruption::NoRoomToCopy { needed_mib: mib(advised_bytes), names })
    } else {
        Err(Interruption::RoomUnknown { names: names_with(Room::Unknown) })
    }
}

fn no_room_on_leader(needed_bytes: u64) -> Interruption {
    Interruption::NoRoomToCopy { needed_mib: mib(needed_bytes), names: "the leader".to_owned() }
}

fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// An estimate. The new data is on disk as the download, up to twice in the engine's files while
/// those are merged, and partly in the log. Clearing the old copy frees its size.
fn room_for_new_copy(own_bytes: u64, source_bytes: u64) -> u64 {
    let bytes = source_bytes.max(own_bytes);
    bytes.saturating_mul(3).saturating_add(bytes.min(LOG_GROWTH_BYTES)) - own_bytes
}

struct SavedCopy {
    path: PathBuf,
    revision: i64,
    bytes: u64,
}

/// Empty files come first, and then the oldest.
fn list_saved(directory: &Path) -> io::Result<Vec<SavedCopy>> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let revision = name.to_str()?.strip_prefix(PREFIX)?.strip_suffix(".db")?.parse().ok()?;
        Some(SavedCopy { path: entry.path(), revision, bytes: entry.metadata().ok()?.len() })
    };
    let mut saved: Vec<_> = fs::read_dir(directory)?.flatten().filter_map(parse).collect();
    saved.sort_by_key(|it| (it.bytes > 0, it.revision));
    Ok(saved)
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
    use urd_proto::etcdserverpb::Member;
    use urd_store::Store;

    use super::*;
    use crate::member_report::{HealthReport, MemberReport};

    #[test]
    fn a_silent_follower_does_not_count_as_having_room() {
        let mut store = Store::new();
        store.bootstrap(&[1, 2, 3].map(|id| Member { id, ..Member::default() })).unwrap();
        let with_free = |free_bytes| {
            let health = Some(HealthReport { free_bytes, ..HealthReport::default() });
            Ok(MemberReport { leader: 1, health, ..MemberReport::default() })
        };
        let silent = || Err(urd_base::link::LinkFailure::other("no response"));
        let check = |second| {
            let reports = [(1, with_free(Some(0))), (2, second), (3, silent())]
                .map(|(id, report)| Reported { member: MemberId(id), report, clock_offset: 0 });
            check_followers(store.members(), &reports, 100, 110)
        };
        let mut frozen = with_free(Some(100));
        frozen.as_mut().unwrap().health.as_mut().unwrap().pending_write_ms = 8000;
        for second in [silent(), with_free(None), frozen] {
            assert!(
                matches!(check(second), Err(Interruption::RoomUnknown { names }) if names == "2, 3")
            );
        }
        let short = check(with_free(Some(99)));
        assert!(matches!(short, Err(Interruption::NoRoomToCopy { names, .. }) if names == "2"));
        assert!(check(with_free(Some(100))).is_ok());
        assert!(check(Ok(MemberReport::default())).is_ok(), "an earlier release");
    }

    #[test]
    fn the_oldest_copies_make_room_unless_that_is_not_enough() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["former-copy-9.db", "former-copy-10.db", "former-copy-8.db.mine"] {
            fs::write(directory.path().join(name), [0; 100]).unwrap();
        }
        fs::write(directory.path().join("former-copy-11.db"), "").unwrap();
        let saved = list_saved(directory.path()).unwrap();
        let deleted = |missing_bytes| {
            choose_expendable(&saved, missing_bytes)
                .map(|files| Vec::from_iter(files.iter().map(|it| it.revision)))
        };
        assert_eq!(deleted(0), Ok(vec![11, 9]));
        assert_eq!(deleted(101), Ok(vec![11, 9, 10]));
        assert_eq!(deleted(230), Err(30));
    }
}
