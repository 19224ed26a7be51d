//! Makes the data directory of a member that begins with existing data, for example with those of a backup.
//!
//! The directory is built as `NAME.incomplete`, synced and then renamed, so that `NAME` is never incomplete. An empty directory
//! that exists may be a mount point, which cannot be renamed. Then the files are built in a hidden directory in it, and moved
//! at the end, `identity.json` last: a server does not start without that file.
//!
//! All first members of the cluster begin with the same data at the same raft index and term, and their logs continue from
//! there. A first member without these data begins at index 1, and gets a snapshot from the others.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use futures_lite::future::block_on;
use raft::eraftpb::HardState;
use thiserror::Error;
use urd_wal::Log;
use urd_wal::disk::plain::PlainDisk;
use urd_wal::disk::read_only::ReadOnlyDisk;

use super::data_dir::{
    self, CHECKPOINT_FILE, DataDir, DataDirError, IDENTITY, StoredIdentity, io_error, listed,
};
use super::{bootstrap, contents};
use crate::config::{log_dir, tree_dir};
use crate::limits;
use crate::member::raft::entry::encode_hard_state;
use crate::random;
use crate::store::{Fault, Store};
use crate::tree::build::{Build, Built};
use crate::tree::{Format, checkpoint};

/// Chunks of a checkpoint that are built, but not written.
const CHUNKS_WAITING: usize = 16;
const FLUSH_BYTES: usize = 64 << 20;
/// Marks a log outside of the data directory until the member is complete. The file has the path of the data directory.
const LOG_MARK: &str = ".incomplete";

/// The place and identity of a new member.
#[derive(Clone, Debug)]
pub struct Target {
    /// The future `--data-dir`: absent, or an empty directory.
    pub data_dir: PathBuf,
    /// The future `--wal-dir`, if the log is not to be in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The ids, and the members that the cluster begins with.
    pub identity: StoredIdentity,
}

