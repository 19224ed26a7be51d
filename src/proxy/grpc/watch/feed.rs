//! A *feed* is a watch at the cluster with a buffer of its newest events, which all watchers of the
//! same topic share.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use prost::encoding::message;
use urd_api::v3::watch::EventOptions;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::WatchCreateRequest;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::mvccpb::Event;
use urd_store::gaps::Gaps;

use super::events::{EncodedEvents, ResponseEvents};
use crate::grpc::namespace::Namespace;

/// Bytes of recent events that a feed buffers for watchers that lag or begin in the past.
pub(super) const FEED_BUFFER_BYTES_MAX: usize = 1 << 20;
/// Above this total, each feed keeps only the events that none of its watchers has read.
pub(super) const ALL_BUFFERS_BYTES_MAX: usize = 256 << 20;
/// Limits one response of the cluster, with all its fragments. A larger response cancels the feed.
pub(super) const BATCH_BYTES_MAX: usize = 256 << 20;
/// The start revision of a watch that begins at the cluster's current revision, as long as that is
/// not known.
pub(super) const FROM_NOW: Revision = Revision(0);
/// The protobuf field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

/// Keys and options of a watch. Watchers with the same topic get the same events.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic {
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
    pub(super) options: EventOptions,
    /// Users have different upstreams, and share no feed, because their permissions differ.
    pub(super) upstream: usize,
}

impl Topic {
    /// The request that creates this watch at the cluster, from revision `start` on, or
    /// [`FROM_NOW`].
    pub(super) fn create_request(&self, start: Revision) -> WatchCreateRequest {
        let EventOptions { prev_kv, no_put, no_delete } = self.options;
        let filters = [(no_put, FilterType::Noput), (no_delete, FilterType::Nodelete)];
        WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision: start.0,
            // Progress notifications advance the revision from which an idle watch resumes.
            progress_notify: true,
            filters: filters
                .iter()
                .filter(|(is_on, _)| *is_on)
                .map(|(_, it)| (*it).into())
                .collect(),
            prev_kv,
            // Request fragmented responses, so that the proxy holds a large revision only once, and
            // can drop an oversized one.
            fragment: true,
            ..WatchCreateRequest::default()
        }
    }
}

/// Events of one or more whole revisions, encoded as fields of a `WatchResponse`.
pub(super) struct EventBatch {
    events: EncodedEvents,
    /// The revision of each event.
    revisions: Vec<Revision>,
}

/// Collects the events of a watch response from the cluster, until its last fragment has arrived.
#[derive(Default)]
pub(super) struct ArrivingEvents {
    bytes: BytesMut,
    event_ends: Vec<usize>,
    revisions: Vec<Revision>,
}

impl ArrivingEvents {
    /// Appends `events`, encoded for the proxy's clients and without the prefix of `namespace` in
    /// their keys.
    pub(super) fn add(&mut self, events: Vec<Event>, namespace: &Namespace) {
        for mut event in events {
            namespace.strip_keys(event.kv.iter_mut().chain(&mut event.prev_kv));
            message::encode(EVENTS_FIELD, &event, &mut self.bytes);
            self.event_ends.push(self.bytes.len());
            self.revisions.push(Revision(event.kv.map_or(0, |pair| pair.mod_revision)));
        }
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn finish(self) -> EventBatch {
        let events = EncodedEvents { bytes: self.bytes.freeze(), ends: self.event_ends };
        EventBatch { events, revisions: self.revisions }
    }
}

impl EventBatch {
    /// The first revision after this batch.
    pub(super) fn next_revision(&self) -> Revision {
        self.revisions.last().map_or(Revision(0), |revision| revision.next())
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        self.events.bytes.len()
    }

