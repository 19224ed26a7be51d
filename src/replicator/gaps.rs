//! Copies the [gaps](urd_store::gaps) of a source that is Urd and has been recovered.

use urd_base::ids::Revision;
use urd_base::version::Feature;
use urd_store::gaps::Gaps;
use urd_store::migration::{SourceGaps, Step};

use super::host::MigratingMember;
use super::interruption::Interruption;
use super::state::Replicator;

impl<M: MigratingMember> Replicator<M> {
    /// An etcd reports none.
    pub(crate) async fn source_gaps(&self) -> Result<Gaps, Interruption> {
        Ok(Gaps::decode(&self.source_status().await?.urd_gaps).unwrap_or_default())
    }

    /// Also lets the copy pass a gap that the source has passed without a write, which no watch
    /// reports. `source_revision` is the source's newest revision, or 0 if it is not known.
    pub(crate) async fn copy_gaps(
        &self,
        gaps: &Gaps,
        source_revision: Revision,
    ) -> Result<(), Interruption> {
        let view = self.member.view();
        if !view.members().version().has(Feature::RevisionGaps) {
            return Ok(());
        }
        let mut gaps = self.fail_if_damaged(view.fitting_gaps(gaps))?;
        let end_of_next = |gaps: &Gaps| {
            gaps.closed().iter().find(|gap| gap.after == view.revision()).map(|gap| gap.end)
        };
        // A compaction at the source can pass a gap and drop it at once.
        if end_of_next(&gaps).is_none() && end_of_next(view.gaps()).is_some() {
            gaps = view.gaps().clone();
        }
        let is_behind = end_of_next(&gaps).is_some_and(|end| end <= source_revision);
        if gaps == *view.gaps() && !is_behind {
            return Ok(());
        }
        drop(view);
        let request = SourceGaps { encoded: gaps.encode(), source_revision: source_revision.0 };
        self.propose_all([Step::Gaps(request)]).await
    }
}
