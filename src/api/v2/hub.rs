//! The v2 watches of one shard.
//!
//! After each change of the published state, the hub reads the new events once
//! ([`V2WatchHub::deliver`]), finds the watches of each event by its path, and gives all of them
//! the same bytes.
//!
//! A watch whose client does not read keeps at most [`EVENTS_PER_WATCH_MAX`] events here, and fewer if
//! they are long or memory is short. It reads the others from the history.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll};

use bytes::Bytes;
use slab::Slab;
use urd_base::waker::WakerSlot;
use urd_memory::Account;
use urd_store::v2::{FoundEvent, Interest};
use urd_store::{Checked, View};

use super::json;

const EVENTS_PER_WATCH_MAX: usize = 100;
/// A watch queues no further event once it has this many bytes.
const QUEUED_BYTES_MAX: usize = 256 * 1024;
/// Most v2 events that a shard delivers to its watches before it lets other tasks run.
const EVENTS_PER_SLICE: usize = 256;

#[derive(Default)]
pub struct V2WatchHub {
    watches: Slab<Watch>,
    /// For each watched path: the ids of the watches on it.
    by_path: BTreeMap<String, BTreeSet<usize>>,
    /// The v2 index of the next event to deliver to this shard's watches.
    next_index: u64,
    checked_auth: V2AuthStamp,
}

/// The state of authentication that decides the permissions of v2 watches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct V2AuthStamp {
    is_v3_enabled: bool,
    v3_revision: u64,
    is_v2_enabled: bool,
}

struct Watch {
    interest: Interest,
    /// Index of the first event that the watch may get.
    first_index: u64,
    events: VecDeque<Rc<QueuedEvent>>,
    queued_bytes: usize,
    events_max: usize,
    missed_since: Option<MissedSince>,
    waker: WakerSlot,
}

/// An event that all of its watches share.
struct QueuedEvent {
    index: u64,
    /// Has the event's grant, which lasts until all connections have sent it.
    json: Bytes,
}

/// A member's counters of v2 reads and watches, for `/v2/stats/store` and the metrics.
#[derive(Debug, Default)]
pub struct V2Tally {
    pub gets: AtomicU64,
    pub gets_failed: AtomicU64,
    /// Number of v2 watches that are waiting for events now.
    pub waiters: AtomicU64,
    /// Watches that have waited for events since the member's start, including those that still
    /// wait.
    pub waits: AtomicU64,
}

/// A v2 watch did not get the events from this index on through its queue, and has to look for them
/// in the event history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MissedSince(pub(super) u64);

impl V2WatchHub {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    /// Registers a watch for events from index `first_index` on, and returns its id. The watch has
    /// read the history up to `last_read_index`. Unless it `is_stream`, it ends with its first
    /// event, so its queue holds only one.
    pub(super) fn register(
        &mut self,
        interest: Interest,
        first_index: u64,
        last_read_index: u64,
        is_stream: bool,
    ) -> usize {
        // A hub without watches reads no events, so its position is out of date.
        if self.watches.is_empty() {
            self.next_index = last_read_index + 1;
        }
        let path = interest.path.as_str().to_owned();
        let watch_id = self.watches.insert(Watch {
            interest,
            first_index: first_index.max(last_read_index + 1),
            events: VecDeque::new(),
            queued_bytes: 0,
            events_max: if is_stream { EVENTS_PER_WATCH_MAX } else { 1 },
            missed_since: None,
            waker: WakerSlot::default(),
        });
        self.by_path.entry(path).or_default().insert(watch_id);
        watch_id
    }

    pub(super) fn unregister(&mut self, watch_id: usize) {
        let watch = self.watches.remove(watch_id);
        let path = watch.interest.path.as_str();
        if let Some(ids_on_path) = self.by_path.get_mut(path) {
            ids_on_path.remove(&watch_id);
            if ids_on_path.is_empty() {
                self.by_path.remove(path);
            }
        }
        assert!(
            !self.watches.is_empty() || self.by_path.is_empty(),
            "invariant: a path is listed only while it has a watch"
        );
    }

