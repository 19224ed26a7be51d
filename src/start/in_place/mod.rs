//! Takes over the data of an etcd that a start finds in its data directory, and gives them
//! [`revert`].
//!
//! # The protocol
//!
//! A take-over is a restart of one raft member with other file formats. Each member converts its
//! own files, alone:
//!
//! - The member id, the cluster id, the term and the vote stay the same.
//! - Entries known to be committed (up to the log's commit index, or the database's if that is
//!   higher) are applied. They become the checkpoint, with the members as of the last one.
//! - Later entries, which may or may not be committed, are not applied. Each becomes one entry of
//!   the log, with the same index and term.
//!
//! Then raft goes on. Its election compares the logs, and the leader commits or replaces the
//! uncommitted entries.
//!
//! # Why it is safe
//!
//! The conversion keeps all that raft requires a member to keep across a restart. Members that run
//! etcd and members that run Urd cannot exchange messages, which raft treats as a partition. So
//! there is only one raft group, and its guarantees hold:
//!
//! - **No acknowledged write is lost.** It is in the logs of a majority, so every later leader has
//!   it.
//! - **Two majorities never decide differently.** They share a member, which runs one binary at a
//!   time and has one term, one vote and one log. As long as most members run etcd, they go on, and
//!   the others lag.
//! - **A late member** may have a longer log than the leader, or entries of a higher term than the
//!   leader's etcd had. These were never committed, so they are not in its checkpoint. The leader
//!   replaces them, or sends a snapshot. If the member's own term is higher, there is one more
//!   election, which it cannot win without the committed entries.
//! - **An uncommitted change of the members** stays uncommitted in Urd's log. Both etcd and Urd use
//!   it only once it is applied.
//! - **TLS between members** needs nothing special, because there are no other messages than
//!   raft's.
//!
//! One member may have an entry's result from etcd's database, while another applies its
//! translation. So the translation must have etcd's result, and depend only on the log before it
//! (`etcd::import`). etcd's own members can differ too, so each member later compares its data with
//! the others' ([`comparison`](crate::comparison)).
//!
//! A member that was added and has not received the entry that adds it drops its log, and joins
//! like a new member. No leader has counted on that log.
//!
//! A directory that etcd's tools have only restored continues no log: those of different backups
//! have equal ids, indexes and terms. It becomes a restored member, which compares its data with
//! the others' before it votes.
//!
//! A member that carries etcd converts the keys `ahead`, while that etcd still runs.
//!
//! # Kills
//!
//! The member is built beside etcd's files, and one rename decides which of the two counts
//! (`files`). A start begins again if it was killed before that rename, and completes the moves if
//! it was killed after it.

pub(super) mod ahead;
pub(super) mod error;
mod files;
pub(crate) mod last_switch;
mod raft_end;
pub mod revert;

use std::io;
use std::path::Path;
use std::sync::Once;
use std::time::Instant;

use raft::eraftpb::HardState;
use urd_base::identity::InitialMember;
use urd_base::ids::MemberId;
use urd_base::limits;
use urd_config::Config;
use urd_documents::takeover::MemberProgram;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::history::{self, Taken};
use urd_formats::etcd::import::{Continuation, EtcdFiles, ImportError, ReplaySettings};
use urd_formats::etcd::wal::EtcdLog;
use urd_formats::etcd::wal::message::Owner;
use urd_formats::etcd::{EtcdFileError, restore};
use urd_member::admission::{DirectoryIdentity, Encounters, LastEtcdEntry};
use urd_member::raft::entry;
use urd_proto::etcdserverpb::Member;
use urd_store::Store;
use urd_store::history::Recorded;
use urd_system::clock::unix_nanoseconds;
use urd_system::stop::Stop;

use self::ahead::LiveConversion;
pub use self::error::InPlaceError;
use self::files::InPlacePaths;
use self::last_switch::LastSwitch;
use self::raft_end::RaftEnd;
use crate::admission_io::disk_file;
use crate::comparison::record::ConversionRecord;
use crate::data_dir::{DataDirError, etcd_paths, free_bytes, has_log, log_owner};
use crate::error::RunError;
use crate::new_member::NewMember;

/// The text that the log and failed health probes show while etcd's data are converted.
pub(super) const STATUS: &str = "taking over the data of etcd";

/// Disk space that the conversion of etcd's data leaves free for Urd's first two small log segments
/// and its first checkpoints.
const RESERVED_BYTES: u64 = 16 << 20;

