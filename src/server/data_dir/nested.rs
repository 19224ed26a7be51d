//! Moves the files of release 0.2.0, which lie in `member/urd`, to `member/snap` and `member/wal`, and back.
//!
//! 1. The link `member/snap/db` gets its new target. It dangles until step 2, which release 0.2.0 accepts.
//! 2. `member/urd` is renamed to `member/snap/urd`. Now `db` leads to a checkpoint that release 0.2.0 does not know, so that
//!    release refuses the directory.
//! 3. The log is [unpacked](super::log_move::unpack) to `member/wal`. Each start does that if it is still to do.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use urd_config::{MEMBER, engine_dir, log_dir, state_dir};

use super::error::{DataDirError, io_error};
use super::files::{is_same, link, remove, rename};
use super::{etcd_paths, log_end, log_move, log_owner};

/// The state directory of release 0.2.0.
pub(crate) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER).join("urd")
}

/// Fails if a part of the member is a mount point. A rename would take it along, but the next boot would not.
pub(crate) fn check_movable(data_dir: &Path) -> Result<(), DataDirError> {
    let state = directory(data_dir);
    let parts = [engine_dir(&state), log_move::packed(&state), state];
    match parts.into_iter().find(|path| is_mount_point(path)) {
        Some(path) => Err(DataDirError::MountPoint(path)),
        None => Ok(()),
    }
}

fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    // Kernels before 5.8 lack this attribute. The device numbers still show all but bind mounts.
    let found = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    match found {
        Ok(found) if found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
            found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        }
        _ => !path.is_symlink() && path.exists() && device(path) != path.parent().and_then(device),
    }
}

/// Moves the files of release 0.2.0 from `member/urd` to the state directory, with the log still inside it. The state directory
/// must be missing, or have no member.
pub(super) fn move_files(data_dir: &Path) -> Result<(), DataDirError> {
    let from = directory(data_dir);
    let to = state_dir(data_dir);
    make_absolute(&engine_dir(&from))?;
    make_absolute(&from)?;
    etcd_paths::fill(data_dir)?;
    remove(&to)?;
    rename(&from, &to)
}

/// Gives a relative symbolic link an absolute target, so that it can move to another depth.
fn make_absolute(path: &Path) -> Result<(), DataDirError> {
    if !fs::read_link(path).is_ok_and(|target| target.is_relative()) {
        return Ok(());
    }
    let target = fs::canonicalize(path).map_err(|source| io_error("follow", path, source))?;
    link(&target, path)
}

/// Moves the member's files to `member/urd`, where release 0.2.0 finds them. Until the last rename, that release refuses them.
pub(super) fn move_back(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let state = state_dir(data_dir);
    let default = log_dir(data_dir, None);
    let packed = log_move::packed(&state);
    let is_packed = packed.symlink_metadata().is_ok();
    log_owner::unpair(&state, if is_packed { &packed } else { &default })?;
    wal_dir.map_or(Ok(()), |log| log_owner::unpair(&state, log))?;
    log_end::write_for_0_2(&state)?;
    // Release 0.2.0 expects the log inside its state directory. A log that cannot move there is linked.
    if !is_packed && default.exists() {
        let is_given = wal_dir.is_some_and(|log| is_same(log, &default));
        if is_given || default.is_symlink() || is_mount_point(&default) {
            link(Path::new("../wal"), &packed)?;
        } else {
            rename(&default, &packed)?;
        }
    }
    let to = directory(data_dir);
    remove(&to)?;
    rename(&state, &to)
}

/// Creates the links that release 0.2.0 has in place of etcd's paths.
pub(super) fn link_back(data_dir: &Path) -> Result<(), DataDirError> {
    let default = log_dir(data_dir, None);
    if default.symlink_metadata().is_err() && log_move::packed(&directory(data_dir)).is_dir() {
        link(Path::new("urd/wal"), &default)?;
    }
    let database = etcd_paths::database(data_dir);
    if database.is_symlink() {
        link(Path::new("../urd/tree/checkpoint"), &database)?;
    }
    Ok(())
}
