//! Ends the watchers that start at a revision which a recovery has [lost](urd_store::gaps).
//!
//! Their clients get etcd's "compacted", and read the keys again. That read must return a revision
//! above the lost ones, or a cache such as Kubernetes' API server would go on accepting them from
//! its own clients. So such a watcher waits like any other that starts in the future, until the
//! store has passed the gap.

use urd_base::ids::Revision;
use urd_store::View;
use urd_store::gaps::Gap;

use super::groups::WatcherId;
use super::hub::WatchHub;
use super::stream::{ProgressNotification, Watcher};

/// What a hub knows of the store's newest gap.
#[derive(Debug, Default)]
pub(super) struct GapState {
    /// The gap that the store has yet to pass. It is kept here, because a compaction can pass and
    /// drop it between two views.
    awaited: Option<Gap>,
    /// The end of the last gap whose watchers were ended.
    passed_until: Revision,
    /// Whether a watcher waits for the store to pass the gap.
    pub(super) has_waiter: bool,
    pub(super) is_proposing: bool,
}

impl WatchHub {
    /// A watcher that starts right after the last confirmed revision has missed nothing. But one with
    /// the options of Kubernetes' watch cache may serve clients that have, and only a new list makes
    /// it refuse their revisions.
    fn is_lost_in(&self, gap: Gap, watcher: &Watcher) -> bool {
        let feeds_cache = || {
            watcher.progress_notification != ProgressNotification::Unwanted
                && self.groups.selection(watcher.group).options.prev_kv
        };
        gap.has_lost(watcher.next_revision)
            && (watcher.next_revision > gap.confirmed.next() || feeds_cache())
    }

    /// Call it for a new watcher with a start revision.
    pub(super) fn end_if_lost(&mut self, watcher_id: WatcherId, view: &View) {
        let watcher = &self.streams[watcher_id.stream].watchers[&watcher_id.id];
        // A gap that is still open has no end, but its unconfirmed revisions are lost already.
        if view.gaps().confirmed().is_some_and(|it| watcher.next_revision > it.revision.next())
            && !watcher.starts_in_future
        {
            return self.end_lost(watcher_id, view.revision().next());
        }
        let gap = view.gaps().losing(watcher.next_revision);
        let Some(gap) = gap.filter(|gap| self.is_lost_in(*gap, watcher)) else { return };
        if gap.end <= view.revision() {
            self.end_lost(watcher_id, gap.end);
        } else {
            self.gap_state.awaited = Some(gap);
            self.gap_state.has_waiter = true;
        }
    }

    /// Ends the watchers that have waited in a gap which `view` has passed. Call it before new
    /// events are read.
    pub(super) fn end_watchers_in_passed_gap(&mut self, view: &View) {
        let state = &mut self.gap_state;
        let newest = view.gaps().closed().last().filter(|gap| gap.end > state.passed_until);
        state.awaited = newest.copied().or(state.awaited);
        let Some(gap) = state.awaited.take_if(|gap| gap.end <= view.revision()) else { return };
        state.passed_until = gap.end;
        state.has_waiter = false;
        let mut lost = Vec::new();
        for (stream, hub_stream) in &self.streams {
            for (&id, watcher) in &hub_stream.watchers {
                if watcher.starts_in_future && self.is_lost_in(gap, watcher) {
                    lost.push(WatcherId { stream, id });
                }
            }
        }
        for watcher_id in lost {
            self.end_lost(watcher_id, gap.end.max(view.compacted()));
        }
    }

    fn end_lost(&mut self, watcher_id: WatcherId, resume_revision: Revision) {
        let WatcherId { stream, id } = watcher_id;
        // A standby may have copied changes after the gap before it has learned of the gap.
        self.streams[stream].outbox.abandon(id);
        self.end_as_compacted(watcher_id, resume_revision);
        self.cover_shared_state();
    }
}
