//! Opens a backup: a file of `etcdctl snapshot save`, or `member/snap/db` of a stopped member.
//!
//! A member of Urd has no `member/snap/db`, but the path stands for the member. The checkpoint and
//! the log are converted to a snapshot in memory. A copy of an earlier release's `db` only lists
//! other files, or has the data without the log.

use std::path::Path;

use futures_lite::future::block_on;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{EtcdFileError, export};
use urd_start::data_dir::is_etcd_database;
use urd_store::Store;
use urd_upgrade::CheckpointFile;
use urd_wal::disk::read_only::ReadOnlyDisk;

use crate::failure::{Failure, complain};
use crate::member::{Directories, OfflineMember, check_store};

/// The policy for a checkpoint without its log. Such a checkpoint lacks the later writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingLog {
    Refuse,
    /// Accepts a lone checkpoint file of an earlier release, as `--skip-hash-check` always has.
    RefuseForMember,
    Warn,
}

/// Opens a backup, or a member's data, as an etcd database.
pub(crate) fn open(file: &Path, missing_log: MissingLog) -> Result<Database, Failure> {
    let directory = urd_base::files::parent(file);
    let data_dir = directory.join("../..");
    let is_member_link = file.ends_with("db") && is_beside_member(directory);
    let not_etcd_error = match Database::open(file) {
        Err(error @ EtcdFileError::NotEtcd(_)) => Some(error),
        _ if is_member_link && !is_etcd_database(file) => None,
        // A backup that is refreshed in place keeps the database from before the migration.
        Ok(_) if is_member_link && directory.join("urd/identity.json").exists() => {
            return Err(two_sets_of_data_failure(file));
        }
        opened => return opened.map_err(|error| file_failure(file, error)),
    };
    let directories = Directories { data_dir, wal_dir: None };
    let member = if is_member_link { Some(OfflineMember::open(&directories)?) } else { None };
    let has_log = |member: &OfflineMember| member.log_dir.read_dir().is_ok_and(|it| it.count() > 0);
    let mut store = match member.as_ref() {
        Some(member) if has_log(member) => match member.recovered_store() {
            Err(_) if missing_log == MissingLog::Warn => {
                accept_without_log(file, member.checkpoint_store()?, true)?
            }
            recovered => recovered?,
        },
        Some(member) => {
            accept_without_log(file, member.checkpoint_store()?, missing_log == MissingLog::Warn)?
        }
        None => {
            // A copy of a checkpoint file has all data only if an earlier release wrote it.
            // Otherwise it only lists other files.
            let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let disk = ReadOnlyDisk::new(directory);
            match block_on(urd_upgrade::read_checkpoint_file(&disk, name))? {
                CheckpointFile::Whole(engine) => accept_without_log(
                    file,
                    Store::open(*engine)?,
                    missing_log != MissingLog::Refuse,
                )?,
                CheckpointFile::List => return Err(manifest_only_failure(file)),
                CheckpointFile::Unknown => {
                    return Err(not_etcd_error
                        .map_or_else(|| manifest_only_failure(file), |it| file_failure(file, it)));
                }
            }
        }
    };
    check_store(&store)?;
    // Convert the data to etcd's format in memory.
    let bytes = export::to_bytes(store.publish()).map_err(Failure::damaged)?;
    Database::from_bytes(bytes).map_err(|error| file_failure(file, error))
}

/// Whether the directory `snap` has a member's state directory in it, or beside it as in an
/// [old layout](urd_upgrade::OldLayout).
fn is_beside_member(snap: &Path) -> bool {
    ["urd", "../urd"].iter().any(|state| snap.join(state).exists())
}

fn accept_without_log(file: &Path, store: Store, is_allowed: bool) -> Result<Store, Failure> {
    let file = file.display();
    let revision = store.view().revision();
    let text = format!(
        "{file} is a checkpoint of Urd at revision {revision}, and lacks the later writes, which are in the member's log"
    );
    if !is_allowed {
        return Err(Failure::Unusable(format!(
            "{text}. For a backup, use `etcdctl snapshot save`, or copy member/snap and member/wal of a stopped member. \
             If the member has run with --wal-dir, make member/wal a link to that directory. `snapshot restore --without-log` \
             restores this file as it is"
        )));
    }
    complain(&format!("warning: {text}"));
    Ok(store)
}

fn two_sets_of_data_failure(file: &Path) -> Failure {
    Failure::Unusable(format!(
        "{} is a database of etcd, but the same directory has the data of an Urd member, which are newer if this is a \
         backup that was refreshed after a migration. Move the file away. Then repeat the command to use Urd's data, or \
         give the file's new path to use etcd's",
        file.display()
    ))
}

fn manifest_only_failure(file: &Path) -> Failure {
    Failure::Unusable(format!(
        "{} is a checkpoint of Urd, which only lists other files. For a backup, use `etcdctl snapshot save`, or copy \
         member/snap and member/wal of a stopped member",
        file.display()
    ))
}

pub(crate) fn file_failure(file: &Path, error: EtcdFileError) -> Failure {
    let text = format!("{}: {error}", file.display());
    match error {
        EtcdFileError::InUse => Failure::InUse(text),
        EtcdFileError::Io(_) | EtcdFileError::BumpTooFar(_) => Failure::Unusable(text),
        _ => Failure::Damaged(vec![text]),
    }
}
