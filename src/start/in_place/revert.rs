//! Replaces the files of a stopped member by those of etcd, in the same data directory.
//!
//! This is a take-over in the other direction, and safe for the same reasons: ids, term and vote
//! stay, the committed entries are etcd's database, and the later ones its log. If raft's state has
//! not changed since the take-over, etcd gets its own files back.
//!
//! Not every entry [can be translated](urd_formats::etcd::tail). A member may drop such uncommitted
//! entries only after the other members have elected a leader and committed an entry without it.
//! Then they have all acknowledged writes, and no leader counts on this member's log. The operator
//! has to confirm that.

use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use raft::eraftpb::{Entry, HardState};
use thiserror::Error;
use urd_base::ids::{Index, MemberId, Term};
use urd_config::Config;
use urd_documents::takeover::MemberProgram;
use urd_formats::etcd::import::EtcdFiles;
use urd_formats::etcd::new_member::{self, RaftState};
use urd_formats::etcd::tail;
use urd_formats::etcd::wal::message::{Owner, Position};
use urd_member::raft::{Fatal, replay};
use urd_store::{Damage, Store};
use urd_wal::Offline;
use urd_wal::disk::read_only::ReadOnlyDisk;

use super::files::InPlacePaths;
use super::last_switch::LastSwitch;
use super::raft_end::RaftEnd;
use crate::admission_io::disk_file;
use crate::bootstrap;
use crate::data_dir::{DataDir, DataDirError, StoredIdentity, etcd_paths, has_member};

/// Why a member's data were not converted back to etcd's files.
#[derive(Debug, Error)]
pub enum RevertError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Write(#[from] new_member::EtcdDirectoryError),
    #[error(transparent)]
    Log(#[from] Fatal),
    #[error("{0}")]
    Unreadable(String),
    #[error(
        "this member has no complete data yet: it has not joined its cluster, or is still copying \
         another one. Remove it from the cluster, and add it again with an empty data directory"
    )]
    NoData,
    #[error(
        "entry {0} of the log may be uncommitted, and etcd's log cannot represent it. Nothing was \
         changed. Either revert the other members, wait until etcd serves there, and repeat this \
         command with --drop-uncommitted; or start Urd on all members without clients, stop it \
         with SIGTERM, and repeat this command on each"
    )]
    Uncommitted(u64),
}

/// The data of a stopped member of Urd, to be converted to etcd's files.
pub struct RevertedMember {
    pub identity: StoredIdentity,
    pub hard_state: HardState,
    /// The store, with all entries applied that are known to be committed.
    pub store: Store,
    /// The log's entries after the last one that `store` has applied.
    pub tail: Vec<Entry>,
}

impl RevertedMember {
    /// Collects the data of a stopped member for their conversion to etcd's files. `store` has
    /// applied the committed entries of `log`, and the later ones become the `tail`.
    ///
    /// # Errors
    /// The log is damaged, or does not belong to the store.
    pub fn new(
        identity: StoredIdentity,
        log: &Offline<ReadOnlyDisk>,
        store: Store,
    ) -> Result<Self, Fatal> {
        let entries = log.entries();
        let hard_state = replay::hard_state(&entries, log.hard_state(), &store)?;
        let mut tail = Vec::new();
        // Just after a snapshot was installed, the log may not continue the store. Its entries are
        // then outdated.
        if replay::follows(&entries, &store)? {
            replay::for_each_entry(&entries, store.applied().0 + 1, entries.last(), |entry| {
                tail.push(entry);
                Ok::<_, Fatal>(())
            })?;
        }
        Ok(Self { identity, hard_state, store, tail })
    }

