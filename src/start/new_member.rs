//! Creates the data directory of a member that begins with existing data, such as a backup.
//!
//! The directory is built as `NAME.incomplete`, synced and then renamed, so that `NAME` is never
//! incomplete. An existing empty directory may be a mount point, which cannot be renamed. In that
//! case the files are built in a hidden directory inside it, and a single rename installs the state
//! directory with the log packed in it.
//!
//! All initial members begin with the same data at the same raft index and term, and their logs
//! continue from there. They [bootstrap](urd_member::admission) their cluster at their first start.
//! An initial member without these data gets a snapshot from the others.

pub(crate) mod error;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use raft::eraftpb::{Entry, HardState};
use urd_base::files::parent;
use urd_base::ids::Index;
use urd_base::limits;
use urd_base::random;
use urd_config::{MEMBER, engine_dir, log_dir, snap_dir, state_dir};
use urd_engine::Engine;
use urd_member::admission::DirectoryIdentity;
use urd_member::raft::entry;
use urd_store::Store;
use urd_store::members::Member;
use urd_wal::disk::plain::PlainDisk;

pub use self::error::NewMemberError;
use crate::admission_io::disk_file;
use crate::data_dir::{
    self, CHECKPOINT_FILE, DataDir, StoredIdentity, etcd_paths, io_error, log_move, log_owner, sync,
};
use crate::{bootstrap, contents, force_once};

/// The directories and the identity of a new member.
#[derive(Clone, Debug)]
pub struct NewMemberTarget {
    /// The future `--data-dir`: absent, or an empty directory.
    pub data_dir: PathBuf,
    /// The future `--wal-dir`. With `None`, the log is in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The ids of the cluster and the member, and the members that the cluster begins with.
    pub identity: StoredIdentity,
}

/// Checks that `data_dir` and `wal_dir` are empty or absent, so that a caller can fail before long
/// work.
///
/// # Errors
/// One of the directories has files, or cannot be listed.
pub fn check_place(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), NewMemberError> {
    require_empty(data_dir, contents::names_blocking_restore(data_dir)?)?;
    let Some(wal_dir) = wal_dir else { return Ok(()) };
    urd_upgrade::convert_log_token(data_dir, wal_dir).map_err(data_dir::DataDirError::from)?;
    require_empty(wal_dir, contents::log_names_blocking_restore(data_dir, wal_dir)?)
}

fn require_empty(directory: &Path, names: Vec<String>) -> Result<(), NewMemberError> {
    if names.is_empty() {
        return Ok(());
    }
    Err(NewMemberError::NotEmpty { directory: directory.to_owned(), names })
}

/// A data directory that is being made. If it is dropped before [`NewMember::finish`], its files
/// are removed.
#[derive(Debug)]
pub struct NewMember {
    target: NewMemberTarget,
    build_dir: PathBuf,
    locked_build_dir: DataDir,
}

impl NewMember {
    /// Creates and locks the temporary directory in which the data directory is built.
    ///
    /// # Errors
    /// `--data-dir` or `--wal-dir` has files, or another process is building there.
    pub fn begin(target: NewMemberTarget) -> Result<Self, NewMemberError> {
        check_place(&target.data_dir, target.wal_dir.as_deref())?;
        let target_dir = &target.data_dir;
        // Build in the innermost directory that exists: it may be a mount point, which a rename
        // cannot replace.
        let parents = [snap_dir(target_dir), target_dir.join(MEMBER), target_dir.clone()];
        let build_dir = match parents.iter().find(|path| path.exists()) {
            Some(existing) => existing.join(".incomplete"),
            None => {
                // Drop a trailing slash first.
                let mut name = target_dir.components().collect::<PathBuf>().into_os_string();
                name.push(".incomplete");
                PathBuf::from(name)
            }
        };
        let locked_build_dir = DataDir::open(&build_dir)?;
        for name in data_dir::names(&build_dir) {
            // Remove what an interrupted attempt has left in the build directory. The lock is on
            // the directory itself, and stays.
            let path = build_dir.join(name);
            let removed = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
            removed.map_err(|source| io_error("remove", &path, source))?;
        }
        let member = Self { target, build_dir, locked_build_dir };
        data_dir::create_private_dir(&member.engine_dir())?;
        Ok(member)
    }

    /// The future directory of the member's identity.
    pub fn state_dir(&self) -> PathBuf {
        self.locked_build_dir.state_dir()
    }

    /// The directory of the future store.
    pub fn engine_dir(&self) -> PathBuf {
        engine_dir(&self.state_dir())
    }

