//! Converts etcd's keys while etcd still runs, so that a take-over has only the newest changes and
//! the log left.
//!
//! The files are in the take-over's build directory. They count only for the process that wrote
//! them, whose child is that etcd. So they cannot be mistaken for the data of another history.

use std::path::PathBuf;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_config::Config;
use urd_engine::AllowedJobs;
use urd_formats::etcd::bolt::live;
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::conversion::{Conversion, ConversionFailure};
use urd_formats::etcd::wal::message::Owner;
use urd_formats::etcd::{EtcdFileError, import, restore};
use urd_store::Store;
use urd_store::load::Orphans;
use urd_wal::disk::plain::PlainDisk;

use super::error::InPlaceError;
use super::files::InPlacePaths;
use crate::data_dir::{etcd_paths, free_bytes};
use crate::new_member::{NewMember, NewMemberError};

/// The size of the pieces halves whenever etcd commits during a read, and grows back to this.
const PIECE_BYTES_MAX: usize = 4 << 20;
const PIECE_BYTES_MIN: usize = 4 << 10;
/// Reading all leases may always take longer than etcd's commits. After so many attempts, only the
/// take-over checks them.
const LEASE_CHECKS_MAX: u32 = 100;
/// Changes in memory at which a checkpoint begins, until the conversion has caught up.
const UNWRITTEN_BYTES_MAX: u64 = 48 << 20;
/// Changes in memory at which a checkpoint begins afterwards. The take-over writes this much while
/// no member serves.
const UNWRITTEN_BYTES_CAUGHT_UP_MAX: u64 = 8 << 20;
/// Free space that the conversion leaves for etcd's log, and later for Urd's. A tenth of the
/// database's size is added.
const RESERVED_BYTES: u64 = 256 << 20;

/// The converted keys of an etcd that runs.
pub struct LiveConversion {
    paths: InPlacePaths,
    owner: Owner,
    new_member: NewMember,
    disk: PlainDisk,
    conversion: Conversion,
    piece_bytes: usize,
    /// Whether all keys have been added. Then only new changes are left.
    has_caught_up: bool,
    /// The number of reads that have included the leases.
    lease_check_attempts: u32,
    /// The size of etcd's database at the last read.
    database_bytes: u64,
}

/// The state of the conversion after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionProgress {
    /// The next step can follow at once.
    Busy,
    /// The next step should wait for etcd.
    Idle,
}

impl LiveConversion {
    pub fn begin(config: &Config, owner: Owner) -> Result<Self, InPlaceError> {
        Self::begin_with(InPlacePaths::of(config), owner, Orphans::default())
    }

    /// `orphans` are the keys that an earlier attempt found to reference a missing lease. They are
    /// converted without one.
    fn begin_with(
        paths: InPlacePaths,
        owner: Owner,
        orphans: Orphans,
    ) -> Result<Self, InPlaceError> {
        let new_member = paths.begin_building(owner, Vec::new())?;
        Ok(Self {
            disk: new_member.disk()?,
            paths,
            owner,
            new_member,
            conversion: Conversion::new(orphans),
            piece_bytes: PIECE_BYTES_MIN,
            has_caught_up: false,
            lease_check_attempts: 0,
            database_bytes: 0,
        })
    }

    /// Whether the conversion has reached the end of etcd's database at least once. etcd may have
    /// written more since.
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// The revision up to which all changes are converted.
    pub fn revision(&self) -> Revision {
        self.conversion.complete()
    }

    /// Converts the next changes. Starts over if a compaction has outdated the conversion.
    pub fn step(mut self) -> Result<(Self, ConversionProgress), InPlaceError> {
        match self.add_piece() {
            Ok(progress) => Ok((self, progress)),
            Err(ConversionFailure::Invalid(error)) => {
                Err(import::ImportError::database(&self.database_path(), error).into())
            }
            Err(ConversionFailure::Outdated(orphans)) => {
                tracing::debug!("restarting the conversion of etcd's data");
                let Self { paths, owner, new_member, .. } = self;
                // This removes the outdated files, and releases the lock of the directory that the
                // new attempt needs.
                drop(new_member);
                Ok((Self::begin_with(paths, owner, orphans)?, ConversionProgress::Idle))
            }
        }
    }