    /// Locks and reads the files of a member that this process has just run. Applies the committed
    /// entries of its log to the store, in memory.
    pub(crate) fn read(config: &Config) -> Result<(DataDir, Self), RevertError> {
        let unreadable = |error: &dyn std::error::Error| RevertError::Unreadable(error.to_string());
        let data_dir = DataDir::open_existing(&config.data_dir)?;
        let identity = data_dir.stored_identity()?.ok_or(RevertError::NoData)?;
        let engine = block_on(urd_engine::read(&ReadOnlyDisk::new(config.engine_dir())));
        let mut store =
            Store::open(engine.map_err(|it| unreadable(&it))?).map_err(|it| unreadable(&it))?;
        let log = block_on(Offline::open(ReadOnlyDisk::new(config.log_dir())));
        let log = log.map_err(|it| unreadable(&it))?;
        let entries = log.entries();
        bootstrap::add_initial_members(&mut store, &identity, &entries)?;
        // As at startup, a cluster's first store gets the bootstrap decision. That also sets the
        // cluster version, on which the entries' outcomes depend.
        if let Some(record) = disk_file::read(&config.state_dir())? {
            record.write_bootstrap_to(&mut store)?;
        }
        let commit = replay::hard_state(&entries, log.hard_state(), &store)?.commit;
        replay::replay_all(&entries, Index(commit), MemberId(identity.member_id), &mut store)?;
        Ok((data_dir, Self::new(identity, &log, store)?))
    }

