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
//! | `.has-run-urd` | nothing. It outlasts the kept files, and disables `--takeover-after` |
//! | `.last-switch` | the [term and revision](super::last_switch) at the last switch |
//!
//! A take-over is decided when `snap` becomes `etcd/snap`, and the way back when `snap/urd` becomes
//! `urd.reverting`. All later steps can be repeated. The caller has locked the data directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use urd_base::files::sync_path;
use urd_base::identity::InitialMember;
use urd_config::{Config, MEMBER, engine_dir, log_dir, snap_dir, state_dir};
use urd_formats::etcd::wal::message::Owner;

use crate::data_dir::{
    DataDirError, StoredIdentity, create_private_dir, etcd_paths, has_log, io_error, log_move,
    names, remove, rename, replace, sync,
};
use crate::new_member::{NewMember, NewMemberError, NewMemberTarget};

const BUILD_DIR: &str = ".takeover";
const BUILT_STATE_DIR: &str = "urd.new";
const KEPT_ETCD_DIR: &str = "etcd";
const KEPT_ETCD_LOG_SUBDIR: &str = ".etcd";
const EXPORTED_ETCD_DIR: &str = "etcd.new";
const REVERTING_URD_DIR: &str = "urd.reverting";
const REVERTED_URD_DIR: &str = "urd.reverted";
const HAS_RUN_URD_FILE: &str = ".has-run-urd";

/// The paths in a data directory between which etcd's and Urd's files are moved.
pub(super) struct InPlacePaths {
    pub(super) data_dir: PathBuf,
    pub(super) member_dir: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl InPlacePaths {
    pub(super) fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        let member_dir = data_dir.join(MEMBER);
        let wal_dir = wal_dir.map(Path::to_owned);
        Self { data_dir: data_dir.to_owned(), member_dir, wal_dir }
    }

    pub(super) fn of(config: &Config) -> Self {
        Self::new(&config.data_dir, config.wal_dir.as_deref())
    }

    pub(super) fn snap_dir(&self) -> PathBuf {
        snap_dir(&self.data_dir)
    }

    pub(super) fn kept_etcd_dir(&self) -> PathBuf {
        self.member_dir.join(KEPT_ETCD_DIR)
    }

    pub(super) fn build_dir(&self) -> PathBuf {
        self.member_dir.join(BUILD_DIR)
    }

    pub(super) fn exported_etcd_dir(&self) -> PathBuf {
        self.member_dir.join(EXPORTED_ETCD_DIR)
    }

    pub(super) fn reverted_urd_dir(&self) -> PathBuf {
        self.member_dir.join(REVERTED_URD_DIR)
    }

    /// Older directories have only the kept files to show it.
    pub(super) fn has_run_urd(&self) -> bool {
        self.member_dir.join(HAS_RUN_URD_FILE).exists() || self.reverted_urd_dir().exists()
    }

    /// `member/wal`, where both etcd and Urd keep their log if no `--wal-dir` is given.
    fn default_log(&self) -> PathBuf {
        log_dir(&self.data_dir, None)
    }

    /// The directory of etcd's log: `--wal-dir` if given, unless `member/wal` has a log, as after a
    /// restore without that flag.
    pub(super) fn etcd_log(&self) -> PathBuf {
        let default_log = self.default_log();
        match &self.wal_dir {
            Some(given) if !etcd_paths::has_log(&default_log) => given.clone(),
            _ => default_log,
        }
    }

    /// The places where a take-over may have kept etcd's original log: `member/etcd/wal`, or, if
    /// the log's directory could not be renamed, a subdirectory of `--wal-dir` or of `member/wal`.
    fn kept_etcd_log_dirs(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let log_dirs = self.wal_dir.clone().into_iter().chain([self.default_log()]);
        [self.kept_etcd_dir().join("wal")]
            .into_iter()
            .chain(log_dirs.map(|log| log.join(KEPT_ETCD_LOG_SUBDIR)))
    }

    /// The directory to which a take-over has moved etcd's log. `None` if no such log is found.
    pub(super) fn kept_etcd_log(&self) -> Option<PathBuf> {
        self.kept_etcd_log_dirs().find(|log| etcd_paths::has_log(log))
    }

    /// Completes a take-over of etcd's files, or a revert to them, if a process was killed after
    /// the rename that decides it.
    pub(super) fn finish_interrupted(&self) -> Result<(), DataDirError> {
        if self.member_dir.join(REVERTING_URD_DIR).exists() {
            return self.finish_revert();
        }
        if self.member_dir.join(BUILT_STATE_DIR).exists()
            && self.kept_etcd_dir().join("snap").exists()
        {
            tracing::info!("completing an interrupted takeover of etcd's data");
            return self.finish_in_place();
        }
        Ok(())
    }