    /// The events from revision `start` on, in parts of less than `bytes_max`, unless a single
    /// event is larger.
    pub(super) fn events_since(&self, start: Revision, bytes_max: usize) -> Vec<ResponseEvents> {
        let earlier = self.revisions.partition_point(|revision| *revision < start);
        self.events.parts(earlier, bytes_max)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FeedState {
    /// The proxy has requested the watch, and the cluster has not confirmed it yet.
    Opening,
    /// The cluster sends the watch's events, under this watch id.
    Open(i64),
    /// The proxy has cancelled its upstream watch for now, because all its watchers lag and its
    /// event buffer is full.
    Paused,
}

pub(super) struct Feed {
    pub(super) topic: Topic,
    pub(super) state: FeedState,
    /// The feed has, or will get, all events from this revision on. `None` if it starts at the
    /// cluster's current revision, which is not known yet.
    pub(super) first_revision: Option<Revision>,
    /// The first revision whose events have not arrived yet.
    pub(super) next_revision: Revision,
    /// Whether the cluster has confirmed the feed at least once.
    pub(super) was_created_at_cluster: bool,
    /// Watchers without a start revision may join only once the feed has passed this revision: the
    /// cluster's revision when the feed was created or paused, or its start revision if that is in
    /// the future.
    pub(super) joinable_after: Revision,
    pub(super) watchers: BTreeSet<usize>,
    pub(super) arriving: ArrivingEvents,
    batches: VecDeque<EventBatch>,
    /// The sequence number of the oldest buffered batch of events.
    first_batch_number: u64,
    buffered_bytes: usize,
}

impl Feed {
    /// `start` may be [`FROM_NOW`].
    pub(super) fn new(topic: Topic, start: Revision) -> Feed {
        Feed {
            topic,
            state: FeedState::Opening,
            first_revision: (start > FROM_NOW).then_some(start),
            next_revision: start,
            was_created_at_cluster: false,
            // Set by the cluster's confirmation.
            joinable_after: Revision(i64::MAX),
            watchers: BTreeSet::new(),
            arriving: ArrivingEvents::default(),
            batches: VecDeque::new(),
            first_batch_number: 0,
            buffered_bytes: 0,
        }
    }

    /// Records the cluster's confirmation, which comes again after each interruption.
    pub(super) fn record_creation(&mut self, revision: Revision) {
        // A watch without a start revision begins after the revision of its creation.
        if self.first_revision.is_none() {
            self.first_revision = Some(revision.next());
            self.next_revision = revision.next();
        }
        if !self.was_created_at_cluster {
            self.was_created_at_cluster = true;
            // A watch that starts in the future skips the revisions until then, which a watcher
            // without a start would need.
            let starts_in_future = self.next_revision > revision.next();
            self.joinable_after = if starts_in_future { self.next_revision } else { revision };
        }
    }

    /// Whether `start` lies in a recovery's gap, and the cluster has not seen it as this feed's
    /// start. Only the cluster can tell such a watcher that its revision is lost.
    pub(super) fn would_hide_loss(&self, start: Revision, gaps: &Gaps) -> bool {
        gaps.losing(start).is_some() && self.first_revision != Some(start)
    }

    /// Whether the feed can serve a watcher that starts at `start`, which may be [`FROM_NOW`].
    pub(super) fn can_serve(&self, start: Revision, gaps: &Gaps) -> bool {
        match (start, self.first_revision) {
            _ if self.would_hide_loss(start, gaps) => false,
            // The watch also begins at the cluster's current revision, which is not known yet.
            (FROM_NOW, None) => true,
            // Until the watch has passed `joinable_after`, it replays old events or waits for a
            // future start revision. The watcher would then get old events, or miss new ones.
            (FROM_NOW, Some(_)) => {
                self.was_created_at_cluster && self.next_revision > self.joinable_after
            }
            (start, first_revision) => {
                first_revision.is_some_and(|first_revision| first_revision <= start)
            }
        }
    }

    /// The sequence number that the next batch of events will get.
    pub(super) fn end_batch_number(&self) -> u64 {
        self.first_batch_number + self.batches.len() as u64
    }

    /// Sequence number of the first buffered batch with events of revision `start` or later, else
    /// of the next batch to arrive.
    pub(super) fn find_batch(&self, start: Revision) -> u64 {
        self.first_batch_number
            + self.batches.partition_point(|batch| batch.next_revision() <= start) as u64
    }

    /// The batch of events with this sequence number. `None` if it has not arrived yet, an error if
    /// it is no longer buffered.
    pub(super) fn batch(&self, number: u64) -> Result<Option<&EventBatch>, Lagging> {
        let index = number.checked_sub(self.first_batch_number).ok_or(Lagging)?;
        Ok(usize::try_from(index).ok().and_then(|index| self.batches.get(index)))
    }

    /// Buffers a batch of events, and drops old batches to stay within `bytes_max`. Returns false,
    /// without buffering it, if that would drop a batch that no watcher has read. `next_batch_of`
    /// gives the number of the batch that a watcher reads next.
    pub(super) fn push(
        &mut self,
        batch: EventBatch,
        bytes_max: usize,
        next_batch_of: impl Fn(usize) -> u64,
    ) -> bool {
        while self.buffered_bytes + batch.encoded_bytes() > bytes_max && !self.batches.is_empty() {
            if self
                .watchers
                .iter()
                .all(|watcher_key| next_batch_of(*watcher_key) <= self.first_batch_number)
            {
                return false;
            }
            self.drop_oldest_batch();
        }
        self.next_revision = self.next_revision.max(batch.next_revision());
        self.buffered_bytes += batch.encoded_bytes();
        self.batches.push_back(batch);
        true
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// From then on, only watchers that begin after that batch can join.
    fn drop_oldest_batch(&mut self) {
        if let Some(batch) = self.batches.pop_front() {
            self.first_batch_number += 1;
            self.buffered_bytes -= batch.encoded_bytes();
            self.first_revision = self.first_revision.max(Some(batch.next_revision()));
        }
    }
}

/// The events that a watcher needs next are no longer buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lagging;
