//! Moves the files of release 0.1.0, which lie directly in the data directory, to `member/urd`.
//! From there, `nested` goes on.
//!
//! 1. `member.moving` is created, with a copy of `identity.json`.
//! 2. [`MOVED_IDENTITY`] replaces `identity.json`. From now on, a start continues the move.
//! 3. The other files are renamed into `member.moving`, which then becomes `member/urd`.
//!
//! Release 0.2.0 has made the same move, and has left symbolic links in the former places.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use urd_base::files::{contains, is_same, names};
use urd_engine::CHECKPOINT_FILE;

use crate::error::{UpgradeError, io_error};
use crate::files::{create_private_dir, remove, replace, sync};
use crate::identity;
use crate::paths::{IDENTITY, LOG_END, MEMBER, engine_dir, has_log, inner_log_dir, nested_dir};

const STAGING_DIR: &str = "member.moving";
/// The content of `identity.json` once the move has begun. It stays, to show that a mount point
/// which could not move is no second member. No real identity may use format 4.
const MOVED_IDENTITY: &[u8] = b"{\"format\":4,\"moved_to\":\"member/urd\"}\n";
/// The files and directories of an earlier release that move to `member/urd`, besides
/// `identity.json`.
const MOVED_NAMES: [&str; 4] = ["tree", "wal", LOG_END, "migrated"];

/// Whether the move was interrupted after step 2.
pub(crate) fn is_moving(data_dir: &Path) -> bool {
    data_dir.join(STAGING_DIR).exists() && is_link_or_placeholder_of_move(data_dir, IDENTITY)
}

/// Whether the data directory itself has the files of a member, as release 0.1.0 keeps them.
pub(crate) fn has_member(data_dir: &Path) -> Result<bool, UpgradeError> {
    let path = data_dir.join(IDENTITY);
    // The files may have moved to `member/urd` even if `identity.json` is a regular file: release
    // 0.1.0 may have replaced the link that the move has left there.
    if path.is_symlink() || !path.is_file() || was_moved(data_dir) {
        return Ok(false);
    }
    let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
    // Another program may have an `identity.json`, so it counts only if it parses, or a checkpoint
    // or log of Urd lies beside it.
    Ok(identity::is_of_flat_member(&bytes) || find_data(data_dir, /* wal_dir */ None).is_some())
}

/// Finds an earlier release's data: `data_dir/tree` with a checkpoint, or else `data_dir/wal` with
/// a log. Ignores `data_dir/wal` if `--wal-dir` points to it or into it.
pub(crate) fn find_data(data_dir: &Path, wal_dir: Option<&Path>) -> Option<PathBuf> {
    let tree = engine_dir(data_dir);
    if tree.join(CHECKPOINT_FILE).exists() {
        return Some(tree);
    }
    Some(inner_log_dir(data_dir)).filter(|log| has_log(log) && !contains(log, wal_dir))
}

/// Whether `name` in `data_dir` is only a leftover of the move, which holds no data.
pub fn is_left_by_move(data_dir: &Path, name: &str) -> bool {
    if name == IDENTITY {
        was_moved(data_dir)
    } else {
        is_link_or_placeholder_of_move(data_dir, name)
    }
}

/// Whether `name` in `data_dir` is a symlink, or the placeholder `identity.json`, left by moving
/// the files to `member/urd`.
fn is_link_or_placeholder_of_move(data_dir: &Path, name: &str) -> bool {
    let path = data_dir.join(name);
    match fs::read_link(&path) {
        Ok(target) => target == target_in_member(name),
        Err(_) => name == IDENTITY && fs::read(&path).is_ok_and(|bytes| bytes == MOVED_IDENTITY),
    }
}

/// Whether an earlier release's files were moved to `member/urd`, even if `member` was removed
/// later. Only that move leaves a link or a placeholder as `identity.json`, or a link between the
/// store's old and new directories.
pub(crate) fn was_moved(data_dir: &Path) -> bool {
    is_link_or_placeholder_of_move(data_dir, IDENTITY) || are_store_dirs_linked(data_dir)
}