/// Finishes moving files if a process was killed while it swapped etcd's for Urd's, or swapped them
/// back (`urdutl revert`).
pub(super) fn finish_interrupted(config: &Config) -> Result<(), DataDirError> {
    InPlacePaths::of(config).finish_interrupted()
}

pub(super) fn has_run_urd(config: &Config) -> bool {
    InPlacePaths::of(config).has_run_urd()
}

/// The members of a stopped etcd, or none before its first start. Fails if a take-over would refuse
/// its log. Changes no file.
pub(super) fn members_of_etcd(config: &Config, stop: &Stop) -> Result<Vec<Member>, RunError> {
    let paths = InPlacePaths::of(config);
    if !etcd_paths::database(&config.data_dir).exists() || !etcd_paths::has_log(&paths.etcd_log()) {
        return Ok(Vec::new());
    }
    // This waits for an etcd that is still ending.
    let _locked = LockedEtcdData::open(config, stop)?;
    let members = EtcdFiles::open_lazily(&config.data_dir, Some(&paths.etcd_log()))
        .and_then(|source| source.members(&replay_settings(config)))
        .map_err(InPlaceError::from)?;
    Ok(members.iter().cloned().collect())
}

fn replay_settings(config: &Config) -> ReplaySettings {
    ReplaySettings {
        now_unix_nanos: unix_nanoseconds(),
        release: config.takeover.etcd_release,
        lease_ttl_min: config.lease_ttl_min(),
        learners_max: config.max_learners,
    }
}

/// The ids in the log of an etcd that may run. `None` if it has not written them yet.
pub(super) fn etcd_ids(config: &Config) -> Option<Owner> {
    EtcdLog::owner(&InPlacePaths::of(config).etcd_log())
}

/// The data of a stopped etcd, locked so that no etcd can start on them during their conversion.
pub(super) struct LockedEtcdData<'a> {
    config: &'a Config,
    paths: InPlacePaths,
    /// etcd's open database. Its file lock keeps etcd from starting.
    database: Database,
}

impl<'a> LockedEtcdData<'a> {
    /// Locks etcd's database. If an etcd still holds the lock, waits for a while, since that etcd
    /// may be shutting down.
    pub(super) fn open(config: &'a Config, stop: &Stop) -> Result<Self, RunError> {
        let paths = InPlacePaths::of(config);
        let path = etcd_paths::database(&config.data_dir);
        if !path.exists() {
            return Err(InPlaceError::NoDatabase { path, log: paths.etcd_log() }.into());
        }
        // Refuse a directory that has both Urd's log and etcd's data.
        let default_log = urd_config::log_dir(&config.data_dir, None);
        if has_log(&default_log) {
            return Err(
                DataDirError::BesideMember { state: default_log, other: paths.snap_dir() }.into()
            );
        }
        if let Some(log) = &config.wal_dir {
            log_owner::check_no_foreign_log(log, &config.data_dir)?;
        }
        let log_once = Once::new();
        let should_retry = |error: &EtcdFileError| {
            let EtcdFileError::InUse = error else { return false };
            log_once
                .call_once(|| tracing::info!(path = %path.display(), "waiting for etcd to stop"));
            true
        };
        match stop.retry(limits::LOCK_TIMEOUT, || Database::open_lazily(&path), should_retry)? {
            Ok(database) => Ok(Self { config, paths, database }),
            Err(EtcdFileError::InUse) => {
                Err(InPlaceError::EtcdRuns(config.data_dir.clone()).into())
            }
            Err(source) => Err(InPlaceError::from(ImportError::database(&path, source)).into()),
        }
    }

    /// Converts etcd's data to Urd's files, and moves etcd's files aside. An error before the moves
    /// changes nothing. `converted_data` has the keys that were converted while etcd still ran.
    pub(super) fn run(
        self,
        converted_data: Option<LiveConversion>,
        stop: &Stop,
    ) -> Result<(), RunError> {
        let started_at = Instant::now();
        let paths = &self.paths;
        tracing::info!(path = %self.config.data_dir.display(), "{STATUS}");
        if let Err(error) = self.build(converted_data, stop) {
            paths.remove_partial_conversion().ok();
            // A signal makes the conversion fail, so report the signal first.
            stop.check()?;
            return Err(error.into());
        }
        paths.switch_to_urd()?;
        tracing::info!(
            took = ?started_at.elapsed(),
            kept = %paths.kept_etcd_dir().display(),
            "took over the data of etcd: the cluster serves requests once a majority runs Urd; to \
             roll back, use `urdutl revert`"
        );
        Ok(())
    }

