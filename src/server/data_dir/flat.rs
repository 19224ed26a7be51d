//! Moves the files of release 0.1.0, which lie directly in the data directory, to `member/urd`. From there, `nested` goes on.
//!
//! 1. `member.moving` is created, with a copy of `identity.json`.
//! 2. [`MARKER`] replaces `identity.json`. Release 0.1.0 refuses the directory from now on, and a start continues the move.
//! 3. The other files are renamed into `member.moving`, which then becomes `member/urd`.
//!
//! While the files are in `member/urd`, symbolic links in the former places let release 0.1.0 run on them. Release 0.2.0 and
//! `urdutl downgrade` create these links. The caller holds the lock of release 0.1.0, which stays in the data directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use urd_base::files::sync_path;
use urd_config::{MEMBER, engine_dir};
use urd_store::storage::CHECKPOINT_FILE;

use super::error::{DataDirError, io_error};
use super::files::{MIGRATED, has_log, is_same, make_private, remove, replace, sync};
use super::identity::{self, IDENTITY, IDENTITY_NEW};
use super::log_end::LOG_END;
use super::log_move::packed;
use super::nested;

const STAGING: &str = "member.moving";
/// The content of `identity.json` while the files move to `member/urd`. Earlier releases take it for a newer format, and refuse
/// to start. No real identity may use format 4.
const MARKER: &[u8] = b"{\"format\":4,\"moved_to\":\"member/urd\"}\n";
/// The files and directories of an earlier release that move to `member/urd`, besides `identity.json`.
const PARTS: [&str; 4] = ["tree", "wal", LOG_END, MIGRATED];

/// Whether a move was interrupted.
pub(super) fn is_moving(data_dir: &Path) -> bool {
    data_dir.join(STAGING).exists() && is_left(data_dir, IDENTITY)
}

/// Whether the data directory itself has the files of a member, as release 0.1.0 keeps them.
pub(super) fn has_member(data_dir: &Path) -> Result<bool, DataDirError> {
    let path = data_dir.join(IDENTITY);
    // Test the link `tree`, too: if release 0.1.0 rewrites `identity.json` in another format, a file replaces that link.
    if path.is_symlink() || !path.is_file() || was_moved(data_dir) {
        return Ok(false);
    }
    let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
    // Another program may have an `identity.json`, so it counts only if it parses or Urd's data lie beside it.
    Ok(identity::parse(&path, &bytes).is_ok() || data(data_dir, None).is_some())
}

/// Finds an earlier release's data: `data_dir/tree` with a checkpoint, or else `data_dir/wal` with a log. Ignores `data_dir/wal`
/// if `--wal-dir` points to it or into it.
pub fn data(data_dir: &Path, wal_dir: Option<&Path>) -> Option<PathBuf> {
    let tree = engine_dir(data_dir);
    if tree.join(CHECKPOINT_FILE).exists() {
        return Some(tree);
    }
    Some(packed(data_dir)).filter(|log| has_log(log) && !contains(log, wal_dir))
}

/// Whether `name` in `data_dir` is a symlink, or the placeholder `identity.json`, left by moving the files to `member/urd`.
pub fn is_left(data_dir: &Path, name: &str) -> bool {
    let path = data_dir.join(name);
    match fs::read_link(&path) {
        Ok(target) => target == inward(name),
        Err(_) => name == IDENTITY && fs::read(&path).is_ok_and(|bytes| bytes == MARKER),
    }
}

/// Whether an earlier release's files were moved to `member/urd`, even if `member` was removed later.
pub fn was_moved(data_dir: &Path) -> bool {
    is_left(data_dir, IDENTITY) || is_linked(data_dir)
}

/// Whether one of `tree` and `member/urd/tree` is a link to the other.
fn is_linked(data_dir: &Path) -> bool {
    let moved = engine_dir(&nested::directory(data_dir));
    is_left(data_dir, "tree") || is_same(&moved, &engine_dir(data_dir))
}

/// The target of the link `name` in the data directory: `member/urd/NAME`.
fn inward(name: &str) -> PathBuf {
    nested::directory(Path::new("")).join(name)
}

/// The target of the link `member/urd/NAME` to a file or directory that stays in the data directory.
fn outward(name: &str) -> PathBuf {
    Path::new("../..").join(name)
}

