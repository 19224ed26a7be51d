//! The half of the [`ProxyWatchHub`] that faces the cluster.

use std::task::{Context, Poll};

use urd_api::v3::watch::NO_WATCH_ID;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{ResponseHeader, WatchCancelRequest, WatchRequest, WatchResponse};
use urd_rpc::Status;
use urd_store::gaps::Gaps;

use super::feed::{
    ALL_BUFFERS_BYTES_MAX, BATCH_BYTES_MAX, FEED_BUFFER_BYTES_MAX, FROM_NOW, FeedState,
};
use super::hub::{ProxyWatchHub, ProxyWatcher, mark_ready};

/// The keys of two feeds: the watchers of `from` move to `to`, and `from` ends.
struct Merge {
    from: usize,
    to: usize,
}

/// Which of the client streams that share a stream to the cluster must end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AffectedStreams {
    All,
    RequiringLeader,
}

impl ProxyWatchHub {
    pub fn next_request(&mut self, upstream: usize) -> Option<WatchRequest> {
        self.upstreams[upstream].requests.pop_front()
    }

    /// Ready with `true` once the upstream has a request to send. If no client uses it any more,
    /// removes it and is ready with `false`.
    pub fn poll_has_request(&mut self, upstream_key: usize, context: &Context<'_>) -> Poll<bool> {
        let upstream = &mut self.upstreams[upstream_key];
        upstream.waker.register(context.waker());
        if upstream.stream_count == 0 {
            self.upstream_by_identity.remove(&self.upstreams.remove(upstream_key).identity);
            return Poll::Ready(false);
        }
        if upstream.requests.is_empty() { Poll::Pending } else { Poll::Ready(true) }
    }

    /// Requests each feed of a broken upstream again, from where it stopped.
    pub fn handle_upstream_loss(&mut self, upstream_key: usize) {
        let upstream = &mut self.upstreams[upstream_key];
        upstream.requests.clear();
        let confirmed = std::mem::take(&mut upstream.feed_by_watch_id).into_values();
        let mut feed_keys: Vec<usize> =
            confirmed.chain(upstream.unconfirmed_feeds.drain(..).flatten()).collect();
        feed_keys.sort_unstable();
        for feed_key in feed_keys {
            self.request_feed(feed_key);
        }
        // Progress requests are lost with the stream, and get no response.
        for (_, stream) in &mut self.streams {
            if stream.upstream == upstream_key {
                stream.awaits_progress = false;
            }
        }
    }

    /// Whether the oldest unanswered create request on a stream to the cluster resumes a watch that
    /// was confirmed before.
    pub fn is_resuming_feed(&self, upstream: usize) -> bool {
        let next = self.upstreams[upstream].unconfirmed_feeds.front().copied().flatten();
        next.is_some_and(|feed| self.feeds[feed].was_created_at_cluster)
    }

    pub fn end_streams(&mut self, upstream_key: usize, affected: AffectedStreams, status: &Status) {
        for (_, stream) in &mut self.streams {
            if stream.upstream == upstream_key
                && (affected == AffectedStreams::All || stream.needs_leader)
            {
                stream.end_status = Some(status.clone());
                stream.waker.wake();
            }
        }
    }

    /// Events are collected until the last fragment, and then passed to the feed's watchers.
    pub fn handle_response(&mut self, upstream_key: usize, response: WatchResponse) {
        let header = response.header.unwrap_or_default();
        let newest_revision = self.header.revision.max(header.revision);
        self.header = ResponseHeader { revision: newest_revision, ..header };
        let revision = Revision(header.revision);
        if response.created {
            return self.handle_created(upstream_key, &response, revision);
        }
        // The response to a progress request is for all watches of the stream.
        if response.watch_id == NO_WATCH_ID && !response.canceled {
            return self.forward_progress(upstream_key, revision);
        }
        // Ignore a late response for a watch that the proxy has cancelled.
        let Some(&feed_key) = self.upstreams[upstream_key].feed_by_watch_id.get(&response.watch_id)
        else {
            return;
        };
        if response.canceled {
            self.upstreams[upstream_key].feed_by_watch_id.remove(&response.watch_id);
            self.fail_feed(feed_key, &response);
        } else if response.events.is_empty() {
            // A response without events is a progress notification for this watch.
            self.advance_feed(feed_key, revision);
            self.try_merge(feed_key);
        } else {
            let arriving = &mut self.feeds[feed_key].arriving;
            arriving.add(response.events, &self.namespace);
            if arriving.encoded_bytes() > BATCH_BYTES_MAX {
                let cancel_reason = format!(
                    "grpcproxy: the events of one revision have more than {BATCH_BYTES_MAX} bytes; watch at a member"
                );
                self.cancel_at_cluster(feed_key);
                self.fail_feed(
                    feed_key,
                    &WatchResponse { cancel_reason, ..WatchResponse::default() },
                );
            } else if !response.fragment {
                self.publish_events(feed_key);
                self.try_merge(feed_key);
            }
        }
    }

