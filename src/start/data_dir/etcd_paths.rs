//! etcd's files in `member`: finds etcd's data there, and keeps etcd away from Urd's.
//!
//! - `snap/db` does not exist. A job that backs up only this file must fail, and whatever stood
//!   there, `cp -a`, `rsync` or `tar` would copy it without a complaint. `urdutl` still takes the
//!   path for the whole member.
//! - `snap/README` says so. It also gives away a copy of `snap` that lacks the subdirectories.
//! - `snap/.touch` is a directory. etcd writes a file with this name before it opens its data, and
//!   exits if it cannot.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::files::{if_present, names};
use urd_config::{log_dir, snap_dir};
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{EtcdFileError, buckets};
use urd_upgrade::is_old_checkpoint;
use urd_wal::is_owner_file;

use super::error::{DataDirError, io_error};
use super::files::{create_private_dir, replace};

const README_FILE: &str = "README";
const README: &str = "Urd has no file `db`. Its data are in the directory `urd` and in the log.\n\
    For a backup, use `etcdctl snapshot save`, or copy member/snap and member/wal of a stopped member.\n";

/// Whether a directory has files of etcd's log.
pub fn has_log(directory: &Path) -> bool {
    names(directory).any(|name| is_segment(&name))
}

/// Whether `name` is that of a segment of etcd's log. Urd's owner file, `urd-TOKEN.wal`, is not: it
/// has that suffix only because etcd deletes a log directory without such a file.
pub fn is_segment(name: &str) -> bool {
    name.ends_with(".wal") && !is_owner_file(name)
}

/// The path `member/snap/db`.
pub fn database(data_dir: &Path) -> PathBuf {
    snap_dir(data_dir).join("db")
}

/// A link or a note that shows that a member's state directory was in `member`.
pub fn find_trace_of_member(data_dir: &Path) -> Option<PathBuf> {
    let readme = snap_dir(data_dir).join(README_FILE);
    urd_upgrade::find_old_link(data_dir).or_else(|| has_readme(data_dir).then_some(readme))
}

fn has_readme(data_dir: &Path) -> bool {
    fs::read(snap_dir(data_dir).join(README_FILE)).is_ok_and(|text| text.starts_with(b"Urd "))
}

/// The path of `member/snap` or `member/wal`, whichever holds data that etcd wrote. `None` if
/// neither does.
pub fn find_data(data_dir: &Path) -> Option<PathBuf> {
    let snap = snap_dir(data_dir);
    if is_etcd_database(&database(data_dir)) || names(&snap).any(|name| name.ends_with(".snap")) {
        return Some(snap);
    }
    Some(log_dir(data_dir, None)).filter(|log| has_log(log))
}

/// Whether the file `member/snap/db` at `path` exists, and is neither left by an earlier release of
/// Urd nor an empty database beside Urd's data.
#[must_use]
pub fn is_etcd_database(path: &Path) -> bool {
    path.exists() && !is_old_checkpoint(path) && !(is_etcd_blocked(path) && is_empty_database(path))
}

/// Only Urd makes `.touch` a directory.
fn is_etcd_blocked(database: &Path) -> bool {
    database.with_file_name(".touch").is_dir()
}

/// etcd's offline tools, such as `etcdutl defrag`, create a database if there is none. A database on
/// which etcd has run lists at least the members.
fn is_empty_database(path: &Path) -> bool {
    let check = || -> Result<bool, EtcdFileError> {
        let database = Database::open_lazily(path)?;
        for name in [buckets::KEY, buckets::MEMBERS] {
            if database.bucket(name.as_bytes())?.is_some_and(|it| it.entries().next().is_some()) {
                return Ok(false);
            }
        }
        Ok(true)
    };
    check().unwrap_or(false)
}

/// Makes etcd exit if it is started on this data directory, and removes a `member/snap/db` that has
/// no data.
pub fn block_etcd(data_dir: &Path) -> Result<(), DataDirError> {
    let touch = snap_dir(data_dir).join(".touch");
    create_private_dir(&touch)?;
    if !has_readme(data_dir) {
        replace(&snap_dir(data_dir), README_FILE, README.as_bytes())?;
    }
    let database = database(data_dir);
    if !is_etcd_database(&database) {
        if_present(fs::remove_file(&database)).map_err(|it| io_error("remove", &database, it))?;
    }
    Ok(())
}