    /// Builds the store by calling `build`. That gets a function to call after each change, which
    /// writes a checkpoint if the engine's memory is full.
    ///
    /// # Errors
    /// `build` fails, or the disk does.
    pub fn build<E: From<NewMemberError>>(
        &self,
        build: impl FnOnce(&mut dyn FnMut(&mut Engine) -> io::Result<()>) -> Result<Store, E>,
    ) -> Result<Store, E> {
        let disk = self.disk()?;
        build(&mut |engine| checkpoint_if_full(engine, &disk))
    }

    /// The directory of the future store, for the engine's jobs.
    pub fn disk(&self) -> Result<PlainDisk, NewMemberError> {
        let directory = self.engine_dir();
        Ok(PlainDisk::open(&directory).map_err(|source| io_error("open", &directory, source))?)
    }

    /// Completes the data directory and moves it into place. The members in `store` are replaced by
    /// those of the new cluster, which skips the revisions that it may have lost.
    ///
    /// # Errors
    /// For example, the disk is full.
    pub fn finish(self, mut store: Store) -> Result<(), NewMemberError> {
        store.begin_cluster(&self.initial_members())?;
        self.finish_restored(store)
    }

    /// Like [`NewMember::finish`], for data that have lost nothing, or whose revision is raised
    /// already.
    ///
    /// # Errors
    /// For example, the disk is full.
    pub fn finish_without_gap(self, mut store: Store) -> Result<(), NewMemberError> {
        store.begin_cluster_without_gap(&self.initial_members())?;
        self.finish_restored(store)
    }

    fn initial_members(&self) -> Vec<Member> {
        self.target.identity.initial_members.iter().map(bootstrap::to_member_message).collect()
    }

    fn finish_restored(self, store: Store) -> Result<(), NewMemberError> {
        // Mark the data as restored, so that the members bootstrap a new cluster at their first
        // start.
        let directory_id = disk_file::random_directory_id(&self.state_dir())?;
        let record = DirectoryIdentity::of_restored(directory_id, &store)?;
        disk_file::write(&self.state_dir(), &record)?;
        if self.target.identity.initial_members.len() > 1 {
            force_once::spend(&self.state_dir())?;
        }
        let hard_state =
            HardState { term: store.term().0, commit: store.applied().0, ..HardState::default() };
        self.finish_with(Some(store), &hard_state, &[])
    }

    /// Completes the data directory of a member of an existing cluster. `entries` are the raft
    /// entries that `store` has not applied yet. If `store` is `None`, the member starts without
    /// data, like one that joins the cluster.
    ///
    /// # Errors
    /// For example, the disk is full.
    pub(crate) fn finish_with(
        self,
        store: Option<Store>,
        hard_state: &HardState,
        entries: &[Entry],
    ) -> Result<(), NewMemberError> {
        let new_log_dir = self.log_directory();
        data_dir::create_private_dir(&new_log_dir)?;
        // `--wal-dir` may still have the log of a former member of this data directory.
        log_move::set_aside(&new_log_dir)?;
        log_owner::renew_token(&self.state_dir(), &new_log_dir, &self.target.data_dir)?;
        let written = block_on(self.write(store, hard_state, entries, &new_log_dir))
            .and_then(|()| self.install());
        // The log may be outside the temporary directory. Remove it after a failure, unless the
        // member is already in place.
        if written.is_err() && !data_dir::has_member(&state_dir(&self.target.data_dir)) {
            log_move::discard(&new_log_dir);
        }
        written
    }

    /// Where to write the new log: in the temporary data directory, or directly in `--wal-dir` if
    /// renaming the temporary directory would not bring the log there.
    fn log_directory(&self) -> PathBuf {
        let default_log = log_dir(&self.target.data_dir, None);
        let Some(wal_dir) = self.target.wal_dir.as_ref().filter(|log| **log != default_log) else {
            // Write the log inside the state directory, so that one rename installs both. `install`
            // then moves it to `default_log`.
            return log_move::inner_log_dir(&self.state_dir());
        };
        // A `--wal-dir` inside `--data-dir` arrives with the rename of the whole temporary
        // directory. There is no such rename if `--data-dir` existed: then only the state directory
        // is moved.
        match wal_dir.strip_prefix(&self.target.data_dir) {
            Ok(relative_path) if !self.is_built_inside_target() => {
                self.build_dir.join(relative_path)
            }
            _ => wal_dir.clone(),
        }
    }

    /// True if `--data-dir` already existed.
    fn is_built_inside_target(&self) -> bool {
        self.build_dir.starts_with(&self.target.data_dir)
    }

