//! A cache of all objects, as in an API server: it lists them, then watches from the list's
//! revision.
//!
//! While it watches, it requests progress notifications, as API servers do for consistent reads
//! from their caches. With `--survive-failover` a lost watch continues at another member after the
//! last known revision. If that is compacted, the cache lists again.
//!
//! The cache checks that revisions ascend, that each event follows the known version of its object
//! (so that a missing event is found at the next one), and that the cache equals a list in the end.

use super::plan::{Kubernetes, Listing};
use crate::failover;
use crate::scenarios::range::RangeTotals;
use crate::scenarios::thread::{Method, ScenarioThread, with_timeout};
use crate::scenarios::watching::{self, KIND_WATCH_CREATE, POLL_INTERVAL};
use bytes::Bytes;
use futures_lite::FutureExt;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use urd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use urd_proto::keys::prefix_end;
use urd_proto::mvccpb::{Event, KeyValue, event::EventType};
use urd_tools::grpc::channel::{CallStream, Channel, StreamMessage};
use urd_tools::grpc::status::CallError;
use urd_tools::grpc::unary::framed;
use urd_tools::runtime::Timer;

/// A cached object, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    created: i64,
    pub(super) modified: i64,
    version: i64,
    crc32: u32,
}

pub(super) type Entries = BTreeMap<Bytes, Entry>;

#[derive(Debug, Default)]
pub(super) struct Contents {
    entries: Entries,
    revision: i64,
}

pub(super) struct Cache {
    plan: Arc<Kubernetes>,
    thread: Rc<ScenarioThread>,
    channel: Rc<Channel>,
    listing: Listing,
    contents: RefCell<Contents>,
    /// The cache's watch ended with an error, which is already counted. The cache is no longer
    /// updated.
    has_failed: Cell<bool>,
}

enum WatchEnd {
    /// The watch cannot resume, because its next revision is compacted. The cache must list all
    /// objects again.
    Compacted,
    Lost(CallError),
    /// The server sent an invalid message, cancelled the watch, or ended the stream.
    Invalid(String),
}

impl Entry {
    pub(super) fn new(pair: &KeyValue) -> Entry {
        Entry {
            created: pair.create_revision,
            modified: pair.mod_revision,
            version: pair.version,
            crc32: crc32fast::hash(&pair.value),
        }
    }
}

impl Contents {
    /// Applies a watch event to the cache. Fails if its revision is not newer, or if an earlier
    /// event of its object is missing.
    fn apply(&mut self, event: &Event) -> Result<(), String> {
        let pair = event.kv.as_ref().ok_or("an event without a key")?;
        let name = String::from_utf8_lossy(&pair.key);
        let revision = pair.mod_revision;
        if revision <= self.revision {
            return Err(format!("the event at {revision} comes after revision {}", self.revision));
        }
        self.revision = revision;
        let is_delete = event.r#type() == EventType::Delete;
        let cached = if is_delete {
            self.entries.remove(&pair.key)
        } else {
            self.entries.insert(pair.key.clone(), Entry::new(pair))
        };
        let follows_cached = match cached {
            // A delete event has no version, so check its `prev_kv` against the cache, unless a
            // compaction has removed it.
            Some(cached) if is_delete => {
                event.prev_kv.as_ref().is_none_or(|pair| pair.mod_revision == cached.modified)
            }
            Some(cached) => {
                (pair.create_revision, pair.version) == (cached.created, cached.version + 1)
            }
            // An object that the cache lacks must have been created by this event.
            None => !is_delete && (pair.create_revision, pair.version) == (revision, 1),
        };
        if follows_cached {
            Ok(())
        } else {
            Err(format!("an event of {name} is missing before {revision}: {cached:?}"))
        }
    }

    /// Handles a progress notification: all events up to `revision` have arrived.
    fn apply_progress(&mut self, revision: i64) -> Result<(), String> {
        if revision < self.revision {
            return Err(format!("progress at {revision} comes after revision {}", self.revision));
        }
        self.revision = revision;
        Ok(())
    }

    fn compare(&self, listed: &Entries) -> Result<(), String> {
        let keys = self.entries.keys().chain(listed.keys());
        let differs = |key: &&Bytes| self.entries.get(*key) != listed.get(*key);
        match keys.into_iter().find(differs) {
            None => Ok(()),
            Some(key) => {
                let name = String::from_utf8_lossy(key);
                let cached = self.entries.get(key);
                Err(format!("{name} is {cached:?} in a cache, and {:?} in a list", listed.get(key)))
            }
        }
    }
}

