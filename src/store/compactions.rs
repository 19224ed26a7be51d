//! Accepts compactions. The engine removes the compacted changes later, in background jobs.

use urd_base::error::Rejected;
use urd_base::ids::Revision;

use super::meta::StoreMeta;

/// The state of compactions that exists only in memory. [`StoreMeta`] has the stored part.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Compactions {
    /// The revision up to which a compaction has begun to remove old versions of keys, so that they
    /// may be missing.
    pub(super) removal_started: Revision,
    /// The compacted revision before the last compaction. `None` if there was none since the store
    /// was opened.
    pub(super) previous_compacted: Option<Revision>,
}

impl Compactions {
    /// Makes the revisions before `revision` unreadable.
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
        self.previous_compacted = Some(meta.compacted);
        meta.compacted = revision;
        Ok(())
    }

    pub(super) fn record_removal_started(&mut self, revision: Revision) {
        self.removal_started = self.removal_started.max(revision);
    }
}
