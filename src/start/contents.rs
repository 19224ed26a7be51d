//! Finds out what a data directory holds, and prepares it for a start.
//!
//! As in etcd, `member/snap` and the log are the whole state of a member, and other files in the
//! data directory do not count. A start never ignores data in `member`: they would seem to be lost,
//! or a restore would have no effect.
//!
//! A later start must find the log. Without the earlier `--wal-dir`, or before its disk is mounted,
//! the directory is empty, and a new log there would forget every write since the last checkpoint,
//! and the member's votes. A member makes its first checkpoint file before it serves: without one,
//! an earlier start has failed, and there is nothing to find.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::command_line;
use urd_base::files::if_present;
use urd_config::{ClusterState, Config, MEMBER, engine_dir, log_dir, snap_dir, state_dir};
use urd_member::repair::marker::Marker;

use crate::data_dir::{
    CHECKPOINT_FILE, DataDir, DataDirError, DataDirLayout, IDENTITY, LOCK, MEMBERS, StoredIdentity,
    create_private_dir, etcd_paths, flat, has_log, has_member, io_error, is_of_log, log_end,
    log_move, log_owner, names, nested,
};
use crate::error::RunError;
use crate::listeners::certificates;
use crate::repair::known_members::KnownMembers;

/// Names in `member` that a first start accepts. `etcd` and `urd.reverted` are kept by a take-over
/// and by a revert.
const KNOWN_NAMES_IN_MEMBER: [&str; 5] = ["snap", "wal", "urd", "etcd", "urd.reverted"];
/// Paths in `member` that `mv restored/member/snap DATA/member/snap` and the like create if their
/// target exists.
const MISPLACED_RESTORE_PATHS: [&str; 2] = ["snap/snap", "wal/wal"];

/// Chooses the data directory if `--data-dir` is not given. Urd's default directory wins if it
/// holds a member's data. Otherwise etcd's default, `NAME.etcd`, is used if it exists or this
/// binary is called `etcd`.
pub fn with_default_data_dir(config: &Config) -> Config {
    let mut config = config.clone();
    if config.is_data_dir_given {
        return config;
    }
    let etcd_default_dir = PathBuf::from(format!("{}.etcd", config.name));
    if [MEMBER, IDENTITY].iter().any(|name| config.data_dir.join(name).exists()) {
        if etcd_default_dir.join(MEMBER).exists() {
            let used = config.data_dir.display();
            let ignored = etcd_default_dir.display();
            tracing::warn!("using {used}, and ignoring {ignored}: choose one with --data-dir");
        }
    } else if etcd_default_dir.is_dir() || command_line::is_invoked_as("etcd") {
        config.data_dir = etcd_default_dir;
    }
    config
}

/// Checks that this start may use the data directory, and moves an earlier release's files to their
/// places. Those files are checked before they move, so that release can still run after their
/// refusal. Also restores a lost `identity.json` and completes an interrupted move of the log, even
/// if a later check fails. Data of an etcd must be converted before this call.
pub fn prepare(config: &Config, data_dir: &mut DataDir) -> Result<(), DataDirError> {
    let wal_dir = config.wal_dir.as_deref();
    let layout = data_dir.update_layout()?;
    if layout != DataDirLayout::Current {
        check_layout_upgrade(config, data_dir, layout)?;
        data_dir.upgrade_layout(wal_dir)?;
    }
    // The file `members` has a copy of `identity.json`.
    let known_members = KnownMembers::read(&config.state_dir());
    if let Some(known_members) = &known_members {
        known_members.restore_identity(&config.state_dir())?;
    }
    if data_dir.stored_identity()?.is_none() {
        let may_get_data = config.initial_cluster_state == ClusterState::Existing
            || config.auto_rejoin
            || config.restore.is_some();
        return check_first_start(config, may_get_data);
    }
    if let Some(foreign_path) = find_etcd_data_or_misplaced_restore(&config.data_dir) {
        return Err(DataDirError::BesideMember { state: config.state_dir(), other: foreign_path });
    }
    log_move::move_out_of_state_dir(&config.data_dir, wal_dir)?;
    // The member was restored without `--wal-dir`, so its log will move there. That place must be
    // free.
    if let Some(log) = wal_dir.filter(|log| log_move::must_move_to_wal_dir(&config.data_dir, log)) {
        if log_owner::is_log_of_member(&config.state_dir(), log) {
            // An earlier start was killed while it copied the log there.
            return Ok(());
        }
        return log_owner::check_no_foreign_log(log, &config.data_dir);
    }
    let has_peers = known_members.is_some_and(|it| it.members().len() > 1);
    match check_own_log(config, data_dir) {
        // The directory is the right one, and has lost its segments. The peers can repair that.
        Err(DataDirError::NoLog { directory, .. })
            if has_peers && log_owner::is_log_of_member(&config.state_dir(), &directory) =>
        {
            create_private_dir(&config.engine_dir())?;
            // This file makes the start run a repair.
            let marker = config.engine_dir().join(Marker::Check.file_name());
            tracing::error!("{} has no log", directory.display());
            fs::write(&marker, "").map_err(|source| io_error("create", &marker, source))
        }
        checked => checked,
    }
}

