//! The immutable state that readers on any shard use.

use std::sync::Arc;

use urd_base::ids::{Index, Revision, Term};
use urd_engine::{ChangeId, Checked, EngineExport, EngineSnapshot};
use urd_proto::etcdserverpb::{AlarmMember, AlarmType};

use super::auth::state::Auth;
use super::compactions::Compactions;
use super::count::RangeCountCache;
use super::gaps::Gaps;
use super::hashed_blocks::CompactedBlocks;
use super::members::Members;
use super::meta::{Stamp, StoreMeta};
use super::migration::{Hold, MigrationRecord};
use super::state::StoreState;
use super::v2::meta::V2Meta;

/// An immutable state of the store that any thread can read. Clones share it, and keep its memory
/// and its files alive.
#[derive(Clone, Debug)]
pub struct View(Arc<ViewParts>);

#[derive(Debug)]
pub(super) struct ViewParts {
    pub(super) snapshot: EngineSnapshot,
    pub(super) state: StoreState,
    pub(super) compactions: Compactions,
}

impl View {
    pub(super) fn new(parts: ViewParts) -> Self {
        Self(Arc::new(parts))
    }

    /// Whether `other` is a clone of this view.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub fn snapshot(&self) -> &EngineSnapshot {
        &self.0.snapshot
    }

    pub(super) fn state(&self) -> &StoreState {
        &self.0.state
    }

    pub(super) fn meta(&self) -> &StoreMeta {
        &self.0.state.meta
    }

    pub(super) fn range_count_cache(&self) -> &Arc<RangeCountCache> {
        &self.0.state.range_count_cache
    }

    /// `None` while a migration may still add changes at past revisions.
    pub(super) fn compacted_blocks(&self) -> Option<Arc<CompactedBlocks>> {
        (!self.0.state.is_copying()).then(|| Arc::clone(&self.0.state.compacted_blocks))
    }

    /// The raised alarms of a kind; of all kinds for [`AlarmType::None`].
    pub fn alarms(&self, wanted: AlarmType) -> Vec<AlarmMember> {
        self.0.state.alarms.of_kind(wanted)
    }

    pub fn all_alarms(&self) -> &[AlarmMember] {
        self.0.state.alarms.all()
    }

    pub fn has_alarm(&self, kind: AlarmType) -> bool {
        self.0.state.alarms.has(kind)
    }

    pub(super) fn v2(&self) -> &V2Meta {
        &self.0.state.v2
    }

    /// The table of members. A change replaces it, so `Arc::ptr_eq` shows whether two views have
    /// the same.
    pub fn members(&self) -> &Arc<Members> {
        &self.0.state.members
    }

    pub fn auth(&self) -> &Arc<Auth> {
        &self.0.state.auth
    }

    /// Progress of a migration. `None`: this cluster follows no other one.
    pub fn migration_record(&self) -> Option<&MigrationRecord> {
        self.0.state.migration_record.as_deref()
    }

    /// Whether this cluster expires its leases. During a migration the source does.
    pub fn owns_leases(&self) -> bool {
        self.migration_record().is_none()
    }

    /// Whether this cluster decides when to compact. During a migration it repeats the source's
    /// compactions.
    pub fn owns_compactions(&self) -> bool {
        self.migration_record().is_none()
    }

    /// Whether members must have equal data at equal revisions. A migration changes data without a
    /// new revision.
    pub fn has_comparable_revisions(&self) -> bool {
        self.migration_record().is_none()
    }

    /// Whether a read of the keys as of the change `until` gets the same in `newer` as here.
    pub(super) fn reads_alike(&self, newer: &Self, until: ChangeId) -> bool {
        // Within a revision, a read needs the versions that the rest of it supersedes.
        let is_within = until != ChangeId::last_of(until.revision);
        newer.compacted().0 <= until.revision.0 - i64::from(is_within)
            && newer.revision() >= self.revision()
            && self.has_comparable_revisions()
            && newer.has_comparable_revisions()
    }

    /// Whether etcd could continue with this data. It cannot continue a migration, whose copy may
    /// be incomplete.
    pub fn is_self_contained(&self) -> bool {
        self.migration_record().is_none()
    }

    /// The hold on migrated leases, if there is one.
    pub fn lease_hold(&self) -> Option<Hold> {
        self.0.state.hold
    }

    /// Exports the view as a snapshot for a lagging member.
    pub fn export(&self) -> EngineExport {
        EngineExport::new(&self.0.snapshot)
    }

    pub fn stamp(&self) -> Stamp {
        Stamp { index: self.applied(), term: self.term() }
    }

    pub fn revision(&self) -> Revision {
        self.0.state.meta.revision
    }

    /// The revision of the last write. It is below [`View::revision`] only if a gap has been passed
    /// without one.
    pub fn last_written_revision(&self) -> Revision {
        self.gaps().count_back(self.revision(), 0)
    }

    /// The revision from which only the newest tenth of the history is left.
    pub fn start_of_newest_tenth(&self) -> Revision {
        let revision = self.revision();
        let kept = revision.0 - self.compacted().0.max(0) - self.gaps().skipped_until(revision);
        self.gaps().count_back(revision, kept / 10)
    }

    pub fn gaps(&self) -> &Gaps {
        &self.0.state.gaps
    }

    /// Those of another store's `gaps` that agree with this view's data.
    pub fn fitting_gaps(&self, gaps: &Gaps) -> Checked<Gaps> {
        gaps.fitting(self.snapshot(), self.meta())
    }

    /// Whether the revision is still before a gap that an entry can pass.
    pub fn may_pass_gap(&self) -> bool {
        self.0.state.may_pass_gap()
    }

    /// The compacted revision: earlier ones cannot be read. -1 before the first compaction, as in
    /// etcd.
    pub fn compacted(&self) -> Revision {
        self.0.state.meta.compacted
    }

    /// The compacted revision as it was before the last compaction. `None` without a compaction
    /// since the store was opened.
    pub(crate) fn previous_compacted(&self) -> Option<Revision> {
        self.0.compactions.previous_compacted
    }

    /// Superseded changes up to this revision have been removed. A *physical* compaction waits for
    /// this.
    pub fn finished_compaction(&self) -> Revision {
        self.0.state.meta.finished_compaction
    }

    /// Superseded changes before this revision may be missing, because their removal has begun.
    pub fn started_compaction(&self) -> Revision {
        self.0.compactions.removal_started
    }

    /// Number of live keys at the newest revision.
    pub fn live_keys(&self) -> u64 {
        self.0.snapshot.live_keys()
    }

    /// The index of the last raft entry that this view contains.
    pub fn applied(&self) -> Index {
        self.0.state.meta.applied
    }

    pub fn term(&self) -> Term {
        self.0.state.meta.term
    }

    /// Turns the kernel's read-ahead for the store's files off (`true`, for random reads) or on.
    pub fn expect_scattered_reads(&self, scattered: bool) {
        self.0.snapshot.expect_scattered_reads(scattered);
    }
}
