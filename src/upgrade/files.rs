//! Changes files durably, so that a power cut cannot reorder the steps of a conversion.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use urd_base::files::{if_present, sync_path, write_and_rename};
use urd_wal::disk::make_directory;

use crate::error::{UpgradeError, io_error};

pub(crate) fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Result<(), UpgradeError> {
    write_and_rename(directory, name, bytes)
        .map_err(|source| io_error("write", &directory.join(name), source))?;
    sync(directory)
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), UpgradeError> {
    fs::rename(from, to).map_err(|source| io_error("move", from, source))?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}

/// Makes `path` a symbolic link to `target` atomically. Replaces a file or a link.
pub(crate) fn link(target: &Path, path: &Path) -> Result<(), UpgradeError> {
    let temporary = path.with_file_name(".link.new");
    // A killed process may have left this name.
    fs::remove_file(&temporary).ok();
    symlink(target, &temporary).map_err(|source| io_error("create the link", path, source))?;
    rename(&temporary, path)
}

/// Removes a directory or a link, if it exists. The next start repeats a removal that is lost.
pub(crate) fn remove(path: &Path) -> Result<(), UpgradeError> {
    if_present(fs::remove_dir_all(path))
        .map(drop)
        .map_err(|source| io_error("remove", path, source))
}

pub(crate) fn sync(directory: &Path) -> Result<(), UpgradeError> {
    sync_path(directory).map_err(|source| io_error("sync", directory, source))
}

pub(crate) fn create_private_dir(path: &Path) -> Result<(), UpgradeError> {
    make_directory(path).map_err(|source| io_error("create the directory", path, source))
}
