//! The watchers of the proxy's clients, and the watches at the cluster that they share.
//!
//! Watchers of the same [`Topic`] read from one [`Feed`]. Each watcher knows the next revision that
//! it needs. So it can begin anywhere in a feed's buffer, or move to another feed and skip events
//! that it has already read. A watcher gets a new feed only if no buffer has the events that it
//! needs. Feeds are merged as soon as one has all events that the other's watchers need.
//!
//! A stream reads events when its client can take them. Only short responses are queued, and the
//! fragments of one batch.
//!
//! The watches of one user share a stream to the cluster, an [`Upstream`]. If it breaks, each feed
//! begins again at its next revision, maybe at another member.
//!
//! The hub has no I/O and no clock: responses of the cluster go in; requests to the cluster and
//! responses to clients come out.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::task::Waker;

use slab::Slab;
use urd_api::v3::watch::{
    EventOptions, NO_WATCH_ID, Outgoing, WatchedRange, check_create, watched_keys,
};
use urd_base::ids::Revision;
use urd_base::waker::WakerSlot;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use urd_rpc::{Encoded, Status};
use urd_store::gaps::Gaps;

use super::feed::{ArrivingEvents, FROM_NOW, Feed, FeedState, Lagging, Topic};
use crate::grpc::namespace::Namespace;
use crate::grpc::users::WatchIdentity;

/// Most responses, such as `created` and `canceled`, queued for a client's watch stream before it
/// stops accepting requests.
const RESPONSES_MAX: usize = 1024;
/// Size at which a watch response is split into fragments, if the watcher has asked for them. It
/// matches a member's default.
const FRAGMENT_BYTES: usize = 2 << 20;

pub(super) struct ProxyWatcher {
    pub(super) stream: usize,
    pub(super) id: i64,
    pub(super) feed_key: usize,
    /// The first revision that the watcher has not been sent. It may be [`FROM_NOW`] until the
    /// cluster confirms the feed.
    pub(super) next_revision: Revision,
    /// The newest revision that a response to a progress request has reported to the client. It
    /// does not raise `next_revision`, because etcd before 3.4.31 and 3.5.13 may still send older
    /// events.
    pub(super) reported_revision: Revision,
    /// The watcher's position in its feed's buffer.
    pub(super) next_batch_number: u64,
    pub(super) wants_progress_notify: bool,
    accepts_fragments: bool,
    /// Whether the watcher is in its stream's list of watchers with events.
    pub(super) is_ready: bool,
}

impl ProxyWatcher {
    /// The revision from which the client would resume after all that it has been sent.
    pub(super) fn resume_revision(&self) -> Revision {
        self.next_revision.max(self.reported_revision.next())
    }
}

#[derive(Default)]
pub(super) struct ProxyWatchStream {
    pub(super) upstream: usize,
    pub(super) watchers: BTreeMap<i64, usize>,
    pub(super) id_next: i64,
    /// The watcher whose `created` response waits for the cluster.
    pub(super) unconfirmed_watcher: Option<usize>,
    pub(super) responses: VecDeque<Outgoing>,
    /// Watchers with events to read.
    pub(super) ready_watchers: VecDeque<usize>,
    pub(super) awaits_progress: bool,
    pub(super) needs_leader: bool,
    /// The status with which the client's watch stream must end. `None` while it may go on.
    pub(super) end_status: Option<Status>,
    pub(super) waker: WakerSlot,
}

impl ProxyWatchStream {
    pub(super) fn respond(&mut self, response: &WatchResponse) {
        self.responses.push_back(Encoded::new(response).into());
        self.waker.wake();
    }

    pub(super) fn queue_progress(&mut self, watch_id: i64, header: ResponseHeader) {
        self.respond(&WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() });
    }
}

