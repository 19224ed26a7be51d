//! Moves the files of release 0.1.0, which lie directly in the data directory, to `member/urd`.
//! From there, `nested` goes on.
//!
//! 1. `member.moving` is created, with a copy of `identity.json`.
//! 2. [`MOVED_IDENTITY`] replaces `identity.json`. Release 0.1.0 refuses the directory from now on,
//!    and a start continues the move.
//! 3. The other files are renamed into `member.moving`, which then becomes `member/urd`.
//!
//! While the files are in `member/urd`, symbolic links in the former places let release 0.1.0 run
//! on them. Release 0.2.0 and `urdutl downgrade` create these links. The caller holds the lock of
//! release 0.1.0, which stays in the data directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use urd_base::files::sync_path;
use urd_config::{MEMBER, engine_dir};
use urd_store::storage::CHECKPOINT_FILE;

use super::error::{DataDirError, io_error};
use super::files::{MIGRATED, create_private_dir, has_log, is_same, remove, replace, sync};
use super::identity::{self, IDENTITY, IDENTITY_NEW};
use super::log_end::LOG_END;
use super::log_move::inner_log_dir;
use super::nested;

const STAGING_DIR: &str = "member.moving";
/// The content of `identity.json` while the files move to `member/urd`. Earlier releases take it
/// for a newer format, and refuse to start. No real identity may use format 4.
const MOVED_IDENTITY: &[u8] = b"{\"format\":4,\"moved_to\":\"member/urd\"}\n";
/// The files and directories of an earlier release that move to `member/urd`, besides
/// `identity.json`.
const MOVED_NAMES: [&str; 4] = ["tree", "wal", LOG_END, MIGRATED];

/// Whether the move was interrupted after step 2.
pub(super) fn is_moving(data_dir: &Path) -> bool {
    data_dir.join(STAGING_DIR).exists() && is_link_or_placeholder_of_move(data_dir, IDENTITY)
}

/// Whether the data directory itself has the files of a member, as release 0.1.0 keeps them.
pub(super) fn has_member(data_dir: &Path) -> Result<bool, DataDirError> {
    let path = data_dir.join(IDENTITY);
    // The files may have moved to `member/urd` even if `identity.json` is a regular file: release
    // 0.1.0 may have replaced the link that the move has left there.
    if path.is_symlink() || !path.is_file() || was_moved(data_dir) {
        return Ok(false);
    }
    let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
    // Another program may have an `identity.json`, so it counts only if it parses, or a checkpoint
    // or log of Urd lies beside it.
    Ok(identity::parse(&path, &bytes).is_ok() || find_data(data_dir, /* wal_dir */ None).is_some())
}

/// Finds an earlier release's data: `data_dir/tree` with a checkpoint, or else `data_dir/wal` with
/// a log. Ignores `data_dir/wal` if `--wal-dir` points to it or into it.
pub fn find_data(data_dir: &Path, wal_dir: Option<&Path>) -> Option<PathBuf> {
    let tree = engine_dir(data_dir);
    if tree.join(CHECKPOINT_FILE).exists() {
        return Some(tree);
    }
    Some(inner_log_dir(data_dir)).filter(|log| has_log(log) && !contains(log, wal_dir))
}

/// Whether `name` in `data_dir` is a symlink, or the placeholder `identity.json`, left by moving
/// the files to `member/urd`.
pub fn is_link_or_placeholder_of_move(data_dir: &Path, name: &str) -> bool {
    let path = data_dir.join(name);
    match fs::read_link(&path) {
        Ok(target) => target == target_in_member(name),
        Err(_) => name == IDENTITY && fs::read(&path).is_ok_and(|bytes| bytes == MOVED_IDENTITY),
    }
}

/// Whether an earlier release's files were moved to `member/urd`, even if `member` was removed
/// later. Only that move leaves a link or a placeholder as `identity.json`, or a link between the
/// store's old and new directories.
pub fn was_moved(data_dir: &Path) -> bool {
    is_link_or_placeholder_of_move(data_dir, IDENTITY) || are_store_dirs_linked(data_dir)
}

