//! How far back a view has the events that watchers need.

use urd_base::ids::Revision;
use urd_store::View;
use urd_store::migration::Phase;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// A lagging watcher that needs an earlier revision is cancelled, with this one as the reason.
    pub(crate) compacted: Revision,
    /// Responses that are already queued can be loaded from this revision on, because a compaction
    /// removes changes only some time after it is accepted.
    pub(crate) kept: Revision,
}

impl Horizon {
    pub(crate) fn of(view: &View) -> Self {
        // A standby that copies its source again has dropped its history, but keeps its revision.
        let lacks_history = view.migration_record().is_some_and(|migration| {
            migration.phase() == Phase::Copying && view.revision().0 > migration.revision.max(1)
        });
        if lacks_history {
            let next = view.revision().next();
            return Self { compacted: next, kept: next };
        }
        Self { compacted: view.compacted(), kept: view.started_compaction() }
    }
}