impl Cache {
    /// Opens a connection for a new cache, and fills the cache with a list of all objects.
    pub(super) async fn open(
        plan: &Arc<Kubernetes>,
        thread: &Rc<ScenarioThread>,
        cache_number: u64,
    ) -> Result<Rc<Cache>, String> {
        // Odd-numbered caches prefer to list over RangeStream, as Kubernetes does since 1.37. The
        // others follow `--list-stream`.
        let listing = if cache_number % 2 == 1 { Listing::Stream } else { plan.listing() };
        let cache = Cache {
            plan: plan.clone(),
            thread: thread.clone(),
            channel: thread
                .connections
                .channel(thread.connections.open_extra(cache_number as usize).await?),
            listing,
            contents: RefCell::default(),
            has_failed: Cell::new(false),
        };
        cache.reload().await?;
        Ok(Rc::new(cache))
    }

    async fn reload(&self) -> Result<(), String> {
        let (entries, totals) =
            self.plan.list_all(&self.thread, &self.channel, self.listing).await?;
        self.contents.replace(Contents { entries, revision: totals.revision });
        Ok(())
    }

    /// Watches the objects and applies their events to the cache, until an error ends that. Returns
    /// the error.
    pub(super) async fn keep_updated(&self) -> String {
        loop {
            let watch = async || match self.watch_until_end().await {
                WatchEnd::Invalid(error) => Err(error),
                end => Ok(end),
            };
            let recovered =
                match self.thread.with_valid_token(watch).await.unwrap_or_else(WatchEnd::Invalid) {
                    WatchEnd::Compacted => {
                        self.thread.add_to_counter("lists-after-compaction", 1);
                        self.reload().await
                    }
                    WatchEnd::Lost(error) => {
                        self.thread.add_to_counter("watches-lost", 1);
                        let tolerated = self.thread.fail_over_at_once(&self.channel, error);
                        tolerated.map_err(|error| format!("watch: {error}"))
                    }
                    WatchEnd::Invalid(error) => Err(format!("watch: {error}")),
                };
            if let Err(error) = recovered {
                self.has_failed.set(true);
                return error;
            }
        }
    }

    async fn watch_until_end(&self) -> WatchEnd {
        let stream = self.channel.open(Method::Watch.path_index());
        let prefix = &self.plan.object_prefix;
        let create = WatchCreateRequest {
            key: prefix.clone().into(),
            range_end: prefix_end(prefix.as_bytes()),
            start_revision: self.contents.borrow().revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        send(&stream, RequestUnion::CreateRequest(create));
        let requested_at = Instant::now();
        let receive = async {
            loop {
                let handled = self
                    .next_message(&stream)
                    .await
                    .and_then(|message| self.handle_response(message, requested_at));
                if let Err(watch_end) = handled {
                    return watch_end;
                }
            }
        };
        receive.or(self.request_progress_periodically(&stream)).await
    }

    /// Never returns: the caller races it against the watch.
    async fn request_progress_periodically(&self, stream: &CallStream) -> WatchEnd {
        let interval = self.plan.args.progress_interval;
        if interval.is_zero() {
            return std::future::pending().await;
        }
        loop {
            Timer::new(interval).await;
            send(stream, RequestUnion::ProgressRequest(WatchProgressRequest {}));
        }
    }

    /// The next watch response. With `--survive-failover`, switches to another member if even
    /// progress requests get no response.
    async fn next_message(&self, stream: &CallStream) -> Result<StreamMessage, WatchEnd> {
        let message_or_end = async {
            match stream.next().await {
                Ok(Some(message)) => Ok(message),
                Ok(None) => Err(WatchEnd::Invalid("the server ended the stream".into())),
                Err(error) => Err(WatchEnd::Lost(error)),
            }
        };
        if self.plan.args.progress_interval.is_zero() || !self.thread.survives_failover() {
            return message_or_end.await;
        }
        let silence = async {
            Timer::new(failover::SILENCE_MAX).await;
            let error = format!("watch: silent for {:?}", failover::SILENCE_MAX);
            self.channel.leave(error.clone());
            Err(WatchEnd::Lost(CallError::Lost(error)))
        };
        message_or_end.or(silence).await
    }

    fn handle_response(
        &self,
        message: StreamMessage,
        requested_at: Instant,
    ) -> Result<(), WatchEnd> {
        let StreamMessage { at, bytes } = message;
        let response: WatchResponse =
            self.thread.decode(bytes, "watch response").map_err(WatchEnd::Invalid)?;
        if response.compact_revision != 0 {
            return Err(WatchEnd::Compacted);
        }
        if response.canceled {
            let reason = response.cancel_reason;
            return Err(WatchEnd::Invalid(format!("canceled by the server: {reason}")));
        }
        if response.created {
            self.thread.record_latency(KIND_WATCH_CREATE, requested_at, at);
            return Ok(());
        }
        let mut contents = self.contents.borrow_mut();
        if response.events.is_empty() {
            self.thread.add_to_counter("progress-notifications", 1);
            let revision = response.header.map_or(0, |header| header.revision);
            return contents.apply_progress(revision).map_err(WatchEnd::Invalid);
        }
        // Count and time only the events of the measured writes, not those from creating the
        // initial objects.
        let first_measured_revision = self.plan.revision_before_load.load(Ordering::SeqCst) + 1;
        for event in &response.events {
            contents.apply(event).map_err(WatchEnd::Invalid)?;
            if self.thread.has_load_begun() && contents.revision >= first_measured_revision {
                self.thread.add_to_counter("events-received", 1);
                watching::record_event_delay(&self.thread, &self.plan.writes, event, at);
            }
        }
        Ok(())
    }

    /// Waits until the cache reaches `revision`, and compares it with that revision's objects,
    /// `listed`. Writes must be over.
    pub(super) async fn check(&self, listed: &Entries, revision: i64) -> Result<(), String> {
        let timeout = self.plan.args.watching.event_timeout;
        let caught_up = async {
            while !self.has_failed.get() && self.contents.borrow().revision < revision {
                Timer::new(POLL_INTERVAL).await;
            }
            Ok(())
        };
        with_timeout(timeout, "a cache's progress to the last revision", caught_up).await?;
        // A failed watch has already been counted as an error.
        if self.has_failed.get() { Ok(()) } else { self.contents.borrow().compare(listed) }
    }
}

fn send(stream: &CallStream, request: RequestUnion) {
    stream.send(&framed(&WatchRequest { request_union: Some(request) }));
}

impl Kubernetes {
    pub(super) async fn list_all(
        &self,
        thread: &ScenarioThread,
        channel: &Channel,
        listing: Listing,
    ) -> Result<(Entries, RangeTotals), String> {
        let insert = |entries: &mut Entries, pair: KeyValue| {
            entries.insert(pair.key.clone(), Entry::new(&pair));
        };
        self.list_with(thread, channel, listing, insert).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventType, created: i64, modified: i64, version: i64) -> Event {
        let kv = KeyValue {
            key: "pod".into(),
            create_revision: created,
            mod_revision: modified,
            version,
            ..KeyValue::default()
        };
        Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
    }

