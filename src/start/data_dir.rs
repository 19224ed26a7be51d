//! The data directory: its locks, the member's identity, and the known end of its log
//! ([`log_end`]).
//!
//! As in etcd, a member is two directories. `member/wal` or `--wal-dir` has its log. `member/snap`
//! has all else, in the *state directory* `member/snap/urd`, and what scripts know from etcd
//! (`etcd_paths`). A token pairs the two ([`log_owner`]). A start converts other layouts
//! ([`urd_upgrade`]), and tools read them in place.
//!
//! A running server holds these locks (flock), which the kernel releases when the process ends:
//!
//! | lock | excludes |
//! |---|---|
//! | the data directory, and `--wal-dir` | other servers, also before `member` exists |
//! | `member/snap/urd/LOCK` | servers on other machines: NFS locks directories only locally |
//! | `LOCK` in the state directory of an old layout, if it exists | a server that still uses that layout |
//!
//! `identity.json` is written once, before the log. Later starts use its ids, not the flags, since
//! the log belongs to these ids. In a new cluster it also has the first members, with which the
//! store begins ([`bootstrap`](super::bootstrap)).

pub(super) mod error;
pub(super) mod etcd_paths;
pub(super) mod files;
pub(super) mod found_log;
mod identity;
pub(super) mod leftovers;
pub mod log_end;
pub(super) mod log_move;
pub mod log_owner;
mod pin;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) use urd_base::files::names;
use urd_config::{engine_dir, log_dir, state_dir};
pub use urd_engine::CHECKPOINT_FILE;
use urd_upgrade::{OldLayout, OwnFlags};
use urd_wal::KnownEnd;
pub use urd_wal::disk::free_bytes;
use urd_wal::disk::read_only::ReadOnlyDisk;

pub use self::error::DataDirError;
pub(super) use self::error::{io_error, listed};
pub use self::etcd_paths::is_etcd_database;
pub use self::files::MIGRATED;
pub(super) use self::files::{
    MEMBERS, create_private_dir, has_log, is_of_log, read_if_exists, remove, rename, replace,
    set_member_aside, sync, with_checksum,
};
use self::found_log::FoundLog;
pub use self::identity::StoredIdentity;
pub(super) use self::identity::{IDENTITY, store as store_identity};
pub use self::pin::DirectoryPin;

pub(super) const LOCK: &str = "LOCK";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LockMode {
    /// Admits other processes that only read.
    Shared,
    Exclusive,
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    old_layout: Option<OldLayout>,
    lock_mode: LockMode,
    /// The files and directories that this process has locked. Closing one releases its lock.
    locks: Vec<File>,
}

