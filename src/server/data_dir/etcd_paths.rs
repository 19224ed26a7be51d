//! etcd's paths in `member`: finds data of etcd there, and fills them for scripts that expect etcd.
//!
//! | path | in a member of Urd | reason |
//! |---|---|---|
//! | `snap/db` | a link to the checkpoint | scripts test for it, measure it, and pass it to `etcdutl` |
//! | `wal` | a link to the log, without `--wal-dir` | installers take it for the sign of a member with data |
//! | `snap/.touch` | a directory | etcd writes a file of this name before it opens its data, and ends if it cannot |

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use urd_config::{MEMBER, log_dir, state_dir, tree_dir};
use urd_store::storage::CHECKPOINT_FILE;

use super::files::names;

/// Leading bytes of `snap/db` that are compared with Urd's checkpoint to recognize a copy. They include the checkpoint's number.
const HEAD_BYTES: u64 = 8192;

/// Whether a directory has files of etcd's log.
pub fn has_log(directory: &Path) -> bool {
    names(directory).any(|name| name.ends_with(".wal"))
}

/// The path of `member/snap` or `member/wal`, whichever holds data that etcd wrote. `None` if neither does.
pub fn data(data_dir: &Path) -> Option<PathBuf> {
    let member = data_dir.join(MEMBER);
    let (snap, log) = (member.join("snap"), member.join("wal"));
    let database = snap.join("db");
    let has_database = database.exists() && !is_checkpoint(&database, data_dir);
    if has_database || names(&snap).any(|name| name.ends_with(".snap")) {
        return Some(snap);
    }
    Some(log).filter(|log| has_log(log))
}

/// Whether `database` (`member/snap/db`) is Urd's link to its checkpoint, or the copy that `scp -r` makes of such a link.
fn is_checkpoint(database: &Path, data_dir: &Path) -> bool {
    let head = |path: &Path| {
        let mut bytes = Vec::new();
        File::open(path)?.take(HEAD_BYTES).read_to_end(&mut bytes).map(|_| bytes)
    };
    let checkpoint = tree_dir(&state_dir(data_dir)).join(CHECKPOINT_FILE);
    fs::read_link(database).is_ok_and(|target| target == to_checkpoint())
        || head(database).is_ok_and(|bytes| head(&checkpoint).is_ok_and(|own| own == bytes))
}

fn to_checkpoint() -> PathBuf {
    tree_dir(Path::new("../urd")).join(CHECKPOINT_FILE)
}

/// Makes etcd exit if it is started on this data directory: a directory takes the name of a file that etcd must write.
pub fn block_etcd(data_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(data_dir.join(MEMBER).join("snap/.touch"))
}

/// Creates the missing paths that scripts for etcd expect under `member/`. Syncs nothing: each start creates them again.
pub fn fill(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<()> {
    if data(data_dir).is_some() {
        return Ok(());
    }
    let member = data_dir.join(MEMBER);
    block_etcd(data_dir)?;
    let (database, log) = (member.join("snap/db"), member.join("wal"));
    if !database.is_symlink() {
        // Replace `snap/db` by a symlink to Urd's checkpoint. The directory has no data of etcd, so a file there can only be a
        // copy of the checkpoint.
        fs::remove_file(&database).ok();
        symlink(to_checkpoint(), database)?;
    }
    if wal_dir.is_none() && log.symlink_metadata().is_err() {
        symlink(log_dir(Path::new("urd"), None), log)?;
    }
    Ok(())
}