    fn put(created: i64, modified: i64, version: i64) -> Event {
        event(EventType::Put, created, modified, version)
    }

    fn delete(modified: i64, before: i64) -> Event {
        let prev_kv = Some(KeyValue { mod_revision: before, ..KeyValue::default() });
        Event { prev_kv, ..event(EventType::Delete, 0, modified, 0) }
    }

    fn apply(events: &[Event]) -> Result<Contents, String> {
        let mut contents = Contents::default();
        events.iter().try_for_each(|event| contents.apply(event)).map(|()| contents)
    }

    #[test]
    fn complete_histories_are_accepted() {
        let contents = apply(&[put(2, 2, 1), put(2, 5, 2), delete(6, 5), put(9, 9, 1)]).unwrap();
        assert_eq!((contents.revision, contents.entries.len()), (9, 1));
        let listed: Entries = [("pod".into(), contents.entries["pod".as_bytes()])].into();
        contents.compare(&listed).unwrap();
        let error = contents.compare(&Entries::new()).unwrap_err();
        assert!(error.starts_with("pod is Some"), "{error}");
    }

    #[test]
    fn missing_events_are_errors() {
        for (history, complaint) in [
            (vec![put(2, 2, 1), put(2, 5, 3)], "an event of pod is missing before 5"),
            (vec![put(2, 2, 1), put(4, 4, 1)], "missing before 4"),
            (vec![put(2, 3, 2)], "missing before 3"),
            (vec![delete(3, 2)], "missing before 3"),
            (vec![put(2, 2, 1), delete(4, 3)], "missing before 4"),
            (vec![put(2, 2, 1), put(2, 2, 1)], "the event at 2 comes after revision 2"),
        ] {
            let error = apply(&history).unwrap_err();
            assert!(error.contains(complaint), "{error}");
        }
    }

    #[test]
    fn progress_covers_all_events_before_it() {
        let mut contents = apply(&[put(2, 2, 1)]).unwrap();
        contents.apply_progress(7).unwrap();
        assert!(contents.apply_progress(6).is_err());
        assert!(contents.apply(&put(2, 7, 2)).is_err(), "it comes too late");
        contents.apply(&put(2, 8, 2)).unwrap();
    }
}