    /// Takes a watch's next queued event, as its index and JSON. [`MissedSince`] comes only after
    /// the queued events.
    pub(super) fn poll(
        &mut self,
        watch_id: usize,
        context: &mut Context<'_>,
    ) -> Poll<Result<(u64, Bytes), MissedSince>> {
        let watch = &mut self.watches[watch_id];
        if let Some(event) = watch.events.pop_front() {
            watch.queued_bytes -= event.json.len();
            return Poll::Ready(Ok((event.index, event.json.clone())));
        }
        if let Some(missed) = watch.missed_since {
            return Poll::Ready(Err(missed));
        }
        watch.waker.register(context.waker());
        Poll::Pending
    }

    /// Wakes all watches, so that they end if the member stops or their user has lost access.
    pub fn wake_all(&mut self) {
        for (_, watch) in &mut self.watches {
            watch.waker.wake();
        }
    }

    /// Queues up to [`EVENTS_PER_SLICE`] new events of `view` for their watches. Returns whether
    /// `view` has more events.
    pub(super) fn deliver(&mut self, view: &View, account: &Account) -> Checked<bool> {
        self.wake_if_auth_changed(view);
        let read = view.v2_for_each_event(self.next_index, EVENTS_PER_SLICE, |event| {
            self.queue_event(&event, account);
            // If damage ends this read, the watches must continue after the events that they
            // already have.
            self.next_index = event.index() + 1;
            // Go on with the next event.
            true
        });
        match read {
            Ok(Ok(next_index)) => self.next_index = next_index,
            Ok(Err(_evicted)) => {
                self.send_watches_to_history();
                self.next_index = view.v2_index() + 1;
            }
            Err(damage) => {
                self.send_watches_to_history();
                return Err(damage);
            }
        }
        Ok(self.next_index <= view.v2_index())
    }

    /// Wakes all watches if authentication has changed since the last call, so that each checks
    /// whether it still has access.
    fn wake_if_auth_changed(&mut self, view: &View) {
        let auth = V2AuthStamp {
            is_v3_enabled: view.auth().is_enabled(),
            v3_revision: view.auth().revision(),
            is_v2_enabled: view.v2_auth_enabled(),
        };
        if auth != self.checked_auth {
            self.checked_auth = auth;
            self.wake_all();
        }
    }

    /// Encodes an event once, and queues it for all its watches. The refresh of a TTL is not
    /// reported.
    fn queue_event(&mut self, event: &FoundEvent<'_>, account: &Account) {
        if event.is_refresh() {
            return;
        }
        let watch_ids = self.watches_of(event);
        if watch_ids.is_empty() {
            return;
        }
        let json = json::event(&event.event());
        let index = event.index();
        let grant = account.try_spare(size_of::<QueuedEvent>() + json.capacity());
        let event = grant.map(|grant| Rc::new(QueuedEvent { index, json: grant.attach(json) }));
        for watch_id in watch_ids {
            self.watches[watch_id].add(index, event.as_ref());
        }
    }

    /// Ids of the watches that get an event: those on its path, on directories above it, and below
    /// it if it removes a directory.
    fn watches_of(&self, event: &FoundEvent<'_>) -> Vec<usize> {
        let path = event.key();
        let parent_dirs = path.match_indices('/').skip(1).filter_map(|(end, _)| path.get(..end));
        let root = (path != "/").then_some("/");
        let ids_at = |path: &str| self.by_path.get(path).into_iter().flatten();
        let mut watch_ids: Vec<usize> =
            root.into_iter().chain(parent_dirs).chain([path]).flat_map(ids_at).copied().collect();
        if event.has_removed_dir() {
            let prefix = format!("{path}/");
            let below = self.by_path.range(prefix.clone()..);
            let below = below.take_while(|(path, _)| path.starts_with(&prefix));
            watch_ids.extend(below.flat_map(|(_, ids)| ids));
        }
        // Keep those whose options match: a watch above the path needs `recursive`, and gets no
        // events of hidden nodes.
        watch_ids.retain(|watch_id| event.concerns(&self.watches[*watch_id].interest));
        watch_ids
    }

