//! The part of the store's data that is kept decoded in memory.

use std::sync::Arc;

use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{Checked, Engine, EngineReader};

use super::alarm::RaisedAlarms;
use super::auth::Auth;
use super::count::RangeCountCache;
use super::fault::{StoreFault, none_if_invalid};
use super::gaps::{Confirmed, Gaps};
use super::hashed_blocks::CompactedBlocks;
use super::keys::HAS_COMPRESSED_KEY;
use super::members::{self, Members};
use super::meta::StoreMeta;
use super::migration::{self, Hold, MigrationRecord, Phase};
use super::v2::V2Meta;

#[derive(Clone, Debug, Default)]
pub(super) struct StoreState {
    pub(super) meta: StoreMeta,
    pub(super) gaps: Arc<Gaps>,
    pub(super) members: Arc<Members>,
    pub(super) auth: Arc<Auth>,
    pub(super) alarms: RaisedAlarms,
    pub(super) v2: V2Meta,
    pub(super) migration_record: Option<Arc<MigrationRecord>>,
    pub(super) hold: Option<Hold>,
    /// Whether the store may contain [compressed values](super::compressed).
    pub(super) may_have_compressed_values: bool,
    pub(super) range_count_cache: Arc<RangeCountCache>,
    pub(super) compacted_blocks: Arc<CompactedBlocks>,
}

impl StoreState {
    /// Decodes the tables that the store keeps in memory. Fails if a table is damaged, or was
    /// written by a newer version.
    pub(super) fn open(reader: &EngineReader, meta: StoreMeta) -> Result<Self, StoreFault> {
        let members = Arc::new(members::open(reader)?);
        let mut auth = Arc::new(Auth::read(reader)?);
        auth.follow_version(members.version());
        Ok(Self {
            meta,
            gaps: Arc::new(Gaps::read(reader)?),
            members,
            auth,
            alarms: RaisedAlarms::read(reader)?,
            v2: V2Meta::open(reader)?,
            migration_record: migration::open(reader)?.map(Arc::new),
            hold: Hold::open(reader)?,
            may_have_compressed_values: reader.get(HAS_COMPRESSED_KEY)?.is_some(),
            range_count_cache: Arc::default(),
            compacted_blocks: Arc::default(),
        })
    }

    /// Decodes the members again, after their records have changed.
    pub(super) fn reload_members(&mut self, reader: &EngineReader) -> Checked<()> {
        let members =
            none_if_invalid(Members::read(reader))?.expect("invariant: they were written here");
        self.auth.follow_version(members.version());
        self.members = Arc::new(members);
        Ok(())
    }

    /// The revision that a request for `revision` reads; 0 or less means the newest.
    #[inline]
    pub(super) fn revision_to_read(&self, revision: Revision) -> Result<Revision, Rejected> {
        match revision {
            Revision(..=0) => Ok(self.meta.revision),
            requested => self.check_readable(requested).map(|()| requested),
        }
    }

    pub(super) fn check_readable(&self, revision: Revision) -> Result<(), Rejected> {
        if self.gaps.losing(revision).is_some() {
            return Err(Rejected::Compacted);
        }
        self.check_stored(revision)
    }

    /// Also accepts an [unconfirmed](crate::unconfirmed) revision, whose hash shows its history.
    pub(super) fn check_stored(&self, revision: Revision) -> Result<(), Rejected> {
        let is_skipped = self.gaps.closed().iter().any(|gap| gap.skips(revision));
        if revision < self.meta.compacted || is_skipped {
            Err(Rejected::Compacted)
        } else if revision > self.meta.revision {
            Err(Rejected::FutureRevision)
        } else {
            Ok(())
        }
    }

    pub(super) fn position(&self) -> Confirmed {
        Confirmed { revision: self.meta.revision, v2_index: self.v2.index }
    }

    /// A standby's revision follows that of its source.
    pub(super) fn may_pass_gap(&self) -> bool {
        self.migration_record.is_none()
            && self.gaps.skip_forward(self.meta.revision) > self.meta.revision
    }

    pub(super) fn pass_gap(&mut self) {
        if self.may_pass_gap() {
            self.meta.revision = self.gaps.skip_forward(self.meta.revision);
        }
    }

    pub(super) fn drop_compacted_gaps(&mut self, engine: &mut Engine) -> Checked<()> {
        let kept = self.gaps.after_compaction(self.meta.compacted);
        kept.map_or(Ok(()), |kept| kept.replace(&mut self.gaps, engine))
    }

    pub(super) fn record_has_compressed(&mut self, engine: &mut Engine) -> Checked<()> {
        if !self.may_have_compressed_values {
            self.may_have_compressed_values = true;
            engine.insert(HAS_COMPRESSED_KEY, &[])?;
        }
        Ok(())
    }

    /// Whether a migration is copying its source's snapshot. Compaction waits meanwhile: on an
    /// incomplete copy it could remove a tombstone while an older version of the key stays, and the
    /// deleted key would reappear.
    pub(super) fn is_copying(&self) -> bool {
        self.migration_record.as_ref().is_some_and(|migration| migration.phase() == Phase::Copying)
    }
}
