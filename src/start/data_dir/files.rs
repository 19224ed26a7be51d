//! Lists, creates and replaces the files of a data directory.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::files::{if_present, names, sync_path, write_and_rename};
use urd_wal::disk::make_directory;

use super::error::{DataDirError, io_error};

/// An empty marker file, which a member creates when it begins a migration from etcd.
pub const MIGRATED: &str = "migrated";

/// The file with the other members' addresses and a copy of the identity, for repairs.
pub const MEMBERS: &str = "members";

/// The subdirectory that keeps a directory's [leftovers](super::leftovers).
pub const LEFTOVERS: &str = ".leftovers";

/// Whether `name` belongs to a file of Urd's write-ahead log.
pub fn is_of_log(name: &str) -> bool {
    [".segment", ".spare", ".fill"].iter().any(|suffix| name.ends_with(suffix))
}

/// Whether a directory has files of Urd's log.
pub fn has_log(directory: &Path) -> bool {
    names(directory).any(|name| is_of_log(&name))
}

/// Renames the directory `member` in `data_dir` to `.removed`, which replaces an earlier one.
/// Returns its new path.
pub fn set_member_aside(data_dir: &Path) -> Result<PathBuf, DataDirError> {
    let member = data_dir.join(urd_config::MEMBER);
    let aside = data_dir.join(".removed");
    remove(&aside)?;
    rename(&member, &aside)?;
    Ok(aside)
}

pub fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    if_present(fs::read(path)).map_err(|source| io_error("read", path, source))
}

/// The text of a file with two lines: `line`, and its CRC-32.
pub fn with_checksum(line: &str) -> String {
    format!("{line}\n{:08x}\n", crc32fast::hash(line.as_bytes()))
}

/// Replaces a file atomically and durably: writes and syncs `NAME.new`, and renames it to `NAME`.
pub fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    write_and_rename(directory, name, bytes)
        .map_err(|source| io_error("write", &directory.join(name), source))?;
    sync(directory)
}

/// Renames a file or directory, and syncs both parent directories.
pub fn rename(from: &Path, to: &Path) -> Result<(), DataDirError> {
    fs::rename(from, to).map_err(|source| io_error("move", from, source))?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}

/// Removes a directory or a link, if it exists.
pub fn remove(path: &Path) -> Result<(), DataDirError> {
    if_present(fs::remove_dir_all(path))
        .map(drop)
        .map_err(|source| io_error("remove", path, source))
}

/// Makes the names in a directory durable.
pub fn sync(directory: &Path) -> Result<(), DataDirError> {
    sync_path(directory).map_err(|source| io_error("sync", directory, source))
}

/// Creates a directory and its parents, durably. Only the owner can enter it, as in etcd.
pub fn create_private_dir(path: &Path) -> Result<(), DataDirError> {
    make_directory(path).map_err(|source| io_error("create the directory", path, source))
}
