//! Reads everything in a data directory that startup decides by, and changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::files::{contains, if_present};
use urd_config::{Config, MEMBER, engine_dir, log_dir};
use urd_member::repair::marker::Marker;

use crate::data_dir::found_log::FoundLog;
use crate::data_dir::{
    CHECKPOINT_FILE, DataDir, DataDirError, MEMBERS, etcd_paths, has_log, has_member, io_error,
    log_move, log_owner, names,
};
use crate::repair::known_members::KnownMembers;

/// Names in `member` that a first start accepts. `etcd` and `urd.reverted` are kept by a take-over
/// and by a revert, and `urd.replaced` by a member that has missed a revert.
pub(super) const KNOWN_NAMES_IN_MEMBER: [&str; 6] =
    ["snap", "wal", "urd", "etcd", "urd.reverted", "urd.replaced"];
/// Paths in `member` that `mv restored/member/snap DATA/member/snap` and the like create if their
/// target exists.
const MISPLACED_RESTORE_PATHS: [&str; 2] = ["snap/snap", "wal/wal"];

#[derive(Clone, Debug)]
pub(super) struct Inventory {
    pub(super) identity: IdentityFile,
    /// Data beside the member's.
    pub(super) other_data: Option<PathBuf>,
    /// Only looked for without an identity.
    pub(super) remnant: Option<Remnant>,
    /// The directory that the flags name for the log.
    pub(super) log: FoundLog,
    pub(super) was_log_used_here: bool,
    pub(super) log_place: LogPlace,
    pub(super) has_served: bool,
    pub(super) has_peers: bool,
    pub(super) repair: Option<Marker>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum IdentityFile {
    Missing,
    Sound,
    /// It is missing or damaged, and the file `members` has a copy.
    Restorable(KnownMembers),
    Damaged(String),
}

/// A trace of a member in a directory without an identity.
#[derive(Clone, Debug)]
pub(super) enum Remnant {
    Data(PathBuf),
    /// One of Urd's links or its `README`, from an incomplete backup.
    Link(PathBuf),
    Unknown {
        directory: PathBuf,
        names: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogPlace {
    Final,
    InStateDir,
    /// The member was restored without `--wal-dir` and has never run, so its log is in the default
    /// place, whatever that flag says now.
    AsRestored,
}

impl Inventory {
    pub(super) fn read(config: &Config, data_dir: &DataDir) -> Result<Self, DataDirError> {
        let state = data_dir.state_dir();
        let store = engine_dir(&state);
        let known_members = KnownMembers::read(&state);
        let identity = read_identity(data_dir, known_members.as_ref())?;
        let log = data_dir.find_log(config.wal_dir.as_deref());
        Ok(Self {
            other_data: find_etcd_data_or_misplaced_restore(&config.data_dir),
            remnant: if identity == IdentityFile::Missing { find_remnant(config)? } else { None },
            identity,
            was_log_used_here: log_owner::was_used_with(&log.directory, &config.data_dir),
            log,
            log_place: log_place(config),
            has_served: store.join(CHECKPOINT_FILE).exists() || state.join(MEMBERS).exists(),
            has_peers: known_members.is_some_and(|it| it.members().len() > 1),
            repair: [Marker::Replace, Marker::Check]
                .into_iter()
                .find(|it| store.join(it.file_name()).exists()),
        })
    }
}

fn read_identity(
    data_dir: &DataDir,
    known_members: Option<&KnownMembers>,
) -> Result<IdentityFile, DataDirError> {
    Ok(match (data_dir.stored_identity(), known_members) {
        (Ok(Some(found)), copy)
            if copy.is_none_or(|copy| found.is_equivalent_to(copy.identity())) =>
        {
            IdentityFile::Sound
        }
        (Ok(_) | Err(DataDirError::Identity { .. }), Some(copy)) => {
            IdentityFile::Restorable(copy.clone())
        }
        (Ok(_), None) => IdentityFile::Missing,
        (Err(DataDirError::Identity { what, .. }), None) => IdentityFile::Damaged(what),
        (Err(error), _) => return Err(error),
    })
}

fn log_place(config: &Config) -> LogPlace {
    if log_move::is_in_state_dir(&config.state_dir()) {
        LogPlace::InStateDir
    } else if log_move::must_move_to_wal_dir(&config.data_dir, &config.log_dir()) {
        LogPlace::AsRestored
    } else {
        LogPlace::Final
    }
}

fn find_remnant(config: &Config) -> Result<Option<Remnant>, DataDirError> {
    let data_dir = &config.data_dir;
    let default_log = log_dir(data_dir, None);
    let old_data = urd_upgrade::find_old_data(data_dir, config.wal_dir.as_deref())?;
    let names = unknown_in_member(config)?;
    Ok(Some(if has_member(&config.state_dir()) {
        Remnant::Data(config.state_dir())
    } else if has_log(&default_log) {
        Remnant::Data(default_log)
    } else if let Some(trace) = etcd_paths::find_trace_of_member(data_dir) {
        Remnant::Link(trace)
    } else if let Some(directory) = old_data {
        Remnant::Data(directory)
    } else if !names.is_empty() {
        Remnant::Unknown { directory: data_dir.join(MEMBER), names }
    } else if data_dir.join("proxy/cluster").exists() {
        // etcd would start a v2 proxy here, and not a member.
        Remnant::Unknown { directory: data_dir.clone(), names: vec!["proxy".to_owned()] }
    } else {
        return Ok(None);
    }))
}

/// Data of etcd in `member`, or a misplaced restore: `mv restored/member DATA/member` creates
/// `member/member` if its target exists.
pub(super) fn find_etcd_data_or_misplaced_restore(data_dir: &Path) -> Option<PathBuf> {
    let member = data_dir.join(MEMBER);
    let mut misplaced =
        [MEMBER].into_iter().chain(MISPLACED_RESTORE_PATHS).map(|name| member.join(name));
    etcd_paths::find_data(data_dir).or(misplaced.find(|path| path.exists()))
}

/// Names in `DATA/member` that neither Urd nor etcd uses, except hidden files, `lost+found` and the
/// like, and a directory that contains `--wal-dir`. Includes `snap/snap` and `wal/wal`, which `mv`
/// creates if a backup is moved onto an existing directory.
pub(super) fn unknown_in_member(config: &Config) -> Result<Vec<String>, DataDirError> {
    let member = config.data_dir.join(MEMBER);
    let mut found = names_without_system_files(&member)?;
    found.retain(|name| {
        !KNOWN_NAMES_IN_MEMBER.contains(&name.as_str())
            && !contains(&member.join(name), config.wal_dir.as_deref())
    });
    let misplaced = MISPLACED_RESTORE_PATHS.into_iter().filter(|name| member.join(name).exists());
    found.extend(misplaced.map(str::to_owned));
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
pub(super) fn names_without_system_files(directory: &Path) -> Result<Vec<String>, DataDirError> {
    // `names` ignores errors, so report an unreadable directory here.
    if_present(fs::read_dir(directory)).map_err(|source| io_error("list", directory, source))?;
    let mut found: Vec<String> = names(directory).filter(|name| !is_system_file(name)).collect();
    found.sort_unstable();
    Ok(found)
}