/// Why no data directory was made. Its files are removed.
#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "{} is not empty ({}): choose a directory that does not exist yet, or is empty",
        directory.display(),
        listed(names)
    )]
    NotEmpty { directory: PathBuf, names: Vec<String> },
    #[error(transparent)]
    Checkpoint(#[from] checkpoint::Failure),
    #[error(transparent)]
    OpenCheckpoint(#[from] checkpoint::OpenError),
    #[error(transparent)]
    Store(#[from] Fault),
    #[error("{}: write the log: {reason}", directory.display())]
    Log { directory: PathBuf, reason: String },
}

/// Checks what [`NewMember::begin`] checks, for a caller with long work before that.
///
/// # Errors
/// One of the directories has files, or cannot be listed.
pub fn check_place(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Error> {
    // A process that was killed may have left an incomplete log.
    let wal_dir = wal_dir.filter(|wal_dir| !is_log_left(data_dir, wal_dir));
    for directory in std::iter::once(data_dir).chain(wal_dir) {
        let names = contents::of_target(directory)?;
        if !names.is_empty() {
            return Err(Error::NotEmpty { directory: directory.to_owned(), names });
        }
    }
    Ok(())
}

/// Whether `wal_dir` has the log of an incomplete member for the same data directory.
fn is_log_left(data_dir: &Path, wal_dir: &Path) -> bool {
    fs::read(wal_dir.join(LOG_MARK)).is_ok_and(|mark| mark == log_mark(data_dir))
}

fn log_mark(data_dir: &Path) -> Vec<u8> {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    // `components` removes a slash at the end.
    path.components().collect::<PathBuf>().into_os_string().into_encoded_bytes()
}

/// A data directory that is being made. If it is dropped before [`NewMember::finish`], its files are removed.
#[derive(Debug)]
pub struct NewMember {
    target: Target,
    building: PathBuf,
    /// Keeps another process from building there.
    lock: DataDir,
}

impl NewMember {
    /// Begins a data directory.
    ///
    /// # Errors
    /// One of the directories has files, or another process is building there.
    pub fn begin(target: Target) -> Result<Self, Error> {
        check_place(&target.data_dir, target.wal_dir.as_deref())?;
        let building = match target.data_dir.exists() {
            true => target.data_dir.join(".incomplete"),
            false => {
                // `components` removes a slash at the end.
                let path: PathBuf = target.data_dir.components().collect();
                let mut name = path.into_os_string();
                name.push(".incomplete");
                PathBuf::from(name)
            }
        };
        let lock = DataDir::open(&building)?;
        // Files of an earlier attempt.
        let leftovers = [log_dir(&building, None), tree_dir(&building)];
        for directory in leftovers.iter().filter(|directory| directory.exists()) {
            fs::remove_dir_all(directory)
                .map_err(|source| io_error("remove", directory, source))?;
        }
        if let Some(wal_dir) = &target.wal_dir
            && is_log_left(&target.data_dir, wal_dir)
        {
            remove_log(wal_dir);
        }
        let member = Self { target, building, lock };
        data_dir::make_private(&member.tree_dir())?;
        Ok(member)
    }

    /// The directory of the future checkpoint file.
    pub fn tree_dir(&self) -> PathBuf {
        tree_dir(&self.building)
    }

    /// Builds the checkpoint file. `build` gets a function that writes pages in their order, and returns the meta page. Another
    /// thread writes meanwhile.
    ///
    /// # Errors
    /// Those of `build`, or an error of the disk.
    pub fn build<E: From<Error>>(
        &self,
        build: impl FnOnce(&mut dyn FnMut(Vec<u8>) -> io::Result<()>) -> Result<Built, E>,
    ) -> Result<Store, E> {
        let directory = self.tree_dir();
        let path = directory.join(CHECKPOINT_FILE);
        let failed = |source| Error::from(io_error("write", &path, source));
        let file =
            fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(failed)?;
        let (built, written) = thread::scope(|scope| {
            let (pages, waiting) = mpsc::sync_channel(CHUNKS_WAITING);
            let writer = scope.spawn(|| write_pages(&file, waiting));
            let stopped = |_| io::Error::other("the writer has stopped");
            let built = build(&mut |chunk| pages.send(chunk).map_err(stopped));
            drop(pages);
            (built, writer.join().expect("invariant: the writer does not panic"))
        });
        // If the writer has stopped, its error is the cause of that of `build`.
        written.map_err(failed)?;
        let Built { meta, offset } = built?;
        file.write_all_at(&meta, offset).map_err(failed)?;
        let disk = ReadOnlyDisk::new(&directory);
        let found = block_on(checkpoint::read(&disk, CHECKPOINT_FILE)).map_err(Error::from)?;
        Ok(Store::open(found.tree).map_err(Error::from)?)
    }

    /// Completes the directory. The members in the store are replaced by those of the new cluster.
    ///
    /// # Errors
    /// For example, the disk is full.
    pub fn finish(self, mut store: Store) -> Result<(), Error> {
        let members = &self.target.identity.initial_members;
        store.begin_cluster(&members.iter().map(bootstrap::record).collect::<Vec<_>>());
        let built_log = self.log_directory();
        data_dir::make_private(&built_log)?;
        let outside = self.target.wal_dir.as_ref().filter(|wal_dir| **wal_dir == built_log);
        if let Some(wal_dir) = outside {
            let path = wal_dir.join(LOG_MARK);
            let marked = fs::write(&path, log_mark(&self.target.data_dir));
            marked.map_err(|source| io_error("write", &path, source))?;
            sync(wal_dir)?;
        }
        let written = block_on(self.write(store, &built_log)).and_then(|()| self.install());
        match (&written, outside) {
            (Ok(()), Some(wal_dir)) => drop(fs::remove_file(wal_dir.join(LOG_MARK))),
            (Err(_), Some(wal_dir)) => remove_log(wal_dir),
            _ => {}
        }
        written
    }

    /// Where to write the log: in `building` if it will be in the data directory, otherwise in its final directory.
    fn log_directory(&self) -> PathBuf {
        let Some(wal_dir) = &self.target.wal_dir else { return log_dir(&self.building, None) };
        match wal_dir.strip_prefix(&self.target.data_dir) {
            Ok(inner) if !self.is_within() => self.building.join(inner),
            _ => wal_dir.clone(),
        }
    }

    /// Whether the data directory existed, and so contains `building`.
    fn is_within(&self) -> bool {
        self.building.starts_with(&self.target.data_dir)
    }

    async fn write(&self, mut store: Store, log_directory: &Path) -> Result<(), Error> {
        let tree_directory = self.tree_dir();
        let disk = PlainDisk::open(&tree_directory)
            .map_err(|source| io_error("open", &tree_directory, source))?;
        let file = checkpoint::open(disk, CHECKPOINT_FILE).await?.file;
        let checkpoint = store.begin_checkpoint();
        let is_for_newer = checkpoint.format() > Format::V1;
        // The store is dropped here, so it does not have to know that the checkpoint is durable.
        checkpoint.write(&file).await?;
        let hard_state =
            HardState { term: store.term().0, commit: store.applied().0, ..HardState::default() };
        write_log(log_directory, &hard_state).await.map_err(|reason| {
            let directory = log_directory.to_owned();
            Error::Log { directory, reason }
        })?;
        self.lock.claim(&self.target.identity)?;
        if is_for_newer {
            data_dir::refuse_first_release(&self.building)?;
        }
        Ok(())
    }

    /// Moves the directory or its files to their final names.
    fn install(&self) -> Result<(), Error> {
        let place = &self.target.data_dir;
        let rename = |from: &Path, to: &Path| {
            fs::rename(from, to).map_err(|source| io_error("move to its place", to, source))
        };
        if !self.is_within() {
            rename(&self.building, place)?;
        } else {
            let identity = self.building.join(IDENTITY);
            let directories = [log_dir(&self.building, None), tree_dir(&self.building)];
            for part in directories.into_iter().filter(|part| part.exists()).chain([identity]) {
                if let Some(name) = part.file_name() {
                    rename(&part, &place.join(name))?;
                }
            }
            sync(place)?;
        }
        sync(place.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new(".")))
    }
}

impl Drop for NewMember {
    /// After [`NewMember::finish`], only the lock file can be left there.
    fn drop(&mut self) {
        fs::remove_dir_all(&self.building).ok();
    }
}

/// Writes pages in their order. They are flushed regularly, so that the disk is busy from the beginning.
fn write_pages(file: &fs::File, pages: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
    let (mut end, mut unflushed) = (Build::BEGIN, 0);
    for chunk in pages {
        file.write_all_at(&chunk, end)?;
        end += chunk.len() as u64;
        unflushed += chunk.len();
        if unflushed >= FLUSH_BYTES {
            file.sync_data()?;
            unflushed = 0;
        }
    }
    Ok(())
}

/// Writes an empty log that continues after the store's last entry.
async fn write_log(directory: &Path, hard_state: &HardState) -> Result<(), String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let disk = PlainDisk::open(directory).map_err(|error| text(&error))?;
    let salt = random::unpredictable().map_err(|error| text(&error))?;
    let options =
        urd_wal::Options { segment_bytes: limits::SEGMENT_BYTES, ..urd_wal::Options::new(salt) };
    let (mut log, _) = Log::open(disk, options).await.map_err(|error| text(&error))?;
    log.restart(hard_state.commit);
    let write = log.append(Some(&encode_hard_state(hard_state)), &[]);
    let written = write.map_err(|error| text(&error))?.done.await;
    log.completed(written.map_err(|error| text(&error))?);
    log.close().await.map_err(|error| text(&error))
}

fn sync(directory: &Path) -> Result<(), Error> {
    let synced = fs::File::open(directory).and_then(|directory| directory.sync_all());
    Ok(synced.map_err(|source| io_error("sync", directory, source))?)
}

/// Removes the files of an incomplete log, and its mark last.
fn remove_log(directory: &Path) {
    let listed = fs::read_dir(directory).into_iter().flatten().flatten();
    for file in listed.filter(|file| contents::is_of_urd(&file.file_name().to_string_lossy())) {
        fs::remove_file(file.path()).ok();
    }
    fs::remove_file(directory.join(LOG_MARK)).ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::InitialMember;
    use crate::ids::{Index, MemberId};

    fn target(data_dir: &Path) -> Target {
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        let first = InitialMember { id: 7, name: "new".to_owned(), peer_urls };
        let identity = StoredIdentity::new(1, 7, vec![first]);
        Target { data_dir: data_dir.to_owned(), wal_dir: None, identity }
    }

    fn store() -> Store {
        let mut store = Store::new();
        let old = InitialMember { id: 9, name: "old".to_owned(), peer_urls: Vec::new() };
        store.bootstrap(&[bootstrap::record(&old)]);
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
        let disk = ReadOnlyDisk::new(tree_dir(data_dir));
        let found = block_on(checkpoint::read(&disk, CHECKPOINT_FILE)).unwrap();
        let store = Store::open_at(found.tree, found.checkpoint.unwrap().stamp).unwrap();
        assert_eq!((store.applied(), store.members().conf().0), (Index(1), vec![MemberId(7)]));
        let log = block_on(urd_wal::Offline::open(ReadOnlyDisk::new(log))).unwrap();
        assert_eq!((log.entries().first(), log.entries().last()), (2, 1));
        assert!(log.hard_state().is_some());
    }

    #[test]
    fn a_new_or_an_empty_directory_becomes_the_data_directory() {
        let directory = tempfile::tempdir().unwrap();
        let (new, empty) = (directory.path().join("new/"), directory.path().join("empty"));
        fs::create_dir(&empty).unwrap();
        for data_dir in [&new, &empty] {
            NewMember::begin(target(data_dir)).unwrap().finish(store()).unwrap();
            assert_made(data_dir, &log_dir(data_dir, None));
            assert_eq!(names(data_dir).last().unwrap(), "wal");
            assert!(matches!(NewMember::begin(target(data_dir)), Err(Error::NotEmpty { .. })));
        }
        assert_eq!(names(directory.path()), ["empty", "new"]);
    }

    #[test]
    fn the_log_may_be_outside_of_the_data_directory() {
        let directory = tempfile::tempdir().unwrap();
        let (a, b) = (directory.path().join("a"), directory.path().join("b"));
        for (data_dir, wal_dir) in [(&a, directory.path().join("log")), (&b, b.join("member/wal"))]
        {
            let target = Target { wal_dir: Some(wal_dir.clone()), ..target(data_dir) };
            NewMember::begin(target).unwrap().finish(store()).unwrap();
            assert_made(data_dir, &wal_dir);
            assert!(!wal_dir.join(LOG_MARK).exists());
        }
    }

    #[test]
    fn the_log_of_a_killed_process_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (data_dir, wal_dir) = (directory.path().join("data"), directory.path().join("log"));
        let target = Target { wal_dir: Some(wal_dir.clone()), ..target(&data_dir) };
        NewMember::begin(target.clone()).unwrap().finish(store()).unwrap();
        // As if the process was killed before it renamed the data directory.
        fs::remove_dir_all(&data_dir).unwrap();
        assert!(matches!(NewMember::begin(target.clone()), Err(Error::NotEmpty { .. })));
        fs::write(wal_dir.join(LOG_MARK), log_mark(&directory.path().join("other"))).unwrap();
        assert!(matches!(check_place(&data_dir, Some(&wal_dir)), Err(Error::NotEmpty { .. })));
        fs::write(wal_dir.join(LOG_MARK), log_mark(&data_dir)).unwrap();
        check_place(&data_dir, Some(&wal_dir)).unwrap();
        NewMember::begin(target).unwrap().finish(store()).unwrap();
        assert_made(&data_dir, &wal_dir);
        assert!(!wal_dir.join(LOG_MARK).exists());
    }

    #[test]
    fn an_incomplete_directory_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let member = NewMember::begin(target(&data_dir)).unwrap();
        let other = NewMember::begin(target(&data_dir));
        assert!(matches!(other, Err(Error::DataDir(DataDirError::InUse(_)))));
        drop(member);
        assert_eq!(names(directory.path()), [""; 0]);
        let member = NewMember::begin(target(&data_dir)).unwrap();
        let failed = member.build(|write| {
            write(vec![0; 4096]).unwrap();
            Err(Error::Log { directory: PathBuf::new(), reason: "no store".to_owned() })
        });
        assert!(failed.is_err());
        drop(member);
        assert_eq!(names(directory.path()), [""; 0]);
    }
}
