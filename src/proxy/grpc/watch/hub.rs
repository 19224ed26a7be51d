//! The watchers of the proxy's clients, and the watches at the cluster that they share.
//!
//! Watchers of the same [`Topic`] read from one [`Feed`]. Each watcher knows the next revision that it needs. So it can begin
//! anywhere in a feed's buffer, or move to another feed and skip events that it has already read. A watcher gets a new feed only
//! if no buffer has the events that it needs. Feeds are merged as soon as one has all events that the other's watchers need.
//!
//! A stream reads events when its client can take them. Only short responses are queued, and the fragments of one batch.
//!
//! The watches of one user share a stream to the cluster, an [`Upstream`]. If it breaks, each feed begins again at its next
//! revision, maybe at another member.
//!
//! The hub has no I/O and no clock: responses of the cluster go in; requests to the cluster and responses to clients come out.

use std::collections::{BTreeMap, VecDeque};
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

use super::feed::{Arriving, FROM_NOW, Feed, FeedState, Lagging, Topic};
use crate::grpc::namespace::Namespace;
use crate::grpc::users::WatchIdentity;

/// Most responses, such as `created` and `canceled`, queued for a client's watch stream before it stops accepting requests.
const RESPONSES_MAX: usize = 1024;
/// Size at which a watch response is split into fragments, if the watcher has asked for them. It matches a member's default.
const FRAGMENT_BYTES: usize = 2 << 20;

pub(super) struct ProxyWatcher {
    pub(super) stream: usize,
    pub(super) id: i64,
    pub(super) feed: usize,
    /// The first revision that the watcher has not been sent. It may be [`FROM_NOW`] until the cluster confirms the shared watch.
    pub(super) next: Revision,
    /// The watcher's position in its shared watch's buffer: the sequence number of the next batch of events to read.
    pub(super) batch: u64,
    /// Whether the watcher has requested progress notifications.
    pub(super) progress: bool,
    /// The watcher takes large responses in fragments.
    fragment: bool,
    /// The watcher's `created` response has been queued for the client.
    pub(super) is_created: bool,
    /// Whether the watcher is in its stream's list of watchers with events.
    pub(super) is_ready: bool,
}

#[derive(Default)]
pub(super) struct ProxyWatchStream {
    pub(super) upstream: usize,
    pub(super) watchers: BTreeMap<i64, usize>,
    pub(super) id_next: i64,
    pub(super) responses: VecDeque<Outgoing>,
    /// Watchers with events to read.
    pub(super) ready: VecDeque<usize>,
    pub(super) wants_progress: bool,
    pub(super) needs_leader: bool,
    /// The status with which the client's watch stream must end. `None` while it may go on.
    pub(super) end: Option<Status>,
    pub(super) waker: WakerSlot,
}

impl ProxyWatchStream {
    pub(super) fn respond(&mut self, response: &WatchResponse) {
        self.responses.push_back(Encoded::new(response).into());
        self.waker.wake();
    }

    /// Queues a progress notification for the revision in `header`.
    pub(super) fn report(&mut self, watch_id: i64, header: ResponseHeader) {
        self.respond(&WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() });
    }
}

/// A watch stream to the cluster, which all client streams of one user or auth token share.
#[derive(Default)]
pub(super) struct Upstream {
    pub(super) identity: WatchIdentity,
    pub(super) streams: usize,
    pub(super) requests: VecDeque<WatchRequest>,
    /// Shared watches that the cluster will confirm, in the order of their requests. `None`: the watch has ended meanwhile.
    pub(super) creating: VecDeque<Option<usize>>,
    pub(super) open: BTreeMap<i64, usize>,
    pub(super) waker: WakerSlot,
}

impl Upstream {
    pub(super) fn request(&mut self, request: RequestUnion) {
        self.requests.push_back(WatchRequest { request_union: Some(request) });
        self.waker.wake();
    }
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
    pub(super) topics: BTreeMap<Topic, Vec<usize>>,
    pub(super) upstreams: Slab<Upstream>,
    pub(super) by_identity: BTreeMap<WatchIdentity, usize>,
    /// The newest response header received from the cluster. Its revision is the newest one that the proxy knows of.
    pub(super) header: ResponseHeader,
    pub(super) events_saved: u64,
    pub(super) bytes: usize,
}

