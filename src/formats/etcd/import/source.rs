//! The files of a stopped etcd member.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use urd_base::etcd_release::EtcdRelease;
use urd_base::ids::MemberId;
use urd_store::Store;
use urd_store::members::Members;

use super::effect::LearnerLimit;
use super::error::ImportError;
use super::replay::{Continuation, Replay, ReplayReport, ReplaySettings, Resumption};
use crate::etcd::bolt::read::{BucketReader, Database};
use crate::etcd::buckets::{self, EtcdMember, cluster, meta};
use crate::etcd::snap::{self, EtcdRaftSnapshot};
use crate::etcd::wal::message::{ConfState, HardState, Position};
use crate::etcd::wal::{EtcdLog, EtcdWalError};
use crate::etcd::{EtcdFileError, Unreadable, restore};

/// The first version of etcd without the v2 API. From then on, a log that lacks its first entries
/// needs no `.snap` file.
const FIRST_WITHOUT_V2: (u32, u32) = (3, 6);
/// The cluster version of a database that records none.
const NO_VERSION: (u32, u32) = (0, 0);

/// The database, log and `.snap` file of a stopped etcd member, opened and checked against each
/// other.
pub struct EtcdFiles {
    pub database: Database,
    /// The path of the database file.
    pub path: PathBuf,
    pub log: EtcdLog,
    snapshot: Option<EtcdRaftSnapshot>,
    /// Index of the last raft entry that etcd has applied to its database.
    consistent_index: u64,
    /// The raft index after which etcd's log is replayed to rebuild its v2 store: the `.snap`
    /// file's index, if there is one.
    replay_after: u64,
}

impl EtcdFiles {
    /// Opens the data directory `from` of a stopped member, or the folder `member` in it.
    /// `wal_dir`: the log's directory, if it is elsewhere.
    pub fn open(from: &Path, wal_dir: Option<&Path>) -> Result<Self, ImportError> {
        Self::open_with(from, wal_dir, Database::open)
    }

    /// Opens the files for a caller that needs few of the database's keys.
    pub fn open_lazily(from: &Path, wal_dir: Option<&Path>) -> Result<Self, ImportError> {
        Self::open_with(from, wal_dir, Database::open_lazily)
    }

    fn open_with(
        from: &Path,
        wal_dir: Option<&Path>,
        open_database: fn(&Path) -> Result<Database, EtcdFileError>,
    ) -> Result<Self, ImportError> {
        let member_dir = member_folder(from)?;
        let snap_dir = member_dir.join("snap");
        let path = snap_dir.join("db");
        // Open etcd's database before its log, because the database's file lock shows whether etcd
        // is still running.
        let database =
            open_database(&path).map_err(|source| ImportError::database(&path, source))?;
        let log_folder = wal_dir.map_or_else(|| member_dir.join("wal"), Path::to_owned);
        let log = match EtcdLog::open(&log_folder) {
            Err(EtcdWalError::Missing(path)) => return Err(ImportError::NoLog(path)),
            Err(EtcdWalError::Io(Unreadable { path, source }))
                if source.kind() == io::ErrorKind::NotFound =>
            {
                return Err(ImportError::NoLog(path));
            }
            opened => opened?,
        };
        let mut source =
            Self { database, path, log, snapshot: None, consistent_index: 0, replay_after: 0 };
        source.consistent_index = source.read_consistent_index()?;
        source.find_replay_start(&snap_dir)?;
        Ok(source)
    }

