//! A member's data, locked against a server and opened read-only.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_lite::future::block_on;
use urd_base::ids::{Index, MemberId};
use urd_engine::Engine;
use urd_member::raft::replay;
use urd_start::admission_io::disk_file;
use urd_start::bootstrap;
use urd_start::data_dir::{DataDir, StoredIdentity, log_end};
use urd_store::Store;
use urd_wal::disk::plain::PlainDisk;
use urd_wal::disk::read_only::ReadOnlyDisk;
use urd_wal::{Offline, OpenError};

use crate::failure::{Failure, complain};

// The flags that locate a member's files. Not a doc comment: clap would show it as the help of each
// command with these flags.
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
const DAMAGED_PAGES_MAX: usize = 1000;

pub(crate) type OfflineLog = Offline<ReadOnlyDisk>;

/// A member's data directory, locked against a server as long as this value lives.
pub(crate) struct OfflineMember {
    data_dir: DataDir,
    /// The directory that has `identity.json`.
    state_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    pub(crate) log_dir: PathBuf,
    pub(crate) engine_dir: PathBuf,
}

impl OfflineMember {
    pub(crate) fn open(directories: &Directories) -> Result<OfflineMember, Failure> {
        Ok(OfflineMember::from_locked_dir(
            DataDir::open_read_only(&directories.data_dir)?,
            directories.wal_dir.as_deref(),
        ))
    }

    pub(crate) fn from_locked_dir(data_dir: DataDir, wal_dir: Option<&Path>) -> OfflineMember {
        let state_dir = data_dir.state_dir();
        let log_dir = data_dir.log_dir(wal_dir);
        let engine_dir = urd_config::engine_dir(&state_dir);
        OfflineMember {
            data_dir,
            state_dir,
            wal_dir: wal_dir.map(Path::to_owned),
            log_dir,
            engine_dir,
        }
    }

    /// The ids of the member and its cluster, from `identity.json`. `None` if that file does not
    /// exist.
    pub(crate) fn identity(&self) -> Result<Option<StoredIdentity>, Failure> {
        Ok(self.data_dir.stored_identity()?)
    }

    /// The newest checkpoint, whose files have not been verified. A checkpoint of an earlier
    /// release is converted in memory.
    pub(crate) fn unverified_checkpoint(&self) -> Result<Engine, Failure> {
        let mut warnings = Vec::new();
        let engine =
            block_on(urd_upgrade::read_store(&ReadOnlyDisk::new(&self.engine_dir), &mut warnings));
        for warning in &warnings {
            warn(warning);
        }
        Ok(engine?)
    }

    /// Runs `change` on the store's files, then gives new files to the directory's owner: the
    /// server may run as another user.
    pub(crate) fn change_store(
        &self,
        change: impl AsyncFnOnce(&PlainDisk) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let directory = &self.engine_dir;
        let io_failure = |error| Failure::Unusable(format!("{}: {error}", directory.display()));
        let changed = block_on(change(&PlainDisk::open(directory).map_err(io_failure)?));
        let chown_files = || {
            let owner = fs::metadata(directory)?;
            for file in fs::read_dir(directory)? {
                let file = file?;
                if file.metadata()?.uid() != owner.uid() {
                    lchown(file.path(), Some(owner.uid()), Some(owner.gid()))?;
                }
            }
            Ok(())
        };
        changed.and(chown_files().map_err(io_failure))
    }

    /// Opens and verifies the raft log, and prints its warnings. Fails if the log ends before the
    /// position that the file `log-end` records as durable.
    pub(crate) fn open_log(&self) -> Result<OfflineLog, Failure> {
        let disk = self.data_dir.checked_log(self.wal_dir.as_deref())?;
        let known_end = self.data_dir.known_log_end().inspect_err(|warning| warn(warning));
        let log = match block_on(Offline::open_reaching(disk, known_end.unwrap_or_default())) {
            Err(OpenError::LostEnd(lost)) => {
                return Err(log_end::lost(&self.state_dir, lost).into());
            }
            opened => opened?,
        };
        for warning in log.warnings() {
            warn(warning);
        }
        Ok(log)
    }

    /// The data of the newest checkpoint, after its files were verified.
    pub(crate) fn checkpoint_store(&self) -> Result<Store, Failure> {
        open_verified_store(self.unverified_checkpoint()?)
    }

    /// The store after the log was applied: the data of a server after its start.
    pub(crate) fn replayed_store(&self) -> Result<Store, Failure> {
        let mut store = self.checkpoint_store()?;
        self.replay(&self.open_log()?, &mut store)?;
        Ok(store)
    }

    /// The store with every write that was acknowledged at this member, to begin a new cluster. As
    /// with `--force-new-cluster`, that includes the entries not known to be committed.
    pub(crate) fn recovered_store(&self) -> Result<Store, Failure> {
        let mut store = self.checkpoint_store()?;
        let log = self.open_log()?;
        self.replay(&log, &mut store)?;
        replay::replay_uncommitted(&log.entries(), &mut store)?;
        Ok(store)
    }