    /// A read is void if etcd commits during it, so the piece size adapts. Returns `Idle` if
    /// nothing is left, or if etcd commits too often even for the smallest piece.
    fn add_piece(&mut self) -> Result<ConversionProgress, ConversionFailure> {
        let read = live::read(&self.database_path(), |database| {
            let piece = self.conversion.read(database, self.piece_bytes)?;
            // A key whose lease is missing must be converted without it, so `check_leases` fails
            // and the caller begins again. Find such keys while etcd still serves. If commits keep
            // interrupting that, leave it until etcd has stopped.
            let checks_leases = piece.is_last
                && !self.has_caught_up
                && self.lease_check_attempts < LEASE_CHECKS_MAX;
            self.lease_check_attempts += u32::from(checks_leases);
            let imported_tables =
                if checks_leases { Some(restore::contents(database)?) } else { None };
            Ok((piece, imported_tables, database.database_bytes()))
        })?;
        let Some((piece, imported_tables, database_bytes)) = read else {
            if self.piece_bytes == PIECE_BYTES_MIN {
                return Ok(ConversionProgress::Idle);
            }
            self.piece_bytes /= 2;
            return Ok(ConversionProgress::Busy);
        };
        self.piece_bytes = (2 * self.piece_bytes).min(PIECE_BYTES_MAX);
        self.database_bytes = database_bytes;
        self.conversion.add(&piece)?;
        if let Some(imported_tables) = imported_tables {
            self.conversion.check_leases(&imported_tables)?;
        }
        self.has_caught_up |= piece.is_last;
        Ok(if piece.is_last { ConversionProgress::Idle } else { ConversionProgress::Busy })
    }

    /// Runs the storage engine's next checkpoint, merge or compaction, if one is due. Only
    /// checkpoints run unless `may_merge`.
    pub fn run_job(&mut self, may_merge: bool) -> Result<ConversionProgress, InPlaceError> {
        let path = self.paths.member_dir.clone();
        // The running etcd shares the disk, so the conversion fails before it takes the space that
        // etcd needs.
        let reserved_bytes = RESERVED_BYTES + self.database_bytes / 10;
        let free = free_bytes(&path);
        if free < reserved_bytes {
            // The files of the failed conversion are removed, so their space counts as free in the
            // error.
            let free = free + self.conversion.engine().statistics().bytes;
            return Err(InPlaceError::NoSpace {
                path,
                free,
                // Urd's files are estimated at the size of etcd's database, but at least at `free`,
                // which was too little.
                needed: self.database_bytes.max(free) + reserved_bytes,
            });
        }
        let unwritten_bytes_max =
            if self.has_caught_up { UNWRITTEN_BYTES_CAUGHT_UP_MAX } else { UNWRITTEN_BYTES_MAX };
        let compactable_revision = if may_merge { self.conversion.compactable() } else { None };
        let engine = self.conversion.engine();
        let is_checkpoint_due = engine.statistics().unwritten_bytes >= unwritten_bytes_max;
        let Some(job) = engine.next_job(AllowedJobs {
            checkpoint: is_checkpoint_due,
            compact_until: compactable_revision,
            merges: may_merge,
        }) else {
            return Ok(ConversionProgress::Idle);
        };
        engine.finish(block_on(job.run(&self.disk))).map_err(NewMemberError::from)?;
        Ok(ConversionProgress::Busy)
    }

    /// Removes the large files that earlier switches between etcd and Urd have kept. Doing so while
    /// etcd still serves shortens the next switch.
    pub fn remove_files_of_earlier_switch(&self) -> Result<(), InPlaceError> {
        Ok(self.paths.remove_files_of_earlier_switch()?)
    }

    /// Completes the store from the database of the stopped etcd. `None` if the conversion has to
    /// begin again.
    pub(super) fn finish(self, source: &import::EtcdFiles) -> Option<(NewMember, Store)> {
        // An operator may have replaced etcd's files despite the lock.
        if self.owner != source.log.owner {
            tracing::warn!("etcd's log is now another member's: converting all of its data again");
            return None;
        }
        match self.conversion.finish(&source.database) {
            Ok(store) => Some((self.new_member, store)),
            Err(failure) => {
                let is_outdated = matches!(failure, ConversionFailure::Outdated(_));
                tracing::warn!(is_outdated, "converting all of etcd's data again");
                None
            }
        }
    }

    /// Calls `read` with the database of the running etcd. `None` if that fails, or if etcd has
    /// committed meanwhile.
    pub fn read_live_database<T>(
        config: &Config,
        read: impl FnOnce(&Database) -> Result<T, EtcdFileError>,
    ) -> Option<T> {
        live::read(&etcd_paths::database(&config.data_dir), read).ok().flatten()
    }

    fn database_path(&self) -> PathBuf {
        etcd_paths::database(&self.paths.data_dir)
    }
}