/// Whether one of the store's directories, `tree` of release 0.1.0 and `member/urd/tree`, is a link
/// to the other. The first test also finds a link that dangles.
fn are_store_dirs_linked(data_dir: &Path) -> bool {
    let moved = engine_dir(&nested_dir(data_dir));
    fs::read_link(engine_dir(data_dir)).is_ok_and(|target| target == target_in_member("tree"))
        || is_same(&moved, &engine_dir(data_dir))
}

/// The target of the link `name` in the data directory: `member/urd/NAME`.
fn target_in_member(name: &str) -> PathBuf {
    nested_dir(Path::new("")).join(name)
}

/// The target of the link `member/urd/NAME` to a file or directory that stays in the data
/// directory.
fn target_in_data_dir(name: &str) -> PathBuf {
    Path::new("../..").join(name)
}

/// Performs the move, or resumes an interrupted one. The target must have no member.
pub(crate) fn move_files(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), UpgradeError> {
    let staging = data_dir.join(STAGING_DIR);
    let nested_dir = nested_dir(data_dir);
    // Steps 1 and 2, unless an interrupted move has already done them.
    if !is_link_or_placeholder_of_move(data_dir, IDENTITY) {
        let path = data_dir.join(IDENTITY);
        let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
        create_private_dir(&staging)?;
        replace(&staging, IDENTITY, &bytes)?;
        replace(data_dir, IDENTITY, MOVED_IDENTITY)?;
    }
    for name in MOVED_NAMES {
        let from = data_dir.join(name);
        move_part(&from, &staging, name, wal_dir)
            .map_err(|source| io_error("move", &from, source))?;
    }
    sync(&staging)?;
    let member = data_dir.join(MEMBER);
    create_private_dir(&member)?;
    remove(&nested_dir)?;
    fs::rename(&staging, &nested_dir)
        .map_err(|source| io_error("move the data to", &nested_dir, source))?;
    sync(&member)?;
    sync(data_dir)
}

/// Moves `from`, the entry `name` of the data directory, into `staging`. A mount point, a symlink
/// or a directory that contains `--wal-dir` stays, and `staging` gets a link to it.
fn move_part(from: &Path, staging: &Path, name: &str, wal_dir: Option<&Path>) -> io::Result<()> {
    let to = staging.join(name);
    // An interrupted move has moved it already, or there is nothing to move.
    if to.symlink_metadata().is_ok() || from.symlink_metadata().is_err() {
        return Ok(());
    }
    if !from.is_symlink() && !contains(from, wal_dir) {
        let is_mount_error =
            |kind| matches!(kind, ErrorKind::ResourceBusy | ErrorKind::CrossesDevices);
        match fs::rename(from, &to) {
            Err(error) if is_mount_error(error.kind()) => {}
            moved => return moved,
        }
    }
    symlink(target_in_data_dir(name), to)
}

/// Replaces the links at the paths of release 0.1.0 by the marker of the move. Does nothing unless
/// that release's files were moved to `member/urd`.
pub(crate) fn remove_old_links(data_dir: &Path) -> Result<(), UpgradeError> {
    if !was_moved(data_dir) {
        return Ok(());
    }
    // `replace` writes to this temporary name first, and would follow a link that a killed process
    // has left there.
    fs::remove_file(data_dir.join("identity.json.new")).ok();
    replace(data_dir, IDENTITY, MOVED_IDENTITY)?;
    // List the directory: an operator may have linked every file of `member/urd`, not only those in
    // `MOVED_NAMES`.
    let links = names(data_dir).filter(|name| name != IDENTITY);
    for name in links.filter(|name| is_link_or_placeholder_of_move(data_dir, name)) {
        remove(&data_dir.join(name))?;
    }
    Ok(())
}
