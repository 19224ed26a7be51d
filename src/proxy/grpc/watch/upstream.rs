//! The half of the [`ProxyWatchHub`] that faces the cluster.

use std::task::{Context, Poll};

use urd_api::v3::watch::NO_WATCH_ID;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{ResponseHeader, WatchCancelRequest, WatchRequest, WatchResponse};
use urd_rpc::Status;

use super::feed::{ALL_BYTES_MAX, BATCH_BYTES_MAX, FROM_NOW, FeedState, WINDOW_BYTES_MAX};
use super::hub::{ProxyWatchHub, ProxyWatcher, make_ready};

impl ProxyWatchHub {
    pub fn next_request(&mut self, upstream: usize) -> Option<WatchRequest> {
        self.upstreams[upstream].requests.pop_front()
    }

    /// Ready with `true` once the proxy's stream `key` to the cluster has a request to send. If no client uses that stream any
    /// more, removes it and is ready with `false`.
    pub fn poll_needed(&mut self, key: usize, context: &Context<'_>) -> Poll<bool> {
        let upstream = &mut self.upstreams[key];
        upstream.waker.register(context.waker());
        if upstream.streams == 0 {
            self.by_identity.remove(&self.upstreams.remove(key).identity);
            return Poll::Ready(false);
        }
        if upstream.requests.is_empty() { Poll::Pending } else { Poll::Ready(true) }
    }

    /// Handles a broken stream to the cluster: requests each of its watches again, from the revision where it stopped.
    pub fn lost(&mut self, key: usize) {
        let upstream = &mut self.upstreams[key];
        upstream.requests.clear();
        let open = std::mem::take(&mut upstream.open).into_values();
        let mut feeds: Vec<usize> = open.chain(upstream.creating.drain(..).flatten()).collect();
        feeds.sort_unstable();
        for feed in feeds {
            self.reopen(feed);
        }
        for (_, stream) in &mut self.streams {
            if stream.upstream == key {
                stream.wants_progress = false;
            }
        }
    }

    /// Whether the oldest unanswered create request on a stream to the cluster resumes a watch that was confirmed before.
    pub fn is_restarting(&self, upstream: usize) -> bool {
        let next = self.upstreams[upstream].creating.front().copied().flatten();
        next.is_some_and(|feed| self.feeds[feed].is_confirmed)
    }

    /// Ends the client streams that share a stream to the cluster. With `needs_leader`, only those that require a leader.
    pub fn end_streams(&mut self, upstream: usize, needs_leader: bool, status: &Status) {
        for (_, stream) in &mut self.streams {
            if stream.upstream == upstream && (stream.needs_leader || !needs_leader) {
                stream.end = Some(status.clone());
                stream.waker.wake();
            }
        }
    }

    /// Handles a response on the proxy's watch stream `upstream` to the cluster. A feed is a watch at the cluster that clients
    /// share. Its events are collected until the last fragment, and then passed to its watchers. As a feed advances, it may be
    /// merged with another one of the same keys.
    pub fn take(&mut self, upstream: usize, response: WatchResponse) {
        let header = response.header.unwrap_or_default();
        let known = self.header.revision.max(header.revision);
        self.header = ResponseHeader { revision: known, ..header };
        let revision = Revision(header.revision);
        if response.created {
            return self.created(upstream, &response, revision);
        }
        if response.watch_id == NO_WATCH_ID && !response.canceled {
            return self.progressed(upstream, revision);
        }
        // Ignore a late response for a watch that the proxy has cancelled.
        let Some(&feed) = self.upstreams[upstream].open.get(&response.watch_id) else { return };
        if response.canceled {
            self.upstreams[upstream].open.remove(&response.watch_id);
            self.fail(feed, &response);
        } else if response.events.is_empty() {
            self.advance(feed, revision);
            self.merge(feed);
        } else {
            let arriving = &mut self.feeds[feed].arriving;
            arriving.add(response.events, &self.namespace);
            if arriving.len() > BATCH_BYTES_MAX {
                let cancel_reason = format!(
                    "grpcproxy: the events of one revision have more than {BATCH_BYTES_MAX} bytes; watch at a member"
                );
                self.stop(feed);
                self.fail(feed, &WatchResponse { cancel_reason, ..WatchResponse::default() });
            } else if !response.fragment {
                self.publish(feed);
                self.merge(feed);
            }
        }
    }

