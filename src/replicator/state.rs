//! What all phases of the replication share.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use urd_base::history::Timeline;
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_store::lease::Lease;
use urd_store::migration::{MigrationRecord, Phase, Step};
use urd_store::{Checked, View};

use super::host::{MigratingMember, MigrationMeasurement};
use super::interruption::Interruption;
use super::proposals::Proposals;
use urd_api::migration::source::SourceClient;

/// The replicator shares the log shard's thread, so it yields after this many leases.
pub(crate) const LEASES_PER_SLICE: usize = 4096;

pub(crate) const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Bounds of the exponential backoff after an error.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(100);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Replicator<M> {
    pub(crate) member: M,
    pub(crate) client: SourceClient,
    /// The term in which the current attempt began.
    pub(crate) term: Cell<Term>,
    /// Whether the next watch asks etcd to split large responses. It is toggled when a watch stays
    /// silent: etcd needs minutes to split a revision with 200,000 deletions, but cannot send more
    /// than 2 GiB unsplit.
    pub(crate) wants_fragments: Cell<bool>,
    /// The lease id at which the next comparison of TTLs with etcd's continues.
    pub(crate) next_lease_to_check: Cell<LeaseId>,
    /// A position that the source has reported, and that the copy had not reached then.
    pub(crate) uncopied_position: Cell<Option<Position>>,
    /// A revision of the copy, and the size of its snapshot.
    pub(crate) measured_copy: Cell<Option<(Revision, u64)>>,
    pub(crate) next_hash_comparison: Cell<Instant>,
}

/// An entry in the log of a source that is Urd, with the revision after it.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub(crate) timeline: Timeline,
    pub(crate) index: Index,
    pub(crate) revision: Revision,
}

impl<M: MigratingMember> Replicator<M> {
    pub(crate) fn fail_if_damaged<T>(&self, read: Checked<T>) -> Result<T, Interruption> {
        read.inspect_err(|damage| self.member.report_damage(damage)).map_err(Interruption::Damaged)
    }

    pub(crate) async fn for_each_lease(
        &self,
        view: &View,
        mut visit: impl FnMut(LeaseId, Lease),
    ) -> Result<(), Interruption> {
        let mut first = LeaseId(i64::MIN);
        while let Some(next) =
            self.fail_if_damaged(view.for_each_lease(first, LEASES_PER_SLICE, &mut visit))?
        {
            first = next;
            yield_now().await;
        }
        Ok(())
    }

    /// Counts the error, and keeps it for `urdctl migrate status` and `urdctl doctor`.
    pub(crate) fn record_failure(&self, interruption: &Interruption) {
        self.member.measure(MigrationMeasurement::Failure);
        let text = interruption.to_string();
        self.member.migration().record_failure(self.member.now(), text, interruption.fault());
    }

    pub(crate) fn leads(&self) -> bool {
        self.member.leading_term() == Some(self.term.get())
    }

    pub(crate) fn proposals(&self) -> Proposals<'_, M> {
        Proposals::new(&self.member, self.term.get())
    }

    /// Proposes migration steps to raft in order, and waits until all are applied.
    pub(crate) async fn propose_all(
        &self,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<(), Interruption> {
        let mut proposals = self.proposals();
        proposals.add_all(steps).await?;
        proposals.wait_for_all().await
    }

    pub(crate) fn migration_record(&self) -> Result<MigrationRecord, Interruption> {
        self.member.view().migration_record().copied().ok_or(Interruption::PhaseChanged)
    }

    /// Fails unless this member leads, and the phase is following or switching.
    pub(crate) fn progress_while_following(&self) -> Result<MigrationRecord, Interruption> {
        if !self.leads() {
            return Err(Interruption::NotLeading);
        }
        let migration_record = self.migration_record()?;
        match migration_record.phase() {
            Phase::Following | Phase::Switching => Ok(migration_record),
            Phase::Copying | Phase::Aborted => Err(Interruption::PhaseChanged),
        }
    }
}
