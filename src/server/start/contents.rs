//! Finds out what a data directory holds, and prepares it for a start.
//!
//! As in etcd, `member` is the whole state of a member, and other files in the data directory do not count. A start never
//! ignores data in `member`: they would seem to be lost, or a restore would have no effect.
//!
//! A later start must find the log. Without the earlier `--wal-dir`, or before its disk is mounted, the directory is empty,
//! and a new log there would forget every write since the last checkpoint, and the member's votes. Segments show that the
//! directory is the right one. A member makes its first checkpoint file after them and before it serves: without one, an
//! earlier start has failed, and there is nothing to find.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use urd_base::command_line;
use urd_config::{Config, MEMBER};
use urd_member::repair::marker::Marker;

use crate::server::data_dir::{
    CHECKPOINT_FILE, DataDir, DataDirError, IDENTITY, LOCK, Layout, StoredIdentity, etcd_paths,
    flat, has_log, io_error, is_of_log, log_owner, make_private, names,
};
use crate::server::listeners::certificates;
use crate::server::repair::known::{Known, MEMBERS};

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
            let (used, ignored) = (config.data_dir.display(), of_etcd.display());
            tracing::warn!("using {used}, and ignoring {ignored}: choose one with --data-dir");
        }
    } else if of_etcd.is_dir() || command_line::is_called("etcd") {
        config.data_dir = of_etcd;
    }
    config
}

/// Checks that this start may use the data directory, and moves an earlier release's files to `member/urd`. A refusal changes
/// nothing. Data of an etcd must be converted before this call.
pub fn prepare(config: &Config, data_dir: &mut DataDir) -> Result<(), DataDirError> {
    if data_dir.layout() != Layout::Current {
        if let Some(other) = data_in_member(config)? {
            return Err(DataDirError::BesideFlat { data_dir: config.data_dir.clone(), other });
        }
        if data_dir.layout() == Layout::Flat {
            data_dir.stored_identity()?;
            find_log(config, &config.data_dir)?;
        }
        data_dir.move_to_member(config.wal_dir.as_deref())?;
    }
    data_dir.link_flat();
    let known = Known::read(&config.state_dir());
    known.iter().try_for_each(|known| known.restore_identity(&config.state_dir()))?;
    let has_peers = known.is_some_and(|known| known.members().len() > 1);
    match data_dir.stored_identity()? {
        Some(_) => match check_later_start(config) {
            // Repair a missing log from the peers, except with `--wal-dir`, whose disk is more likely just not mounted.
            Err(DataDirError::NoLog { directory, other: None })
                if has_peers && config.wal_dir.is_none() =>
            {
                make_private(&config.tree_dir())?;
                let marker = config.tree_dir().join(Marker::Check.file_name());
                tracing::error!("{} has no log", directory.display());
                fs::write(&marker, "").map_err(|source| io_error("create", &marker, source))
            }
            checked => checked,
        },
        None => check_first_start(config),
    }
}

/// Creates and locks the member's directories. `fresh` is the identity to store at a first start, in which case an error removes
/// the new directory `member` again.
pub fn create(
    config: &Config,
    data_dir: &mut DataDir,
    fresh: Option<&StoredIdentity>,
) -> Result<(), DataDirError> {
    if fresh.is_some() {
        // Check again that the data directory has no member's data: files may have appeared while this start waited for peers.
        check_first_start(config)?;
    }
    let created = create_directories(config, data_dir, fresh);
    if fresh.is_some() && !matches!(created, Ok(()) | Err(DataDirError::InUse(_))) {
        fs::remove_dir_all(config.state_dir()).ok();
        fs::remove_dir(config.data_dir.join(MEMBER)).ok();
    }
    created?;
    data_dir.link_flat();
    if let Err(error) = etcd_paths::fill(&config.data_dir, config.wal_dir.as_deref()) {
        tracing::warn!(%error, "cannot create the links member/snap/db and member/wal for scripts");
    }
    Ok(())
}

fn create_directories(
    config: &Config,
    data_dir: &mut DataDir,
    fresh: Option<&StoredIdentity>,
) -> Result<(), DataDirError> {
    let state = config.state_dir();
    make_private(&config.log_dir())?;
    make_private(&config.tree_dir())?;
    data_dir.lock_member()?;
    if let Some(log) = outside_log(config) {
        data_dir.lock_directory(log)?;
        if fresh.is_some() {
            log_owner::set_aside(log)?;
        } else if log_owner::brings_log(&state) {
            log_owner::adopt(&state, log, &config.data_dir)?;
        }
        log_owner::bind(&state, log, &config.data_dir)?;
    } else {
        log_owner::mark_started(&state)?;
    }
    fresh.map_or(Ok(()), |identity| data_dir.claim(identity))
}

