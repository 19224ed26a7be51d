//! etcd's files in `member`: finds etcd's data there, and provides the paths that etcd and scripts
//! look for.
//!
//! - `snap/db` is a link, because scripts test for it and pass it to `etcdutl`. It leads to a
//!   placeholder once the member has started: etcd's tools would turn an empty checkpoint into a
//!   database, and copying a snapshot there would overwrite it.
//! - `snap/.touch` is a directory. etcd writes a file with this name before it opens its data, and
//!   exits if it cannot.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use urd_base::files::parent;
use urd_config::{engine_dir, log_dir, snap_dir};
use urd_store::storage::CHECKPOINT_FILE;
use urd_wal::is_owner_file;

use super::error::DataDirError;
use super::files::{create_private_dir, link, names, replace};

const PAGE_BYTES: usize = 4096;
/// Padded to a page, it looks like a checkpoint of format 4, so a copy of it is recognized as ours.
const PLACEHOLDER: &[u8] =
    b"urd-tree\x04\0\0\0\nUrd's data are in member/snap/urd and in the log.\n";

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

/// The path of `member/snap` or `member/wal`, whichever holds data that etcd wrote. `None` if
/// neither does.
pub fn find_data(data_dir: &Path) -> Option<PathBuf> {
    let snap = snap_dir(data_dir);
    let database = database(data_dir);
    let has_database = database.exists() && !is_urd_checkpoint(&database);
    if has_database || names(&snap).any(|name| name.ends_with(".snap")) {
        return Some(snap);
    }
    Some(log_dir(data_dir, None)).filter(|log| has_log(log))
}

/// Whether `database` is Urd's link to its checkpoint, or the copy that `scp -r` makes of such a
/// link.
pub fn is_urd_checkpoint(database: &Path) -> bool {
    if let Ok(target) = fs::read_link(database) {
        return target.ends_with(checkpoint_link_target());
    }
    let mut head = Vec::new();
    // A checkpoint of release 0.1.0 has two meta pages, of which the first may be empty. A new
    // member's checkpoint has no bytes.
    let read = File::open(database)
        .and_then(|file| file.take(2 * PAGE_BYTES as u64).read_to_end(&mut head));
    // Only Urd makes `.touch` a directory.
    let is_etcd_blocked = database.with_file_name(".touch").is_dir();
    match read {
        Ok(0) => is_etcd_blocked,
        Ok(_) => head.chunks(PAGE_BYTES).any(|page| page.starts_with(b"urd-tree")),
        Err(_) => false,
    }
}

/// The target of the link `member/snap/db`: Urd's checkpoint, relative to `member/snap`.
fn checkpoint_link_target() -> PathBuf {
    engine_dir(Path::new("urd")).join(CHECKPOINT_FILE)
}

/// Release 0.3.0 recognizes its link by the end of the target.
fn placeholder_link_target() -> PathBuf {
    Path::new(".touch").join(checkpoint_link_target())
}

/// The placeholder, if a database was copied onto it through the link.
pub fn find_overwritten_placeholder(data_dir: &Path) -> Option<PathBuf> {
    let path = snap_dir(data_dir).join(placeholder_link_target());
    let is_larger = fs::metadata(&path).is_ok_and(|it| it.len() > PAGE_BYTES as u64);
    (is_larger && !is_urd_checkpoint(&path)).then_some(path)
}

/// Makes etcd exit if it is started on this data directory. Also links `member/snap/db` to Urd's
/// checkpoint, for scripts that look for etcd's database. The link replaces any file there, so the
/// caller must have moved etcd's database away.
pub fn block_etcd_and_link_db(data_dir: &Path) -> Result<(), DataDirError> {
    block_etcd_and_link_db_to(data_dir, &checkpoint_link_target())
}

/// Like [`block_etcd_and_link_db`], for a member whose files are in place.
pub fn block_etcd_and_its_tools(data_dir: &Path) -> Result<(), DataDirError> {
    let placeholder = placeholder_link_target();
    let mut page = PLACEHOLDER.to_vec();
    page.resize(PAGE_BYTES, 0);
    if !fs::read(snap_dir(data_dir).join(&placeholder)).is_ok_and(|found| found == page) {
        let directory = snap_dir(data_dir).join(parent(&placeholder));
        create_private_dir(&directory)?;
        replace(&directory, CHECKPOINT_FILE, &page)?;
    }
    block_etcd_and_link_db_to(data_dir, &placeholder)
}

fn block_etcd_and_link_db_to(data_dir: &Path, target: &Path) -> Result<(), DataDirError> {
    create_private_dir(&snap_dir(data_dir).join(".touch"))?;
    let database = database(data_dir);
    if fs::read_link(&database).is_ok_and(|found| found == target) {
        return Ok(());
    }
    link(target, &database)
}
