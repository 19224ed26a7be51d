//! The files of an archive, by series.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

pub use super::entry_hash::EntryHash;
pub use super::file_name::{
    ArchiveFile, ArchiveFileKind, Moment, RestorePriority, SeriesDescent, SeriesId, UNNAMED,
};
pub use urd_archive_settings::RestoreTarget;

use super::series::sort_key;
pub use super::series::{NotArchived, RestorableSpan, RestoreFiles, Series};

/// The complete files of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalogue(BTreeMap<SeriesId, Series>);

impl Catalogue {
    /// Lists the archive files in `directory`. Files with other names are ignored.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            files.extend(entry?.file_name().to_str().and_then(ArchiveFile::parse));
        }
        Ok(files.into_iter().collect())
    }

    /// Adds a file, unless the catalogue has it.
    pub fn add(&mut self, file: ArchiveFile) {
        let series = self.0.entry(file.series).or_insert(Series { files: Vec::new() });
        if let Err(position) = series.files.binary_search_by_key(&sort_key(&file), sort_key) {
            series.files.insert(position, file);
        }
    }

    pub(super) fn remove_files_of(&mut self, id: SeriesId, is_gone: impl Fn(&ArchiveFile) -> bool) {
        let Some(series) = self.0.get_mut(&id) else { return };
        series.files.retain(|file| !is_gone(file));
        if series.files.is_empty() {
            self.0.remove(&id);
        }
    }

    pub fn get(&self, id: SeriesId) -> Option<&Series> {
        self.0.get(&id)
    }

    /// All series, in the order in which they began.
    pub fn series(&self) -> Vec<&Series> {
        let mut all: Vec<&Series> = self.0.values().collect();
        all.sort_by_cached_key(|series| series.began_at());
        all
    }

    pub fn files(&self) -> impl Iterator<Item = &ArchiveFile> {
        self.0.values().flat_map(Series::files)
    }

    /// The spans of all series, beginning with the oldest series.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        self.series().into_iter().flat_map(Series::spans).collect()
    }
}

impl FromIterator<ArchiveFile> for Catalogue {
    fn from_iter<T: IntoIterator<Item = ArchiveFile>>(files: T) -> Self {
        let mut files = Vec::from_iter(files);
        // Sorted files are appended to their series, so `add` moves no other files.
        files.sort_unstable_by_key(sort_key);
        let mut catalogue = Self::default();
        for file in files {
            catalogue.add(file);
        }
        catalogue
    }
}