/// A watch stream to the cluster, which all client streams of one user or auth token share.
#[derive(Default)]
pub(super) struct Upstream {
    pub(super) identity: WatchIdentity,
    pub(super) stream_count: usize,
    pub(super) requests: VecDeque<WatchRequest>,
    /// The feeds that the cluster will confirm, in request order. `None` if the feed has ended
    /// meanwhile.
    pub(super) unconfirmed_feeds: VecDeque<Option<usize>>,
    pub(super) feed_by_watch_id: BTreeMap<i64, usize>,
    pub(super) waker: WakerSlot,
}

impl Upstream {
    pub(super) fn queue_request(&mut self, request: RequestUnion) {
        self.requests.push_back(WatchRequest { request_union: Some(request) });
        self.waker.wake();
    }
}

/// The keys of a new client stream, and of its upstream.
pub struct OpenedStream {
    pub stream_key: usize,
    pub upstream: usize,
    /// If so, the caller must start the upstream's task.
    pub is_upstream_new: bool,
}

/// Counts of the proxy's watches, for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyWatchCounts {
    /// Number of watches that clients have at the proxy.
    pub watchers: usize,
    /// Number of watches that the proxy has at the cluster.
    pub feeds: usize,
    /// Responses that the cluster did not have to send, because watchers share them.
    pub events_saved: u64,
}

#[derive(Default)]
pub struct ProxyWatchHub {
    pub(super) namespace: Namespace,
    pub(super) streams: Slab<ProxyWatchStream>,
    pub(super) watchers: Slab<ProxyWatcher>,
    pub(super) feeds: Slab<Feed>,
    pub(super) feeds_by_topic: BTreeMap<Topic, Vec<usize>>,
    pub(super) upstreams: Slab<Upstream>,
    pub(super) upstream_by_identity: HashMap<WatchIdentity, usize>,
    /// The newest response header received from the cluster. Its revision is the newest one that
    /// the proxy knows of.
    pub(super) header: ResponseHeader,
    /// As of the cluster's last confirmation of a watch. A recovery ends all its streams.
    pub(super) gaps: Gaps,
    pub(super) events_saved: u64,
    pub(super) buffered_bytes: usize,
}

impl ProxyWatchHub {
    pub fn new(namespace: Namespace) -> ProxyWatchHub {
        ProxyWatchHub { namespace, ..ProxyWatchHub::default() }
    }

    pub fn counts(&self) -> ProxyWatchCounts {
        ProxyWatchCounts {
            watchers: self.watchers.len(),
            feeds: self.feeds.len(),
            events_saved: self.events_saved,
        }
    }

    /// Raises the newest revision that the proxy knows of. New watchers without a start revision
    /// begin after it.
    pub fn raise_revision(&mut self, revision: Revision) {
        self.header.revision = self.header.revision.max(revision.0);
    }

    /// The newest revision that the proxy knows of.
    pub fn revision(&self) -> Revision {
        Revision(self.header.revision)
    }

    pub fn open_stream(&mut self, identity: WatchIdentity, needs_leader: bool) -> OpenedStream {
        let is_upstream_new = !self.upstream_by_identity.contains_key(&identity);
        let upstream = *self.upstream_by_identity.entry(identity).or_insert_with_key(|identity| {
            self.upstreams.insert(Upstream { identity: identity.clone(), ..Upstream::default() })
        });
        self.upstreams[upstream].stream_count += 1;
        let stream = ProxyWatchStream { upstream, needs_leader, ..ProxyWatchStream::default() };
        OpenedStream { stream_key: self.streams.insert(stream), upstream, is_upstream_new }
    }

    /// Also wakes the upstream's task, which ends if it is unused.
    pub fn close_stream(&mut self, stream_key: usize) {
        for watcher_key in self.streams[stream_key].watchers.clone().into_values() {
            self.remove_watcher(watcher_key);
        }
        let upstream = &mut self.upstreams[self.streams.remove(stream_key).upstream];
        upstream.stream_count -= 1;
        upstream.waker.wake();
    }

    /// Sets the task that is woken when the stream has something to send.
    pub fn register_waker(&mut self, stream: usize, waker: &Waker) {
        self.streams[stream].waker.register(waker);
    }

    pub fn has_output(&self, stream: usize) -> bool {
        let stream = &self.streams[stream];
        !stream.responses.is_empty() || !stream.ready_watchers.is_empty()
    }

