//! Lists, creates and replaces the files of a data directory.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use urd_wal::disk::make_directory;

use super::error::{DataDirError, io_error};

/// An empty file of a member that has begun a migration.
pub const MIGRATED: &str = "migrated";

/// The names in a directory. One that cannot be listed has none.
pub fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let listed = fs::read_dir(directory).into_iter().flatten().flatten();
    listed.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

/// Whether this is the name of a file of Urd's log.
pub fn is_of_log(name: &str) -> bool {
    [".segment", ".spare", ".fill"].iter().any(|suffix| name.ends_with(suffix))
}

/// Whether a directory has files of Urd's log.
pub fn has_log(directory: &Path) -> bool {
    names(directory).any(|name| is_of_log(&name))
}

/// Writes `NAME.new` and renames it, so that the file is never incomplete.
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
