//! The watchers of a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_rpc::status::Status;
use urd_store::auth::Auth;

use super::outbox::Outbox;

const RESERVED_IDS_MAX: usize = 4096;

/// The user that a watch was created for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchOwner {
    pub user: Arc<str>,
    /// The user's password hash when the watch was created, if a token proved the user. A new
    /// password ends the watch.
    pub password_hash: Option<Bytes>,
}

impl WatchOwner {
    /// Whether the watch's user was deleted or got a new password since the watch was created.
    /// False unless it used a token.
    pub(super) fn is_outdated(&self, auth: &Auth) -> bool {
        let Some(hash) = &self.password_hash else { return false };
        auth.user(&self.user).is_none_or(|user| user.password_hash() != hash)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    /// The watcher is up to date: it has, or is just being sent, all events that its shard has read
    /// from the history.
    Synced,
    /// The watcher catches up from the history.
    Lagging,
    /// The watcher begins at a future revision, and gets no events until the shard has read up to
    /// it.
    Waiting,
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
    /// synced.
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
    /// Whether the watcher has been sent everything up to `sent_revision`. False if it starts at a
    /// future revision: after a progress notification, its client would resume from
    /// `sent_revision`, which is too early.
    pub(super) fn may_report_progress(&self, sent_revision: Revision) -> bool {
        self.state == WatcherState::Synced
            && !(self.starts_in_future && self.next_revision > sent_revision)
    }
}

#[derive(Debug, Default)]
pub(super) struct HubStream {
    pub(super) outbox: Outbox,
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
}

impl HubStream {
    pub(super) fn lagging_in_turn(&self) -> impl Iterator<Item = i64> {
        self.lagging_ids
            .range(self.next_lagging_id..)
            .chain(self.lagging_ids.range(..self.next_lagging_id))
            .copied()
    }

    pub(super) fn reserve_ended_id(&mut self, id: i64) {
        self.reserved_ids.insert(id);
        if self.reserved_ids.len() > RESERVED_IDS_MAX {
            self.reserved_ids.pop_first();
        }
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
