//! How watchers end: at their client's request, after a compaction, or without permission.
//!
//! While authentication is enabled, each watcher belongs to a user. When users or roles change, the
//! hub ends the watchers whose user may no longer read their range, before it reads or sends events.
//!
//! Events that are not encoded cannot be sent once their watcher is gone, so they are dropped, with all
//! its later events. That reads the whole outbox, so the server ends the watchers of a stream
//! together. A client cancels them one by one, so their events stay until the stream reaches them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use urd_base::ids::Revision;
use urd_proto::etcdserverpb::WatchResponse;
use urd_rpc::status::Status;
use urd_store::View;
use urd_store::auth::Caller;

use super::groups::WatcherId;
use super::horizon::Horizon;
use super::hub::{WatchHub, why_forbidden};
use super::outbox::Dropped;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AuthStamp {
    is_enabled: bool,
    revision: u64,
}

/// Why the server ends a watcher, other than for a compaction.
pub(super) struct Reason<'a> {
    pub(super) text: &'a str,
    /// Since etcd cancels watchers only after a compaction, many clients ignore other cancellations.
    /// A stream without further watchers therefore ends with this, which every client reports.
    pub(super) status: Status,
}

impl WatchHub {
    /// Ends a watcher at the client's request, or frees the id of one that a compaction has ended.
    /// As in etcd, an unknown id gets no response.
    pub fn cancel(&mut self, stream: usize, id: i64, newest_revision: Revision) {
        let hub_stream = &mut self.streams[stream];
        if hub_stream.reserved_ids.remove(&id) {
            self.reserved_id_count -= 1;
        } else if hub_stream.watchers.contains_key(&id) {
            hub_stream.outbox.abandon(id);
            self.forget(WatcherId { stream, id });
        } else {
            return;
        }
        let response = self.cancellation(id, newest_revision);
        self.streams[stream].outbox.push(&response);
        self.cover_shared_state();
    }

    pub(super) fn drop_abandoned_events(&mut self, stream: usize) {
        let dropped = self.streams[stream].outbox.drop_events(|_, _| false);
        self.finish_ending(stream, &dropped);
    }

    /// Ends some watchers of a stream, and drops the events that they were not sent yet.
    pub(super) fn end_watchers(
        &mut self,
        stream: usize,
        reasons: BTreeMap<i64, Reason<'_>>,
        revision: Revision,
    ) {
        let dropped = self.streams[stream].outbox.drop_events(|_, id| reasons.contains_key(&id));
        for (id, Reason { text, status }) in reasons {
            self.forget(WatcherId { stream, id });
            let response =
                WatchResponse { cancel_reason: text.to_owned(), ..self.cancellation(id, revision) };
            let hub_stream = &mut self.streams[stream];
            hub_stream.outbox.push(&response);
            if hub_stream.watchers.is_empty() {
                hub_stream.end = Some(status);
            }
        }
        self.finish_ending(stream, &dropped);
    }

    /// Ends all watchers of a stream that need compacted events.
    pub(super) fn end_compacted_watchers(&mut self, stream: usize, view: &View) {
        let Horizon { compacted, kept } = Horizon::of(view);
        let hub_stream = &mut self.streams[stream];
        let mut ids: BTreeSet<i64> = (hub_stream.lagging_ids.iter().copied())
            .filter(|id| hub_stream.watchers[id].next_revision < compacted)
            .collect();
        let dropped = hub_stream.outbox.drop_events(|batch, id| {
            let first_span = batch.content.spans().first();
            first_span.is_some_and(|span| span.revision() < kept || ids.contains(&id))
        });
        ids.extend(&dropped.watch_ids);
        for id in ids {
            self.end_as_compacted(WatcherId { stream, id }, compacted);
        }
        self.finish_ending(stream, &dropped);
    }

    pub(super) fn end_as_compacted(&mut self, watcher_id: WatcherId, compacted: Revision) {
        let WatcherId { stream, id } = watcher_id;
        self.forget(watcher_id);
        let response =
            WatchResponse { compact_revision: compacted.0, ..self.cancellation(id, Revision(0)) };
        let hub_stream = &mut self.streams[stream];
        hub_stream.outbox.push(&response);
        // As in etcd, the id stays reserved until the client cancels the watcher.
        self.reserved_id_count += hub_stream.reserve_ended_id(id);
    }

    /// Ensures that the next response does not need a watcher that has ended, or compacted events.
    pub(super) fn drop_unsendable_events(&mut self, stream: usize, view: &View) {
        let outbox = &self.streams[stream].outbox;
        if outbox.next_stored_revision().is_some() && !outbox.abandoned_ids().is_empty() {
            self.drop_abandoned_events(stream);
        }
        let next_revision = self.streams[stream].outbox.next_stored_revision();
        if next_revision.is_some_and(|revision| revision < Horizon::of(view).kept) {
            self.end_compacted_watchers(stream, view);
        }
    }

    /// If users or roles have changed, ends the watchers whose user may no longer read their range.
    pub(super) fn end_forbidden_watchers(&mut self, view: &View) {
        let auth = view.auth();
        let stamp = AuthStamp { is_enabled: auth.is_enabled(), revision: auth.revision() };
        let has_changed = stamp != self.auth_at_last_permission_check;
        self.auth_at_last_permission_check = stamp;
        if !has_changed || !stamp.is_enabled {
            return;
        }
        let mut forbidden = BTreeMap::<usize, BTreeMap<_, _>>::new();
        for (stream, hub_stream) in &self.streams {
            for (id, watcher) in &hub_stream.watchers {
                let range = &self.groups.selection(watcher.group).range;
                let caller = watcher.owner.as_ref().map(|owner| Caller {
                    user: Arc::clone(&owner.user),
                    revision: auth.revision(),
                });
                let permitted = auth.check_range(caller.as_ref(), &range.key, range.range_end());
                if let Err(rejected) = permitted {
                    let reason = Reason { text: why_forbidden(rejected), status: rejected.into() };
                    forbidden.entry(stream).or_default().insert(*id, reason);
                }
            }
        }
        for (stream, reasons) in forbidden {
            self.end_watchers(stream, reasons, view.revision());
        }
    }

    /// Whether the watcher still exists, and its user may read its range.
    pub(super) fn may_send(&mut self, watcher_id: WatcherId, view: &View) -> bool {
        self.end_forbidden_watchers(view);
        self.streams[watcher_id.stream].watchers.contains_key(&watcher_id.id)
    }

    fn cancellation(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse { watch_id, canceled: true, ..self.empty_response(revision) }
    }

    fn finish_ending(&mut self, stream: usize, dropped: &Dropped) {
        self.cover_shared_state();
        // The stream's other watchers still wait for the answer.
        if dropped.has_progress_response {
            self.request_progress(stream);
        }
    }
}
