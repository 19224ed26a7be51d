//! Finds out what a data directory holds, and prepares it for a start. `inventory` reads the
//! directory, `plan` decides without I/O, and this file acts. Before that, `upgrade` converts old
//! layouts and files.
//!
//! As in etcd, `member/snap` and the log are the whole state of a member, and other files in the
//! data directory do not count. A start never ignores data in `member`: they would seem to be lost,
//! or a restore would have no effect.
//!
//! A later start must find the log. Without the earlier `--wal-dir`, or before its disk is mounted,
//! the directory is empty, and a new log there would forget every write since the last checkpoint,
//! and the member's votes. A member makes its first checkpoint file before it serves: without one,
//! an earlier start has failed, and there is nothing to find.

mod inventory;
mod plan;
pub(crate) mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};

use urd_cli::command_line;
use urd_config::{ClusterState, Config, MEMBER, engine_dir, log_dir, snap_dir, state_dir};
use urd_member::repair::marker::Marker;

use self::inventory::{Inventory, KNOWN_NAMES_IN_MEMBER, names_without_system_files};
use self::plan::Step;
use crate::data_dir::{
    DataDir, DataDirError, IDENTITY, LOCK, StoredIdentity, create_private_dir, etcd_paths,
    has_member, io_error, is_of_log, leftovers, log_end, log_move, log_owner,
};
use crate::error::RunError;
use crate::listeners::certificates;

/// Chooses the data directory if `--data-dir` is not given. Urd's default directory wins if it
/// holds a member's data. Otherwise etcd's default, `NAME.etcd`, is used if it exists or this
/// binary is called `etcd`.
pub fn with_default_data_dir(config: &Config) -> Config {
    let mut config = config.clone();
    if !config.is_data_dir_given
        && ![MEMBER, IDENTITY].iter().any(|name| config.data_dir.join(name).exists())
        && (etcd_default_dir(&config).is_dir() || command_line::is_invoked_as("etcd"))
    {
        config.data_dir = etcd_default_dir(&config);
    }
    config
}

/// Fails if [`with_default_data_dir`] has passed over a member in etcd's default directory. That is
/// where etcd's tools restore a snapshot, and the restore would have no effect.
pub(crate) fn check_default_data_dir(config: &Config) -> Result<(), DataDirError> {
    let other = etcd_default_dir(config);
    if config.is_data_dir_given || config.data_dir == other || !other.join(MEMBER).exists() {
        return Ok(());
    }
    Err(DataDirError::TwoDefaults(config.data_dir.clone(), other))
}

fn etcd_default_dir(config: &Config) -> PathBuf {
    PathBuf::from(format!("{}.etcd", config.name))
}

/// Checks that this start may use the data directory, and puts its files in their places. Data of an
/// etcd must be converted before this call.
///
/// The directory is read again after each step, so the start that follows a crash takes the same
/// path as one that was not interrupted.
pub fn prepare(config: &Config, data_dir: &mut DataDir) -> Result<(), DataDirError> {
    let gets_data = config.initial_cluster_state == ClusterState::Existing
        || config.auto_rejoin
        || config.restore.is_some();
    upgrade::directory(config, data_dir)?;
    let mut taken_steps = Vec::new();
    while let Some(step) = plan::next_step(&Inventory::read(config, data_dir)?, gets_data)? {
        assert!(!taken_steps.contains(&step), "invariant: {step:?} removes its own cause");
        take_step(&step, config)?;
        taken_steps.push(step);
    }
    Ok(())
}

fn take_step(step: &Step, config: &Config) -> Result<(), DataDirError> {
    let wal_dir = config.wal_dir.as_deref();
    let state = config.state_dir();
    match step {
        Step::RestoreIdentity(copy) => copy.restore_identity(&state),
        Step::MoveLogOutOfStateDir => log_move::move_out_of_state_dir(&config.data_dir, wal_dir),
        Step::SetAside(files) => leftovers::set_aside(&state, files),
        Step::RequestRepair => {
            tracing::error!("{} has no log", config.log_dir().display());
            create_private_dir(&config.engine_dir())?;
            let marker = config.engine_dir().join(Marker::Check.file_name());
            fs::write(&marker, "").map_err(|source| io_error("create", &marker, source))
        }
    }
}

/// Creates and locks the member's directories. `first_identity` is the identity to store at a first
/// start, in which case an error removes the empty directories again.
pub fn create(
    config: &Config,
    data_dir: &mut DataDir,
    first_identity: Option<&StoredIdentity>,
) -> Result<(), DataDirError> {
    if let Some(identity) = first_identity {
        // Check again that the data directory has no member's data: files may have appeared while
        // this start waited for peers. A member without initial members joins a cluster, and gets
        // its data from there.
        plan::check_first_start(
            &Inventory::read(config, data_dir)?,
            identity.initial_members.is_empty(),
        )?;
    }
    let created = create_directories(config, data_dir, first_identity);
    if first_identity.is_some() && !matches!(created, Ok(()) | Err(DataDirError::InUse(_))) {
        remove_empty_directories(&config.data_dir);
    }
    created?;
    leftovers::touch_checkpoint(&config.state_dir());
    if let Err(error) = etcd_paths::block_etcd(&config.data_dir) {
        tracing::warn!(%error, "cannot create .touch and README in member/snap, or remove db");
    }
    Ok(())
}