/// Whether `inner` is `path` or lies in it, with symlinks resolved. False for `None`, and if either path does not exist.
pub fn contains(path: &Path, inner: Option<&Path>) -> bool {
    let inner = inner.and_then(|inner| fs::canonicalize(inner).ok());
    inner.zip(fs::canonicalize(path).ok()).is_some_and(|(inner, path)| inner.starts_with(path))
}

/// Moves an earlier release's files from `data_dir` to `member/urd`, which must have no member, or continues an interrupted
/// move. The symlinks at the old paths are created separately.
pub(super) fn move_files(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let staging = data_dir.join(STAGING);
    let state = nested::directory(data_dir);
    if !is_left(data_dir, IDENTITY) {
        let path = data_dir.join(IDENTITY);
        let bytes = fs::read(&path).map_err(|source| io_error("read", &path, source))?;
        make_private(&staging)?;
        replace(&staging, IDENTITY, &bytes)?;
        replace(data_dir, IDENTITY, MARKER)?;
    }
    for name in PARTS {
        let from = data_dir.join(name);
        move_part(&from, &staging, name, wal_dir)
            .map_err(|source| io_error("move", &from, source))?;
    }
    // Create missing directories now, so that they get links: an earlier release would create them outside `member/urd`.
    for directory in [engine_dir(&staging), packed(&staging)] {
        if !directory.is_symlink() {
            make_private(&directory)?;
        }
    }
    sync(&staging)?;
    let member = data_dir.join(MEMBER);
    make_private(&member)?;
    remove(&state)?;
    fs::rename(&staging, &state).map_err(|source| io_error("move the data to", &state, source))?;
    sync(&member)?;
    sync(data_dir)
}

/// Moves `from` into `staging`. A mount point, a symlink or a directory that contains `--wal-dir` stays, and is linked.
fn move_part(from: &Path, staging: &Path, name: &str, wal_dir: Option<&Path>) -> io::Result<()> {
    let to = staging.join(name);
    if to.symlink_metadata().is_ok() || from.symlink_metadata().is_err() {
        return Ok(());
    }
    if !from.is_symlink() && !contains(from, wal_dir) {
        let is_mounted = |kind| matches!(kind, ErrorKind::ResourceBusy | ErrorKind::CrossesDevices);
        match fs::rename(from, &to) {
            Err(error) if is_mounted(error.kind()) => {}
            moved => return moved,
        }
    }
    symlink(outward(name), to)
}

/// Removes the links at the paths of release 0.1.0, and leaves an `identity.json` with `MARKER`, which that release refuses. It
/// would take links that dangle for an empty directory.
pub(super) fn unlink(data_dir: &Path) -> Result<(), DataDirError> {
    if !was_moved(data_dir) {
        return Ok(());
    }
    // A killed process may have left a link under this name, and a write would follow it.
    fs::remove_file(data_dir.join(IDENTITY_NEW)).ok();
    replace(data_dir, IDENTITY, MARKER)?;
    // List the directory: an operator may have linked every file of `member/urd`, not only the parts.
    let links = super::files::names(data_dir).filter(|name| name != IDENTITY);
    for name in links.filter(|name| is_left(data_dir, name)) {
        remove(&data_dir.join(name))?;
    }
    Ok(())
}

/// Creates symlinks at the old paths of the files that moved to `member/urd`, so that earlier releases can use the data
/// directory. Does nothing if `member/urd` has no member. If it fails, earlier releases keep refusing the directory.
pub(super) fn link(data_dir: &Path) -> io::Result<()> {
    let state = nested::directory(data_dir);
    if !was_moved(data_dir) || !state.join(IDENTITY).exists() {
        return Ok(());
    }
    for name in PARTS.into_iter().filter(|name| state.join(name).exists()) {
        let path = data_dir.join(name);
        if path.symlink_metadata().is_err() {
            symlink(inward(name), path)?;
        }
    }
    let path = data_dir.join(IDENTITY);
    let new = data_dir.join(IDENTITY_NEW);
    if path.is_symlink() {
        return Ok(());
    }
    sync_path(data_dir)?;
    // Remove the temporary `identity.json.new` that a killed process may have left.
    fs::remove_file(&new).ok();
    symlink(inward(IDENTITY), &new)?;
    fs::rename(new, path)?;
    sync_path(data_dir)
}
