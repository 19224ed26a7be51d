//! Finds out what a data directory holds, and prepares it for a start.
//!
//! As in etcd, `member/snap` and the log are the whole state of a member, and other files in the data directory do not count. A
//! start never ignores data in `member`: they would seem to be lost, or a restore would have no effect.
//!
//! A later start must find the log. Without the earlier `--wal-dir`, or before its disk is mounted, the directory is empty,
//! and a new log there would forget every write since the last checkpoint, and the member's votes. A member makes its first
//! checkpoint file before it serves: without one, an earlier start has failed, and there is nothing to find.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::command_line;
use urd_base::files::if_present;
use urd_config::{ClusterState, Config, MEMBER, engine_dir, log_dir, snap_dir, state_dir};
use urd_member::repair::marker::Marker;

use crate::data_dir::{
    CHECKPOINT_FILE, DataDir, DataDirError, DataDirLayout, IDENTITY, LOCK, MEMBERS, StoredIdentity,
    etcd_paths, flat, has_log, has_member, io_error, is_of_log, log_end, log_move, log_owner,
    make_private, names, nested,
};
use crate::error::RunError;
use crate::listeners::certificates;
use crate::repair::known::KnownMembers;

/// Names in `member` that a first start accepts. `etcd` and `urd.reverted` are kept by a take-over and by a revert.
const KNOWN_IN_MEMBER: [&str; 5] = ["snap", "wal", "urd", "etcd", "urd.reverted"];
/// Paths in `member` that `mv restored/member/snap DATA/member/snap` and the like create if their target exists.
const MISPLACED: [&str; 2] = ["snap/snap", "wal/wal"];

/// Chooses the data directory if `--data-dir` is not given. Urd's default directory wins if it holds a member's data. Otherwise
/// etcd's default, `NAME.etcd`, is used if it exists or this binary is called `etcd`.
pub fn with_data_dir(config: &Config) -> Config {
    let mut config = config.clone();
    if config.is_data_dir_given {
        return config;
    }
    let of_etcd = PathBuf::from(format!("{}.etcd", config.name));
    if [MEMBER, IDENTITY].iter().any(|name| config.data_dir.join(name).exists()) {
        if of_etcd.join(MEMBER).exists() {
            let used = config.data_dir.display();
            let ignored = of_etcd.display();
            tracing::warn!("using {used}, and ignoring {ignored}: choose one with --data-dir");
        }
    } else if of_etcd.is_dir() || command_line::is_called("etcd") {
        config.data_dir = of_etcd;
    }
    config
}

/// Checks that this start may use the data directory, and moves an earlier release's files to their places. A refusal changes
/// nothing. Data of an etcd must be converted before this call.
pub fn prepare(config: &Config, data_dir: &mut DataDir) -> Result<(), DataDirError> {
    let wal_dir = config.wal_dir.as_deref();
    let layout = data_dir.update_layout()?;
    if layout != DataDirLayout::Current {
        check_move(config, data_dir, layout)?;
        data_dir.move_files(wal_dir)?;
    }
    let known = KnownMembers::read(&config.state_dir());
    if let Some(known) = &known {
        known.restore_identity(&config.state_dir())?;
    }
    if data_dir.stored_identity()?.is_none() {
        let may_get_data = config.initial_cluster_state == ClusterState::Existing
            || config.auto_rejoin
            || config.restore.is_some();
        return check_first_start(config, may_get_data);
    }
    if let Some(other) = foreign_data(&config.data_dir) {
        return Err(DataDirError::BesideMember { state: config.state_dir(), other });
    }
    log_move::unpack(&config.data_dir, wal_dir)?;
    // The member was restored without `--wal-dir`, so its log will move there. That place must be free.
    if let Some(log) = wal_dir.filter(|log| log_move::brings_log(&config.data_dir, log)) {
        if log_owner::is_paired(&config.state_dir(), log) {
            // An earlier start was killed while it copied the log there.
            return Ok(());
        }
        return log_owner::check_free(log, &config.data_dir);
    }
    let has_peers = known.is_some_and(|known| known.members().len() > 1);
    match find_log(config, data_dir) {
        // The directory is the right one, and has lost its segments. The peers can repair that.
        Err(DataDirError::NoLog { directory, .. })
            if has_peers && log_owner::is_paired(&config.state_dir(), &directory) =>
        {
            make_private(&config.engine_dir())?;
            let marker = config.engine_dir().join(Marker::Check.file_name());
            tracing::error!("{} has no log", directory.display());
            fs::write(&marker, "").map_err(|source| io_error("create", &marker, source))
        }
        found => found,
    }
}