    /// Builds Urd's files next to etcd's.
    fn build(
        &self,
        converted_data: Option<LiveConversion>,
        stop: &Stop,
    ) -> Result<(), InPlaceError> {
        // `open` reads the whole database, which is needless if most of it is converted already.
        let open = if converted_data.is_some() { EtcdFiles::open_lazily } else { EtcdFiles::open };
        let source = open(&self.config.data_dir, Some(&self.paths.etcd_log()))?;
        if let Some(torn) = &source.log.torn {
            tracing::warn!(
                file = torn.file,
                offset = torn.offset,
                "skipping an incomplete record at the end of etcd's log"
            );
        }
        let (_, last_entry) = source.end()?;
        let own_id = MemberId(source.log.owner.member);
        if own_id == MemberId(0) {
            return Err(InPlaceError::NoOwner(self.paths.etcd_log()));
        }
        if source.is_unused_restore()? {
            return self.adopt_restore(&source, stop);
        }
        let (new_member, mut store) = match converted_data.and_then(|it| it.finish(&source)) {
            Some(converted) => converted,
            None => self.convert(&source, Vec::new(), stop)?,
        };
        let Continuation { state: etcd_hard_state, tail } =
            source.resume(&mut store, &replay_settings(self.config))?;
        let hard_state = HardState {
            term: etcd_hard_state.term,
            vote: etcd_hard_state.vote,
            ..HardState::default()
        };

        let end = RaftEnd {
            owner: source.log.owner,
            term: etcd_hard_state.term,
            vote: etcd_hard_state.vote,
            last: last_entry,
        };
        let applied =
            LastEtcdEntry { index: store.view().applied().0, term: store.view().term().0 };
        // The operator may have deleted the reverted files, and an interrupted takeover the record.
        let last_term_of_urd = RaftEnd::last_term_of_urd(&self.paths.reverted_urd_dir())
            .max(LastSwitch::read(&self.config.data_dir, MemberProgram::Etcd).term);
        let is_of_etcd = applied.term > last_term_of_urd;
        if store.members().get(own_id).is_some() {
            record_lineage(
                &source,
                &new_member,
                is_of_etcd.then_some(applied),
                last_term_of_urd > 0,
            )?;
        }
        self.restore_directory_identity(&end, &new_member, &mut store)?;
        if store.members().get(own_id).is_none() && !store.members().is_removed(own_id) {
            tracing::warn!("etcd had not joined its cluster yet: this member starts without data");
            return Ok(new_member.finish_with(None, &hard_state, &[])?);
        }
        tracing::info!(
            member = %own_id,
            revision = store.revision().0,
            committed = etcd_hard_state.commit,
            last_index = last_entry.index,
            last_term = last_entry.term,
            "converted etcd's database and log"
        );
        let entries = tail.into_iter().map(|(position, batch)| {
            entry::of_batch(position.index, position.term, batch).map_err(|error| {
                ImportError::Entry { index: position.index, reason: error.to_string() }
            })
        });
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        let hard_state = HardState { commit: etcd_hard_state.commit, ..hard_state };
        let switch =
            LastSwitch { to: MemberProgram::Urd, term: end.term, revision: store.revision() };
        ConversionRecord::AFTER_CONVERSION.write(&new_member.state_dir())?;
        new_member.finish_with(Some(store), &hard_state, &entries)?;
        Ok(switch.write(&self.config.data_dir)?)
    }

    /// Builds the member that Urd's own restore would have made, with etcd's ids and members.
    fn adopt_restore(&self, source: &EtcdFiles, stop: &Stop) -> Result<(), InPlaceError> {
        let members = source.members(&replay_settings(self.config))?;
        let initial_members = members.iter().map(|member| InitialMember {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
        });
        let (new_member, mut store) = self.convert(source, initial_members.collect(), stop)?;
        history::restore(&source.database, &mut store)
            .map_err(|error| ImportError::database(&source.path, error))?;
        tracing::info!(revision = store.revision().0, "converted a backup that etcd has restored");
        let is_bumped = restore::is_bumped(&source.database)
            .map_err(|error| ImportError::database(&source.path, error))?;
        Ok(if is_bumped { new_member.finish_without_gap(store) } else { new_member.finish(store) }?)
    }