    /// Handles the cluster's response to the oldest create request on `stream`, and confirms the watchers of that shared
    /// watch (feed). If the proxy has ended the feed meanwhile, cancels the new watch. `revision` is that of the response.
    fn created(&mut self, stream: usize, response: &WatchResponse, revision: Revision) {
        let upstream = &mut self.upstreams[stream];
        // `place` is the feed's index in `feeds`.
        let Some(place) = upstream.creating.pop_front().flatten() else {
            if !response.canceled {
                let watch_id = response.watch_id;
                upstream.request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            return;
        };
        if response.canceled {
            return self.fail(place, response);
        }
        upstream.open.insert(response.watch_id, place);
        let feed = &mut self.feeds[place];
        feed.state = FeedState::Open(response.watch_id);
        feed.record_creation(revision);
        // Watchers without a start revision begin after the newest revision that the proxy has seen (`self.header`).
        // `feed.next` follows from this response, and may be older if that comes from a lagging member.
        let first_new_revision = feed.next.max(Revision(self.header.revision).next());
        for number in feed.watchers.iter().copied().collect::<Vec<_>>() {
            let watcher = &mut self.watchers[number];
            if watcher.next == FROM_NOW {
                watcher.next = first_new_revision;
            }
            self.confirm(number);
        }
        // Another feed of the same keys may now be needless.
        self.merge(place);
    }

    /// Cancels the watchers of a shared watch that has ended or was refused. After a compaction, watchers that need no compacted
    /// revision move to another shared watch instead.
    fn fail(&mut self, place: usize, response: &WatchResponse) {
        let feed = &mut self.feeds[place];
        // Mark the ended watch so that no watcher joins it, and no cancel request is sent for it.
        feed.state = FeedState::Paused;
        feed.is_confirmed = false;
        feed.begin = Some(Revision(i64::MAX));
        let keys: Vec<usize> = feed.watchers.iter().copied().collect();
        let compacted = response.compact_revision;
        for key in keys {
            let ProxyWatcher { stream, id, next, is_created, .. } = self.watchers[key];
            if compacted > 0 && next >= Revision(compacted) {
                // A compaction ended the shared watch. This watcher needs no compacted revision, so it joins another watch.
                self.rejoin(key);
                continue;
            }
            let is_refused = response.created && !is_created;
            let ended = WatchResponse {
                watch_id: if is_refused { NO_WATCH_ID } else { id },
                created: is_refused,
                canceled: true,
                compact_revision: compacted,
                cancel_reason: response.cancel_reason.clone(),
                ..self.response()
            };
            self.remove(key);
            self.streams[stream].respond(&ended);
        }
    }

    /// Adds the events that have arrived from the cluster to the buffer of the shared watch `place`, and wakes its watchers.
    fn publish(&mut self, place: usize) {
        let batch = std::mem::take(&mut self.feeds[place].arriving).finish();
        let ProxyWatchHub { feeds, watchers, streams, .. } = self;
        let feed = &mut feeds[place];
        let before = feed.bytes();
        // If all shared watches together buffer too much, this one keeps only the events that none of its watchers has read.
        let bytes_max = if self.bytes > ALL_BYTES_MAX { 0 } else { WINDOW_BYTES_MAX };
        let has_space = feed.push(batch, bytes_max, |key| watchers[key].batch);
        self.bytes = self.bytes + feed.bytes() - before;
        if !has_space {
            // The shared watch's event buffer is full, and all its watchers lag. Stop watching the cluster until one catches up.
            self.stop(place);
            let paused = &mut self.feeds[place];
            paused.state = FeedState::Paused;
            paused.caught_up_after = Revision(self.header.revision);
            return;
        }
        for key in &feed.watchers {
            make_ready(watchers, streams, *key);
        }
        self.events_saved += (feed.watchers.len() as u64).saturating_sub(1);
    }

    /// Records that a shared watch has all events up to `revision`, and notifies the watchers that have requested progress.
    fn advance(&mut self, place: usize, revision: Revision) {
        let feed = &mut self.feeds[place];
        feed.next = feed.next.max(revision.next());
        let end = feed.end();
        let header = ResponseHeader { revision: revision.0, ..self.header };
        for key in &feed.watchers {
            let watcher = &mut self.watchers[*key];
            // Skip a watcher that has buffered events to read first, or that begins at a later revision.
            if watcher.batch < end || watcher.next > revision.next() {
                continue;
            }
            watcher.next = revision.next();
            if watcher.progress {
                self.streams[watcher.stream].report(watcher.id, header);
            }
        }
    }

    /// Forwards the cluster's progress response to the clients that requested one and have read all events. The proxy does not
    /// record `revision` as reached, because etcd before 3.4.25 and 3.5.8 may report it before sending all events up to it.
    fn progressed(&mut self, upstream: usize, revision: Revision) {
        let header = ResponseHeader { revision: revision.0, ..self.header };
        for (_, stream) in &mut self.streams {
            if stream.upstream != upstream || !std::mem::take(&mut stream.wants_progress) {
                continue;
            }
            let has_all = |key: &usize| {
                let ProxyWatcher { feed, batch, next, .. } = self.watchers[*key];
                let feed = &self.feeds[feed];
                let is_open = matches!(feed.state, FeedState::Open(_));
                is_open && batch == feed.end() && next <= revision.next()
            };
            if stream.watchers.values().all(has_all) {
                stream.report(NO_WATCH_ID, header);
            }
        }
    }

    /// Merges two shared watches with the same keys, options and user, once one has all events that the other's watchers need.
    fn merge(&mut self, place: usize) {
        let Some(feeds) = self.feeds.get(place).and_then(|feed| self.topics.get(&feed.topic))
        else {
            return;
        };
        let watchers = |feed: usize| self.feeds[feed].watchers.len();
        let pairs = feeds.iter().filter(|other| **other != place).flat_map(|other| {
            // Try first to merge the shared watch with fewer watchers into the one with more.
            let (small, large) =
                if watchers(place) < watchers(*other) { (place, *other) } else { (*other, place) };
            [(small, large), (large, small)]
        });
        let Some((from, to)) = { pairs }.find(|(from, to)| self.can_replace(*from, *to)) else {
            return;
        };
        let watchers = std::mem::take(&mut self.feeds[from].watchers);
        self.end(from);
        for key in watchers {
            self.attach(key, to);
        }
    }

    /// Whether shared watch `to` can take over the watchers of `from`: it runs, does not lag `from`, and has their next events.
    fn can_replace(&self, from: usize, to: usize) -> bool {
        let from = &self.feeds[from];
        let to = &self.feeds[to];
        let is_running = to.is_confirmed && to.state != FeedState::Paused;
        is_running
            && to.next >= from.next
            && from.watchers.iter().all(|key| match self.watchers[*key].next {
                FROM_NOW => false,
                next => to.has(next),
            })
    }
}