    /// Whether a client's watch stream has so many unsent responses that it must not accept more
    /// requests.
    pub fn is_full(&self, stream: usize) -> bool {
        self.streams[stream].responses.len() > RESPONSES_MAX
    }

    /// Whether the stream's last create request is unanswered. Its next request must wait until
    /// then, because a client can match `created` responses to its requests only by their order.
    pub fn is_creating(&self, stream: usize) -> bool {
        self.streams[stream].unconfirmed_watcher.is_some()
    }

    pub fn take_end_status(&mut self, stream: usize) -> Option<Status> {
        self.streams[stream].end_status.take()
    }

    /// Creates a watcher, or refuses an invalid request. The caller has checked the permission.
    pub fn create_watcher(&mut self, stream: usize, request: &WatchCreateRequest) {
        assert!(!self.is_creating(stream), "invariant: a stream creates one watcher at a time");
        let range = WatchedRange::new(&request.key, &request.range_end);
        let ProxyWatchStream { watchers, id_next, .. } = &mut self.streams[stream];
        let id = match check_create(request, &range, None, id_next, |id| watchers.contains_key(&id))
        {
            Ok(id) => id,
            Err(reason) => return self.refuse(stream, reason),
        };
        let (key, range_end) = watched_keys(request);
        let (key, range_end) = self.namespace.prefix_range(&key, &range_end);
        let topic = Topic {
            key,
            range_end,
            options: EventOptions::new(request),
            upstream: self.streams[stream].upstream,
        };
        let next_revision = Revision(request.start_revision);
        let feed_key = self.find_or_open_feed(topic, next_revision);
        let watcher = self.watchers.insert(ProxyWatcher {
            stream,
            id,
            feed_key,
            next_revision,
            reported_revision: Revision(0),
            next_batch_number: 0,
            wants_progress_notify: request.progress_notify,
            accepts_fragments: request.fragment,
            is_ready: false,
        });
        self.streams[stream].watchers.insert(id, watcher);
        self.streams[stream].unconfirmed_watcher = Some(watcher);
        self.attach(watcher, feed_key);
    }

    /// Sends the response that a watcher cannot be created.
    pub fn refuse(&mut self, stream_key: usize, reason: &str) {
        let refused = WatchResponse {
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..self.empty_response()
        };
        self.streams[stream_key].respond(&refused);
    }

    pub(super) fn empty_response(&self) -> WatchResponse {
        WatchResponse { header: Some(self.header), ..WatchResponse::default() }
    }

    /// Returns the key of a feed that has the events from `start` on.
    fn find_or_open_feed(&mut self, topic: Topic, start: Revision) -> usize {
        let same_topic = self.feeds_by_topic.get(&topic).into_iter().flatten().copied();
        let suitable =
            same_topic.filter(|feed_key| self.feeds[*feed_key].can_serve(start, &self.gaps));
        // Prefer the feed that has advanced furthest.
        let suitable = suitable.max_by_key(|feed_key| self.feeds[*feed_key].next_revision);
        suitable.unwrap_or_else(|| {
            let feed_key = self.feeds.insert(Feed::new(topic.clone(), start));
            self.feeds_by_topic.entry(topic).or_default().push(feed_key);
            self.request_feed(feed_key);
            feed_key
        })
    }

    /// Moves a watcher from a feed that lacks its next events to one that has them.
    pub(super) fn reassign_feed(&mut self, watcher_key: usize) {
        let topic = self.feeds[self.watchers[watcher_key].feed_key].topic.clone();
        self.detach(watcher_key);
        let feed_key = self.find_or_open_feed(topic, self.watchers[watcher_key].next_revision);
        self.attach(watcher_key, feed_key);
    }