    /// Handles the response to the upstream's oldest create request. If the feed was dropped
    /// meanwhile, cancels the new watch.
    fn handle_created(
        &mut self,
        upstream_key: usize,
        response: &WatchResponse,
        revision: Revision,
    ) {
        let upstream = &mut self.upstreams[upstream_key];
        let Some(feed_key) = upstream.unconfirmed_feeds.pop_front().flatten() else {
            if !response.canceled {
                let watch_id = response.watch_id;
                upstream
                    .queue_request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            return;
        };
        if response.canceled {
            return self.fail_feed(feed_key, response);
        }
        upstream.feed_by_watch_id.insert(response.watch_id, feed_key);
        let feed = &mut self.feeds[feed_key];
        feed.state = FeedState::Open(response.watch_id);
        feed.record_creation(revision);
        self.gaps = Gaps::decode(&response.urd_gaps).unwrap_or_default();
        // Watchers without a start revision begin after the newest revision that the proxy has seen
        // (`self.header`). `feed.next_revision` follows from this response, and may be older if
        // that comes from a lagging member.
        let first_new_revision = feed.next_revision.max(Revision(self.header.revision).next());
        for watcher_key in feed.watchers.iter().copied().collect::<Vec<_>>() {
            let watcher = &mut self.watchers[watcher_key];
            if watcher.next_revision == FROM_NOW {
                watcher.next_revision = first_new_revision;
            } else if self.feeds[feed_key].would_hide_loss(watcher.next_revision, &self.gaps) {
                self.reassign_feed(watcher_key);
                continue;
            }
            self.queue_created(watcher_key);
        }
        self.try_merge(feed_key);
    }

    /// Cancels the watchers of a feed that has ended or was refused. After a compaction, those that
    /// need no compacted revision move to another feed instead.
    fn fail_feed(&mut self, feed_key: usize, response: &WatchResponse) {
        let feed = &mut self.feeds[feed_key];
        // `Paused` means that the cluster has no such watch, so no cancel request is sent for it.
        feed.state = FeedState::Paused;
        // Let no watcher join: neither one that starts now, nor one with a start revision.
        feed.was_created_at_cluster = false;
        feed.first_revision = Some(Revision(i64::MAX));
        let compact_revision = response.compact_revision;
        for watcher_key in feed.watchers.clone() {
            let watcher = &mut self.watchers[watcher_key];
            let ProxyWatcher { stream, id, .. } = *watcher;
            if compact_revision > 0 && watcher.resume_revision() >= Revision(compact_revision) {
                if watcher.next_revision < Revision(compact_revision) {
                    watcher.next_revision = watcher.resume_revision();
                }
                self.reassign_feed(watcher_key);
                continue;
            }
            // A client that has not received `created` gets a refusal of its request, without a
            // watch id.
            let is_refused = self.streams[stream].unconfirmed_watcher == Some(watcher_key);
            let ended = WatchResponse {
                watch_id: if is_refused { NO_WATCH_ID } else { id },
                created: is_refused,
                canceled: true,
                compact_revision,
                cancel_reason: response.cancel_reason.clone(),
                ..self.empty_response()
            };
            self.remove_watcher(watcher_key);
            self.streams[stream].respond(&ended);
        }
    }

    /// Moves the arrived events into the feed's buffer, and wakes its watchers.
    fn publish_events(&mut self, feed_key: usize) {
        let batch = std::mem::take(&mut self.feeds[feed_key].arriving).finish();
        let ProxyWatchHub { feeds, watchers, streams, .. } = self;
        let feed = &mut feeds[feed_key];
        let bytes_before = feed.buffered_bytes();
        let bytes_max =
            if self.buffered_bytes > ALL_BUFFERS_BYTES_MAX { 0 } else { FEED_BUFFER_BYTES_MAX };
        let has_space =
            feed.push(batch, bytes_max, |watcher_key| watchers[watcher_key].next_batch_number);
        self.buffered_bytes = self.buffered_bytes + feed.buffered_bytes() - bytes_before;
        if !has_space {
            // The buffer is full and all watchers lag, so pause until one catches up. The batch is
            // dropped, because the cluster sends it again when the feed resumes.
            self.cancel_at_cluster(feed_key);
            // Watchers without a start revision must not join until the resumed watch has passed
            // the current revision.
            self.feeds[feed_key].joinable_after = Revision(self.header.revision);
            return;
        }
        for watcher_key in &feed.watchers {
            mark_ready(watchers, streams, *watcher_key);
        }
        // For the metrics: without sharing, the cluster would have sent this response to each
        // watcher.
        self.events_saved += (feed.watchers.len() as u64).saturating_sub(1);
    }

    /// Records that a feed has all events up to `revision`, and sends progress notifications.
    fn advance_feed(&mut self, feed_key: usize, revision: Revision) {
        let feed = &mut self.feeds[feed_key];
        feed.next_revision = feed.next_revision.max(revision.next());
        let end_batch_number = feed.end_batch_number();
        let header = ResponseHeader { revision: revision.0, ..self.header };
        for watcher_key in &feed.watchers {
            let watcher = &mut self.watchers[*watcher_key];
            // Skip a watcher that has buffered events to read first, or that begins at a later
            // revision.
            if watcher.next_batch_number < end_batch_number
                || watcher.resume_revision() > revision.next()
            {
                continue;
            }
            watcher.next_revision = revision.next();
            if watcher.wants_progress_notify {
                self.streams[watcher.stream].queue_progress(watcher.id, header);
            }
        }
    }

    /// Forwards the cluster's progress response to the clients that requested one and have read all
    /// events.
    fn forward_progress(&mut self, upstream_key: usize, revision: Revision) {
        let header = ResponseHeader { revision: revision.0, ..self.header };
        for (_, stream) in &mut self.streams {
            if stream.upstream != upstream_key || !std::mem::take(&mut stream.awaits_progress) {
                continue;
            }
            let has_read_all = |watcher_key: &usize| {
                let watcher = &self.watchers[*watcher_key];
                let feed = &self.feeds[watcher.feed_key];
                let is_open = matches!(feed.state, FeedState::Open(_));
                // A watcher may be ahead of `revision`, for example if it starts in the future. Its
                // client would resume too early from such a progress response.
                is_open
                    && watcher.next_batch_number == feed.end_batch_number()
                    && watcher.resume_revision() <= revision.next()
            };
            if stream.watchers.values().all(has_read_all) {
                stream.queue_progress(NO_WATCH_ID, header);
                for watcher_key in stream.watchers.values() {
                    self.watchers[*watcher_key].reported_revision = revision;
                }
            }
        }
    }

    /// Merges a feed with another of the same topic, if one has all events that the other's
    /// watchers need.
    fn try_merge(&mut self, feed_key: usize) {
        let Some(Merge { from, to }) = self.find_merge(feed_key) else { return };
        let watchers = std::mem::take(&mut self.feeds[from].watchers);
        self.drop_feed(from);
        for watcher_key in watchers {
            self.attach(watcher_key, to);
        }
    }

    /// If both directions are possible, chooses the one that moves fewer watchers.
    fn find_merge(&self, feed_key: usize) -> Option<Merge> {
        let same_topic = self.feeds_by_topic.get(&self.feeds.get(feed_key)?.topic)?;
        same_topic.iter().filter(|other| **other != feed_key).find_map(|&other| {
            let mut merges =
                [Merge { from: other, to: feed_key }, Merge { from: feed_key, to: other }];
            merges.sort_by_key(|merge| self.feeds[merge.from].watchers.len());
            merges.into_iter().find(|merge| self.can_merge(merge.from, merge.to))
        })
    }

    /// Whether `to` is running, does not lag `from`, and has the next events of `from`'s watchers.
    fn can_merge(&self, from: usize, to: usize) -> bool {
        let from = &self.feeds[from];
        let to = &self.feeds[to];
        let is_running = to.was_created_at_cluster && to.state != FeedState::Paused;
        is_running
            && to.next_revision >= from.next_revision
            && from.watchers.iter().all(|watcher_key| {
                match self.watchers[*watcher_key].next_revision {
                    FROM_NOW => false,
                    next_revision => to.can_serve(next_revision, &self.gaps),
                }
            })
    }
}
