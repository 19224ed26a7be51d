//! Saves the copied data as a snapshot file before a new copy replaces them.
//!
//! Once the source has compacted past the copied revision, nothing shows whether a missing key was
//! deleted there or lost in a restore. The copy may then be the only one of that key.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use urd_base::files::{create_private, remove_if_present, sync_path};
use urd_formats::etcd::export::ExportPlan;
use urd_wal::disk::free_bytes;

use super::copy::Temporary;
use super::{Interruption, MigratingMember, Replicator};

const PREFIX: &str = "former-copy-";
const KEPT_FILES: usize = 2;
const RECORDS_PER_STEP: usize = 10_000;

impl<M: MigratingMember> Replicator<M> {
    pub(super) fn save_former_copy(&self) -> Result<(), Interruption> {
        let view = self.member.view();
        let path = path_of(&self.directory, view.revision().0);
        // An earlier attempt has saved it, and then failed to download.
        if path.exists() {
            return Ok(());
        }
        let not_saved = |error| Interruption::NotSaved { path: path.clone(), error };
        let mut plan = ExportPlan::new(view);
        while !self.fail_if_damaged(plan.step(RECORDS_PER_STEP))? {}
        let mut export = plan.finish();
        remove_oldest(&self.directory, KEPT_FILES - 1).map_err(not_saved)?;
        // The download needs about as much again.
        if free_bytes(&self.directory) / 2 < export.remaining_after_next() {
            return Err(not_saved(ErrorKind::StorageFull.into()));
        }
        let partial = Temporary::in_directory(&self.directory);
        let mut file = create_private(&partial.0).map_err(not_saved)?;
        let mut chunk = BytesMut::new();
        while export.next_bytes().is_some() {
            chunk.clear();
            self.fail_if_damaged(export.write_next(&mut chunk))?;
            file.write_all(&chunk).map_err(not_saved)?;
        }
        file.sync_all().map_err(not_saved)?;
        fs::rename(&partial.0, &path).map_err(not_saved)?;
        sync_path(&self.directory).map_err(not_saved)?;
        tracing::warn!(
            file = %path.display(),
            "saved a snapshot of the copy that will be replaced: if the source was restored, it \
             has the changes that the source has lost, and otherwise you can delete it"
        );
        Ok(())
    }
}

fn path_of(directory: &Path, revision: i64) -> PathBuf {
    directory.join(format!("{PREFIX}{revision}.db"))
}

fn remove_oldest(directory: &Path, kept: usize) -> io::Result<()> {
    let revision_of = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.strip_prefix(PREFIX)?.strip_suffix(".db")?.parse().ok()
    };
    let mut revisions: Vec<i64> =
        fs::read_dir(directory)?.flatten().filter_map(revision_of).collect();
    revisions.sort_unstable();
    revisions.iter().rev().skip(kept).try_for_each(|it| remove_if_present(&path_of(directory, *it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_revisions_and_other_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let names = ["former-copy-9.db", "former-copy-10.db", "former-copy-8.db.mine"];
        let paths = names.map(|name| directory.path().join(name));
        paths.iter().for_each(|path| fs::write(path, "").unwrap());
        remove_oldest(directory.path(), 1).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, true, true]);
    }
}