    /// Asks the cluster to start a feed at its next revision. Drops the fragments of an incomplete
    /// response.
    pub(super) fn request_feed(&mut self, feed_key: usize) {
        let Feed { topic, next_revision, state, arriving, .. } = &mut self.feeds[feed_key];
        *state = FeedState::Opening;
        *arriving = ArrivingEvents::default();
        let upstream = &mut self.upstreams[topic.upstream];
        upstream.unconfirmed_feeds.push_back(Some(feed_key));
        upstream.queue_request(RequestUnion::CreateRequest(topic.create_request(*next_revision)));
    }

    /// Adds a watcher to a feed. Resumes a paused feed if the watcher needs no buffered event. The
    /// client gets `created` once the cluster has confirmed the feed.
    pub(super) fn attach(&mut self, watcher_key: usize, feed_key: usize) {
        let feed = &mut self.feeds[feed_key];
        feed.watchers.insert(watcher_key);
        let watcher = &mut self.watchers[watcher_key];
        watcher.feed_key = feed_key;
        if watcher.next_revision == FROM_NOW && feed.was_created_at_cluster {
            // A watcher without a start revision begins after the proxy's newest revision, which
            // its client may have seen.
            watcher.next_revision = feed.next_revision.max(Revision(self.header.revision).next());
        }
        watcher.next_batch_number = feed.find_batch(watcher.next_revision);
        let has_events = watcher.next_batch_number < feed.end_batch_number();
        if !has_events && feed.state == FeedState::Paused {
            self.request_feed(feed_key);
        }
        if self.feeds[feed_key].was_created_at_cluster {
            self.queue_created(watcher_key);
        }
        if has_events {
            mark_ready(&mut self.watchers, &mut self.streams, watcher_key);
        }
    }

    pub(super) fn queue_created(&mut self, watcher_key: usize) {
        let ProxyWatcher { stream, id, .. } = self.watchers[watcher_key];
        if self.streams[stream].unconfirmed_watcher.take_if(|key| *key == watcher_key).is_none() {
            return;
        }
        let created = WatchResponse { watch_id: id, created: true, ..self.empty_response() };
        self.streams[stream].respond(&created);
    }

    /// Takes the next response for a client's watch stream: a queued one, or else events of the
    /// next watcher that has some. `None` if there is nothing to send now.
    pub fn pop_response(&mut self, stream_key: usize) -> Option<Outgoing> {
        if let Some(response) = self.streams[stream_key].responses.pop_front() {
            return Some(response);
        }
        while let Some(watcher_key) = self.streams[stream_key].ready_watchers.pop_front() {
            self.watchers[watcher_key].is_ready = false;
            if let Some(message) = self.next_events_response(watcher_key) {
                return Some(message);
            }
        }
        None
    }

    /// Returns the first fragment of a watcher's next events, and queues any others.
    fn next_events_response(&mut self, watcher_key: usize) -> Option<Outgoing> {
        loop {
            let ProxyWatcher {
                stream, id, feed_key, next_revision, next_batch_number: number, ..
            } = self.watchers[watcher_key];
            let batch = match self.feeds[feed_key].batch(number) {
                Ok(Some(batch)) => batch,
                Ok(None) => {
                    // The feed was paused while all its watchers lagged. This one has caught up.
                    if self.feeds[feed_key].state == FeedState::Paused {
                        self.request_feed(feed_key);
                    }
                    return None;
                }
                // The feed has dropped the watcher's next batch.
                Err(Lagging) => {
                    self.reassign_feed(watcher_key);
                    return None;
                }
            };
            self.watchers[watcher_key].next_batch_number = number + 1;
            let bytes_max = if self.watchers[watcher_key].accepts_fragments {
                FRAGMENT_BYTES
            } else {
                usize::MAX
            };
            let parts = batch.events_since(next_revision, bytes_max);
            // All events of this batch are older than the revision that the watcher needs.
            if parts.is_empty() {
                continue;
            }
            self.watchers[watcher_key].next_revision = batch.next_revision();
            // Put the watcher at the end of its stream's queue, so that the other watchers get
            // their turn.
            self.watchers[watcher_key].is_ready = true;
            self.streams[stream].ready_watchers.push_back(watcher_key);
            // The header has the revision of the batch's last event.
            let header = ResponseHeader { revision: batch.next_revision().0 - 1, ..self.header };
            let template =
                WatchResponse { watch_id: id, header: Some(header), ..Default::default() };
            let responses = &mut self.streams[stream].responses;
            responses.extend(parts.into_iter().map(|part| {
                Outgoing::new(
                    &WatchResponse { fragment: part.is_fragment, ..template.clone() },
                    part.events,
                )
            }));
            return responses.pop_front();
        }
    }