    /// The event `next_index` is evicted or damaged. Each watch now reads the history itself, so
    /// that only those that need the event fail.
    fn send_watches_to_history(&mut self) {
        for (_, watch) in &mut self.watches {
            watch.missed_since.get_or_insert(MissedSince(watch.first_index.max(self.next_index)));
            watch.waker.wake();
        }
    }
}

impl Watch {
    /// Once its queue has overflowed, a watch takes no more events until it has read the history.
    /// The same goes for an event for which there is no memory (`None`).
    fn add(&mut self, index: u64, event: Option<&Rc<QueuedEvent>>) {
        if index < self.first_index || self.missed_since.is_some() {
            return;
        }
        debug_assert!(
            self.events.back().is_none_or(|last| last.index < index),
            "invariant: a watch gets each event once, in order"
        );
        let has_room = self.events.len() < self.events_max && self.queued_bytes < QUEUED_BYTES_MAX;
        if let Some(event) = event.filter(|_| has_room) {
            self.queued_bytes += event.json.len();
            self.events.push_back(Rc::clone(event));
        } else {
            self.missed_since = Some(MissedSince(index));
        }
        self.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use urd_store::Store;
    use urd_store::command::{Batch, BatchBuilder};
    use urd_store::v2::{V2Path, V2Request, WriteAction};

    use super::*;

    /// A hub, and the store whose events it sends.
    struct Scene {
        store: Store,
        hub: V2WatchHub,
        account: Account,
        value: Bytes,
    }

    impl Scene {
        fn new() -> Self {
            Self {
                store: Store::new(),
                hub: V2WatchHub::default(),
                account: Account::new(&urd_memory::Pool::new(16 << 20), 0),
                value: Bytes::new(),
            }
        }

        fn enter(&mut self, path: &str, recursive: bool, is_stream: bool) -> usize {
            let seen = self.store.view().v2_index();
            let interest = Interest { path: V2Path::new(path), recursive, hidden: false };
            self.hub.register(interest, 0, seen, is_stream)
        }

        fn happens(&mut self, action: WriteAction, path: &str) {
            let mut batch = BatchBuilder::default();
            batch.append_v2(&V2Request {
                action: action.into(),
                path: path.to_owned(),
                recursive: action == WriteAction::Delete,
                value: self.value.clone(),
                history: 1000,
                ..V2Request::default()
            });
            let batch = Batch::decode(batch.finish()).unwrap();
            let index = self.store.applied().next();
            let term = self.store.term();
            self.store.apply(index, term, &batch).unwrap();
            self.store.publish();
        }

        fn deliver(&mut self) {
            while self.hub.deliver(&self.store.view(), &self.account).unwrap() {}
        }

        /// The paths of the events that a watch has got, and why it has to read the history.
        fn received(&mut self, key: usize) -> (Vec<String>, Option<MissedSince>) {
            let mut context = Context::from_waker(Waker::noop());
            let mut paths = Vec::new();
            loop {
                match self.hub.poll(key, &mut context) {
                    Poll::Ready(Ok((_, bytes))) => {
                        let event: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
                        paths.push(event["node"]["key"].as_str().unwrap().to_owned());
                    }
                    Poll::Ready(Err(missed)) => return (paths, Some(missed)),
                    Poll::Pending => return (paths, None),
                }
            }
        }
    }

    #[test]
    fn events_go_to_the_watches_of_their_path() {
        let mut scene = Scene::new();
        scene.happens(WriteAction::Set, "/dir/sub/before");
        let root = scene.enter("/", true, true);
        let root_alone = scene.enter("/", false, true);
        let dir = scene.enter("/dir", true, true);
        let dir_alone = scene.enter("/dir", false, true);
        let below = scene.enter("/dir/sub/none", false, true);
        let hidden = scene.enter("/dir/_h", true, true);
        let like_it = scene.enter("/di", true, true);
        for path in ["/dir/a", "/dir/_h/b", "/dirt", "/_x"] {
            scene.happens(WriteAction::Set, path);
        }
        scene.happens(WriteAction::Delete, "/dir");
        scene.deliver();
        for (key, expected) in [
            (root, &["/dir/a", "/dirt", "/dir"][..]),
            (root_alone, &[]),
            (dir, &["/dir/a", "/dir"]),
            (dir_alone, &["/dir"]),
            (below, &["/dir"]),
            (hidden, &["/dir/_h/b", "/dir"]),
            (like_it, &[]),
        ] {
            let (paths, missed) = scene.received(key);
            assert_eq!(
                (&paths[..], missed),
                (&expected.iter().map(|p| (*p).to_owned()).collect::<Vec<_>>()[..], None)
            );
        }
        for key in [root, root_alone, dir, dir_alone, below, hidden, like_it] {
            scene.hub.unregister(key);
        }
        assert!(scene.hub.is_empty() && scene.hub.by_path.is_empty());
    }

    #[test]
    fn a_slow_client_misses_events() {
        let mut scene = Scene::new();
        let stream = scene.enter("/k", false, true);
        let once = scene.enter("/k", false, false);
        let first = scene.store.view().v2_index() + 1;
        for _ in 0..=EVENTS_PER_WATCH_MAX {
            scene.happens(WriteAction::Set, "/k");
        }
        scene.deliver();
        let (paths, missed) = scene.received(stream);
        assert_eq!(paths.len(), EVENTS_PER_WATCH_MAX);
        assert_eq!(missed, Some(MissedSince(first + EVENTS_PER_WATCH_MAX as u64)));
        let (paths, missed) = scene.received(once);
        assert_eq!((paths.len(), missed), (1, Some(MissedSince(first + 1))));

        let second = scene.enter("/k", false, true);
        let evicted = scene.store.view().v2_index() + 1;
        while scene.store.view().v2_first_event() <= evicted {
            scene.happens(WriteAction::Set, "/k");
        }
        scene.deliver();
        assert_eq!(scene.received(second), (Vec::new(), Some(MissedSince(evicted))));
    }

    #[test]
    fn the_queues_of_stalled_watches_stay_within_the_budget() {
        let mut scene = Scene::new();
        scene.value = vec![b'v'; 100_000].into();
        let paths: Vec<_> = (0..20).map(|nth| format!("/{nth}")).collect();
        let watches: Vec<_> = paths.iter().map(|path| scene.enter(path, false, true)).collect();
        for path in paths.iter().flat_map(|path| [path; 4]) {
            scene.happens(WriteAction::Set, path);
            scene.deliver();
        }
        assert!(scene.account.pool().total() < 3 << 20 && scene.account.spare() < 200_000);
        let received: Vec<_> = watches.into_iter().map(|id| scene.received(id)).collect();
        assert!(received.iter().all(|(_, missed)| missed.is_some()));
        assert_eq!((received[0].0.len(), received[19].0.len()), (2, 0));
        assert_eq!(scene.account.pool().total(), 0);
    }

    #[test]
    fn a_long_event_is_charged_until_it_is_sent() {
        let mut scene = Scene::new();
        scene.value = vec![b'v'; 100_000].into();
        let watch = scene.enter("/k", false, false);
        scene.happens(WriteAction::Set, "/k");
        scene.deliver();
        let unsent = scene.hub.poll(watch, &mut Context::from_waker(Waker::noop()));
        assert!(unsent.is_ready() && scene.account.pool().total() >= 100_000);
        drop(unsent);
        assert!(scene.account.pool().total() < 100_000);
    }

    #[test]
    fn events_before_the_start_of_a_watch_are_not_sent() {
        let mut scene = Scene::new();
        let first = scene.enter("/other", false, true);
        scene.happens(WriteAction::Set, "/k");
        // The watch has read that event, the hub has not.
        let second = scene.enter("/k", false, true);
        let seen = scene.store.view().v2_index();
        let interest = Interest { path: V2Path::new("/k"), recursive: false, hidden: false };
        let future = scene.hub.register(interest, seen + 2, seen, true);
        scene.happens(WriteAction::Set, "/k");
        scene.happens(WriteAction::Set, "/k");
        scene.deliver();
        assert_eq!(scene.received(first).0.len(), 0);
        assert_eq!(scene.received(second).0.len(), 2);
        assert_eq!(scene.received(future).0.len(), 1);
    }
}
