//! Lists, creates and replaces the files of a data directory.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use urd_wal::disk::make_directory;

use super::error::{DataDirError, io_error};

/// An empty marker file, which a member creates when it begins a migration from etcd.
pub const MIGRATED: &str = "migrated";

/// The names of a directory's entries. Empty if the directory cannot be listed.
pub fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let listed = fs::read_dir(directory).into_iter().flatten().flatten();
    listed.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

/// Whether `name` belongs to a file of Urd's write-ahead log.
pub fn is_of_log(name: &str) -> bool {
    [".segment", ".spare", ".fill"].iter().any(|suffix| name.ends_with(suffix))
}

/// Whether a directory has files of Urd's log.
pub fn has_log(directory: &Path) -> bool {
    names(directory).any(|name| is_of_log(&name))
}

/// Replaces a file atomically and durably: writes and syncs `NAME.new`, and renames it to `NAME`.
pub fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let (path, new) = (directory.join(name), directory.join(format!("{name}.new")));
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&new, &path)
    };
    write().map_err(|source| io_error("write", &path, source))?;
    sync(directory)
}

/// Makes the names in a directory durable.
pub fn sync(directory: &Path) -> Result<(), DataDirError> {
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|source| io_error("sync", directory, source))
}

/// Creates a directory and its parents, durably. Only the owner can enter it, as in etcd.
pub fn make_private(path: &Path) -> Result<(), DataDirError> {
    make_directory(path).map_err(|source| io_error("create the directory", path, source))
}