    /// Writes the checkpoint of `store`, a log with the `entries` after it, and last the member's
    /// identity. Without a `store`, removes the files that building one has written.
    async fn write(
        &self,
        mut store: Option<Store>,
        hard_state: &HardState,
        entries: &[Entry],
        log_directory: &Path,
    ) -> Result<(), NewMemberError> {
        let applied = store.as_ref().map_or(Index(0), Store::applied);
        let disk = self.disk()?;
        match &mut store {
            Some(store) => store.write_checkpoint(&disk).await?,
            None => {
                urd_engine::remove(&disk, CHECKPOINT_FILE).await?;
                urd_engine::remove_files(&disk).await?;
            }
        }
        write_log(log_directory, applied, hard_state, entries).await.map_err(|reason| {
            NewMemberError::Log { directory: log_directory.to_owned(), reason }
        })?;
        self.locked_build_dir.write_first_identity(&self.target.identity)?;
        Ok(())
    }

    /// Renames the build directory to `--data-dir` or, if that exists, moves only the state
    /// directory into it. With `--wal-dir` the log was built in place, so `move_out_of_state_dir`
    /// finds nothing to move.
    fn install(&self) -> Result<(), NewMemberError> {
        let target_dir = &self.target.data_dir;
        let rename = |from: &Path, to: &Path| {
            fs::rename(from, to).map_err(|source| io_error("move to its place", to, source))
        };
        if self.is_built_inside_target() {
            let state = state_dir(target_dir);
            // A member may have appeared meanwhile. Without one, the directory has only what a
            // first start has left.
            if data_dir::has_member(&state) {
                let names = vec![MEMBER.to_owned()];
                return Err(NewMemberError::NotEmpty { directory: target_dir.clone(), names });
            }
            data_dir::create_private_dir(&snap_dir(target_dir))?;
            data_dir::remove(&state)?;
            rename(&self.state_dir(), &state)?;
            sync(&snap_dir(target_dir))?;
            etcd_paths::block_etcd(target_dir)?;
            return Ok(log_move::move_out_of_state_dir(target_dir, /* wal_dir */ None)?);
        }
        etcd_paths::block_etcd(&self.build_dir)?;
        log_move::move_out_of_state_dir(&self.build_dir, /* wal_dir */ None)?;
        rename(&self.build_dir, target_dir)?;
        Ok(sync(parent(target_dir))?)
    }
}

impl Drop for NewMember {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.build_dir).ok();
    }
}

/// Writes a log that continues after the entry `applied`.
async fn write_log(
    directory: &Path,
    applied: Index,
    hard_state: &HardState,
    entries: &[Entry],
) -> Result<(), String> {
    let error_text = |error: &dyn std::error::Error| error.to_string();
    let disk = PlainDisk::open(directory).map_err(|error| error_text(&error))?;
    let salt = random::unpredictable().map_err(|error| error_text(&error))?;
    let options = urd_wal::LogOptions { segment_bytes: limits::SEGMENT_BYTES, salt };
    // A head has an entry's term, kind and context. The log stores the entry's data after it.
    let heads: Vec<Vec<u8>> = entries.iter().map(entry::encode_head).collect();
    let payloads: Vec<_> =
        entries.iter().zip(&heads).map(|(it, head)| [&head[..], &it.data]).collect();
    entry::write_log(disk, options, applied, hard_state, &payloads).await
}

/// Frees the memory of an engine that is being filled.
pub fn checkpoint_if_full(engine: &mut Engine, disk: &PlainDisk) -> io::Result<()> {
    if !engine.is_write_buffer_full() {
        return Ok(());
    }
    block_on(engine.checkpoint_if_full(disk)).map_err(|failure| match failure {
        urd_engine::EngineError::Full { .. } => io::Error::new(io::ErrorKind::StorageFull, failure),
        failure => io::Error::other(failure),
    })
}

#[cfg(test)]
mod tests {
    use urd_base::identity::InitialMember;
    use urd_wal::disk::read_only::ReadOnlyDisk;

    use super::*;
    use crate::data_dir::DataDirError;

    fn target(data_dir: &Path) -> NewMemberTarget {
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        let first = InitialMember { id: 7, name: "new".to_owned(), peer_urls };
        let identity = StoredIdentity::new(1, 7, vec![first]);
        NewMemberTarget { data_dir: data_dir.to_owned(), wal_dir: None, identity }
    }

    fn store() -> Store {
        let mut store = Store::new();
        let old = InitialMember { id: 9, name: "old".to_owned(), peer_urls: Vec::new() };
        store.bootstrap(&[bootstrap::to_member_message(&old)]).unwrap();
        store
    }