    /// Applies the log's committed entries to `store`, as a server's start does. The checksums of
    /// the store's files must have been verified.
    pub(crate) fn replay(&self, log: &OfflineLog, store: &mut Store) -> Result<(), Failure> {
        // This sets the cluster version, on which the outcomes of the entries depend.
        self.apply_bootstrap_state(log, store)?;
        let entries = log.entries();
        let hard_state = replay::hard_state(&entries, log.hard_state(), store)?;
        let member_id = MemberId(self.identity()?.map_or(0, |identity| identity.member_id));
        // If `member_id` is the only voter, the entries after the commit index are applied too.
        Ok(replay::replay_all(&entries, Index(hard_state.commit), member_id, store)?)
    }

    /// Adds to `store` what a server's first start adds without a log entry: the initial members,
    /// and the id of the log and the history on which they have agreed. A store that has these
    /// stays as it is.
    pub(crate) fn apply_bootstrap_state(
        &self,
        log: &OfflineLog,
        store: &mut Store,
    ) -> Result<(), Failure> {
        if let Some(identity) = self.identity()? {
            bootstrap::add_initial_members(store, &identity, &log.entries())?;
        }
        if let Some(directory_identity) = disk_file::read(&self.state_dir)? {
            directory_identity.write_bootstrap_to(store)?;
        }
        Ok(())
    }
}

/// Verifies all files before the store is opened: reading a damaged page would end the process.
pub(crate) fn open_verified_store(engine: Engine) -> Result<Store, Failure> {
    Failure::damaged_if_any(&engine.damaged_pages(DAMAGED_PAGES_MAX))?;
    engine.check().map_err(Failure::damaged)?;
    Ok(Store::open(engine)?)
}

/// Checks the contents of the store's tables. The checksums of its files must have been verified.
pub(crate) fn check_store(store: &Store) -> Result<(), Failure> {
    Failure::damaged_if_any(&store.check())
}

fn warn(text: &str) {
    complain(&format!("warning: {text}"));
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use urd_base::history::{DirectoryId, LogId, Origin, Timeline};
    use urd_base::identity::InitialMember;
    use urd_member::admission::DirectoryIdentity;
    use urd_member::admission::bootstrap::BootstrapDecision;
    use urd_member::raft::entry;
    use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
    use urd_proto::etcdserverpb::request_op::Request;
    use urd_proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
    use urd_store::command::{BatchBuilder, Command};
    use urd_wal::LogOptions;

    use super::*;

    /// Writes the files of a new cluster's only member, which has no checkpoint yet. Its log has a
    /// put, and a transaction that is rejected under the cluster version set at bootstrap. So a
    /// correct replay ends at revision 2, and one under an older version at revision 3.
    pub(crate) fn new_cluster_with_a_rejected_txn(path: &Path) -> Directories {
        let data_dir = DataDir::open(path).unwrap();
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        let member = InitialMember { id: 2, name: "a".to_owned(), peer_urls };
        data_dir.write_first_identity(&StoredIdentity::new(1, 2, vec![member])).unwrap();
        fs::create_dir(urd_config::engine_dir(&data_dir.state_dir())).unwrap();

        let log = LogId { origin: Origin(3), timeline: Timeline(4), assigned_by_upgrade: false };
        let bootstrap = BootstrapDecision {
            log,
            restored_from: None,
            first_revision: None,
            directory_ids: BTreeMap::new(),
        };
        let record = DirectoryIdentity {
            log: Some(log),
            bootstrap: Some(bootstrap),
            ..DirectoryIdentity::new(DirectoryId(5))
        };
        disk_file::write(&data_dir.state_dir(), &record).unwrap();

        write_log(&data_dir.log_dir(None), &put_and_txn_with_too_many_compares());
        Directories { data_dir: path.to_owned(), wal_dir: None }
    }

    /// The compares read the put's value so often that they exceed `limits::COMPARED_KEYS_MAX`.
    fn put_and_txn_with_too_many_compares() -> [Command; 2] {
        let key = Bytes::from_static(b"key");
        let put = PutRequest { key: key.clone(), ..PutRequest::default() };
        let long_put = PutRequest { value: vec![1; 1 << 20].into(), ..put.clone() };
        let compare = Compare {
            result: CompareResult::Greater.into(),
            target: CompareTarget::Value.into(),
            key,
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: vec![compare; 4200],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: Vec::new(),
        };
        [Command::Put(long_put), Command::Txn(txn)]
    }

    /// Writes a new cluster's log, with one entry for each of `commands`.
    fn write_log(directory: &Path, commands: &[Command]) {
        let batches: Vec<Bytes> =
            commands.iter().map(|command| BatchBuilder::of_command(command).finish()).collect();
        // A head has no index, so all entries of a term have the same one.
        let head = entry::encode_head(&entry::of_batch(2, 1, batches[0].clone()).unwrap());
        let payloads: Vec<[&[u8]; 2]> =
            batches.iter().map(|batch| [&head[..], &batch[..]]).collect();
        let disk = PlainDisk::open(directory).unwrap();
        let options = LogOptions { segment_bytes: 2 << 20, salt: 1 };
        // The only voter needs no commit index: all its durable entries are committed.
        let hard_state = Default::default();
        block_on(entry::write_log(disk, options, Index(1), &hard_state, &payloads)).unwrap();
    }
}