    /// Ends a watch at the client's request. As in etcd, there is no response for an unknown watch.
    pub fn cancel_watcher(&mut self, stream_key: usize, watch_id: i64) {
        let Some(&watcher_key) = self.streams[stream_key].watchers.get(&watch_id) else { return };
        self.remove_watcher(watcher_key);
        let canceled = WatchResponse { watch_id, canceled: true, ..self.empty_response() };
        self.streams[stream_key].respond(&canceled);
    }

    /// Requests the progress of a stream's watchers from the cluster.
    pub fn request_progress(&mut self, stream_key: usize) {
        let ProxyWatchStream { upstream, watchers, awaits_progress, .. } =
            &mut self.streams[stream_key];
        // Forward a progress request even if an earlier one is unanswered: the cluster ignores them
        // while a watcher lags.
        if !watchers.is_empty() {
            *awaits_progress = true;
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            self.upstreams[*upstream].queue_request(request);
        }
    }

    /// Sends no response.
    pub(super) fn remove_watcher(&mut self, watcher_key: usize) {
        self.detach(watcher_key);
        let ProxyWatcher { stream, id, is_ready, .. } = self.watchers.remove(watcher_key);
        let stream = &mut self.streams[stream];
        stream.watchers.remove(&id);
        stream.unconfirmed_watcher.take_if(|key| *key == watcher_key);
        if is_ready {
            stream.ready_watchers.retain(|ready| *ready != watcher_key);
        }
    }

    /// Removes a watcher from its feed, which ends with its last watcher.
    fn detach(&mut self, watcher_key: usize) {
        let feed_key = self.watchers[watcher_key].feed_key;
        let feed = &mut self.feeds[feed_key];
        feed.watchers.remove(&watcher_key);
        if feed.watchers.is_empty() {
            self.drop_feed(feed_key);
        }
    }

    pub(super) fn drop_feed(&mut self, feed_key: usize) {
        self.cancel_at_cluster(feed_key);
        let feed = self.feeds.remove(feed_key);
        self.buffered_bytes -= feed.buffered_bytes();
        if let Some(feeds) = self.feeds_by_topic.get_mut(&feed.topic) {
            feeds.retain(|other| *other != feed_key);
            if feeds.is_empty() {
                self.feeds_by_topic.remove(&feed.topic);
            }
        }
    }

    /// Leaves the feed paused, with its buffered events.
    pub(super) fn cancel_at_cluster(&mut self, feed_key: usize) {
        let feed = &mut self.feeds[feed_key];
        let upstream = &mut self.upstreams[feed.topic.upstream];
        match std::mem::replace(&mut feed.state, FeedState::Paused) {
            FeedState::Opening => {
                // The cluster has not sent the watch's id yet. `None` makes the proxy cancel the
                // watch when the id arrives.
                for unconfirmed in &mut upstream.unconfirmed_feeds {
                    if *unconfirmed == Some(feed_key) {
                        *unconfirmed = None;
                    }
                }
            }
            FeedState::Open(watch_id) => {
                upstream.feed_by_watch_id.remove(&watch_id);
                upstream
                    .queue_request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            FeedState::Paused => {}
        }
    }
}

pub(super) fn mark_ready(
    watchers: &mut Slab<ProxyWatcher>,
    streams: &mut Slab<ProxyWatchStream>,
    watcher_key: usize,
) {
    let watcher = &mut watchers[watcher_key];
    if !std::mem::replace(&mut watcher.is_ready, true) {
        let stream = &mut streams[watcher.stream];
        stream.ready_watchers.push_back(watcher_key);
        stream.waker.wake();
    }
}
