//! The record of the clients, with times of one clock.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use urd_checkers::history::{ClientOperation, ClientOutcome, revision_of};
use urd_checkers::leases::LeaseRecord;
use urd_checkers::watching::WatchRecord;
use urd_proto::mvccpb::Event;

pub(crate) struct Record {
    begun: Instant,
    /// How long a client waits for a response.
    pub(crate) call_timeout: Duration,
    operations: Mutex<Vec<ClientOperation>>,
    watches: Mutex<Vec<WatchRecord>>,
    leases: Mutex<Vec<LeaseRecord>>,
    events: Mutex<Vec<Event>>,
    faults: Mutex<Vec<(u64, String)>>,
    /// The newest revision that the first watcher has received.
    last_revision: AtomicI64,
    /// Number of large values that are still to be put to a full disk.
    bulk_wanted: AtomicUsize,
    /// Clients start no further requests.
    load_is_over: AtomicBool,
    /// Watchers wait for no further events.
    watches_are_over: AtomicBool,
}

pub(crate) struct Collected {
    pub(crate) operations: Vec<ClientOperation>,
    pub(crate) watches: Vec<WatchRecord>,
    pub(crate) leases: Vec<LeaseRecord>,
    pub(crate) events: Vec<Event>,
    pub(crate) faults: Vec<(u64, String)>,
}

/// What requests have cost their clients.
#[derive(Default)]
pub(crate) struct Cost {
    /// Writes that failed. Clients repeat reads, and may not repeat writes.
    pub(crate) failed: usize,
    /// The longest time that a client waited for a successful response, with all attempts.
    pub(crate) longest_wait: Duration,
    pub(crate) clients: usize,
}

/// Errors that are the correct response to a request.
const ANSWERS: [&str; 2] = ["required revision", "requested lease not found"];

impl Record {
    pub(crate) fn new(call_timeout: Duration) -> Record {
        Record {
            begun: Instant::now(),
            call_timeout,
            operations: Mutex::default(),
            watches: Mutex::default(),
            leases: Mutex::default(),
            events: Mutex::default(),
            faults: Mutex::default(),
            last_revision: AtomicI64::new(1),
            bulk_wanted: AtomicUsize::new(0),
            load_is_over: AtomicBool::new(false),
            watches_are_over: AtomicBool::new(false),
        }
    }

    /// Nanoseconds since the start.
    pub(crate) fn now(&self) -> u64 {
        self.at(Instant::now())
    }

    pub(crate) fn at(&self, instant: Instant) -> u64 {
        u64::try_from(instant.saturating_duration_since(self.begun).as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn operation(&self, operation: ClientOperation) {
        push(&self.operations, operation);
    }

    pub(crate) fn operations(&self) -> usize {
        self.operations.lock().map_or(0, |operations| operations.len())
    }

    /// The cost of the requests that ended at `begin` or later.
    pub(crate) fn cost_since(&self, begin: u64) -> Cost {
        let operations = self.operations.lock().expect("no holder panics");
        let recent = operations.iter().rev().take_while(|it| it.ended >= Some(begin));
        let recent: Vec<&ClientOperation> = recent.collect();
        let mut cost = Cost::default();
        let mut clients = BTreeMap::new();
        for operation in recent.into_iter().rev() {
            let waits_since = clients.entry(operation.client).or_insert(None);
            let since = *waits_since.get_or_insert(operation.begun);
            let waited = operation.ended.unwrap_or(since).saturating_sub(since);
            cost.longest_wait = cost.longest_wait.max(Duration::from_nanos(waited));
            let is_answered = match &operation.answer {
                ClientOutcome::Done(_) => true,
                ClientOutcome::Refused(reason) => {
                    ANSWERS.iter().any(|answer| reason.contains(answer))
                }
                ClientOutcome::Unknown => false,
            };
            if is_answered {
                *waits_since = None;
            } else if operation.request.is_write() {
                cost.failed += 1;
            }
        }
        cost.clients = clients.len();
        cost
    }

    pub(crate) fn watch(&self, watch: WatchRecord) {
        push(&self.watches, watch);
    }

    pub(crate) fn lease(&self, lease: LeaseRecord) {
        push(&self.leases, lease);
    }

    /// Prints and records a fault.
    pub(crate) fn fault(&self, text: &str) {
        let now = self.now();
        println!("{:8.3} s  {text}", now as f64 / 1e9);
        push(&self.faults, (now, text.to_owned()));
    }

    /// Records events of the first watcher, which receives all of them.
    pub(crate) fn add_events(&self, events: &[Event]) {
        if let Some(last) = events.last() {
            self.events.lock().expect("no holder panics").extend_from_slice(events);
            self.last_revision.store(revision_of(last), Ordering::Relaxed);
        }
    }

    pub(crate) fn last_revision(&self) -> i64 {
        self.last_revision.load(Ordering::Relaxed)
    }

    pub(crate) fn want_bulk(&self, values: usize) {
        self.bulk_wanted.store(values, Ordering::Relaxed);
    }

    /// Takes one of the large values that are still to be put.
    pub(crate) fn take_bulk(&self) -> bool {
        let less = |wanted: usize| wanted.checked_sub(1);
        self.bulk_wanted.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    pub(crate) fn end_load(&self) {
        self.load_is_over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end_watches(&self) {
        self.watches_are_over.store(true, Ordering::Relaxed);
    }

    pub(crate) fn load_is_over(&self) -> bool {
        self.load_is_over.load(Ordering::Relaxed)
    }

    pub(crate) fn watches_are_over(&self) -> bool {
        self.watches_are_over.load(Ordering::Relaxed)
    }

    pub(crate) fn collect(&self) -> Collected {
        Collected {
            operations: take(&self.operations),
            watches: take(&self.watches),
            leases: take(&self.leases),
            events: take(&self.events),
            faults: take(&self.faults),
        }
    }
}

impl Collected {
    /// The time at which each revision was first known to a client.
    pub(crate) fn seen(&self) -> BTreeMap<i64, u64> {
        let mut seen: BTreeMap<i64, u64> = BTreeMap::new();
        let mut add = |revision: i64, at: u64| {
            let first = seen.entry(revision).or_insert(at);
            *first = at.min(*first);
        };
        for watch in &self.watches {
            for (at, response) in &watch.responses {
                for event in &response.events {
                    add(revision_of(event), *at);
                }
            }
        }
        for operation in &self.operations {
            if let (Some(revision), Some(ended)) = (operation.revision(), operation.ended) {
                add(revision, ended);
            }
        }
        seen
    }
}

fn push<T>(list: &Mutex<Vec<T>>, item: T) {
    list.lock().expect("no holder panics").push(item);
}

fn take<T>(list: &Mutex<Vec<T>>) -> Vec<T> {
    std::mem::take(&mut *list.lock().expect("no holder panics"))
}