/// Checks that the files of an earlier release are complete, and that their new places are free.
fn check_move(
    config: &Config,
    data_dir: &DataDir,
    layout: DataDirLayout,
) -> Result<(), DataDirError> {
    let path = &config.data_dir;
    let mut other = foreign_data(path);
    other = other.or(Some(config.state_dir()).filter(|state| has_member(state)));
    if layout == DataDirLayout::Nested {
        let log = log_dir(path, None);
        // Only this release gives a log such a file.
        let is_newer = names(&log).any(|name| urd_wal::is_owner_file(&name));
        if other.is_none() && is_newer {
            other = Some(log);
        }
        if let Some(other) = other {
            return Err(DataDirError::BesideMember { state: data_dir.state_dir(), other });
        }
        nested::check_movable(path)?;
    } else {
        other = other.or(Some(nested::directory(path)).filter(|state| has_member(state)));
        other = other.or(unknown_in_member(config)?.first().map(|it| path.join(MEMBER).join(it)));
        if let Some(other) = other {
            return Err(DataDirError::BesideFlat { data_dir: path.clone(), other });
        }
    }
    if layout == DataDirLayout::Moving {
        return Ok(());
    }
    let state = data_dir.state_dir();
    match data_dir.stored_identity() {
        Err(DataDirError::Identity { .. }) if KnownMembers::read(&state).is_some() => {}
        stored => drop(stored?),
    }
    // A member that was restored without `--wal-dir` has its log with it, and has not written `log-end` yet.
    let is_restored = log_owner::is_paired(&state, &data_dir.log_dir(None));
    if is_restored && log_end::read(&state) == Ok(urd_wal::KnownEnd::default()) {
        return Ok(());
    }
    find_log(config, data_dir)
}

/// Creates and locks the member's directories. `fresh` is the identity to store at a first start, in which case an error removes
/// the empty directories again.
pub fn create(
    config: &Config,
    data_dir: &mut DataDir,
    fresh: Option<&StoredIdentity>,
) -> Result<(), DataDirError> {
    if let Some(identity) = fresh {
        // Check again that the data directory has no member's data: files may have appeared while this start waited for peers.
        check_first_start(config, identity.initial_members.is_empty())?;
    }
    let created = create_directories(config, data_dir, fresh);
    if fresh.is_some() && !matches!(created, Ok(()) | Err(DataDirError::InUse(_))) {
        remove_empty(&config.data_dir);
    }
    created?;
    if let Err(error) = etcd_paths::fill(&config.data_dir) {
        tracing::warn!(%error, "cannot create member/snap/.touch and the link member/snap/db");
    }
    Ok(())
}

/// Creates and locks the directories of the log and the store. At a first start, sets a former log aside and stores the identity
/// `fresh`. Later, moves the log of a member that was restored without `--wal-dir` there.
fn create_directories(
    config: &Config,
    data_dir: &mut DataDir,
    fresh: Option<&StoredIdentity>,
) -> Result<(), DataDirError> {
    let log = config.log_dir();
    make_private(&log)?;
    make_private(&config.engine_dir())?;
    data_dir.lock_member()?;
    data_dir.lock_directory(&log)?;
    if let Some(identity) = fresh {
        log_move::set_aside(&log)?;
        return data_dir.claim(identity);
    }
    if log_move::brings_log(&config.data_dir, &log) {
        log_move::adopt(&config.data_dir, &log)?;
    }
    Ok(())
}

/// Removes the lock file and the empty directories of a first start that has failed.
fn remove_empty(data_dir: &Path) {
    let state = state_dir(data_dir);
    fs::remove_file(state.join(LOCK)).ok();
    let member = data_dir.join(MEMBER);
    for path in [engine_dir(&state), state, snap_dir(data_dir), log_dir(data_dir, None), member] {
        fs::remove_dir(path).ok();
    }
}

