//! State that the log shard and a shard with watchers share without a lock, and the choice of the
//! shards that a change wakes.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

use urd_base::ids::Revision;
use urd_store::View;
use urd_store::watch::{WatchPosition, walk_changes};

use crate::v3::watch::{Horizon, Interest, KeyPrefixes};

/// The log shard tests at most this many new revisions. For more, a wake-up costs little per write.
const TESTED_REVISIONS_MAX: i64 = 32;
/// A sleeping shard reads the changes that it was spared before its next event, so they are bounded,
/// to about 250 small ones.
const UNREAD_BYTES_MAX: usize = 64 << 10;

/// While a shard has watchers, the log shard notifies it of changes. A compaction waits until every
/// shard with v3 watchers has read the events that it removes.
#[derive(Default)]
pub struct WatcherProgress {
    pub has_watchers: AtomicBool,
    pub has_v2_watchers: AtomicBool,
    /// Whether a notification of new changes is on its way to the shard, so that the log shard need
    /// not send another.
    pub is_notified: AtomicBool,
    /// The next revision whose events the shard must read for its watchers. It has read all earlier
    /// ones.
    pub next: AtomicI64,
    pub interest: Arc<Interest>,
}

impl WatcherProgress {
    /// Whether no watcher of the shard needs events before `revision`.
    pub fn is_past(&self, revision: Revision) -> bool {
        !self.has_watchers.load(SeqCst) || self.next.load(SeqCst) >= revision.0
    }
}

/// The log shard's side of all [`WatcherProgress`].
#[derive(Debug, Default)]
pub struct WatcherNotifier {
    revision: Revision,
    v2_index: u64,
    /// Whether authentication is enabled, and its revision.
    auth: (bool, u64),
    /// The revision at which all shards were last woken, and the cost of reading the changes since.
    all_woken_at: Revision,
    unread_bytes: usize,
}

impl WatcherNotifier {
    /// Calls `wake` with the number of each shard whose watchers may be affected by `view`, unless its
    /// last notification is still pending. The shards must be able to see `view` already.
    pub fn notify<'a>(
        &mut self,
        view: &View,
        shards: impl Iterator<Item = &'a WatcherProgress> + Clone,
        mut wake: impl FnMut(usize),
    ) {
        let auth = (view.auth().is_enabled(), view.auth().revision());
        // The user of any watcher may have lost a permission.
        let has_new_auth = std::mem::replace(&mut self.auth, auth) != auth;
        let has_v2_changes =
            std::mem::replace(&mut self.v2_index, view.v2_index()) != view.v2_index();
        let before = std::mem::replace(&mut self.revision, view.revision());
        // A compaction waits until all shards have read the changes that it removes.
        let Horizon { compacted, kept } = Horizon::of(view);
        let is_compaction_waiting = compacted.max(kept).min(self.revision) > self.all_woken_at;
        if !has_new_auth && !has_v2_changes && !is_compaction_waiting && before == self.revision {
            return;
        }
        let mut wake_if = |is_affected: &dyn Fn(&WatcherProgress) -> bool| {
            let mut is_anybody_spared = false;
            for (number, shard) in shards.clone().enumerate() {
                if !is_affected(shard) {
                    is_anybody_spared |= shard.has_watchers.load(SeqCst);
                } else if !shard.is_notified.swap(true, SeqCst) {
                    wake(number);
                }
            }
            is_anybody_spared
        };
        let has_sleepers =
            wake_if(&|it| (has_new_auth || has_v2_changes) && it.has_v2_watchers.load(SeqCst));
        let is_tested = has_sleepers
            && !has_new_auth
            && !is_compaction_waiting
            && (0..=TESTED_REVISIONS_MAX).contains(&(self.revision.0 - before.0))
            && self.test_changes(view, before, |key| wake_if(&|it| it.interest.may_want(key)));
        if !is_tested {
            wake_if(&|it| it.has_watchers.load(SeqCst));
            (self.all_woken_at, self.unread_bytes) = (self.revision, 0);
        }
    }

    /// Passes the keys that have changed after `before` to `spares_some`, until that returns false or
    /// too much is unread. Returns whether it has passed all.
    fn test_changes(
        &mut self,
        view: &View,
        before: Revision,
        mut spares_some: impl FnMut(&KeyPrefixes) -> bool,
    ) -> bool {
        let start = WatchPosition::first_of(before.next());
        let stopped_at = walk_changes(view, start, Revision::MAX, |change| {
            self.unread_bytes += change.cost_bytes();
            let goes_on =
                self.unread_bytes <= UNREAD_BYTES_MAX && spares_some(&KeyPrefixes::of(change.key));
            Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        });
        // The shards meet the same damage, and report it.
        stopped_at == Ok(None)
    }
}