/// Creates and locks the directories of the log and the store. At a first start, sets a former log
/// aside and stores `first_identity`. At a later one, moves the log of a member that was restored
/// without `--wal-dir` to that directory.
fn create_directories(
    config: &Config,
    data_dir: &mut DataDir,
    first_identity: Option<&StoredIdentity>,
) -> Result<(), DataDirError> {
    let log = config.log_dir();
    create_private_dir(&log)?;
    create_private_dir(&config.engine_dir())?;
    data_dir.lock_state_dir()?;
    data_dir.lock_directory(&log)?;
    if let Some(identity) = first_identity {
        log_move::set_aside(&log)?;
        return data_dir.write_first_identity(identity);
    }
    if log_move::must_move_to_wal_dir(&config.data_dir, &log) {
        log_move::move_to_wal_dir(&config.data_dir, &log)?;
    }
    Ok(())
}

/// Removes the lock file and the empty directories of a first start that has failed.
fn remove_empty_directories(data_dir: &Path) {
    let state = state_dir(data_dir);
    fs::remove_file(state.join(LOCK)).ok();
    let member = data_dir.join(MEMBER);
    for path in [engine_dir(&state), state, snap_dir(data_dir), log_dir(data_dir, None), member] {
        fs::remove_dir(path).ok();
    }
}

/// Wraps the `error` of a start in an explanation, if it is about missing or damaged data and the
/// file `log-end` shows that the data directory was copied from a running member.
pub fn explain_incomplete_copy(config: &Config, error: RunError) -> RunError {
    let is_about_data = matches!(
        error,
        RunError::Repair(_)
            | RunError::Replay(urd_member::raft::Fatal::Gap { .. })
            | RunError::DataDir(DataDirError::LostLogEnd { .. })
    );
    if is_about_data && log_end::read(&config.state_dir()).is_ok_and(|end| end.is_of_live_copy) {
        let member = config.data_dir.join(MEMBER);
        return DataDirError::IncompleteCopy { member, found: error.to_string() }.into();
    }
    error
}

/// Whether the data directory or `--wal-dir` has data of an etcd, and there is no member of Urd
/// yet.
pub fn is_of_etcd(config: &Config, data_dir: &DataDir) -> bool {
    let has_urd_member = data_dir.old_layout().is_some() || has_member(&config.state_dir());
    let has_etcd_log = config.wal_dir.as_deref().is_some_and(etcd_paths::has_log);
    !has_urd_member && (has_etcd_log || etcd_paths::find_data(&config.data_dir).is_some())
}

/// Sorted names of the files that block a restore to `data_dir`. Leftovers of a deleted member or a
/// failed start do not. Nor do hidden files, `lost+found` and the like.
pub fn names_blocking_restore(data_dir: &Path) -> Result<Vec<String>, DataDirError> {
    let mut found = names_without_system_files(data_dir)?;
    let member = data_dir.join(MEMBER);
    let is_leftover = |name: &String| {
        let inner_names = names_without_system_files(&member.join(name));
        match name.as_str() {
            // A failed first start leaves `snap/urd`. `has_member` below checks that it has no
            // data.
            "snap" => inner_names.is_ok_and(|names| names.iter().all(|name| name == "urd")),
            "wal" => inner_names.is_ok_and(|names| names.is_empty()),
            // `etcd` and `urd.reverted` only keep old files from a switch between etcd and Urd.
            // `urd`, an old state directory, is checked below.
            name => KNOWN_NAMES_IN_MEMBER.contains(&name),
        }
    };
    let has_only_leftovers = names_without_system_files(&member)
        .is_ok_and(|names| names.iter().all(is_leftover))
        && !has_member(&state_dir(data_dir))
        && urd_upgrade::OldLayout::find(data_dir)?.is_none();
    found.retain(|name| match name.as_str() {
        MEMBER => !has_only_leftovers,
        LOCK | certificates::SELF_SIGNED_DIR => false,
        name => !urd_upgrade::is_left_by_move(data_dir, name),
    });
    Ok(found)
}

/// Sorted names of the files in `wal_dir` that block a restore to `data_dir`. Hidden files,
/// `lost+found` and the like do not, nor does a log that belonged to `data_dir`, with the token
/// file that marks its owner.
pub fn log_names_blocking_restore(
    data_dir: &Path,
    wal_dir: &Path,
) -> Result<Vec<String>, DataDirError> {
    let mut found = names_without_system_files(wal_dir)?;
    if log_owner::was_used_with(wal_dir, data_dir) {
        found.retain(|name| !is_of_log(name) && !urd_wal::is_owner_file(name));
    }
    Ok(found)
}

#[cfg(test)]
mod tests;