impl DataDir {
    /// Creates the data directory if necessary, and locks it. Does not create its subdirectory
    /// `member`.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        create_private_dir(path)?;
        Self::lock(path, LockMode::Exclusive)
    }

    /// Takes shared locks on an existing data directory, to keep out
    /// servers. Writes nothing.
    pub fn open_read_only(path: &Path) -> Result<Self, DataDirError> {
        Self::lock_existing(path, LockMode::Shared)
    }

    /// Takes exclusive locks on an existing data directory, for a
    /// tool that changes its files.
    pub fn open_existing(path: &Path) -> Result<Self, DataDirError> {
        Self::lock_existing(path, LockMode::Exclusive)
    }

    /// Locks a data directory that must exist. Refuses one whose move from an old layout was
    /// interrupted: a server must finish that.
    fn lock_existing(path: &Path, lock_mode: LockMode) -> Result<Self, DataDirError> {
        fs::read_dir(path).map_err(|source| io_error("read the directory", path, source))?;
        let data_dir = Self::lock(path, lock_mode)?;
        data_dir.old_layout().map_or(Ok(()), OldLayout::check_whole)?;
        Ok(data_dir)
    }

    /// Locks the directory and all lock files in it. The layout is read last, when no other process
    /// can change it.
    fn lock(path: &Path, lock_mode: LockMode) -> Result<Self, DataDirError> {
        let mut data_dir =
            Self { path: path.to_owned(), old_layout: None, lock_mode, locks: Vec::new() };
        data_dir.lock_directory(path)?;
        // Lock only the lock files that exist: a copy of a data directory may have none.
        for directory in urd_upgrade::old_state_dirs(path).into_iter().chain([state_dir(path)]) {
            if directory.join(LOCK).is_file() {
                data_dir.lock_file(&directory)?;
            }
        }
        data_dir.old_layout = OldLayout::find(path)?;
        Ok(data_dir)
    }

    /// Locks `directory` in addition to the locks held, if it exists and its file system supports
    /// locks.
    pub(super) fn lock_directory(&mut self, directory: &Path) -> Result<(), DataDirError> {
        match File::open(directory).and_then(|file| self.lock_and_keep(file)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(DataDirError::InUse(directory.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Locks the state directory, which has been created since the data directory was opened.
    pub(super) fn lock_state_dir(&mut self) -> Result<(), DataDirError> {
        self.lock_file(&state_dir(&self.path))
    }

    /// Locks the file `LOCK` in `directory`, which on NFS also excludes other machines. Only an
    /// exclusive lock creates the file.
    fn lock_file(&mut self, directory: &Path) -> Result<(), DataDirError> {
        let path = directory.join(LOCK);
        let is_exclusive = self.lock_mode == LockMode::Exclusive;
        let file = File::options()
            .read(true)
            .write(is_exclusive)
            .create(is_exclusive)
            .truncate(false)
            .open(&path);
        let file = file.map_err(|source| io_error("open the lock file in", directory, source))?;
        self.lock_and_keep(file).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => DataDirError::InUse(self.path.clone()),
            _ => io_error("lock", &path, source),
        })
    }

    /// Locks `file` with `flock`, unless this `DataDir` has already locked the same inode through
    /// another path. Keeps the file open, since closing it would release the lock.
    fn lock_and_keep(&mut self, file: File) -> io::Result<()> {
        let inode_of = |file: &File| file.metadata().map(|found| (found.dev(), found.ino()));
        let new_inode = inode_of(&file)?;
        if self.locks.iter().any(|locked| inode_of(locked).is_ok_and(|inode| inode == new_inode)) {
            return Ok(());
        }
        match self.lock_mode {
            LockMode::Shared => file.try_lock_shared()?,
            LockMode::Exclusive => file.try_lock()?,
        }
        self.locks.push(file);
        Ok(())
    }

    /// `None` if the member's files are in their current places, as after [`Self::upgrade`].
    pub fn old_layout(&self) -> Option<&OldLayout> {
        self.old_layout.as_ref()
    }

    /// The directory with all of the member's state except its log, such as `identity.json` and the
    /// store's files.
    pub fn state_dir(&self) -> PathBuf {
        self.old_layout().map_or_else(|| state_dir(&self.path), OldLayout::state_dir)
    }

    /// The directory of the member's log, for the value of `--wal-dir`.
    pub fn log_dir(&self, wal_dir: Option<&Path>) -> PathBuf {
        // Old layouts have the log inside the state directory, and so does a member until its
        // log is moved out.
        let inner_log = log_move::inner_log_dir(&self.state_dir());
        if wal_dir.is_none() && (self.old_layout.is_some() || inner_log.exists()) {
            return inner_log;
        }
        log_dir(&self.path, wal_dir)
    }

    pub(super) fn find_log(&self, wal_dir: Option<&Path>) -> FoundLog {
        FoundLog::read(&self.state_dir(), self.log_dir(wal_dir), self.log_dir(None))
    }

    /// The member's log for reading, without the leftovers of other copies.
    ///
    /// # Errors
    /// The log is missing, or belongs to another member or copy.
    pub fn checked_log(&self, wal_dir: Option<&Path>) -> Result<ReadOnlyDisk, DataDirError> {
        let log = self.find_log(wal_dir);
        urd_upgrade::check_log_owner(&log.state_dir, &log.directory)?;
        Ok(ReadOnlyDisk::new(&log.directory).without(log.check()?.to_vec()))
    }

    /// [`log_end::read`] for a directory that may not have been converted.
    pub fn known_log_end(&self) -> Result<KnownEnd, String> {
        let state = self.state_dir();
        urd_upgrade::read_old_log_end(&state)
            .map_or_else(|| log_end::read(&state), |it| Ok(it.into()))
    }

    /// Converts old layouts and files, except for the store.
    pub(super) fn upgrade(
        &mut self,
        wal_dir: Option<&Path>,
        own: OwnFlags<'_>,
    ) -> Result<(), DataDirError> {
        urd_upgrade::directory(&self.path, wal_dir, own)?;
        self.old_layout.take().map_or(Ok(()), |_| self.lock_state_dir())
    }

    pub fn write_first_identity(&self, identity: &StoredIdentity) -> Result<(), DataDirError> {
        create_private_dir(&self.state_dir())?;
        store_identity(&self.state_dir(), identity)
    }

    /// Reads `identity.json`. `None` if no member has been started in this data directory.
    pub fn stored_identity(&self) -> Result<Option<StoredIdentity>, DataDirError> {
        read_identity(&self.state_dir())
    }
}

/// Whether a state directory has a member's identity or data. Until it has, a start there is a
/// first one. After a restore, the log lies inside it until it is moved to `member/wal`.
pub(super) fn has_member(state_dir: &Path) -> bool {
    let store = engine_dir(state_dir);
    let files = [state_dir.join(IDENTITY), state_dir.join(MEMBERS), store.join(CHECKPOINT_FILE)];
    files.iter().any(|file| file.exists())
        || has_log(&log_move::inner_log_dir(state_dir))
        || names(&store).any(|name| name.ends_with(".history"))
}

/// Reads `identity.json` in `state_dir`. `None` if it does not exist.
pub(super) fn read_identity(state_dir: &Path) -> Result<Option<StoredIdentity>, DataDirError> {
    let path = state_dir.join(IDENTITY);
    let Some(bytes) = read_if_exists(&path)? else { return Ok(None) };
    // Tools read a directory that no start has converted.
    let bytes = urd_upgrade::convert_identity(&bytes, OwnFlags::default()).unwrap_or(bytes);
    identity::parse(&path, &bytes).map(Some)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use urd_base::identity::InitialMember;

    use super::*;

    fn first_member(id: u64) -> InitialMember {
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        InitialMember { id, name: "a".to_owned(), peer_urls }
    }

    fn fresh() -> StoredIdentity {
        StoredIdentity::new(1, 2, vec![first_member(2)])
    }

    fn write_identity(data_dir: &DataDir, content: &str) {
        create_private_dir(&data_dir.state_dir()).unwrap();
        fs::write(data_dir.state_dir().join(IDENTITY), content).unwrap();
    }

    #[test]
    fn a_file_with_the_name_of_a_directory_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let link = directory.path().join("link");
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink("nowhere", &link).unwrap();
        for (path, wrong) in [(&file, &file), (&file.join("data"), &file), (&link, &link)] {
            match DataDir::open(path).unwrap_err() {
                DataDirError::File(urd_system::FileError::NotADirectory(found)) => {
                    assert_eq!(found, *wrong)
                }
                other => panic!("{}: {other}", path.display()),
            }
        }
    }

    #[test]
    fn a_directory_is_made_with_its_parents() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().join("a/b/c");
        create_private_dir(&deep).unwrap();
        create_private_dir(&deep).unwrap();
        for made in [&deep, deep.parent().unwrap()] {
            assert_eq!(fs::metadata(made).unwrap().permissions().mode() & 0o777, 0o700);
        }
        let error = create_private_dir(Path::new("/proc/self/urd")).unwrap_err();
        assert!(error.to_string().contains("create the directory"), "{error}");
    }

    #[test]
    fn an_identity_never_changes() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&directory.path().join("a")).unwrap();
        assert_eq!(data_dir.stored_identity().unwrap(), None);
        data_dir.write_first_identity(&fresh()).unwrap();
        assert_eq!(data_dir.stored_identity().unwrap(), Some(fresh()));
        let first = r#"{"id":2,"name":"a","peer_urls":["http://127.0.0.1:2380"]}"#;
        let content =
            format!(r#"{{"format":2,"cluster_id":1,"member_id":2,"first_members":[{first}]}}"#);
        assert_eq!(serde_json::to_string(&fresh()).unwrap(), content);
    }

    #[test]
    fn format_3_has_the_same_content() {
        let json = serde_json::to_vec(&StoredIdentity { format: 3, ..fresh() }).unwrap();
        assert!(identity::parse(Path::new(IDENTITY), &json).unwrap().is_equivalent_to(&fresh()));
    }

    #[test]
    fn a_second_server_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let first = DataDir::open(directory.path()).unwrap();
        assert!(matches!(DataDir::open(directory.path()), Err(DataDirError::InUse(_))));
        drop(first);
        DataDir::open(directory.path()).unwrap();
    }

    #[test]
    fn readers_share_a_directory_and_write_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let is_empty = || fs::read_dir(directory.path()).unwrap().next().is_none();
        drop(DataDir::open_read_only(directory.path()).unwrap());
        assert!(is_empty());
        let missing = DataDir::open_read_only(&directory.path().join("missing"));
        assert!(
            matches!(missing, Err(DataDirError::File(urd_system::FileError::Io { .. })))
                && is_empty()
        );

        let server = DataDir::open(directory.path()).unwrap();
        let reader = || DataDir::open_read_only(directory.path());
        assert!(matches!(reader(), Err(DataDirError::InUse(_))));
        drop(server);
        let readers = (reader().unwrap(), reader().unwrap());
        assert!(matches!(DataDir::open(directory.path()), Err(DataDirError::InUse(_))));
        drop(readers);
        DataDir::open(directory.path()).unwrap();
    }

    #[test]
    fn a_damaged_identity_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        for content in [
            "",
            "{}",
            r#"{"format":2,"cluster_id":1,"member_id":2,"voters":[2]}"#,
            r#"{"format":2,"cluster_id":1,"member_id":0,"first_members":[]}"#,
            r#"{"format":2,"cluster_id":1,"member_id":2,"first_members":[{"id":3,"name":"a","peer_urls":[]}]}"#,
            r#"{"format":1,"cluster_id":1,"member_id":2,"voters":[2,2]}"#,
            r#"{"cluster_id":1,"member_id":2,"first_members":[]}"#,
            r#"{"format":1,"cluster_id":1,"member_id":2,"voters":[3]}"#,
        ] {
            write_identity(&data_dir, content);
            let found = data_dir.stored_identity();
            assert!(matches!(found, Err(DataDirError::Identity { .. })), "{content}");
        }
    }

    #[test]
    fn each_invalid_id_has_its_reason() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        for (member, voters, reason) in
            [(0, "0", "id is 0"), (2, "2,2", "same id"), (2, "3", "not among")]
        {
            let json = format!(
                r#"{{"format":1,"cluster_id":1,"member_id":{member},"voters":[{voters}]}}"#
            );
            write_identity(&data_dir, &json);
            let error = data_dir.stored_identity().unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    #[test]
    fn a_newer_format_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        write_identity(&data_dir, r#"{"format":5,"other":"layout"}"#);
        let error = data_dir.stored_identity().unwrap_err().to_string();
        assert!(error.contains("format 5") && error.ends_with("delete nothing"), "{error}");
    }

    #[test]
    fn format_1_is_converted() {
        let directory = tempfile::tempdir().unwrap();
        let mut data_dir = DataDir::open(directory.path()).unwrap();
        write_identity(&data_dir, r#"{"format":1,"cluster_id":1,"member_id":2,"voters":[2]}"#);
        assert_eq!(data_dir.stored_identity().unwrap().unwrap().ids(), fresh().ids());
        let peer_urls = &first_member(2).peer_urls;
        for name in ["a", "other"] {
            data_dir.upgrade(None, OwnFlags { name, peer_urls }).unwrap();
            assert_eq!(data_dir.stored_identity().unwrap(), Some(fresh()));
        }
    }
}