/// Checks that the files of an earlier release, which have `layout`, are complete, and that their
/// new places are free.
fn check_layout_upgrade(
    config: &Config,
    data_dir: &DataDir,
    layout: DataDirLayout,
) -> Result<(), DataDirError> {
    check_new_places(config, data_dir, layout)?;
    // `Moving` is an interrupted upgrade from release 0.1.0, which has passed the remaining checks
    // before it began.
    if layout == DataDirLayout::Moving {
        return Ok(());
    }
    let state = data_dir.state_dir();
    // The identity must be readable, or have a copy in the file `members` to be restored from.
    match data_dir.stored_identity() {
        Err(DataDirError::Identity { .. }) if KnownMembers::read(&state).is_some() => {}
        stored => drop(stored?),
    }
    // A member that was restored without `--wal-dir` has its own log in the default place, whatever
    // that flag says now. It has never run, so no file `log-end` records how far that log is
    // durable.
    let owns_default_log = log_owner::is_log_of_member(&state, &data_dir.log_dir(None));
    if owns_default_log && log_end::read(&state) == Ok(urd_wal::KnownEnd::default()) {
        return Ok(());
    }
    check_own_log(config, data_dir)
}

/// Checks that there are no other data where an earlier release's files will move.
fn check_new_places(
    config: &Config,
    data_dir: &DataDir,
    layout: DataDirLayout,
) -> Result<(), DataDirError> {
    let path = &config.data_dir;
    let current_member = Some(config.state_dir()).filter(|state| has_member(state));
    let other_data = find_etcd_data_or_misplaced_restore(path).or(current_member);
    if layout == DataDirLayout::Nested {
        // Only this release puts a token file (`urd-TOKEN.wal`) beside a log.
        let current_log = Some(log_dir(path, None))
            .filter(|log| names(log).any(|name| urd_wal::is_owner_file(&name)));
        return match other_data.or(current_log) {
            Some(other) => Err(DataDirError::BesideMember { state: data_dir.state_dir(), other }),
            None => nested::check_movable(path),
        };
    }
    let nested_member = Some(nested::state_dir_of_0_2(path)).filter(|state| has_member(state));
    let unknown_file = unknown_in_member(config)?.first().map(|name| path.join(MEMBER).join(name));
    match other_data.or(nested_member).or(unknown_file) {
        Some(other) => Err(DataDirError::BesideFlat { data_dir: path.clone(), other }),
        None => Ok(()),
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
        check_first_start(config, identity.initial_members.is_empty())?;
    }
    let created = create_directories(config, data_dir, first_identity);
    if first_identity.is_some() && !matches!(created, Ok(()) | Err(DataDirError::InUse(_))) {
        remove_empty_directories(&config.data_dir);
    }
    created?;
    if let Err(error) = etcd_paths::block_etcd_and_its_tools(&config.data_dir) {
        tracing::warn!(%error, "cannot create member/snap/.touch and the link member/snap/db");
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
    let has_urd_member = data_dir.is_of_earlier_release() || has_member(&config.state_dir());
    let has_etcd_log = config.wal_dir.as_deref().is_some_and(etcd_paths::has_log);
    !has_urd_member && (has_etcd_log || etcd_paths::find_data(&config.data_dir).is_some())
}

/// Data of etcd in `member`, or a misplaced restore: `mv restored/member DATA/member` creates
/// `member/member` if its target exists.
fn find_etcd_data_or_misplaced_restore(data_dir: &Path) -> Option<PathBuf> {
    let member = data_dir.join(MEMBER);
    let mut misplaced =
        [MEMBER].into_iter().chain(MISPLACED_RESTORE_PATHS).map(|name| member.join(name));
    etcd_paths::find_data(data_dir).or(misplaced.find(|path| path.exists()))
}

/// Names in `DATA/member` that neither Urd nor etcd uses, except hidden files, `lost+found` and the
/// like, and a directory that contains `--wal-dir`. Includes `snap/snap` and `wal/wal`, which `mv`
/// creates if a backup is moved onto an existing directory.
fn unknown_in_member(config: &Config) -> Result<Vec<String>, DataDirError> {
    let member = config.data_dir.join(MEMBER);
    let mut found = names_without_system_files(&member)?;
    found.retain(|name| {
        !KNOWN_NAMES_IN_MEMBER.contains(&name.as_str())
            && !flat::contains(&member.join(name), config.wal_dir.as_deref())
    });
    let misplaced = MISPLACED_RESTORE_PATHS.into_iter().filter(|name| member.join(name).exists());
    found.extend(misplaced.map(str::to_owned));
    Ok(found)
}

/// Checks that the directories have no part of a member. `gets_data` says whether the data come
/// from a cluster or an archive. Only then may the former log in `--wal-dir` be set aside:
/// otherwise a lost `member` would become an empty cluster.
fn check_first_start(config: &Config, gets_data: bool) -> Result<(), DataDirError> {
    let data_dir = &config.data_dir;
    let state = config.state_dir();
    let default_log = log_dir(data_dir, None);
    if has_member(&state) {
        return Err(DataDirError::LogWithoutIdentity(state));
    }
    if has_log(&default_log) {
        return Err(DataDirError::LogWithoutIdentity(default_log));
    }
    // Urd links `member/snap/db` to its checkpoint, and release 0.2.0 also `member/wal` to its log.
    // The checks above have found neither a member nor a log, so such a link shows an incomplete
    // backup.
    let database = etcd_paths::database(data_dir);
    if etcd_paths::is_urd_checkpoint(&database) {
        return Err(DataDirError::OnlyLink(database));
    }
    if fs::read_link(&default_log).is_ok_and(|target| target == Path::new("urd/wal")) {
        return Err(DataDirError::OnlyLink(default_log));
    }
    // Release 0.1.0 kept its files directly in the data directory. Such files prevent a first
    // start, unless they are leftovers: an upgrade moves the files to `member`, but cannot move a
    // mount point.
    if let Some(directory) = flat::find_data(data_dir, config.wal_dir.as_deref())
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
    log_owner::check_no_foreign_log(&log, data_dir)
}

/// Checks that the directory of the log belongs to this member, and has segments if the member has
/// ever served.
fn check_own_log(config: &Config, data_dir: &DataDir) -> Result<(), DataDirError> {
    let wal_dir = config.wal_dir.as_deref();
    let state = data_dir.state_dir();
    let store_dir = engine_dir(&state);
    // A missing log is no error if a repair was interrupted while it replaced all of this member's
    // files.
    let is_being_replaced = store_dir.join(Marker::Replace.file_name()).exists();
    let has_served = store_dir.join(CHECKPOINT_FILE).exists() || state.join(MEMBERS).exists();
    // An earlier release's first start may have failed before it created a log.
    if !has_served && !has_log(&data_dir.log_dir(wal_dir)) && data_dir.is_of_earlier_release() {
        return Ok(());
    }
    data_dir.check_log(wal_dir)?;
    if has_served && !is_being_replaced {
        return data_dir.check_segments(wal_dir);
    }
    Ok(())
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
            // `urd`, the state directory of release 0.2.0, is checked below.
            name => KNOWN_NAMES_IN_MEMBER.contains(&name),
        }
    };
    let has_only_leftovers = names_without_system_files(&member)
        .is_ok_and(|names| names.iter().all(is_leftover))
        && !has_member(&state_dir(data_dir))
        && !has_member(&nested::state_dir_of_0_2(data_dir));
    found.retain(|name| match name.as_str() {
        MEMBER => !has_only_leftovers,
        LOCK | certificates::SELF_SIGNED_DIR => false,
        // An upgrade from release 0.1.0 leaves a placeholder and links in the data directory.
        IDENTITY => !flat::was_moved(data_dir),
        name => !flat::is_link_or_placeholder_of_move(data_dir, name),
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
        found.retain(|name| !is_of_log(name) && !log_owner::is_log_token_file(name));
    }
    Ok(found)
}

/// Whether `name` is one that file systems, volumes, network storage, editors or backup tools leave
/// in any directory.
fn is_system_file(name: &str) -> bool {
    name.starts_with(['.', '#'])
        || name.ends_with('~')
        || ["lost+found", "aquota.user", "aquota.group", "@eaDir"].contains(&name)
}

/// Sorted names in a directory, without hidden files, `lost+found` and similar leftovers.
fn names_without_system_files(directory: &Path) -> Result<Vec<String>, DataDirError> {
    // `names` ignores errors, so report an unreadable directory here.
    if_present(fs::read_dir(directory)).map_err(|source| io_error("list", directory, source))?;
    let mut found: Vec<String> = names(directory).filter(|name| !is_system_file(name)).collect();
    found.sort_unstable();
    Ok(found)
}

#[cfg(test)]
mod tests;
