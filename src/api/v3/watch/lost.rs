//! Ends the watchers that start at a revision which a recovery has [lost](urd_store::gaps).
//!
//! Their clients get etcd's "compacted", and read the keys again. That read must return a revision
//! above the lost ones, or a cache such as Kubernetes' API server would go on accepting them from
//! its own clients. So such a watcher waits like any other that starts in the future, until the
//! store has passed the gap.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use urd_base::ids::Revision;
use urd_rpc::reply::response_to;
use urd_store::View;
use urd_store::command::CommandKind;
use urd_store::gaps::Gap;
use urd_store::history::Identify;

use super::groups::WatcherId;
use super::hub::WatchHub;
use super::outbox::Dropped;
use super::stream::{ProgressNotification, Watcher};
use crate::node::LogAccess;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What a hub knows of the store's newest gap.
#[derive(Debug, Default)]
pub(super) struct GapState {
    /// The gap that the store has yet to pass. It is kept here, because a compaction can pass and
    /// drop it between two views.
    awaited: Option<Gap>,
    /// The end of the last gap whose watchers were ended.
    passed_until: Revision,
    /// Whether a watcher waits for the store to pass the gap.
    has_waiter: bool,
    is_proposing: bool,
}

impl WatchHub {
    /// A watcher that starts right after the recovered revision has missed nothing. But one with
    /// the options of Kubernetes' watch cache may serve clients that have, and only a new list makes
    /// it refuse their revisions.
    fn is_lost_in(&self, gap: Gap, watcher: &Watcher) -> bool {
        let feeds_cache = || {
            watcher.progress_notification != ProgressNotification::Unwanted
                && self.groups.selection(watcher.group).options.prev_kv
        };
        gap.has_lost(watcher.next_revision)
            && (watcher.next_revision > gap.after.next() || feeds_cache())
    }

    /// Call it for a new watcher with a start revision.
    pub(super) fn end_if_lost(&mut self, watcher_id: WatcherId, view: &View) {
        let watcher = &self.streams[watcher_id.stream].watchers[&watcher_id.id];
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
        let outbox = &mut self.streams[stream].outbox;
        let dropped = if outbox.has_stored_events() {
            outbox.drop_events(|_, it| it == id)
        } else {
            Dropped::default()
        };
        self.end_as_compacted(watcher_id, resume_revision);
        self.finish_ending(stream, &dropped);
    }
}

/// Has the store pass its gap, if a watcher of this shard waits for that.
pub(super) fn pass_gap_for_waiters<N: LogAccess>(node: &Rc<N>) {
    {
        let state = &mut node.state().watchers.borrow_mut().gap_state;
        if !state.has_waiter || std::mem::replace(&mut state.is_proposing, true) {
            return;
        }
    }
    node.spawn_with(|node| async move {
        let message = Bytes::from(Identify::passing_gap().encode_to_vec());
        while !node.is_draining() && node.published().view.may_pass_gap() {
            let passed = response_to(|reply| node.propose(CommandKind::Identify, &message, reply));
            if passed.await.is_ok() {
                break;
            }
            node.sleep(RETRY_PAUSE).await;
        }
        node.state().watchers.borrow_mut().gap_state.is_proposing = false;
    });
}
