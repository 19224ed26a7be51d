//! Exchanges etcd's files in `member` for Urd's, and back, in steps that survive a kill.
//!
//! | in `member` | has |
//! |---|---|
//! | `.takeover` | a data directory that is being built |
//! | `urd.new` | Urd's complete state directory with the log packed in it, moved out of `.takeover` |
//! | `etcd` | etcd's files after a take-over. A log on another file system stays there, in `.etcd` |
//! | `etcd.new` | a data directory for etcd with Urd's data |
//! | `urd.reverting` | Urd's files while etcd's files are moved to their places |
//! | `urd.reverted` | Urd's files after a revert, until the next take-over |
//!
//! A take-over is decided when `snap` becomes `etcd/snap`, and the way back when `snap/urd` becomes `urd.reverting`. All later
//! steps can be repeated. The caller has locked the data directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use urd_base::files::sync_path;
use urd_config::{Config, MEMBER, engine_dir, log_dir, snap_dir, state_dir};
use urd_formats::etcd::wal::message::Owner;

use crate::data_dir::{
    DataDirError, StoredIdentity, etcd_paths, flat, has_log, io_error, is_same, log_move,
    make_private, names, remove, rename, sync,
};
use crate::start::new_member::{self, NewMember, NewMemberTarget};

const BUILDING: &str = ".takeover";
const BUILT: &str = "urd.new";
const KEPT: &str = "etcd";
const KEPT_IN_PLACE: &str = ".etcd";
const EXPORTED: &str = "etcd.new";
const REVERTING: &str = "urd.reverting";
const REVERTED: &str = "urd.reverted";

/// The paths in a data directory between which etcd's and Urd's files are moved.
pub(super) struct TakeOverPaths {
    pub(super) data_dir: PathBuf,
    pub(super) member: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl TakeOverPaths {
    pub(super) fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let member = data_dir.join(MEMBER);
        let wal_dir = wal_dir.map(Path::to_owned);
        Self { data_dir: data_dir.to_owned(), member, wal_dir }
    }

    pub(super) fn of(config: &Config) -> Self {
        Self::new(&config.data_dir, config.wal_dir.as_deref())
    }

    pub(super) fn snap(&self) -> PathBuf {
        snap_dir(&self.data_dir)
    }

    pub(super) fn kept(&self) -> PathBuf {
        self.member.join(KEPT)
    }

    pub(super) fn building(&self) -> PathBuf {
        self.member.join(BUILDING)
    }

    pub(super) fn exported(&self) -> PathBuf {
        self.member.join(EXPORTED)
    }

    pub(super) fn reverted(&self) -> PathBuf {
        self.member.join(REVERTED)
    }

    fn default_log(&self) -> PathBuf {
        log_dir(&self.data_dir, None)
    }

    /// The directory of etcd's log: `--wal-dir` if given, unless `member/wal` has a log, as after a restore without that flag.
    pub(super) fn etcd_log(&self) -> PathBuf {
        let default = self.default_log();
        match &self.wal_dir {
            Some(given) if !etcd_paths::has_log(&default) => given.clone(),
            _ => default,
        }
    }

    fn kept_logs(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let in_place = self.wal_dir.clone().into_iter().chain([self.default_log()]);
        [self.kept().join("wal")].into_iter().chain(in_place.map(|log| log.join(KEPT_IN_PLACE)))
    }

    /// The directory to which a take-over has moved etcd's log. `None` if no such log is found.
    pub(super) fn kept_log(&self) -> Option<PathBuf> {
        self.kept_logs().find(|log| etcd_paths::has_log(log))
    }

    /// Completes a take-over of etcd's files, or a revert to them, if a process was killed after the rename that decides it.
    pub(super) fn finish_interrupted(&self) -> Result<(), DataDirError> {
        if self.member.join(REVERTING).exists() {
            return self.finish_revert();
        }
        if self.member.join(BUILT).exists() && self.kept().join("snap").exists() {
            tracing::info!("completing an interrupted take-over of etcd's data");
            return self.finish_takeover();
        }
        Ok(())
    }

    /// Removes the partly converted data of a take-over that has not moved etcd's files yet.
    pub(super) fn remove_building(&self) -> Result<(), DataDirError> {
        remove(&self.member.join(BUILT))?;
        remove(&self.member.join(format!("{BUILDING}.incomplete")))?;
        remove(&self.building())
    }

    /// Begins the data directory of the member `owner`, in place of any partly converted one.
    pub(super) fn begin_building(&self, owner: Owner) -> Result<NewMember, new_member::Error> {
        self.remove_building()?;
        let identity = StoredIdentity::new(owner.cluster, owner.member, Vec::new());
        NewMember::begin(NewMemberTarget { data_dir: self.building(), wal_dir: None, identity })
    }

    /// Removes the data that an earlier take-over and its revert have kept. The record of the member's disk stays.
    pub(super) fn remove_earlier_data(&self) -> Result<(), DataDirError> {
        let reverted = self.reverted();
        let directories =
            [self.kept(), self.exported(), engine_dir(&reverted), log_move::packed(&reverted)];
        self.kept_logs().chain(directories).try_for_each(|path| remove(&path))
    }

