//! Accepts compactions. The engine removes the compacted changes later, in background jobs.

use urd_base::error::Rejected;
use urd_base::ids::Revision;

use super::meta::StoreMeta;

/// The state of compactions that exists only in memory. [`StoreMeta`] has the stored part.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Compactions {
    /// The revision up to which a compaction has begun to remove old versions of keys, so that they may be missing.
    pub(super) removal_started: Revision,
    /// `None` if there was no compaction since the store was opened.
    pub(super) last: Option<CompactionSpan>,
}

/// The compacted revision before and after a compaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct CompactionSpan {
    pub(super) from: Revision,
    pub(super) to: Revision,
}

impl Compactions {
    /// Makes the revisions before `revision` unreadable. The engine removes them later, in background jobs. Fails for a compacted
    /// or future revision.
    pub(super) fn compact(
        &mut self,
        meta: &mut StoreMeta,
        revision: Revision,
    ) -> Result<(), Rejected> {
        if revision <= meta.compacted {
            return Err(Rejected::Compacted);
        }
        if revision > meta.revision {
            return Err(Rejected::FutureRevision);
        }
        self.last = Some(CompactionSpan { from: meta.compacted, to: revision });
        meta.compacted = revision;
        Ok(())
    }

    /// Records that superseded changes up to `revision` may be missing.
    pub(super) fn record_removal_started(&mut self, revision: Revision) {
        self.removal_started = self.removal_started.max(revision);
    }
}