    /// Removes the partly converted data of a take-over that has not moved etcd's files yet. The
    /// data may be at any of three stages: they are written in `BUILD_DIR.incomplete`, which
    /// becomes `BUILD_DIR`, from which their state directory moves to `BUILT_STATE_DIR`.
    pub(super) fn remove_partial_conversion(&self) -> Result<(), DataDirError> {
        remove(&self.member_dir.join(BUILT_STATE_DIR))?;
        remove(&self.member_dir.join(format!("{BUILD_DIR}.incomplete")))?;
        remove(&self.build_dir())
    }

    /// Discards any partial conversion first. The new member keeps the ids in `owner`.
    ///
    /// `initial_members` is empty if the cluster exists, because etcd's data then have its members.
    pub(super) fn begin_building(
        &self,
        owner: Owner,
        initial_members: Vec<InitialMember>,
    ) -> Result<NewMember, NewMemberError> {
        self.remove_partial_conversion()?;
        let identity = StoredIdentity::new(owner.cluster, owner.member, initial_members);
        NewMember::begin(NewMemberTarget { data_dir: self.build_dir(), wal_dir: None, identity })
    }

    /// Removes the stores and logs that an earlier take-over and its revert have kept. The file
    /// with the ids of the member's disk and log stays, since the next take-over may need them.
    pub(super) fn remove_files_of_earlier_switch(&self) -> Result<(), DataDirError> {
        let reverted = self.reverted_urd_dir();
        let directories = [
            self.kept_etcd_dir(),
            self.exported_etcd_dir(),
            engine_dir(&reverted),
            log_move::inner_log_dir(&reverted),
        ];
        self.kept_etcd_log_dirs().chain(directories).try_for_each(|path| remove(&path))
    }

    /// Puts the converted data in the place of etcd's files. The renames, all inside the directory
    /// `member`:
    ///
    /// 1. Urd's new log moves into Urd's new state directory, so that one rename moves both.
    /// 2. That state directory moves from `.takeover`, where it was built, to `urd.new`.
    /// 3. etcd's `snap` moves to `etcd/snap`.
    /// 4. `finish_in_place` moves etcd's log aside too, and `urd.new` to the place of the state
    ///    directory.
    pub(super) fn switch_to_urd(&self) -> Result<(), DataDirError> {
        // First remove the leftovers of an earlier take-over. If this one is interrupted, the next
        // start would mistake an old `member/etcd/snap` for proof that etcd's current files were
        // moved there.
        self.remove_files_of_earlier_switch()?;
        // Urd's files from before an earlier return to etcd are outdated.
        remove(&self.reverted_urd_dir())?;
        create_private_dir(&self.kept_etcd_dir())?;
        sync(&self.member_dir)?;
        let state_in_build = state_dir(&self.build_dir());
        // The build has its log in the default place (`None`), whatever `--wal-dir` says.
        rename(&log_dir(&self.build_dir(), None), &log_move::inner_log_dir(&state_in_build))?;
        rename(&state_in_build, &self.member_dir.join(BUILT_STATE_DIR))?;
        // This rename decides the take-over: after a kill, the next start completes it.
        rename(&self.snap_dir(), &self.kept_etcd_dir().join("snap"))?;
        self.finish_in_place()
    }

    /// The steps after the deciding rename: moves etcd's log aside too, and Urd's files into place.
    fn finish_in_place(&self) -> Result<(), DataDirError> {
        replace(&self.member_dir, HAS_RUN_URD_FILE, &[])?;
        etcd_paths::block_etcd(&self.data_dir)?;
        let default_log = self.default_log();
        // `member/wal` must not be renamed if it is a link, or if `--wal-dir` lies in it.
        let must_stay_in_place = default_log.is_symlink()
            || urd_base::files::contains(&default_log, self.wal_dir.as_deref());
        if etcd_paths::has_log(&default_log) && !must_stay_in_place {
            // Renaming `member/wal` fails if it is a mount point. Ignore that: its files then move
            // to its subdirectory `.etcd`.
            rename(&default_log, &self.kept_etcd_dir().join("wal")).ok();
        }
        // A log whose directory was not renamed moves to a subdirectory of it.
        for log in self.wal_dir.iter().chain([&default_log]) {
            move_etcd_log(log, &log.join(KEPT_ETCD_LOG_SUBDIR))?;
        }
        // The converted files have left `build_dir` for `BUILT_STATE_DIR` already.
        remove(&self.build_dir())?;
        rename(&self.member_dir.join(BUILT_STATE_DIR), &state_dir(&self.data_dir))
    }