    /// Builds a store from the whole database of etcd. Fails before it fills the disk, and after a
    /// signal.
    fn convert(
        &self,
        source: &EtcdFiles,
        initial_members: Vec<InitialMember>,
        stop: &Stop,
    ) -> Result<(NewMember, Store), InPlaceError> {
        let member = self.paths.begin_building(source.log.owner, initial_members)?;
        let usable_bytes = self.usable_bytes()?;
        let store = member.build(|checkpoint_if_full| {
            let revision_bump = 0;
            let built = restore::build(&source.database, revision_bump, |engine| {
                if engine.statistics().bytes > usable_bytes {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                if stop.must_stop() {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                checkpoint_if_full(engine)
            });
            built.map_err(|error| match error {
                EtcdFileError::Write(cause) if cause.kind() == io::ErrorKind::StorageFull => {
                    self.no_space_error()
                }
                error => ImportError::database(&source.path, error).into(),
            })
        })?;
        Ok((member, store))
    }

    /// Restores the directory id and the log id if the member was reverted and `end` has not
    /// changed since. Other members may still run Urd and know it by these ids.
    fn restore_directory_identity(
        &self,
        end: &RaftEnd,
        member: &NewMember,
        store: &mut Store,
    ) -> Result<(), InPlaceError> {
        let Some(mut record) = end.former_directory_identity(&self.paths.reverted_urd_dir())?
        else {
            return Ok(());
        };
        record.encounters.knows_of_revert = true;
        if let Some(log_id) = record.log {
            store.record_bootstrap(log_id)?;
        }
        Ok(disk_file::write(&member.state_dir(), &record)?)
    }

    /// Free disk space that the conversion of etcd's data may fill. The space that it needs cannot
    /// be checked in advance, because etcd's database file may consist mostly of free pages.
    fn usable_bytes(&self) -> Result<u64, InPlaceError> {
        let log = self.config.log_dir();
        let log_bytes = u64::from(limits::SEGMENT_BYTES) + RESERVED_BYTES;
        if self.is_log_on_other_device() && free_bytes(&log) < log_bytes {
            return Err(InPlaceError::NoSpace {
                free: free_bytes(&log),
                path: log,
                needed: log_bytes,
            });
        }
        free_bytes(&self.paths.member_dir)
            .checked_sub(self.reserved_bytes())
            .ok_or_else(|| self.no_space_error())
    }

    /// Bytes that the conversion of etcd's data must leave free on the data directory's disk, for
    /// Urd's log and checkpoints.
    fn reserved_bytes(&self) -> u64 {
        RESERVED_BYTES
            + if self.is_log_on_other_device() { 0 } else { limits::SEGMENT_BYTES.into() }
    }

    fn is_log_on_other_device(&self) -> bool {
        let log = device(&self.config.log_dir());
        log.is_some() && log != device(&self.paths.member_dir)
    }

    fn no_space_error(&self) -> InPlaceError {
        // Remove the incomplete store first, so that its space counts as free.
        self.paths.remove_partial_conversion().ok();
        let path = self.paths.member_dir.clone();
        let free = free_bytes(&path);
        let needed = self.database.database_bytes() + self.reserved_bytes();
        // With many small keys, Urd's files are larger than etcd's database. Never report a
        // `needed` that would fit in `free`.
        InPlaceError::NoSpace { path, free, needed: needed.max(free + self.reserved_bytes()) }
    }
}

/// Records where etcd's log ends, and the cluster that it continues if it was restored from a
/// snapshot of Urd. The former members would otherwise take this member for one with foreign data,
/// and supersede it.
fn record_lineage(
    source: &EtcdFiles,
    member: &NewMember,
    last_etcd_entry: Option<LastEtcdEntry>,
    was_reverted: bool,
) -> Result<(), InPlaceError> {
    let taken = Taken::read(&source.database)
        .map_err(|error| ImportError::database(&source.path, error))?;
    let mut encounters =
        taken.map(|it| Encounters::after_restoring(it.history.timeline)).unwrap_or_default();
    encounters.knows_of_revert = was_reverted;
    let record = DirectoryIdentity {
        encounters,
        last_etcd_entry,
        ..DirectoryIdentity::of_running(
            None,
            MemberId(source.log.owner.member),
            &Recorded::default(),
        )
    };
    Ok(disk_file::write(&member.state_dir(), &record)?)
}

fn device(path: &Path) -> Option<u64> {
    rustix::fs::stat(path).map(|found| found.st_dev).ok()
}
