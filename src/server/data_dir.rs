//! The data directory: its lock, the member's identity, and the known end of its log ([`log_end`]).
//!
//! A running server locks the file `LOCK` (flock), and the kernel unlocks it when the process ends. `identity.json` is written
//! once, before the log. Later starts use its ids, not the flags, since the log belongs to these ids. In a new cluster it also
//! has the first members, with which the store begins ([`bootstrap`](super::bootstrap)).

mod error;
mod identity;
pub mod log_end;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use urd_wal::disk::make_directory;

pub use self::error::{DataDirError, OfEtcd};
pub(super) use self::error::{io_error, listed};
use self::identity::store;
pub(super) use self::identity::{IDENTITY, IDENTITY_NEW};
pub use self::identity::{StoredIdentity, refuse_first_release};
pub use crate::member::snapshots::CHECKPOINT_FILE;

pub(super) const LOCK: &str = "LOCK";

/// A data directory that this process holds.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Closing the file unlocks it.
    _lock: Option<File>,
}

impl DataDir {
    /// Creates the directory if necessary, and locks it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        make_private(path)?;
        let lock_path = path.join(LOCK);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .map_err(|source| io_error("open the lock file in", path, source))?;
        Self::locked(path, lock, FlockOperation::NonBlockingLockExclusive)
    }

    /// Keeps servers, but not other readers, from using an existing directory. Writes nothing. A copy of a data directory may
    /// have no lock file, and is then not locked.
    pub fn open_read_only(path: &Path) -> Result<Self, DataDirError> {
        fs::read_dir(path).map_err(|source| io_error("read the directory", path, source))?;
        match File::open(path.join(LOCK)) {
            Ok(lock) => Self::locked(path, lock, FlockOperation::NonBlockingLockShared),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Self { path: path.to_owned(), _lock: None })
            }
            Err(source) => Err(io_error("open", &path.join(LOCK), source)),
        }
    }

    fn locked(path: &Path, lock: File, operation: FlockOperation) -> Result<Self, DataDirError> {
        match flock(&lock, operation) {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: Some(lock) }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(DataDirError::InUse(path.to_owned())),
            Err(errno) => Err(io_error("lock", &path.join(LOCK), errno.into())),
        }
    }

    /// Stores the identity of a first start.
    pub fn claim(&self, fresh: &StoredIdentity) -> Result<(), DataDirError> {
        store(&self.path, fresh)
            .map_err(|source| io_error("write identity.json in", &self.path, source))
    }

    /// The identity on disk, if a member was started here before.
    pub fn stored_identity(&self) -> Result<Option<StoredIdentity>, DataDirError> {
        let path = self.path.join(IDENTITY);
        match fs::read(&path) {
            Ok(bytes) => identity::parse(&path, &bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_error("read", &path, source)),
        }
    }
}

/// Creates a directory and its parents, durably. Only the owner can enter it, as in etcd.
pub fn make_private(path: &Path) -> Result<(), DataDirError> {
    make_directory(path).map_err(|source| io_error("create the directory", path, source))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::identity::InitialMember;

    fn first_member(id: u64) -> InitialMember {
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        InitialMember { id, name: "a".to_owned(), peer_urls }
    }

    fn fresh() -> StoredIdentity {
        StoredIdentity::new(1, 2, vec![first_member(2)])
    }

    #[test]
    fn a_file_with_the_name_of_a_directory_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let (file, link) = (directory.path().join("file"), directory.path().join("link"));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink("nowhere", &link).unwrap();
        for (path, wrong) in [(&file, &file), (&file.join("data"), &file), (&link, &link)] {
            match DataDir::open(path).unwrap_err() {
                DataDirError::NotADirectory(found) => assert_eq!(found, *wrong),
                other => panic!("{}: {other}", path.display()),
            }
        }
    }

    #[test]
    fn a_directory_is_made_with_its_parents() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().join("a/b/c");
        make_private(&deep).unwrap();
        make_private(&deep).unwrap();
        for made in [&deep, deep.parent().unwrap()] {
            assert_eq!(fs::metadata(made).unwrap().permissions().mode() & 0o777, 0o700);
        }
        let error = make_private(Path::new("/proc/self/urd")).unwrap_err();
        assert!(error.to_string().contains("create the directory"), "{error}");
    }

    #[test]
    fn an_identity_never_changes() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&directory.path().join("a")).unwrap();
        assert_eq!(data_dir.stored_identity().unwrap(), None);
        data_dir.claim(&fresh()).unwrap();
        assert_eq!(data_dir.stored_identity().unwrap(), Some(fresh()));
        let first = r#"{"id":2,"name":"a","peer_urls":["http://127.0.0.1:2380"]}"#;
        let content =
            format!(r#"{{"format":2,"cluster_id":1,"member_id":2,"first_members":[{first}]}}"#);
        assert_eq!(serde_json::to_string(&fresh()).unwrap(), content);
    }

    #[test]
    fn the_format_for_newer_versions_has_the_same_content() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        assert!(refuse_first_release(directory.path()).is_err());
        data_dir.claim(&fresh()).unwrap();
        for _ in 0..2 {
            refuse_first_release(directory.path()).unwrap();
            let stored = data_dir.stored_identity().unwrap().unwrap();
            assert_eq!(stored, StoredIdentity { format: 3, ..fresh() });
        }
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
        assert!(matches!(missing, Err(DataDirError::Io { .. })) && is_empty());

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
            fs::write(directory.path().join(IDENTITY), content).unwrap();
            let found = data_dir.stored_identity();
            assert!(matches!(found, Err(DataDirError::Identity { .. })), "{content}");
        }
    }

    #[test]
    fn a_newer_format_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        fs::write(directory.path().join(IDENTITY), r#"{"format":4,"other":"layout"}"#).unwrap();
        let error = data_dir.stored_identity().unwrap_err().to_string();
        assert!(error.contains("format 4") && error.ends_with("delete nothing"), "{error}");
    }

    #[test]
    fn format_1_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        let content = r#"{"format":1,"cluster_id":1,"member_id":2,"voters":[2]}"#;
        fs::write(directory.path().join(IDENTITY), content).unwrap();
        let mut stored = data_dir.stored_identity().unwrap().unwrap();
        let expected = fresh();
        let [own] = &expected.initial_members[..] else { panic!("one member") };
        stored.complete(&own.name, &own.peer_urls);
        assert_eq!(stored, expected);
        stored.complete("other", &[]);
        assert_eq!(stored, expected, "only what was missing is put in");
    }
}