/// Whether one of the store's directories, `tree` of release 0.1.0 and `member/urd/tree`, is a link
/// to the other. The first test also finds a link that dangles.
fn are_store_dirs_linked(data_dir: &Path) -> bool {
    let moved = engine_dir(&nested::state_dir_of_0_2(data_dir));
    fs::read_link(engine_dir(data_dir)).is_ok_and(|target| target == target_in_member("tree"))
        || is_same(&moved, &engine_dir(data_dir))
}

/// The target of the link `name` in the data directory: `member/urd/NAME`.
fn target_in_member(name: &str) -> PathBuf {
    nested::state_dir_of_0_2(Path::new("")).join(name)
}

/// The target of the link `member/urd/NAME` to a file or directory that stays in the data
/// directory.
fn target_in_data_dir(name: &str) -> PathBuf {
    Path::new("../..").join(name)
}

/// Whether `inner` is `path` or lies in it, with symlinks resolved. False for `None`, and if either
/// path does not exist.
pub fn contains(path: &Path, inner: Option<&Path>) -> bool {
    let inner = inner.and_then(|inner| fs::canonicalize(inner).ok());
    inner.zip(fs::canonicalize(path).ok()).is_some_and(|(inner, path)| inner.starts_with(path))
}

/// Performs the move, or resumes an interrupted one. The target must have no member.
pub(super) fn move_files(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let staging = data_dir.join(STAGING_DIR);
    let nested_dir = nested::state_dir_of_0_2(data_dir);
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
    // Create missing directories now. After a downgrade, `create_old_links` links them from their
    // old paths. Without such a link, release 0.1.0 would create them outside `member/urd`.
    for directory in [engine_dir(&staging), inner_log_dir(&staging)] {
        if !directory.is_symlink() {
            create_private_dir(&directory)?;
        }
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

/// Removes the links at the paths of release 0.1.0, and leaves a placeholder `identity.json`, which
/// that release refuses. Without it, that release would take the data directory for an empty one.
/// Does nothing unless that release's files were moved to `member/urd`.
pub(super) fn remove_old_links(data_dir: &Path) -> Result<(), DataDirError> {
    if !was_moved(data_dir) {
        return Ok(());
    }
    // `replace` writes to this temporary name first, and would follow a link that a killed process
    // has left there.
    fs::remove_file(data_dir.join(IDENTITY_NEW)).ok();
    replace(data_dir, IDENTITY, MOVED_IDENTITY)?;
    // List the directory: an operator may have linked every file of `member/urd`, not only those in
    // `MOVED_NAMES`.
    let links = super::files::names(data_dir).filter(|name| name != IDENTITY);
    for name in links.filter(|name| is_link_or_placeholder_of_move(data_dir, name)) {
        remove(&data_dir.join(name))?;
    }
    Ok(())
}

/// Creates symlinks at the old paths of the files that moved to `member/urd`, so that earlier
/// releases can use the data directory. Does nothing if `member/urd` has no member. If it fails,
/// earlier releases keep refusing the directory.
pub(super) fn create_old_links(data_dir: &Path) -> io::Result<()> {
    let nested_dir = nested::state_dir_of_0_2(data_dir);
    if !was_moved(data_dir) || !nested_dir.join(IDENTITY).exists() {
        return Ok(());
    }
    for name in MOVED_NAMES.into_iter().filter(|name| nested_dir.join(name).exists()) {
        let path = data_dir.join(name);
        if path.symlink_metadata().is_err() {
            symlink(target_in_member(name), path)?;
        }
    }
    let identity_path = data_dir.join(IDENTITY);
    let temporary_link = data_dir.join(IDENTITY_NEW);
    if identity_path.is_symlink() {
        return Ok(());
    }
    // The link `identity.json` lets earlier releases start, so the other links must be durable
    // before it.
    sync_path(data_dir)?;
    // A killed process may have left this name behind.
    fs::remove_file(&temporary_link).ok();
    symlink(target_in_member(IDENTITY), &temporary_link)?;
    fs::rename(temporary_link, identity_path)?;
    sync_path(data_dir)
}
