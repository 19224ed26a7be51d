//! A real directory for reading only: files are listed and mapped.
//!
//! Needs no executor and creates no file. Does not lock the directory: the caller must know that no
//! process writes there.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use urd_base::files::if_present;

use super::map::Mapped;
use super::{DirectoryEntry, ReadDisk};

/// A directory on a real file system. Every implementor gets the same implementation of `ReadDisk`.
pub trait Directory {
    fn directory(&self) -> &Path;

    /// The names that a listing omits.
    fn hidden_names(&self) -> &[String] {
        &[]
    }

    /// Runs `work`, which may wait for the disk. By default it runs inline, and blocks the calling
    /// thread.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        async { work() }
    }
}

impl<D: Directory> ReadDisk for D {
    type Map = Mapped;

    fn path(&self, name: &str) -> String {
        self.directory().join(name).display().to_string()
    }

    async fn list(&self) -> io::Result<Vec<DirectoryEntry>> {
        let directory = self.directory().to_owned();
        let mut files = self.run(move || describe_files(fs::read_dir(directory)?)).await?;
        files.retain(|file| !self.hidden_names().contains(&file.name));
        Ok(files)
    }

    fn file_path(&self, name: &str) -> Option<PathBuf> {
        Some(self.directory().join(name))
    }

    fn map(&self, name: &str, range: Range<u64>) -> io::Result<Mapped> {
        Mapped::open(&self.directory().join(name), range)
    }

    async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let path = self.directory().join(name);
        // No mapping, because the log may reuse the file meanwhile.
        let read = move || {
            let mut bytes = vec![0; range.end.saturating_sub(range.start) as usize];
            std::fs::File::open(path)?.read_exact_at(&mut bytes, range.start)?;
            Ok(bytes)
        };
        self.run(read).await
    }

    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        self.run(work)
    }
}

/// The name and the size of each of a directory's `entries` that still exists.
fn describe_files(
    entries: impl IntoIterator<Item = io::Result<fs::DirEntry>>,
) -> io::Result<Vec<DirectoryEntry>> {
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        // A checkpoint may rename or delete files meanwhile.
        let Some(metadata) = if_present(entry.metadata())? else { continue };
        files.push(DirectoryEntry {
            name: entry.file_name().to_string_lossy().into_owned(),
            bytes: metadata.len(),
        });
    }
    Ok(files)
}

/// An existing directory, for reading only.
#[derive(Clone, Debug)]
pub struct ReadOnlyDisk {
    path: PathBuf,
    hidden_names: Vec<String>,
}

impl ReadOnlyDisk {
    pub fn new(path: impl Into<PathBuf>) -> ReadOnlyDisk {
        ReadOnlyDisk { path: path.into(), hidden_names: Vec::new() }
    }

    #[must_use]
    pub fn without(self, hidden_names: Vec<String>) -> ReadOnlyDisk {
        ReadOnlyDisk { hidden_names, ..self }
    }
}

impl Directory for ReadOnlyDisk {
    fn directory(&self) -> &Path {
        &self.path
    }

    fn hidden_names(&self) -> &[String] {
        &self.hidden_names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_disappears_during_a_listing_is_left_out() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("kept"), "data").unwrap();
        fs::write(directory.path().join("deleted"), "").unwrap();
        let entries: Vec<_> = fs::read_dir(directory.path()).unwrap().collect();
        fs::remove_file(directory.path().join("deleted")).unwrap();
        let files = describe_files(entries).unwrap();
        assert_eq!(files, [DirectoryEntry { name: "kept".to_owned(), bytes: 4 }]);
    }
}
