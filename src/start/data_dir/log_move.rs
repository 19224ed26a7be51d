//! Moves the files of a log between directories, in steps that can be repeated after a kill.
//!
//! A log is set aside if its member is gone and another log needs the place. It is never deleted,
//! since the member may only seem to be gone, on a disk that is not mounted.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use urd_base::files::{is_same, names, parent, remove_or_rename_aside, sync_path};
use urd_config::{log_dir, state_dir};

use super::error::{DataDirError, io_error};
use super::files::{create_private_dir, has_log, is_of_log, remove, rename, sync};
use super::{log_end, log_owner};

/// The name of a log that has been copied out of the state directory, until it is deleted.
const COPIED_LOG_NAME: &str = "wal.copied";

/// The place of a log within a state directory, before it moves to `member/wal`. A restore or
/// a conversion builds it there, so that one rename installs all files.
pub(crate) fn inner_log_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("wal")
}

/// The segments in the directory `log`, and last the token file, which names the log's owner.
/// Callers remove files in this order and copy them in reverse, with a sync after each, so
/// that a crash never leaves segments without their owner.
fn log_file_names(log: &Path) -> Vec<String> {
    let segments = names(log).filter(|name| is_of_log(name));
    segments.chain(names(log).filter(|name| urd_wal::is_owner_file(name))).collect()
}

/// Moves the log files in `log`, if there are any, to its subdirectory `.replaced-TIME`.
pub(crate) fn set_aside(log: &Path) -> Result<(), DataDirError> {
    let file_names = log_file_names(log);
    if file_names.is_empty() {
        return Ok(());
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let aside = log.join(format!(".replaced-{}", now.as_millis()));
    create_private_dir(&aside)?;
    for name in file_names {
        rename(&log.join(&name), &aside.join(name))?;
    }
    tracing::warn!(aside = %aside.display(), "set the log of a former member aside: keep it until you have checked the data");
    Ok(())
}

/// Removes a log's files. Errors are ignored.
pub(crate) fn discard(log: &Path) {
    for name in log_file_names(log) {
        fs::remove_file(log.join(name)).ok();
        sync(log).ok();
    }
}

/// Copies a log durably, also to another file system. A log in `to` is set aside.
fn copy(from: &Path, to: &Path) -> Result<(), DataDirError> {
    create_private_dir(to)?;
    set_aside(to)?;
    // The token file goes first.
    for name in log_file_names(from).into_iter().rev() {
        let new = to.join(&name);
        let copied = fs::copy(from.join(&name), &new).and_then(|_| sync_path(&new));
        copied.map_err(|source| io_error("copy the log to", &new, source))?;
        sync(to)?;
    }
    Ok(())
}

/// Whether [`move_out_of_state_dir`] has anything to do.
pub(crate) fn is_in_state_dir(state_dir: &Path) -> bool {
    [inner_log_dir(state_dir), state_dir.join(COPIED_LOG_NAME)]
        .iter()
        .any(|it| it.symlink_metadata().is_ok())
}

/// Moves a log from inside the state directory, where new and converted members have it, to
/// `member/wal`. Does nothing if there is none. A later call completes an interrupted move.
pub(crate) fn move_out_of_state_dir(
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Result<(), DataDirError> {
    let state = state_dir(data_dir);
    let inner_log = inner_log_dir(&state);
    let default_log = log_dir(data_dir, None);
    // An interrupted call may have left the original of a log that it has copied.
    remove(&state.join(COPIED_LOG_NAME))?;
    if inner_log.symlink_metadata().is_err() {
        return Ok(());
    }
    // A link that dangles would be in the way.
    if default_log.is_symlink() && !default_log.exists() {
        remove(&default_log)?;
    }
    // The current log is in `member/wal` if `--wal-dir` points there, and the inner log lacks the
    // member's token.
    let is_default_in_use = is_wal_dir(&default_log, wal_dir)
        && has_log(&default_log)
        && !log_owner::is_log_of_member(&state, &inner_log);
    if is_default_in_use || !has_log(&inner_log) {
        // The member has run with `--wal-dir`. The inner log is a leftover, or empty.
        return remove_or_rename_aside(&inner_log).map_err(|it| io_error("move", &inner_log, it));
    }
    // The rename fails if `member/wal` is a link, a mount point or not empty. It would break a link
    // within the state directory.
    if !inner_log.is_symlink() && fs::rename(&inner_log, &default_log).is_ok() {
        sync(&state)?;
        return sync(parent(&default_log));
    }
    // Copy the log instead. The original is renamed before it is removed, so that no later start
    // finds a part of it.
    copy(&inner_log, &default_log)?;
    rename(&inner_log, &state.join(COPIED_LOG_NAME))?;
    // Of a link, only the link is removed: its directory may have other files.
    if let Ok(target) = fs::read_link(state.join(COPIED_LOG_NAME)) {
        tracing::warn!(old = %state.join(target).display(), "copied the log to member/wal: the old segments can be deleted");
    }
    remove(&state.join(COPIED_LOG_NAME))
}

/// Whether `--wal-dir` is given, and leads to `directory`.
pub(crate) fn is_wal_dir(directory: &Path, wal_dir: Option<&Path>) -> bool {
    wal_dir.is_some_and(|wal_dir| is_same(wal_dir, directory))
}

/// Whether the log in `member/wal` has to move to `wal_dir`, because the member was restored
/// without `--wal-dir`. Then that log belongs to the member, and the file `log-end`, which each
/// start creates, is missing.
pub(crate) fn must_move_to_wal_dir(data_dir: &Path, wal_dir: &Path) -> bool {
    let state = state_dir(data_dir);
    let default_log = log_dir(data_dir, None);
    !is_same(&default_log, wal_dir)
        && has_log(&default_log)
        && log_owner::is_log_of_member(&state, &default_log)
        && !state.join(log_end::LOG_END).exists()
}

/// Moves a restored member's log from `member/wal` to `wal_dir`. The next start repeats an
/// interrupted move.
pub(crate) fn move_to_wal_dir(data_dir: &Path, wal_dir: &Path) -> Result<(), DataDirError> {
    let state = state_dir(data_dir);
    let default_log = log_dir(data_dir, None);
    copy(&default_log, wal_dir)?;
    // From here on, the copy is the member's log.
    log_owner::renew_token(&state, wal_dir, data_dir)?;
    discard(&default_log);
    fs::remove_dir(&default_log).ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_unused_log_is_kept_beside_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("wal");
        for name in ["first", "second"] {
            fs::create_dir_all(log.join(name)).unwrap();
            remove_or_rename_aside(&log).unwrap();
        }
        assert!(directory.path().join(".wal.unused/first").exists());
        assert!(directory.path().join(".wal.unused.next/second").exists());
    }
}