    /// Finds the index at which the replay of etcd's log begins, and loads the newest committed
    /// `.snap` file, if there is one.
    fn find_replay_start(&mut self, snap_dir: &Path) -> Result<(), ImportError> {
        // Entries applied to etcd's database are committed, even beyond the commit index in its
        // log: etcd may have stopped after it logged a snapshot, and before it logged the matching
        // hard state.
        let commit_index = self.log.state.commit.max(self.consistent_index);
        let positions: Vec<_> =
            self.log.snapshots.iter().copied().filter(|it| it.index <= commit_index).collect();
        let (snapshot, mut damaged) = snap::newest(snap_dir, &positions)?;
        self.snapshot = snapshot;
        if let Some(snapshot) = &self.snapshot {
            self.replay_after = snapshot.position.index;
            return self.switch_to_received_database(snap_dir);
        }
        // Without a `.snap` file the log must begin at entry 1, unless the cluster's version has no
        // v2 API.
        match self.log.entries_after(0) {
            Ok(_) => {}
            Err(EtcdWalError::Entry { .. }) if self.is_3_6_or_later()? => {
                self.replay_after = self.consistent_index;
            }
            Err(EtcdWalError::Entry { found: first, .. }) => {
                return Err(ImportError::NoSnapshot { first, damaged: damaged.pop() });
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Switches to the `.snap.db` file that the leader sent, if etcd stopped before it replaced its
    /// database with that file.
    fn switch_to_received_database(&mut self, snap_dir: &Path) -> Result<(), ImportError> {
        let snapshot_index = self.replay_after;
        if self.consistent_index >= snapshot_index {
            return Ok(());
        }
        let path = snap_dir.join(format!("{snapshot_index:016x}.snap.db"));
        if !path.exists() {
            return match self.consistent_index {
                // The cluster has only had v2 keys, so its database may be older than the `.snap`
                // file.
                0 => Ok(()),
                found => Err(ImportError::Lags {
                    path: self.path.clone(),
                    found,
                    expected: snapshot_index,
                }),
            };
        }
        self.database =
            Database::open(&path).map_err(|source| ImportError::database(&path, source))?;
        self.path = path;
        self.consistent_index = self.read_consistent_index()?.max(snapshot_index);
        Ok(())
    }

    /// Applies etcd's `.snap` file and whole log to `store`, into which etcd's database must
    /// already be imported.
    pub fn replay_log_into(
        &self,
        store: &mut Store,
        settings: &ReplaySettings,
    ) -> Result<ReplayReport, ImportError> {
        // The database must list the member that wrote the log. The closure accepts no other member
        // in its place.
        self.check_same_cluster(|_| false)?;
        self.replay()?.apply(store, settings)
    }

    /// Prepares `store`, which must already have etcd's database, to replace this member in its
    /// cluster: adds the committed entries, the members and the raft position. Returns the hard
    /// state and the remaining entries.
    pub fn resume(
        &self,
        store: &mut Store,
        settings: &ReplaySettings,
    ) -> Result<Continuation, ImportError> {
        self.resume_with(store, settings, /* applies_v3 */ true)
    }

    /// The members with which etcd would start. They come from the `.snap` file and the log if
    /// possible, because etcd 3.4 and 3.5 do not keep those in the database current.
    pub fn members(&self, settings: &ReplaySettings) -> Result<Members, ImportError> {
        let mut store = Store::new();
        self.resume_with(&mut store, settings, /* applies_v3 */ false)?;
        Ok(store.members().clone())
    }

    fn resume_with(
        &self,
        store: &mut Store,
        settings: &ReplaySettings,
        applies_v3: bool,
    ) -> Result<Continuation, ImportError> {
        let removed = self.member_ids(&[buckets::MEMBERS_REMOVED])?;
        let accepted = self.member_ids(&[buckets::MEMBERS, buckets::MEMBERS_REMOVED])?;
        // Detect a database restored from a backup of Urd, on which no etcd has run yet: it has
        // Urd's bucket and no cluster version. Its v2 keys are in the database, not in a `.snap`
        // file.
        let is_urd_backup =
            self.cluster_version()? == NO_VERSION && self.bucket(buckets::URD)?.is_some();
        let resumption = Resumption {
            // Ignore the v2 store of etcd 3.6 and later: it is made anew for each `.snap` file, so
            // members' v2 indexes differ.
            imports_v2_keys: !self.is_3_6_or_later()? && !is_urd_backup,
            applies_v3,
            learner_limit: LearnerLimit { max: settings.learners_max, accepted },
            known_removed: if self.takes_members_from_database() {
                removed
            } else {
                BTreeSet::new()
            },
        };
        let continuation = self.replay()?.resume(store, settings, resumption)?;
        // etcd's database and log are of one cluster if a member id in the database also occurs in
        // the replayed log. That proves nothing if the replay took its members from the database.
        let is_in_log = |id| store.members().get(id).is_some() || store.members().is_removed(id);
        self.check_same_cluster(|id| {
            !self.takes_members_from_database() && is_in_log(MemberId(id))
        })?;
        Ok(continuation)
    }

    /// Fails if etcd's database and log are of different clusters: the database lists neither the
    /// member that wrote the log, nor any other that the log's membership has or had (`is_in_log`).
    fn check_same_cluster(&self, is_in_log: impl Fn(u64) -> bool) -> Result<(), ImportError> {
        // Accept any members in a database that has applied no entry after the `.snap` file,
        // because a restore by etcd 3.4 keeps those of the old cluster. But check them if the
        // replay has no other source of members.
        if self.consistent_index <= self.replay_after && !self.takes_members_from_database() {
            return Ok(());
        }
        let ids = self.member_ids(&[buckets::MEMBERS, buckets::MEMBERS_REMOVED])?;
        let log_member = self.log.owner.member;
        // The id is 0 if the log does not record who wrote it.
        let lacks_ids = ids.is_empty() || log_member == 0;
        if lacks_ids || ids.contains(&log_member) || ids.into_iter().any(is_in_log) {
            return Ok(());
        }
        Err(ImportError::OtherCluster { path: self.path.clone(), owner: log_member })
    }

    /// Whether a restore by etcd's tools has written these files, and they have had no leader since.
    /// Such a log ends with a snapshot in term 1, whereas etcd's first leader has term 2. The vote
    /// tells it from a log that Urd has written.
    pub fn is_unused_restore(&self) -> Result<bool, ImportError> {
        let (state, last) = self.end()?;
        Ok(last.term == 1 && state.vote != 0 && self.log.snapshots.last() == Some(&last))
    }

    /// The hard state with which the member would start, and the position of its last entry.
    pub fn end(&self) -> Result<(HardState, Position), ImportError> {
        self.replay()?.hard_state_and_last_entry()
    }

    fn replay(&self) -> Result<Replay<'_>, ImportError> {
        Ok(Replay {
            log: &self.log,
            snapshot: self.snapshot.clone(),
            begin: self.replay_after,
            consistent_index: self.consistent_index,
            known_members: if self.takes_members_from_database() {
                self.members_in_database()?
            } else {
                Vec::new()
            },
            conf_state: self.conf_state()?,
            minors: self.minors()?,
        })
    }

    /// Whether etcd's log lacks its first entries and no `.snap` file replaces them. Then the
    /// members come from the database.
    fn takes_members_from_database(&self) -> bool {
        self.replay_after > 0 && self.snapshot.is_none()
    }

    fn bucket(&self, name: &str) -> Result<Option<BucketReader<'_>>, ImportError> {
        self.database
            .bucket(name.as_bytes())
            .map_err(|source| ImportError::database(&self.path, source))
    }

    fn read_value(&self, bucket: &str, key: &[u8]) -> Result<Option<&[u8]>, ImportError> {
        self.database.get(bucket, key).map_err(|source| ImportError::database(&self.path, source))
    }

    /// The index of the last entry that the database has, or 0 if it does not record one.
    fn read_consistent_index(&self) -> Result<u64, ImportError> {
        let Some(found) = self.read_value(buckets::META, meta::CONSISTENT_INDEX)? else {
            return Ok(0);
        };
        let refused = || buckets::refused(buckets::META, meta::CONSISTENT_INDEX, "not a number");
        buckets::number(found).ok_or_else(|| ImportError::database(&self.path, refused()))
    }

    fn member_ids(&self, bucket_names: &[&'static str]) -> Result<BTreeSet<u64>, ImportError> {
        let mut ids = BTreeSet::new();
        for &name in bucket_names {
            let found = restore::records(&self.database, name, |key, _| {
                Ok::<_, Infallible>(buckets::member_id(key))
            });
            let found = found.map_err(|source| ImportError::database(&self.path, source))?;
            ids.extend(found.into_iter().flatten());
        }
        Ok(ids)
    }

    fn is_3_6_or_later(&self) -> Result<bool, ImportError> {
        Ok(self.cluster_version()? >= FIRST_WITHOUT_V2)
    }

    /// The minor versions that the member may have run.
    fn minors(&self) -> Result<RangeInclusive<u32>, ImportError> {
        let newest = *EtcdRelease::SUPPORTED_MINORS.end();
        let has_term = self.read_value(buckets::META, meta::TERM)?.is_some();
        Ok(match self.cluster_version()? {
            (3, 4) if !self.has_current_raft_state()? => 4..=4,
            // During an upgrade, a member is one minor version ahead of its cluster.
            (3, minor @ 4..) => minor..=(minor + 1).min(newest).max(minor),
            // The cluster version stays at 3.0 until all members have responded.
            _ if !has_term && self.consistent_index > 0 => 4..=4,
            _ => EtcdRelease::SUPPORTED_MINORS,
        })
    }

    /// Whether the database has the term and raft's configuration as of its consistent index. etcd
    /// 3.4 writes neither, and leaves those of a revert as they are.
    fn has_current_raft_state(&self) -> Result<bool, ImportError> {
        let term = self.read_value(buckets::META, meta::TERM)?.and_then(buckets::number);
        Ok(term.is_some() && term == self.log.term(self.consistent_index))
    }

    fn conf_state(&self) -> Result<Option<ConfState>, ImportError> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Json {
            voters: Vec<u64>,
            learners: Vec<u64>,
        }
        if !self.has_current_raft_state()? {
            return Ok(None);
        }
        let json = self.read_value(buckets::META, meta::CONF_STATE)?.unwrap_or_default();
        let parsed = serde_json::from_slice(json).ok();
        Ok(parsed.map(|Json { voters, learners }| ConfState {
            voters,
            learners,
            auto_leave: false,
        }))
    }

    /// The major and minor number of the cluster version. `NO_VERSION` if the database has none.
    fn cluster_version(&self) -> Result<(u32, u32), ImportError> {
        let version = self.read_value(buckets::CLUSTER, cluster::VERSION)?;
        let version = version.and_then(|text| std::str::from_utf8(text).ok()).unwrap_or_default();
        let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
        Ok((numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)))
    }

    fn members_in_database(&self) -> Result<Vec<EtcdMember>, ImportError> {
        restore::members(&self.database).map_err(|source| ImportError::database(&self.path, source))
    }
}

/// Finds etcd's folder `member`. `from` is the data directory, or that folder itself.
fn member_folder(from: &Path) -> Result<PathBuf, ImportError> {
    for folder in [from.join("member"), from.to_owned()] {
        match folder.join("snap/db").try_exists() {
            Ok(true) => return Ok(folder),
            Ok(false) => {}
            Err(source) => return Err(Unreadable { path: folder, source }.into()),
        }
    }
    Err(ImportError::NoMember(from.to_owned()))
}