    fn names(directory: &Path) -> Vec<String> {
        let listed = fs::read_dir(directory).unwrap();
        let mut names: Vec<String> =
            listed.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    /// Asserts that a member of the new cluster can start there.
    fn assert_made(data_dir: &Path, log: &Path) {
        let stored = DataDir::open_read_only(data_dir).unwrap().stored_identity().unwrap();
        assert_eq!(stored, Some(target(data_dir).identity));
        let disk = ReadOnlyDisk::new(engine_dir(&state_dir(data_dir)));
        let store = Store::open(block_on(urd_engine::read(&disk)).unwrap()).unwrap();
        assert_eq!((store.applied(), store.members().conf().0), (Index(1), vec![7]));
        let log = block_on(urd_wal::Offline::open(ReadOnlyDisk::new(log))).unwrap();
        assert_eq!((log.entries().first(), log.entries().last()), (2, 1));
        assert!(log.hard_state().is_some());
    }

    #[test]
    fn a_new_or_an_empty_directory_becomes_the_data_directory() {
        let directory = tempfile::tempdir().unwrap();
        let new = directory.path().join("new/");
        let empty = directory.path().join("empty");
        fs::create_dir(&empty).unwrap();
        for data_dir in [&new, &empty] {
            NewMember::begin(target(data_dir)).unwrap().finish(store()).unwrap();
            assert_made(data_dir, &log_dir(data_dir, None));
            assert_eq!(names(data_dir), ["member"]);
            assert!(matches!(
                NewMember::begin(target(data_dir)),
                Err(NewMemberError::NotEmpty { .. })
            ));
        }
        assert_eq!(names(directory.path()), ["empty", "new"]);
    }

    #[test]
    fn a_directory_in_which_a_first_start_has_waited_is_free() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        fs::create_dir_all(state_dir(data_dir)).unwrap();
        fs::create_dir_all(log_dir(data_dir, None).join("lost+found")).unwrap();
        for name in ["LOCK", "disk", "disk.copy", "disk.new"] {
            fs::write(state_dir(data_dir).join(name), "").unwrap();
        }
        NewMember::begin(target(data_dir)).unwrap().finish(store()).unwrap();
        assert_made(data_dir, &log_dir(data_dir, None));
        assert_eq!(names(&snap_dir(data_dir)), [".touch", "README", "urd"]);
    }

    #[test]
    fn the_log_may_be_outside_of_the_data_directory() {
        let directory = tempfile::tempdir().unwrap();
        let a = directory.path().join("a");
        let b = directory.path().join("b");
        for (data_dir, wal_dir) in [(&a, directory.path().join("log")), (&b, b.join("member/wal"))]
        {
            let target = NewMemberTarget { wal_dir: Some(wal_dir.clone()), ..target(data_dir) };
            NewMember::begin(target).unwrap().finish(store()).unwrap();
            assert_made(data_dir, &wal_dir);
        }
    }

    #[test]
    fn the_log_of_a_former_member_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let wal_dir = directory.path().join("log");
        let target = NewMemberTarget { wal_dir: Some(wal_dir.clone()), ..target(&data_dir) };
        NewMember::begin(target.clone()).unwrap().finish(store()).unwrap();
        fs::remove_dir_all(data_dir.join(MEMBER)).unwrap();
        let other = check_place(&directory.path().join("other"), Some(&wal_dir));
        assert!(matches!(other, Err(NewMemberError::NotEmpty { .. })));
        check_place(&data_dir, Some(&wal_dir)).unwrap();
        NewMember::begin(target).unwrap().finish(store()).unwrap();
        assert_made(&data_dir, &wal_dir);
    }

    #[test]
    fn uncommitted_entries_may_need_several_segments() {
        let directory = tempfile::tempdir().unwrap();
        let data = bytes::Bytes::from(vec![1; 900 << 10]);
        let entry = |index| Entry { index, term: 1, data: data.clone(), ..Entry::default() };
        let entries: Vec<Entry> = (2..=7).map(entry).collect();
        let hard_state = HardState { term: 1, commit: 1, ..HardState::default() };
        let member = NewMember::begin(target(directory.path())).unwrap();
        member.finish_with(Some(store()), &hard_state, &entries).unwrap();
        let disk = ReadOnlyDisk::new(log_dir(directory.path(), None));
        let log = block_on(urd_wal::Offline::open(disk)).unwrap();
        assert_eq!((log.entries().first(), log.entries().last()), (2, 7));
    }

    #[test]
    fn an_incomplete_directory_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let member = NewMember::begin(target(&data_dir)).unwrap();
        let other = NewMember::begin(target(&data_dir));
        assert!(matches!(other, Err(NewMemberError::DataDir(DataDirError::InUse(_)))));
        drop(member);
        assert_eq!(names(directory.path()), [""; 0]);
        let member = NewMember::begin(target(&data_dir)).unwrap();
        let failed = member.build(|after_change| {
            after_change(&mut Engine::new()).unwrap();
            Err(NewMemberError::Log { directory: PathBuf::new(), reason: "no store".to_owned() })
        });
        assert!(failed.is_err());
        drop(member);
        assert_eq!(names(directory.path()), [""; 0]);
    }
}