impl ProxyWatchHub {
    /// Creates a hub without streams, whose clients see only the keys of `namespace`.
    pub fn new(namespace: Namespace) -> ProxyWatchHub {
        ProxyWatchHub { namespace, ..ProxyWatchHub::default() }
    }

    pub fn watched(&self) -> ProxyWatchCounts {
        ProxyWatchCounts {
            watchers: self.watchers.len(),
            feeds: self.feeds.len(),
            events_saved: self.events_saved,
        }
    }

    /// Raises the newest revision that the proxy knows of. New watchers without a start revision begin after it.
    pub fn raise_revision(&mut self, revision: Revision) {
        self.header.revision = self.header.revision.max(revision.0);
    }

    /// The newest revision that the proxy knows of.
    pub fn revision(&self) -> Revision {
        Revision(self.header.revision)
    }

    /// Adds a client's watch stream, and returns its index in `streams`. The second value is an index in `upstreams` if the
    /// caller must open that stream to the cluster.
    pub fn open(&mut self, identity: WatchIdentity, needs_leader: bool) -> (usize, Option<usize>) {
        let known = self.by_identity.get(&identity).copied();
        let upstream = known.unwrap_or_else(|| {
            let upstream = Upstream { identity: identity.clone(), ..Upstream::default() };
            let upstream = self.upstreams.insert(upstream);
            self.by_identity.insert(identity, upstream);
            upstream
        });
        self.upstreams[upstream].streams += 1;
        let stream = self.streams.insert(ProxyWatchStream {
            upstream,
            needs_leader,
            ..ProxyWatchStream::default()
        });
        let to_open = if known.is_none() { Some(upstream) } else { None };
        (stream, to_open)
    }

    /// Removes a client's watch stream and its watchers. Wakes the task of its stream to the cluster, which ends if it is unused.
    pub fn close(&mut self, stream: usize) {
        for key in self.streams[stream].watchers.clone().into_values() {
            self.remove(key);
        }
        let upstream = &mut self.upstreams[self.streams.remove(stream).upstream];
        upstream.streams -= 1;
        upstream.waker.wake();
    }

    /// Sets the task that is woken when the stream has something to send.
    pub fn register(&mut self, stream: usize, waker: &Waker) {
        self.streams[stream].waker.register(waker);
    }

    /// Whether the stream has something to send.
    pub fn has_output(&self, stream: usize) -> bool {
        let stream = &self.streams[stream];
        !stream.responses.is_empty() || !stream.ready.is_empty()
    }

    /// Whether a client's watch stream has so many unsent responses that it must not accept more requests.
    pub fn is_full(&self, stream: usize) -> bool {
        self.streams[stream].responses.len() > RESPONSES_MAX
    }

    /// Takes the status with which a client's watch stream must end. `None` if the stream may go on.
    pub fn ended(&mut self, stream: usize) -> Option<Status> {
        self.streams[stream].end.take()
    }

    /// Creates a watcher on a client's stream, or refuses an invalid request. The caller has checked the permission. Watchers
    /// with the same `Topic` (keys, options and user) share a watch at the cluster, a feed.
    pub fn create(&mut self, stream: usize, request: &WatchCreateRequest) {
        let range = WatchedRange::new(&request.key, &request.range_end);
        let ProxyWatchStream { watchers, id_next, .. } = &mut self.streams[stream];
        let id = match check_create(request, &range, None, id_next, |id| watchers.contains_key(&id))
        {
            Ok(id) => id,
            Err(reason) => return self.refuse(stream, reason),
        };
        let (key, range_end) = watched_keys(request);
        let (key, range_end) = self.namespace.range(&key, &range_end);
        let topic = Topic {
            key,
            range_end,
            options: EventOptions::new(request),
            upstream: self.streams[stream].upstream,
        };
        let watcher = self.watchers.insert(ProxyWatcher {
            stream,
            id,
            // A placeholder, until `join` assigns the feed.
            feed: usize::MAX,
            next: Revision(request.start_revision),
            batch: 0,
            progress: request.progress_notify,
            fragment: request.fragment,
            is_created: false,
            is_ready: false,
        });
        self.streams[stream].watchers.insert(id, watcher);
        self.join(watcher, topic);
    }

