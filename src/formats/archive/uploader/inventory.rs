//! The files that the storage had at the last listings, and those that this member has added since.

use std::collections::BTreeMap;

use super::storage::{ArchiveStorage, ListingScope};
use crate::archive::catalogue::Catalogue;
use crate::archive::file::ArchiveFileError;
use crate::archive::file_name::{ArchiveFile, SeriesId};
use crate::archive::series::{FileOrder, RestoreFiles, Series, sort_key};

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) catalogue: Catalogue,
    file_bytes: BTreeMap<(SeriesId, FileOrder), u64>,
}

impl Inventory {
    /// Lists the files in `scope` from `storage`, and replaces what was known about that scope.
    pub(super) fn refresh(
        &mut self,
        storage: &mut dyn ArchiveStorage,
        scope: ListingScope,
    ) -> Result<(), ArchiveFileError> {
        let mut listed = storage.list(scope)?;
        match scope {
            ListingScope::All => *self = Self::default(),
            ListingScope::From(series, index) => {
                self.remove(series, |file| file.end.index >= index)
            }
        }
        // Sorted files are appended to their series, so `add` moves no other files.
        listed.sort_unstable_by_key(|(file, _)| sort_key(file));
        for (file, bytes) in listed {
            self.add(file, bytes);
        }
        Ok(())
    }

    pub(super) fn add(&mut self, file: ArchiveFile, bytes: u64) {
        self.catalogue.add(file);
        self.file_bytes.insert((file.series, sort_key(&file)), bytes);
    }

    /// Forgets files without changing the storage.
    pub(super) fn remove(&mut self, series: SeriesId, is_gone: impl Fn(&ArchiveFile) -> bool) {
        let files = self.catalogue.get(series).map(Series::files).unwrap_or_default();
        for file in files.iter().filter(|file| is_gone(file)) {
            self.file_bytes.remove(&(series, sort_key(file)));
        }
        self.catalogue.remove_files_of(series, is_gone);
    }

    pub(super) fn bytes_of(&self, file: &ArchiveFile) -> u64 {
        self.file_bytes.get(&(file.series, sort_key(file))).copied().unwrap_or(0)
    }

    /// The base and the logs that restore `file`, which ends its series. `None` if one is missing.
    pub(super) fn files_to_restore(&self, file: &ArchiveFile) -> Option<RestoreFiles> {
        let spans = self.catalogue.get(file.series)?.spans();
        let span = spans.iter().find(|span| span.newest().end_hash == file.end_hash)?;
        Some(span.files_to_restore_end())
    }
}
