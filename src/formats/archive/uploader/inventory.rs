//! The files that the storage had at the last listings, and those that this member has added since.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::storage::{ArchiveStorage, ListedFile, Listing, ListingScope};
use crate::archive::catalogue::Catalogue;
use crate::archive::file::ArchiveFileError;
use crate::archive::file_name::{ArchiveFile, SeriesId};
use crate::archive::series::{FileOrder, RestoreFiles, Series, sort_key};

/// The most names that object stores put on a page.
const PAGE_NAMES_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) catalogue: Catalogue,
    file_bytes: BTreeMap<(SeriesId, FileOrder), u64>,
    /// The files in cold storage. They link the series and expire like others, but restore nothing.
    cold: BTreeSet<(SeriesId, FileOrder)>,
}

impl Inventory {
    /// Lists the files in `scope` from `storage`, and replaces what was known about them. Returns
    /// the name at which the scope's limit has stopped the listing.
    pub(super) fn refresh(
        &mut self,
        storage: &mut dyn ArchiveStorage,
        scope: &ListingScope,
    ) -> Result<Option<String>, ArchiveFileError> {
        let Listing { mut files, stopped_at } = storage.list(scope)?;
        if *scope == ListingScope::all() {
            *self = Self::default();
        }
        let mut gone = self.known_in(scope, stopped_at.as_deref());
        // Sorted files are appended to their series, so `add` moves no other files.
        files.sort_unstable_by_key(|listed| sort_key(&listed.file));
        for ListedFile { file, bytes, is_cold } in files {
            let key = (file.series, sort_key(&file));
            gone.remove(&key);
            self.add(file, bytes);
            if is_cold {
                self.cold.insert(key);
            }
        }
        for series in gone.iter().map(|(series, _)| *series).collect::<BTreeSet<_>>() {
            self.remove(series, |file| gone.contains(&(series, sort_key(file))));
        }
        Ok(stopped_at)
    }

    /// Finds new series, and the changes at both ends of the known ones. It skips their middles, so
    /// it lists about `names` for each series, in addition to the new files.
    pub(super) fn skim(
        &mut self,
        storage: &mut dyn ArchiveStorage,
        names: usize,
    ) -> Result<(), ArchiveFileError> {
        let mut scope = ListingScope::all().limited_to(names);
        while let Some(last) = self.refresh(storage, &scope)? {
            let all_series = self.catalogue.series();
            let known_end = all_series
                .iter()
                .find(|series| last.starts_with(&series.id().name_prefix()))
                .map(|series| series.id().name_up_to_index(series.newest().end.index))
                .filter(|end| *end > last);
            let longer = scope.limit.map(|limit| (2 * limit).min(PAGE_NAMES_MAX));
            scope.limit = if known_end.is_some() { Some(names) } else { longer };
            scope.after = known_end.unwrap_or(last);
        }
        Ok(())
    }

    /// The known files that a listing of `scope` must have, if it goes up to the name `until`.
    fn known_in(
        &self,
        scope: &ListingScope,
        until: Option<&str>,
    ) -> BTreeSet<(SeriesId, FileOrder)> {
        let is_reached = |name: &str| until.is_none_or(|until| name <= until);
        let mut known = BTreeSet::new();
        for series in self.catalogue.series() {
            let id = series.id();
            let mut files = series.files();
            // Building all names would be slow, so narrow them down by their indexes first.
            if id.has_names_by_index() {
                let name_at = |index| id.name_up_to_index(index);
                files = &files[..files.partition_point(|it| is_reached(&name_at(it.end.index)))];
                files = &files
                    [files.partition_point(|it| name_at(it.end.index.next()) <= scope.after)..];
            }
            if scope.series.is_none_or(|wanted| wanted == id) {
                let listed = files.iter().filter(|file| {
                    let name = file.name();
                    scope.contains(&name) && is_reached(&name)
                });
                known.extend(listed.map(|file| (id, sort_key(file))));
            }
        }
        known
    }

    pub(super) fn add(&mut self, file: ArchiveFile, bytes: u64) {
        self.catalogue.add(file);
        self.file_bytes.insert((file.series, sort_key(&file)), bytes);
        self.cold.remove(&(file.series, sort_key(&file)));
    }

    /// Forgets files without changing the storage.
    pub(super) fn remove(&mut self, series: SeriesId, is_gone: impl Fn(&ArchiveFile) -> bool) {
        let files = self.catalogue.get(series).map(Series::files).unwrap_or_default();
        for file in files.iter().filter(|file| is_gone(file)) {
            self.file_bytes.remove(&(series, sort_key(file)));
            self.cold.remove(&(series, sort_key(file)));
        }
        self.catalogue.remove_files_of(series, is_gone);
    }

    pub(super) fn bytes_of(&self, file: &ArchiveFile) -> u64 {
        self.file_bytes.get(&(file.series, sort_key(file))).copied().unwrap_or(0)
    }

    pub(super) fn has_cold_files(&self) -> bool {
        !self.cold.is_empty()
    }

    pub(super) fn is_cold(&self, file: &ArchiveFile) -> bool {
        self.cold.contains(&(file.series, sort_key(file)))
    }

    /// `series` without its cold files. `None` if it has no others.
    pub(super) fn readable<'a>(&self, series: &'a Series) -> Option<Cow<'a, Series>> {
        if self.cold.is_empty() {
            return Some(Cow::Borrowed(series));
        }
        let files: Vec<ArchiveFile> =
            series.files().iter().filter(|file| !self.is_cold(file)).copied().collect();
        (!files.is_empty()).then_some(Cow::Owned(Series { files }))
    }

    /// The base and the logs that restore `file`, which ends its series. `None` if one is missing.
    pub(super) fn files_to_restore(&self, file: &ArchiveFile) -> Option<RestoreFiles> {
        let spans = self.catalogue.get(file.series)?.spans();
        let span = spans.iter().find(|span| span.newest().end_hash == file.end_hash)?;
        Some(span.files_to_restore_end())
    }
}