    pub(super) fn remove_exported(&self) -> Result<(), DataDirError> {
        remove(&self.exported_etcd_dir())
    }

    /// Replaces Urd's files by the data exported for etcd, or by etcd's original files if nothing
    /// was exported.
    pub(super) fn switch_to_etcd(&self) -> Result<(), DataDirError> {
        replace(&self.member_dir, HAS_RUN_URD_FILE, &[])?;
        // Make room for `finish_revert` by removing the files of any earlier revert.
        remove(&self.reverted_urd_dir())?;
        // This rename decides the revert: after a kill, the next start completes it.
        rename(&state_dir(&self.data_dir), &self.member_dir.join(REVERTING_URD_DIR))?;
        self.finish_revert()
    }

    /// The steps after the deciding rename: moves Urd's log aside too, and etcd's files (exported
    /// or original) into place.
    fn finish_revert(&self) -> Result<(), DataDirError> {
        let (etcd_snap, etcd_log) = match self.exported_etcd_dir().join(MEMBER) {
            exported if exported.exists() => (exported.join("snap"), Some(exported.join("wal"))),
            _ => (self.kept_etcd_dir().join("snap"), self.kept_etcd_log()),
        };
        // Moving `snap` is the last step in this block. If it is gone, an interrupted call has done
        // them all.
        if etcd_snap.exists() {
            let target_log = self.move_urd_log_aside()?;
            etcd_log.iter().try_for_each(|from| move_etcd_log(from, &target_log))?;
            let files = names(&target_log)
                .filter(|name| is_of_etcd_log(name))
                .map(|name| target_log.join(name));
            let files = files.chain(names(&etcd_snap).map(|name| etcd_snap.join(name)));
            files
                .chain([etcd_snap.clone()])
                .try_for_each(|path| self.chown_like_member_dir(&path))?;
            remove(&self.snap_dir())?;
            rename(&etcd_snap, &self.snap_dir())?;
        }
        rename(&self.member_dir.join(REVERTING_URD_DIR), &self.reverted_urd_dir())?;
        for emptied in self.kept_etcd_log_dirs().chain([self.kept_etcd_dir()]) {
            fs::remove_dir(emptied).ok();
        }
        self.remove_exported()
    }

    /// Frees the directory of the log for etcd during a revert, and returns it. Creates it if
    /// necessary. Urd's log moves to Urd's other files, or else to a subdirectory.
    fn move_urd_log_aside(&self) -> Result<PathBuf, DataDirError> {
        let default_log = self.default_log();
        // Remove `member/wal` if it is a link that dangles now.
        if !default_log.exists() {
            remove(&default_log)?;
        }
        if has_log(&default_log)
            && !default_log.is_symlink()
            && !log_move::is_wal_dir(&default_log, self.wal_dir.as_deref())
        {
            // Renaming `member/wal` fails if it is a mount point. Ignore that: its files are then
            // set aside in it.
            rename(
                &default_log,
                &log_move::inner_log_dir(&self.member_dir.join(REVERTING_URD_DIR)),
            )
            .ok();
        }
        let target_log = self.wal_dir.clone().unwrap_or(default_log);
        if !target_log.exists() {
            create_private_dir(&target_log)?;
            self.chown_like_member_dir(&target_log)?;
        }
        log_move::set_aside(&target_log)?;
        Ok(target_log)
    }

    /// If root has created `path`, gives it to the owner of the directory `member`, so that an etcd
    /// without root can open it.
    fn chown_like_member_dir(&self, path: &Path) -> Result<(), DataDirError> {
        let give = || {
            let member_metadata = fs::metadata(&self.member_dir)?;
            let file_metadata = fs::symlink_metadata(path)?;
            if file_metadata.uid() != 0
                || member_metadata.uid() == 0
                || !rustix::process::geteuid().is_root()
            {
                return Ok(());
            }
            lchown(path, Some(member_metadata.uid()), Some(member_metadata.gid()))
        };
        give().map_err(|source| io_error("change the owner of", path, source))
    }
}

/// Whether `name` is a segment of etcd's log, or the next segment, which etcd preallocates.
fn is_of_etcd_log(name: &str) -> bool {
    etcd_paths::is_segment(name) || ["0.tmp", "1.tmp"].contains(&name)
}

/// Moves the files of etcd's log, also to another file system.
fn move_etcd_log(from: &Path, to: &Path) -> Result<(), DataDirError> {
    let files: Vec<String> = names(from).filter(|name| is_of_etcd_log(name)).collect();
    if files.is_empty() {
        return Ok(());
    }
    create_private_dir(to)?;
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
