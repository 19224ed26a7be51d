//! The links that releases up to 0.5.0 have at etcd's paths.
//!
//! | link | target | releases |
//! |---|---|---|
//! | `member/wal` | `urd/wal` | 0.2.0 |
//! | `member/snap/db` | `../urd/tree/checkpoint` | 0.2.0 |
//! | `member/snap/db` | `urd/tree/checkpoint` | 0.3.0 and later |
//! | `member/snap/db` | `.touch/urd/tree/checkpoint`, a placeholder | 0.5.0 |
//!
//! A start removes any `db` that is not a database of etcd, and so also these links.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use urd_base::files::{is_same, remove_or_rename_aside};

use crate::error::{UpgradeError, io_error};
use crate::files::{link, remove};
use crate::paths::{default_log_dir, inner_log_dir, snap_dir, state_dir};

const PAGE_BYTES: usize = 4096;
/// What all targets of `db` end with.
const CHECKPOINT_PATH: &str = "urd/tree/checkpoint";

/// Whether `database` is an old link to a checkpoint, or the copy that `scp -r` makes of one.
pub fn is_old_checkpoint(database: &Path) -> bool {
    if let Ok(target) = fs::read_link(database) {
        return target.ends_with(CHECKPOINT_PATH);
    }
    let mut head = Vec::new();
    // A checkpoint of release 0.1.0 has two meta pages, of which the first may be empty.
    let read = File::open(database)
        .and_then(|file| file.take(2 * PAGE_BYTES as u64).read_to_end(&mut head));
    match read {
        // A new member's checkpoint has no bytes, and only Urd makes `.touch` a directory.
        Ok(0) => database.with_file_name(".touch").is_dir(),
        Ok(_) => head.chunks(PAGE_BYTES).any(|page| page.starts_with(b"urd-tree")),
        Err(_) => false,
    }
}

/// Finds an old link. Without the member's files, it is all that an incomplete backup has.
pub fn find_old_link(data_dir: &Path) -> Option<PathBuf> {
    let database = Some(snap_dir(data_dir).join("db")).filter(|it| is_old_checkpoint(it));
    let is_log_link = |log: &PathBuf| fs::read_link(log).is_ok_and(|it| it == Path::new("urd/wal"));
    database.or(Some(default_log_dir(data_dir)).filter(is_log_link))
}

/// Fails if a database was copied onto `db`, and so has replaced the placeholder.
pub(crate) fn remove_placeholder(data_dir: &Path) -> Result<(), UpgradeError> {
    let touch = snap_dir(data_dir).join(".touch");
    let placeholder = touch.join(CHECKPOINT_PATH);
    let Ok(found) = fs::metadata(&placeholder) else { return Ok(()) };
    if found.len() > PAGE_BYTES as u64 && !is_old_checkpoint(&placeholder) {
        return Err(UpgradeError::BesideMember { state: state_dir(data_dir), other: placeholder });
    }
    // A placeholder that stays does no harm.
    remove(&touch.join("urd")).unwrap_or_else(|error| tracing::warn!("{error}"));
    Ok(())
}

/// If the log of an old state directory is a link that leads out of it, makes `member/wal` that
/// link instead, so that the log stays on its disk.
pub(crate) fn relink_log(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), UpgradeError> {
    let inner_log = inner_log_dir(&state_dir(data_dir));
    let leads_out = |target: &PathBuf| target.is_absolute() || target.starts_with("..");
    let Some(target) = fs::read_link(&inner_log).ok().filter(leads_out) else { return Ok(()) };
    // The link has moved unchanged from `member/urd/wal`, which is one level deeper than
    // `member/wal`.
    let target = target.strip_prefix("..").unwrap_or(&target);
    let default_log = default_log_dir(data_dir);
    let is_wal_dir = wal_dir.is_some_and(|it| is_same(it, &default_log));
    if !is_same(&default_log, &default_log.with_file_name(target)) && !is_wal_dir {
        // The link `urd/wal` dangles now, and is simply replaced.
        if default_log.exists() {
            remove_or_rename_aside(&default_log)
                .map_err(|source| io_error("move", &default_log, source))?;
        }
        link(target, &default_log)?;
    }
    remove(&inner_log)
}