    pub(crate) fn last_term(&self) -> Term {
        Term(raft_end(self).last.term)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RevertOptions {
    /// Whether to export v2's keys. etcd 3.6 rejects data that has them.
    pub has_v2: bool,
    /// Whether to cut the log at the first uncommitted entry that cannot be translated to an entry
    /// of etcd, instead of failing.
    pub drops_uncommitted: bool,
}

/// A data directory whose member goes back from Urd to etcd. The caller has locked it.
pub struct Revert {
    paths: InPlacePaths,
}

impl Revert {
    #[must_use]
    pub fn new(data_dir: &Path, wal_dir: Option<&Path>) -> Self {
        Self { paths: InPlacePaths::new(data_dir, wal_dir) }
    }

    /// Completes an interrupted conversion between etcd's and Urd's files. Returns whether the data
    /// directory is etcd's now.
    ///
    /// # Errors
    /// A file cannot be moved.
    pub fn recover_and_check_reverted(&self) -> Result<bool, RevertError> {
        self.paths.finish_interrupted()?;
        let has_member = has_member(&urd_config::state_dir(&self.paths.data_dir));
        Ok(!has_member && etcd_paths::find_data(&self.paths.data_dir).is_some())
    }

    /// Replaces Urd's files with a data directory for etcd. Returns the directory in which Urd's
    /// files are kept.
    pub fn run(
        &self,
        mut member: RevertedMember,
        options: RevertOptions,
    ) -> Result<PathBuf, RevertError> {
        let state = urd_config::state_dir(&self.paths.data_dir);
        if let Some(etcd_data) = etcd_paths::find_data(&self.paths.data_dir) {
            return Err(DataDirError::BesideMember { state, other: etcd_data }.into());
        }
        // An interrupted attempt may have left an incomplete export.
        self.paths.remove_exported()?;
        // If etcd must not get the v2 keys, its original files will not do, because they may
        // contain them.
        let drops_v2 = !options.has_v2 && member.store.view().v2_has_nodes()?;
        let compacted = member.store.compact_unwritten_gap();
        compacted.map_err(|damage| RevertError::Unreadable(damage.with_remedy()))?;
        let raft_state = raft_end(&member);
        let revision = member.store.revision();
        // Without an export, etcd gets its original files back, which the take-over has kept.
        if drops_v2 || !self.matches_kept_etcd_files(&raft_state) {
            self.export(member, options)?;
        }
        // For a later take-over, the raft state shows whether etcd has run since.
        raft_state.write(&state)?;
        LastSwitch { to: MemberProgram::Etcd, term: raft_state.term, revision }
            .write(&self.paths.data_dir)?;
        self.paths.switch_to_etcd()?;
        Ok(self.paths.reverted_urd_dir())
    }

    /// Whether the member's term, vote and last entry still match etcd's original files, which can
    /// then be restored as they are.
    fn matches_kept_etcd_files(&self, end: &RaftEnd) -> bool {
        let Some(log) = self.paths.kept_etcd_log() else { return false };
        let Ok(etcd_files) = EtcdFiles::open_lazily(&self.paths.kept_etcd_dir(), Some(&log)) else {
            return false;
        };
        etcd_files.log.owner == end.owner
            && etcd_files.end().is_ok_and(|(hard_state, last)| {
                (hard_state.term, hard_state.vote, last) == (end.term, end.vote, end.last)
            })
    }

    /// Writes a data directory for etcd next to Urd's files, with the store as its database and the
    /// possibly uncommitted entries as its log.
    fn export(&self, member: RevertedMember, options: RevertOptions) -> Result<(), RevertError> {
        let RevertedMember { identity, hard_state, mut store, tail } = member;
        // Take the view first: translating the uncommitted entries applies them to the store.
        let view = store.view();
        // A joining member has no members until its first snapshot.
        if view.members().is_empty() || !view.is_self_contained() {
            return Err(RevertError::NoData);
        }
        let HardState { term, vote, .. } = hard_state;
        let mut etcd_raft_state =
            RaftState { owner: owner(&identity), term, vote, tail: Vec::new() };
        for entry in tail {
            let position = Position { index: entry.index, term: entry.term };
            let batch = replay::decode_next(&store, entry)?;
            match tail::translate(&mut store, position, &batch)? {
                Some(entry) => etcd_raft_state.tail.push(entry),
                None if options.drops_uncommitted => break,
                None => return Err(RevertError::Uncommitted(position.index)),
            }
        }
        Ok(new_member::write_with(
            &view,
            &etcd_raft_state,
            options.has_v2,
            &self.paths.exported_etcd_dir(),
        )?)
    }
}

fn raft_end(member: &RevertedMember) -> RaftEnd {
    let RevertedMember { identity, hard_state, store, tail } = member;
    let applied = Position { index: store.applied().0, term: store.term().0 };
    let last = tail.last().map_or(applied, |it| Position { index: it.index, term: it.term });
    RaftEnd { owner: owner(identity), term: hard_state.term, vote: hard_state.vote, last }
}

fn owner(identity: &StoredIdentity) -> Owner {
    Owner { member: identity.member_id, cluster: identity.cluster_id }
}

impl From<Box<Damage>> for RevertError {
    fn from(damage: Box<Damage>) -> Self {
        Self::Log(damage.into())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use urd_base::history::{DirectoryId, LogId, Origin, Timeline};
    use urd_base::identity::InitialMember;
    use urd_base::version::Feature;
    use urd_member::admission::DirectoryIdentity;
    use urd_member::admission::bootstrap::BootstrapDecision;

    use super::*;
    use crate::data_dir::store_identity;

    #[test]
    fn a_new_cluster_without_a_checkpoint_has_its_bootstrap_version() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config { data_dir: directory.path().to_owned(), ..Config::default() };
        fs::create_dir_all(config.engine_dir()).unwrap();
        fs::create_dir_all(config.log_dir()).unwrap();
        let peer_urls = vec!["http://127.0.0.1:2380".to_owned()];
        let bootstrap_peer = InitialMember { id: 2, name: "a".to_owned(), peer_urls };
        store_identity(&config.state_dir(), &StoredIdentity::new(1, 2, vec![bootstrap_peer]))
            .unwrap();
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
        disk_file::write(&config.state_dir(), &record).unwrap();

        let (_data_dir, member) = RevertedMember::read(&config).unwrap();
        assert_eq!(member.store.members().log(), Some(log));
        assert!(member.store.members().version().has(Feature::LimitedCompares));
    }
}