    /// Sends the response that a watcher cannot be created.
    pub fn refuse(&mut self, stream: usize, reason: &str) {
        let refused = WatchResponse {
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..self.response()
        };
        self.streams[stream].respond(&refused);
    }

    pub(super) fn response(&self) -> WatchResponse {
        WatchResponse { header: Some(self.header), ..WatchResponse::default() }
    }

    /// Assigns a watcher to a shared watch that has the events it needs, or else opens a new one at the cluster.
    fn join(&mut self, watcher: usize, topic: Topic) {
        let start = self.watchers[watcher].next;
        let known = self.topics.get(&topic).into_iter().flatten().copied();
        let found = known.filter(|feed| self.feeds[*feed].has(start));
        let found = found.max_by_key(|feed| self.feeds[*feed].next);
        let feed = found.unwrap_or_else(|| {
            let feed = self.feeds.insert(Feed::new(topic.clone(), start));
            self.topics.entry(topic).or_default().push(feed);
            self.reopen(feed);
            feed
        });
        self.attach(watcher, feed);
    }

    /// Moves a watcher from a shared watch that lacks its next events to one that has them.
    pub(super) fn rejoin(&mut self, watcher: usize) {
        let topic = self.feeds[self.watchers[watcher].feed].topic.clone();
        self.detach(watcher);
        self.join(watcher, topic);
    }

    /// Creates a shared watch at the cluster, from the first revision whose events have not arrived.
    pub(super) fn reopen(&mut self, feed: usize) {
        let Feed { topic, next, state, arriving, .. } = &mut self.feeds[feed];
        *state = FeedState::Opening;
        *arriving = Arriving::default();
        let upstream = &mut self.upstreams[topic.upstream];
        upstream.creating.push_back(Some(feed));
        upstream.request(RequestUnion::CreateRequest(topic.request(*next)));
    }

    /// Adds watcher `key` to the shared watch (feed) `place`, at the first buffered batch of events that it needs. Resumes a
    /// paused feed if the watcher needs no buffered event. The client gets `created` once the cluster has confirmed the feed.
    pub(super) fn attach(&mut self, key: usize, place: usize) {
        let feed = &mut self.feeds[place];
        feed.watchers.insert(key);
        let watcher = &mut self.watchers[key];
        watcher.feed = place;
        if watcher.next == FROM_NOW && feed.is_confirmed {
            // A watcher without a start revision begins after the proxy's newest revision, which its client may have seen.
            watcher.next = feed.next.max(Revision(self.header.revision).next());
        }
        watcher.batch = if watcher.next == FROM_NOW { feed.end() } else { feed.find(watcher.next) };
        let has_events = watcher.batch < feed.end();
        if !has_events && feed.state == FeedState::Paused {
            self.reopen(place);
        }
        if self.feeds[place].is_confirmed {
            self.confirm(key);
        }
        if has_events {
            make_ready(&mut self.watchers, &mut self.streams, key);
        }
    }

    /// Queues the `created` response for watcher `key`, unless it was queued before.
    pub(super) fn confirm(&mut self, key: usize) {
        let ProxyWatcher { stream, id, ref mut is_created, .. } = self.watchers[key];
        if std::mem::replace(is_created, true) {
            return;
        }
        let created = WatchResponse { watch_id: id, created: true, ..self.response() };
        self.streams[stream].respond(&created);
    }

    /// Takes the next response for a client's watch stream. `None` if there is nothing to send now.
    pub fn pop(&mut self, stream: usize) -> Option<Outgoing> {
        if let Some(response) = self.streams[stream].responses.pop_front() {
            return Some(response);
        }
        while let Some(key) = self.streams[stream].ready.pop_front() {
            self.watchers[key].is_ready = false;
            if let Some(message) = self.read(key) {
                return Some(message);
            }
        }
        None
    }

