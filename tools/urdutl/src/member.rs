//! A member's data, locked against a server and opened read-only.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_lite::future::block_on;
use urd_base::ids::{Index, MemberId};
use urd_engine::Engine;
use urd_member::raft::replay;
use urd_server::admission::disk_file;
use urd_server::data_dir::{DataDir, StoredIdentity, log_end};
use urd_server::start::bootstrap;
use urd_store::Store;
use urd_store::storage;
use urd_wal::disk::plain::PlainDisk;
use urd_wal::disk::read_only::ReadOnlyDisk;
use urd_wal::{Offline, OpenError};

use crate::failure::{Failure, complain};

// The flags that locate a member's files. Not a doc comment: clap would show it as the help of each command with these flags.
#[derive(Clone, Debug, Args)]
pub(crate) struct Directories {
    /// The data directory, as the server's --data-dir
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// The log's directory, if the server has --wal-dir [default: in the data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) wal_dir: Option<PathBuf>,
}

/// Maximum number of damaged pages that are reported.
const DAMAGES_MAX: usize = 1000;

pub(crate) type OfflineLog = Offline<ReadOnlyDisk>;

/// A member's data directory, locked against a server as long as this value lives.
pub(crate) struct OfflineMember {
    data_dir: DataDir,
    /// The directory that has `identity.json`.
    path: PathBuf,
    wal_dir: Option<PathBuf>,
    pub(crate) log_dir: PathBuf,
    pub(crate) tree_dir: PathBuf,
}

impl OfflineMember {
    pub(crate) fn open(directories: &Directories) -> Result<OfflineMember, Failure> {
        Ok(OfflineMember::of(
            DataDir::open_read_only(&directories.data_dir)?,
            directories.wal_dir.as_deref(),
        ))
    }

    pub(crate) fn of(data_dir: DataDir, wal_dir: Option<&Path>) -> OfflineMember {
        let path = data_dir.state_dir();
        let log_dir = data_dir.log_dir(wal_dir);
        let tree_dir = urd_config::engine_dir(&path);
        OfflineMember { data_dir, path, wal_dir: wal_dir.map(Path::to_owned), log_dir, tree_dir }
    }

    /// Moves the member's files to where earlier releases find them.
    pub(crate) fn move_back(mut self) -> Result<(), Failure> {
        Ok(self.data_dir.move_back(self.wal_dir.as_deref())?)
    }

    /// The ids of the member and its cluster, from `identity.json`. `None` if that file does not exist.
    pub(crate) fn identity(&self) -> Result<Option<StoredIdentity>, Failure> {
        Ok(self.data_dir.stored_identity()?)
    }

    /// The newest checkpoint, whose files have not been verified. A checkpoint of an earlier release is converted in memory.
    pub(crate) fn checkpoint(&self) -> Result<Engine, Failure> {
        let mut warnings = Vec::new();
        let engine = block_on(storage::read(&ReadOnlyDisk::new(&self.tree_dir), &mut warnings));
        for warning in &warnings {
            warn(warning);
        }
        Ok(engine?)
    }

    /// Runs `change` on the store's files, then gives new files to the directory's owner: the server may run as another user.
    pub(crate) fn change_store(
        &self,
        change: impl AsyncFnOnce(&PlainDisk) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let directory = &self.tree_dir;
        let failed = |error| Failure::Unusable(format!("{}: {error}", directory.display()));
        let changed = block_on(change(&PlainDisk::open(directory).map_err(failed)?));
        let give = || {
            let owner = fs::metadata(directory)?;
            for file in fs::read_dir(directory)? {
                let file = file?;
                if file.metadata()?.uid() != owner.uid() {
                    lchown(file.path(), Some(owner.uid()), Some(owner.gid()))?;
                }
            }
            Ok(())
        };
        changed.and(give().map_err(failed))
    }

    pub(crate) fn log(&self) -> Result<OfflineLog, Failure> {
        self.data_dir.check_log(self.wal_dir.as_deref())?;
        let known_end = log_end::read(&self.path).inspect_err(|warning| warn(warning));
        let disk = ReadOnlyDisk::new(&self.log_dir);
        let log = match block_on(Offline::open_reaching(disk, known_end.unwrap_or_default())) {
            Err(OpenError::LostEnd(lost)) => return Err(log_end::lost(&self.path, lost).into()),
            opened => opened?,
        };
        for warning in log.warnings() {
            warn(warning);
        }
        Ok(log)
    }

    /// The data of the newest checkpoint, after its files were verified.
    pub(crate) fn store(&self) -> Result<Store, Failure> {
        verified(self.checkpoint()?)
    }

    /// The store after the log was applied: the data of a server after its start.
    pub(crate) fn replayed(&self) -> Result<Store, Failure> {
        let mut store = self.store()?;
        let log = self.log()?;
        self.found(&log, &mut store)?;
        replay(self.identity()?.as_ref(), &log, &mut store)?;
        Ok(store)
    }

    /// Gives a store what a start gives it before the log: the first members, and the history on which the founders have agreed.
    pub(crate) fn found(&self, log: &OfflineLog, store: &mut Store) -> Result<(), Failure> {
        if let Some(identity) = self.identity()? {
            bootstrap::begin(store, &identity, &log.entries())?;
        }
        if let Some(record) = disk_file::read(&self.path)? {
            record.found(store)?;
        }
        Ok(())
    }
}

/// Verifies all files before the store is opened: reading a damaged page would end the process.
pub(crate) fn verified(engine: Engine) -> Result<Store, Failure> {
    Failure::unless_sound(&engine.damaged_pages(DAMAGES_MAX))?;
    engine.check().map_err(Failure::damaged)?;
    Ok(Store::open(engine)?)
}

/// Checks the contents of the store's tables. The checksums of its files must have been verified.
pub(crate) fn check_store(store: &Store) -> Result<(), Failure> {
    Failure::unless_sound(&store.check())
}

/// Applies the log's committed entries to `store`. The checksums of the store's files must have been verified.
pub(crate) fn replay(
    identity: Option<&StoredIdentity>,
    log: &OfflineLog,
    store: &mut Store,
) -> Result<(), Failure> {
    let entries = log.entries();
    if let Some(identity) = identity {
        bootstrap::begin(store, identity, &entries)?;
    }
    let hard_state = replay::hard_state(&entries, log.hard_state(), store)?;
    let own = identity.map_or(MemberId(0), |identity| MemberId(identity.member_id));
    Ok(replay::replay_all(&entries, Index(hard_state.commit), own, store)?)
}

fn warn(text: &str) {
    complain(&format!("warning: {text}"));
}