/// The directory of `--wal-dir`. `None` without the flag, or if it names the log's default directory.
fn outside_log(config: &Config) -> Option<&Path> {
    let default = urd_config::log_dir(&config.state_dir(), None);
    // Compare `--wal-dir` with the log's default path. A symlink there is not followed, since it leads out of `DATA/member`.
    let is_default = |log: &Path| match (fs::metadata(log), fs::symlink_metadata(&default)) {
        (Ok(log), Ok(default)) => (log.dev(), log.ino()) == (default.dev(), default.ino()),
        _ => false,
    };
    config.wal_dir.as_deref().filter(|log| !is_default(log))
}

/// Whether the data directory or `--wal-dir` has data of an etcd, and there is no member of Urd yet.
pub fn is_of_etcd(config: &Config, data_dir: &DataDir) -> bool {
    let has_member =
        data_dir.layout() != Layout::Current || config.state_dir().join(IDENTITY).exists();
    let has_log = config.wal_dir.as_deref().is_some_and(etcd_paths::has_log);
    !has_member && (has_log || etcd_paths::data(&config.data_dir).is_some())
}

/// The first path in `DATA/member` that holds data of etcd, Urd or another program. `--wal-dir` is not searched.
fn data_in_member(config: &Config) -> Result<Option<PathBuf>, DataDirError> {
    let (member, state) = (config.data_dir.join(MEMBER), config.state_dir());
    let of_urd = Some(state).filter(|state| names(state).next().is_some());
    let unknown = unknown_in_member(config)?.first().map(|name| member.join(name));
    Ok(etcd_paths::data(&config.data_dir).or(of_urd).or(unknown))
}

/// Names of the files and directories in `DATA/member` that neither Urd nor etcd uses.
fn unknown_in_member(config: &Config) -> Result<Vec<String>, DataDirError> {
    let member = config.data_dir.join(MEMBER);
    let mut found = entries(&member)?;
    found.retain(|name| {
        !["urd", "snap", "wal"].contains(&name.as_str())
            && !flat::contains(&member.join(name), config.wal_dir.as_deref())
    });
    Ok(found)
}

fn check_first_start(config: &Config) -> Result<(), DataDirError> {
    let (data_dir, state) = (&config.data_dir, config.state_dir());
    let (log, tree) = (urd_config::log_dir(&state, None), config.tree_dir());
    let own = Some(tree).filter(|tree| tree.join(CHECKPOINT_FILE).exists());
    let own = own.or(Some(log).filter(|log| has_log(log)));
    // Earlier releases kept their files directly in the data directory. Such files prevent a first start, unless they are
    // leftovers: an upgrade moves the files to `member/urd`, but cannot move a mount point.
    let flat = flat::data(data_dir, config.wal_dir.as_deref());
    if let Some(directory) = own.or(flat.filter(|_| !flat::was_moved(data_dir))) {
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
    outside_log(config).map_or(Ok(()), |log| log_owner::check_free(log, data_dir))
}

fn check_later_start(config: &Config) -> Result<(), DataDirError> {
    let state = config.state_dir();
    // Refuse `member/member`, a misplaced restore: `mv restored/member DATA/member` creates it if `DATA/member` exists.
    let nested = Some(config.data_dir.join(MEMBER).join(MEMBER)).filter(|path| path.exists());
    if let Some(other) = etcd_paths::data(&config.data_dir).or(nested) {
        return Err(DataDirError::BesideMember { state, other });
    }
    match outside_log(config) {
        Some(log) if log_owner::brings_log(&state) => log_owner::check_free(log, &config.data_dir),
        Some(log) => find_log(config, &state).and_then(|()| log_owner::check(&state, log)),
        None => find_log(config, &state),
    }
}

/// Checks that the member whose files are in `state` has a log.
fn find_log(config: &Config, state: &Path) -> Result<(), DataDirError> {
    let directory = urd_config::log_dir(state, config.wal_dir.as_deref());
    // Accept a directory that cannot be read: opening the log reports that error later.
    let is_readable = match fs::read_dir(&directory) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let has_served =
        urd_config::tree_dir(state).join(CHECKPOINT_FILE).exists() || state.join(MEMBERS).exists();
    // A missing log is no error if a repair was interrupted while it replaced all of this member's files.
    let is_replaced = urd_config::tree_dir(state).join(Marker::Replace.file_name()).exists();
    if !is_readable || !has_served || is_replaced || has_log(&directory) {
        return Ok(());
    }
    let other = Some(urd_config::log_dir(state, None)).filter(|default| has_log(default));
    Err(DataDirError::NoLog { directory, other })
}

/// Sorted names of the files that block a restore to `data_dir`. A deleted member's lock, certificates and links are left out.
pub fn of_target(data_dir: &Path) -> Result<Vec<String>, DataDirError> {
    let mut found = entries(data_dir)?;
    let has_member = !entries(&data_dir.join(MEMBER)).is_ok_and(|names| names.is_empty());
    found.retain(|name| match name.as_str() {
        MEMBER => has_member,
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
        found.retain(|name| !is_of_log(name));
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
    match fs::read_dir(directory) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            return Err(io_error("list", directory, source));
        }
        _ => {}
    }
    let mut found: Vec<String> = names(directory).filter(|name| !is_trace(name)).collect();
    found.sort_unstable();
    Ok(found)
}

#[cfg(test)]
mod tests;