    /// Moves etcd's files aside, and the data that were converted from them to the state directory, with the log inside it.
    pub(super) fn switch_to_urd(&self) -> Result<(), DataDirError> {
        // First remove the leftovers of an earlier take-over. If this one is interrupted, the next start would mistake an old
        // `member/etcd/snap` for proof that etcd's current files were moved there.
        self.remove_earlier_data()?;
        remove(&self.reverted())?;
        make_private(&self.kept())?;
        sync(&self.member)?;
        let built = state_dir(&self.building());
        rename(&log_dir(&self.building(), None), &log_move::packed(&built))?;
        rename(&built, &self.member.join(BUILT))?;
        rename(&self.snap(), &self.kept().join("snap"))?;
        self.finish_takeover()
    }

    /// Takes the steps after etcd's `snap` has moved aside: moves etcd's log aside too, and Urd's converted files into place.
    /// Each step can be repeated after a kill.
    fn finish_takeover(&self) -> Result<(), DataDirError> {
        etcd_paths::fill(&self.data_dir)?;
        let default = self.default_log();
        let stays = default.is_symlink() || flat::contains(&default, self.wal_dir.as_deref());
        if etcd_paths::has_log(&default) && !stays {
            // Renaming `member/wal` fails if it is a mount point. Ignore that: its files then move to its subdirectory `.etcd`.
            rename(&default, &self.kept().join("wal")).ok();
        }
        for log in self.wal_dir.iter().chain([&default]) {
            move_log(log, &log.join(KEPT_IN_PLACE))?;
        }
        remove(&self.building())?;
        rename(&self.member.join(BUILT), &state_dir(&self.data_dir))
    }

    pub(super) fn remove_exported(&self) -> Result<(), DataDirError> {
        remove(&self.exported())
    }

    /// Replaces Urd's files by the data exported for etcd, or by etcd's original files if nothing was exported.
    pub(super) fn switch_to_etcd(&self) -> Result<(), DataDirError> {
        remove(&self.reverted())?;
        rename(&state_dir(&self.data_dir), &self.member.join(REVERTING))?;
        self.finish_revert()
    }

    /// Takes the steps after Urd's state directory has moved aside: moves Urd's log aside too, and etcd's files into place. These
    /// are the exported ones, or else etcd's originals. Each step can be repeated after a kill.
    fn finish_revert(&self) -> Result<(), DataDirError> {
        let (snap, from) = match self.exported().join(MEMBER) {
            exported if exported.exists() => (exported.join("snap"), Some(exported.join("wal"))),
            _ => (self.kept().join("snap"), self.kept_log()),
        };
        if snap.exists() {
            let default = self.default_log();
            // Remove `member/wal` if it is the link of release 0.2.0, which dangles now.
            if !default.exists() {
                remove(&default)?;
            }
            let is_given = self.wal_dir.as_deref().is_some_and(|log| is_same(log, &default));
            if has_log(&default) && !default.is_symlink() && !is_given {
                // Renaming `member/wal` fails if it is a mount point. Ignore that: its files are then set aside in it.
                rename(&default, &log_move::packed(&self.member.join(REVERTING))).ok();
            }
            let log = self.wal_dir.clone().unwrap_or(default);
            if !log.exists() {
                make_private(&log)?;
                self.give_to_owner(&log)?;
            }
            log_move::set_aside(&log)?;
            from.iter().try_for_each(|from| move_log(from, &log))?;
            let files = names(&log).filter(|name| is_of_etcd_log(name)).map(|name| log.join(name));
            let files = files.chain(names(&snap).map(|name| snap.join(name)));
            files.chain([snap.clone()]).try_for_each(|path| self.give_to_owner(&path))?;
            remove(&self.snap())?;
            rename(&snap, &self.snap())?;
        }
        rename(&self.member.join(REVERTING), &self.reverted())?;
        for emptied in self.kept_logs().chain([self.kept()]) {
            fs::remove_dir(emptied).ok();
        }
        self.remove_exported()
    }

    /// If root has created `path`, gives it to the owner of the directory `member`, so that an etcd without root can open it.
    fn give_to_owner(&self, path: &Path) -> Result<(), DataDirError> {
        let give = || {
            let member = fs::metadata(&self.member)?;
            let file = fs::symlink_metadata(path)?;
            if file.uid() != 0 || member.uid() == 0 || !rustix::process::geteuid().is_root() {
                return Ok(());
            }
            lchown(path, Some(member.uid()), Some(member.gid()))
        };
        give().map_err(|source| io_error("change the owner of", path, source))
    }
}

/// Whether `name` is a segment of etcd's log, or the next segment, which etcd preallocates.
fn is_of_etcd_log(name: &str) -> bool {
    etcd_paths::is_segment(name) || ["0.tmp", "1.tmp"].contains(&name)
}

/// Moves the files of etcd's log, also to another file system.
fn move_log(from: &Path, to: &Path) -> Result<(), DataDirError> {
    let files: Vec<String> = names(from).filter(|name| is_of_etcd_log(name)).collect();
    if files.is_empty() {
        return Ok(());
    }
    make_private(to)?;
    for name in files {
        let old = from.join(&name);
        let new = to.join(&name);
        let copy = || -> io::Result<()> {
            fs::copy(&old, &new)?;
            sync_path(&new)?;
            sync_path(to)?;
            fs::remove_file(&old)
        };
        let moved = match fs::rename(&old, &new) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => copy(),
            moved => moved,
        };
        moved.map_err(|source| io_error("move etcd's log to", &new, source))?;
    }
    sync(to)?;
    sync(from)
}