/// Says in the error of a start that the data directory is an incomplete copy, if that explains the error.
pub fn explain(config: &Config, error: RunError) -> RunError {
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

/// Whether the data directory or `--wal-dir` has data of an etcd, and there is no member of Urd yet.
pub fn is_of_etcd(config: &Config, data_dir: &DataDir) -> bool {
    let has_member = data_dir.is_of_earlier_release() || has_member(&config.state_dir());
    let has_log = config.wal_dir.as_deref().is_some_and(etcd_paths::has_log);
    !has_member && (has_log || etcd_paths::data(&config.data_dir).is_some())
}

/// Data of etcd in `member`, or a misplaced restore: `mv restored/member DATA/member` creates `member/member` if its target
/// exists.
fn foreign_data(data_dir: &Path) -> Option<PathBuf> {
    let member = data_dir.join(MEMBER);
    let mut misplaced = [MEMBER].into_iter().chain(MISPLACED).map(|name| member.join(name));
    etcd_paths::data(data_dir).or(misplaced.find(|path| path.exists()))
}

/// Names of the files and directories in `DATA/member` that neither Urd nor etcd uses.
fn unknown_in_member(config: &Config) -> Result<Vec<String>, DataDirError> {
    let member = config.data_dir.join(MEMBER);
    let mut found = entries(&member)?;
    found.retain(|name| {
        !KNOWN_IN_MEMBER.contains(&name.as_str())
            && !flat::contains(&member.join(name), config.wal_dir.as_deref())
    });
    let misplaced = MISPLACED.into_iter().filter(|name| member.join(name).exists());
    found.extend(misplaced.map(str::to_owned));
    Ok(found)
}

/// Checks that the directories have no part of a member. `gets_data` says whether the data come from a cluster or an archive.
/// Only then may the former log in `--wal-dir` be set aside: otherwise a lost `member` would become an empty cluster.
fn check_first_start(config: &Config, gets_data: bool) -> Result<(), DataDirError> {
    let data_dir = &config.data_dir;
    let state = config.state_dir();
    let default = log_dir(data_dir, None);
    if has_member(&state) {
        return Err(DataDirError::LogWithoutIdentity(state));
    }
    if has_log(&default) {
        return Err(DataDirError::LogWithoutIdentity(default));
    }
    let database = etcd_paths::database(data_dir);
    if etcd_paths::is_checkpoint(&database) {
        return Err(DataDirError::OnlyLink(database));
    }
    if fs::read_link(&default).is_ok_and(|target| target == Path::new("urd/wal")) {
        return Err(DataDirError::OnlyLink(default));
    }
    // Release 0.1.0 kept its files directly in the data directory. Such files prevent a first start, unless they are leftovers:
    // an upgrade moves the files to `member`, but cannot move a mount point.
    if let Some(directory) = flat::data(data_dir, config.wal_dir.as_deref())
        && !flat::was_moved(data_dir)
    {
        return Err(DataDirError::LogWithoutIdentity(directory));
    }
    let names = unknown_in_member(config)?;
    if !names.is_empty() {
        return Err(DataDirError::NotEmpty { directory: data_dir.join(MEMBER), names });
    }
    // Refuse the data directory of a v2 proxy: etcd would start a proxy there, not a member.
    if data_dir.join("proxy/cluster").exists() {
        let names = vec!["proxy".to_owned()];
        return Err(DataDirError::NotEmpty { directory: data_dir.clone(), names });
    }
    let log = config.log_dir();
    if has_log(&log) && !gets_data {
        return Err(DataDirError::LogWithoutIdentity(log));
    }
    log_owner::check_free(&log, data_dir)
}

/// Checks that the member has its own log.
fn find_log(config: &Config, data_dir: &DataDir) -> Result<(), DataDirError> {
    let wal_dir = config.wal_dir.as_deref();
    let state = data_dir.state_dir();
    let tree = engine_dir(&state);
    // A missing log is no error if a repair was interrupted while it replaced all of this member's files.
    let is_replaced = tree.join(Marker::Replace.file_name()).exists();
    let has_served = tree.join(CHECKPOINT_FILE).exists() || state.join(MEMBERS).exists();
    if !has_served && !has_log(&data_dir.log_dir(wal_dir)) && data_dir.is_of_earlier_release() {
        return Ok(());
    }
    data_dir.check_log(wal_dir)?;
    if has_served && !is_replaced {
        return data_dir.check_segments(wal_dir);
    }
    Ok(())
}

/// Sorted names of the files that block a restore to `data_dir`. Leftovers of a deleted member or a failed start do not.
pub fn of_target(data_dir: &Path) -> Result<Vec<String>, DataDirError> {
    let mut found = entries(data_dir)?;
    let member = data_dir.join(MEMBER);
    let is_free = |name: &String| {
        let inner = entries(&member.join(name));
        match name.as_str() {
            "snap" => inner.is_ok_and(|names| names.iter().all(|name| name == "urd")),
            "wal" => inner.is_ok_and(|names| names.is_empty()),
            name => KNOWN_IN_MEMBER.contains(&name),
        }
    };
    let is_member_free = entries(&member).is_ok_and(|names| names.iter().all(is_free))
        && !has_member(&state_dir(data_dir))
        && !has_member(&nested::directory(data_dir));
    found.retain(|name| match name.as_str() {
        MEMBER => !is_member_free,
        LOCK | certificates::DIRECTORY => false,
        IDENTITY => !flat::was_moved(data_dir),
        name => !flat::is_left(data_dir, name),
    });
    Ok(found)
}

/// Sorted names of the files in `wal_dir` that block a restore to `data_dir`. A log that belonged to `data_dir` is left out.
pub fn of_target_log(data_dir: &Path, wal_dir: &Path) -> Result<Vec<String>, DataDirError> {
    let mut found = entries(wal_dir)?;
    if log_owner::is_from(wal_dir, data_dir) {
        found.retain(|name| !is_of_log(name) && !log_owner::is_owner(name));
    }
    Ok(found)
}

/// Whether `name` is one that file systems, volumes, network storage, editors or backup tools leave in any directory.
fn is_trace(name: &str) -> bool {
    name.starts_with(['.', '#'])
        || name.ends_with('~')
        || ["lost+found", "aquota.user", "aquota.group", "@eaDir"].contains(&name)
}

/// Sorted names in a directory, without hidden files, `lost+found` and similar leftovers.
fn entries(directory: &Path) -> Result<Vec<String>, DataDirError> {
    if_present(fs::read_dir(directory)).map_err(|source| io_error("list", directory, source))?;
    let mut found: Vec<String> = names(directory).filter(|name| !is_trace(name)).collect();
    found.sort_unstable();
    Ok(found)
}

#[cfg(test)]
mod tests;
