//! The watchers of a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use urd_base::ids::Revision;
use urd_memory::{Account, Grant, Kind};
use urd_rpc::status::Status;
use urd_store::watch::ChangeSpan;

use super::outbox::{Content, Outbox};
use super::sizes::WatchSizes;

const RESERVED_IDS_MAX: usize = 4096;

/// The user that a watch was created for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchOwner {
    pub user: Arc<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    /// The watcher gets its events from the hub's scans of new revisions. It may still have to reach
    /// its start revision.
    Synced,
    /// The watcher is behind those scans, and its stream searches for the changes that it has missed.
    Lagging,
    /// The watcher is behind, and the [sweep](super::sweep) finds its changes.
    Swept,
}

/// A watcher's state for periodic progress notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProgressNotification {
    Unwanted,
    /// The watcher got a response in the current progress interval, so it needs no progress
    /// notification.
    Busy,
    /// The watcher got no events in the current progress interval, so it gets a progress
    /// notification at the end.
    Quiet,
}

/// One watcher. It is kept small, since a server may have a million: its key range and filters are
/// stored in its group.
#[derive(Debug)]
pub(super) struct Watcher {
    /// The next revision whose events the watcher needs. It is not advanced while the watcher is
    /// synced or swept.
    pub(super) next_revision: Revision,
    /// The user that created the watcher; `None` for an anonymous client. Most watchers of a stream
    /// share one allocation.
    pub(super) owner: Option<Arc<WatchOwner>>,
    pub(super) group: u32,
    pub(super) state: WatcherState,
    pub(super) progress_notification: ProgressNotification,
    pub(super) accepts_fragments: bool,
    /// The watcher's start revision was in the future when the watcher was created.
    pub(super) starts_in_future: bool,
}

const _: () = assert!(size_of::<Watcher>() == 24);

impl Watcher {
    /// A watcher that gets events needs no progress notification in this interval.
    pub(super) fn record_events(&mut self) {
        if self.progress_notification == ProgressNotification::Quiet {
            self.progress_notification = ProgressNotification::Busy;
        }
    }

    /// Whether the watcher has been sent everything up to `sent_revision`. False if it starts at a
    /// future revision: after a progress notification, its client would resume from
    /// `sent_revision`, which is too early.
    pub(super) fn may_report_progress(&self, sent_revision: Revision) -> bool {
        self.state == WatcherState::Synced
            && !(self.starts_in_future && self.next_revision > sent_revision)
    }
}

#[derive(Debug)]
pub(super) struct HubStream {
    pub(super) outbox: Outbox,
    /// For the watchers, each with its group, even if it shares that.
    pub(super) grant: Grant,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// Ids of watchers that compaction has ended. As in etcd, no new watcher may use one until the
    /// client cancels it.
    pub(super) reserved_ids: BTreeSet<i64>,
    pub(super) next_free_id: i64,
    pub(super) lagging_ids: BTreeSet<i64>,
    /// The watch id at which the round-robin over the stream's lagging watchers continues.
    pub(super) next_lagging_id: i64,
    /// The user of the stream's newest watcher, kept so that further watchers of that user share
    /// the allocation.
    pub(super) last_owner: Option<Arc<WatchOwner>>,
    pub(super) client: Option<IpAddr>,
    /// Since the last census.
    pub(super) sent_bytes: usize,
    /// The status with which the stream ends once its outbox is sent.
    pub(super) end: Option<Status>,
}

impl HubStream {
    pub(super) fn new(account: &Account) -> Self {
        Self {
            outbox: Outbox::new(account),
            grant: account.grant(Kind::Lasting),
            watchers: BTreeMap::new(),
            reserved_ids: BTreeSet::new(),
            next_free_id: 0,
            lagging_ids: BTreeSet::new(),
            next_lagging_id: 0,
            last_owner: None,
            client: None,
            sent_bytes: 0,
            end: None,
        }
    }

    pub(super) fn account(&self) -> &Account {
        self.grant.account()
    }

    pub(super) fn watcher_mut(&mut self, id: i64) -> &mut Watcher {
        self.watchers.get_mut(&id).expect("invariant: the hub forgets a watcher everywhere at once")
    }

    /// The number of revisions that may be queued for the stream's lagging watchers.
    pub(super) fn room_for_spans(&self, sizes: WatchSizes) -> usize {
        let extra_bytes = self.watchers.len() * sizes.found_bytes_per_watcher;
        self.outbox.room_for_spans(sizes.outbox_found_bytes + extra_bytes)
    }

    /// Queues the changes that some watchers of one group have missed before revision `end`.
    pub(super) fn queue_found(&mut self, watch_ids: &[i64], spans: Vec<ChangeSpan>, end: Revision) {
        if !spans.is_empty() {
            watch_ids.iter().for_each(|id| self.watcher_mut(*id).record_events());
            self.outbox.push_events(watch_ids.into(), Content::Found { spans, end });
        }
    }

    pub(super) fn lagging_in_turn(&self) -> impl Iterator<Item = i64> {
        self.lagging_ids
            .range(self.next_lagging_id..)
            .chain(self.lagging_ids.range(..self.next_lagging_id))
            .copied()
    }

    /// Returns the number of ids by which the reserved ones have grown.
    pub(super) fn reserve_ended_id(&mut self, id: i64) -> usize {
        let count_before = self.reserved_ids.len();
        self.reserved_ids.insert(id);
        if self.reserved_ids.len() > RESERVED_IDS_MAX {
            self.reserved_ids.pop_first();
        }
        self.reserved_ids.len() - count_before
    }

    pub(super) fn shared_owner(&mut self, owner: Option<WatchOwner>) -> Option<Arc<WatchOwner>> {
        if self.last_owner.as_deref() != owner.as_ref() {
            self.last_owner = owner.map(Arc::new);
        }
        self.last_owner.clone()
    }
}

/// The end of a stream: its status, or `None` if the client has gone.
pub(super) type WatchStreamEnd = Option<Status>;

pub(super) const CLIENT_GONE: WatchStreamEnd = None;
