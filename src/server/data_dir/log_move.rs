//! Moves the files of a log between directories, in steps that can be repeated after a kill.
//!
//! A log is set aside if its member is gone and another log needs the place. It is never deleted, since the member may only seem
//! to be gone, on a disk that is not mounted.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use urd_base::files::sync_path;
use urd_config::{log_dir, state_dir};

use super::error::{DataDirError, io_error};
use super::files::{has_log, is_of_log, is_same, make_private, names, remove, rename, sync};
use super::{log_end, log_owner};

/// The name of a log that has been copied out of the state directory, until it is deleted.
const COPIED: &str = "wal.copied";

/// The place of a log within a state directory. Earlier releases keep it there. A new member arrives in that form, so that one
/// rename installs all its files.
pub(crate) fn packed(state: &Path) -> PathBuf {
    state.join("wal")
}

/// The segments in the directory `log`, and after them the file with its token.
fn files(log: &Path) -> Vec<String> {
    let segments = names(log).filter(|name| is_of_log(name));
    segments.chain(names(log).filter(|name| log_owner::is_owner(name))).collect()
}

/// Moves the log files in `log`, if there are any, to its subdirectory `.replaced-TIME`.
pub(crate) fn set_aside(log: &Path) -> Result<(), DataDirError> {
    let files = files(log);
    if files.is_empty() {
        return Ok(());
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let aside = log.join(format!(".replaced-{}", now.as_millis()));
    make_private(&aside)?;
    // The token moves last: if the process is killed midway, the next start reads from it whose files are left.
    for name in files {
        let from = log.join(&name);
        fs::rename(&from, aside.join(name)).map_err(|source| io_error("move", &from, source))?;
    }
    sync(&aside)?;
    sync(log)?;
    tracing::warn!(?aside, "set the log of a former member aside: it can be deleted");
    Ok(())
}

/// Removes a log's files. Errors are ignored.
pub(crate) fn discard(log: &Path) {
    for name in files(log) {
        fs::remove_file(log.join(name)).ok();
    }
}

/// Copies a log durably, also to another file system. A log in `to` is set aside.
fn copy(from: &Path, to: &Path) -> Result<(), DataDirError> {
    make_private(to)?;
    set_aside(to)?;
    // The token goes first, so that a later start knows whose files an interrupted copy has left.
    for name in files(from).into_iter().rev() {
        let new = to.join(&name);
        let copied = fs::copy(from.join(&name), &new).and_then(|_| sync_path(&new));
        copied.map_err(|source| io_error("copy the log to", &new, source))?;
    }
    sync(to)
}

/// Moves a log from inside the state directory, where earlier releases and new members have it, to `member/wal`. Does nothing if
/// there is none. A later call completes an interrupted move.
pub(crate) fn unpack(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let state = state_dir(data_dir);
    let from = packed(&state);
    let to = log_dir(data_dir, None);
    if from.symlink_metadata().is_err() {
        return remove(&state.join(COPIED));
    }
    if to.is_symlink() && !to.exists() {
        remove(&to)?;
    }
    if let Ok(target) = fs::read_link(&from) {
        // A relative link was made for `member/urd/wal`, which is one level deeper than `member/wal`.
        let target = target.strip_prefix("..").unwrap_or(&target);
        if !is_same(&to, &to.with_file_name(target)) && !is_given(&to, wal_dir) {
            remove_or_keep(&to)?;
            symlink(target, &to).map_err(|source| io_error("create the link", &to, source))?;
            to.parent().map_or(Ok(()), sync)?;
        }
        return remove(&from);
    }
    let is_in_use = is_given(&to, wal_dir) && has_log(&to) && !log_owner::is_paired(&state, &from);
    if is_in_use || !has_log(&from) {
        // The member has run with `--wal-dir`. The packed log is a leftover, or empty.
        return remove_or_keep(&from);
    }
    // The rename fails if `member/wal` is a link, a mount point or not empty.
    if fs::rename(&from, &to).is_ok() {
        sync(&state)?;
        return to.parent().map_or(Ok(()), sync);
    }
    copy(&from, &to)?;
    remove(&state.join(COPIED))?;
    rename(&from, &state.join(COPIED))?;
    remove(&state.join(COPIED))
}

fn is_given(directory: &Path, wal_dir: Option<&Path>) -> bool {
    wal_dir.is_some_and(|wal_dir| is_same(wal_dir, directory))
}

/// Frees the name of a log's directory: removes it if it is empty, and otherwise renames it to `.wal.unused`.
fn remove_or_keep(log: &Path) -> Result<(), DataDirError> {
    if log.symlink_metadata().is_err() || fs::remove_dir(log).is_ok() {
        return Ok(());
    }
    rename(log, &log.with_file_name(".wal.unused"))
}

/// Whether the member was restored without `--wal-dir`, and has not been started yet.
pub(crate) fn brings_log(data_dir: &Path, wal_dir: &Path) -> bool {
    let state = state_dir(data_dir);
    let own = log_dir(data_dir, None);
    !is_same(&own, wal_dir)
        && has_log(&own)
        && log_owner::is_paired(&state, &own)
        && !state.join(log_end::LOG_END).exists()
}

/// Moves a restored member's log from `member/wal` to `wal_dir`. The next start repeats an interrupted move.
pub(crate) fn adopt(data_dir: &Path, wal_dir: &Path) -> Result<(), DataDirError> {
    let state = state_dir(data_dir);
    let own = log_dir(data_dir, None);
    copy(&own, wal_dir)?;
    // From here on, only the copy has the member's token.
    log_owner::renew(&state, wal_dir, data_dir)?;
    discard(&own);
    fs::remove_dir(&own).ok();
    Ok(())
}