    /// Builds the next response with events for watcher `key`, from its shared watch. `None` if it has no events now.
    fn read(&mut self, key: usize) -> Option<Outgoing> {
        loop {
            let ProxyWatcher { stream, id, feed: place, next, batch: number, .. } =
                self.watchers[key];
            let batch = match self.feeds[place].read(number) {
                Ok(Some(batch)) => batch,
                Ok(None) => {
                    // The shared watch was paused while all its watchers lagged. This one has caught up, so resume it.
                    if self.feeds[place].state == FeedState::Paused {
                        self.reopen(place);
                    }
                    return None;
                }
                Err(Lagging) => {
                    self.rejoin(key);
                    return None;
                }
            };
            self.watchers[key].batch = number + 1;
            let bytes_max = if self.watchers[key].fragment { FRAGMENT_BYTES } else { usize::MAX };
            let parts = batch.since(next, bytes_max);
            if parts.is_empty() {
                continue;
            }
            self.watchers[key].next = batch.next();
            // Put the watcher at the end of its stream's queue, so that the other watchers get their turn.
            self.watchers[key].is_ready = true;
            self.streams[stream].ready.push_back(key);
            let header = ResponseHeader { revision: batch.next().0 - 1, ..self.header };
            let head = WatchResponse { watch_id: id, header: Some(header), ..Default::default() };
            let responses = &mut self.streams[stream].responses;
            responses.extend(parts.into_iter().map(|part| {
                Outgoing::new(
                    &WatchResponse { fragment: part.is_fragment, ..head.clone() },
                    part.events,
                )
            }));
            return responses.pop_front();
        }
    }

    /// Ends a watch at the client's request. As in etcd, there is no response for an unknown watch.
    pub fn cancel(&mut self, stream: usize, id: i64) {
        let Some(&key) = self.streams[stream].watchers.get(&id) else { return };
        self.remove(key);
        let canceled = WatchResponse { watch_id: id, canceled: true, ..self.response() };
        self.streams[stream].respond(&canceled);
    }

    /// Requests the progress of a stream's watchers from the cluster.
    pub fn progress(&mut self, stream: usize) {
        let ProxyWatchStream { upstream, watchers, wants_progress, .. } = &mut self.streams[stream];
        // Forward a progress request even if an earlier one is unanswered: the cluster ignores them while a watcher lags.
        if !watchers.is_empty() {
            *wants_progress = true;
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            self.upstreams[*upstream].request(request);
        }
    }

    /// Removes watcher `key` from its shared watch and from its client's stream, without a response.
    pub(super) fn remove(&mut self, key: usize) {
        self.detach(key);
        let ProxyWatcher { stream, id, is_ready, .. } = self.watchers.remove(key);
        let stream = &mut self.streams[stream];
        stream.watchers.remove(&id);
        if is_ready {
            stream.ready.retain(|ready| *ready != key);
        }
    }

    /// Removes a watcher from its shared watch, which ends with its last watcher.
    fn detach(&mut self, key: usize) {
        let place = self.watchers[key].feed;
        let feed = &mut self.feeds[place];
        feed.watchers.remove(&key);
        if feed.watchers.is_empty() {
            self.end(place);
        }
    }

    /// Cancels the shared watch (feed) `place` at the cluster, and drops it with its buffered events.
    pub(super) fn end(&mut self, place: usize) {
        self.stop(place);
        let feed = self.feeds.remove(place);
        self.bytes -= feed.bytes();
        if let Some(feeds) = self.topics.get_mut(&feed.topic) {
            feeds.retain(|other| *other != place);
            if feeds.is_empty() {
                self.topics.remove(&feed.topic);
            }
        }
    }

    /// Cancels a shared watch at the cluster. Its buffered events stay.
    pub(super) fn stop(&mut self, place: usize) {
        let feed = &self.feeds[place];
        let upstream = &mut self.upstreams[feed.topic.upstream];
        match feed.state {
            FeedState::Opening => {
                // The cluster has not sent the watch's id yet. `None` makes the proxy cancel the watch when the id arrives.
                for creating in &mut upstream.creating {
                    if *creating == Some(place) {
                        *creating = None;
                    }
                }
            }
            FeedState::Open(watch_id) => {
                upstream.open.remove(&watch_id);
                upstream.request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            FeedState::Paused => {}
        }
    }
}

/// Adds a watcher to its stream's list of watchers with events.
pub(super) fn make_ready(
    watchers: &mut Slab<ProxyWatcher>,
    streams: &mut Slab<ProxyWatchStream>,
    key: usize,
) {
    let watcher = &mut watchers[key];
    if !std::mem::replace(&mut watcher.is_ready, true) {
        let stream = &mut streams[watcher.stream];
        stream.ready.push_back(key);
        stream.waker.wake();
    }
}
