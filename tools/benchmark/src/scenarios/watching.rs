//! Watchers, and checks that each gets every event once and in order.
//!
//! Writers record each acknowledged write by its revision ([`Writes`]). A watcher looks up there when an event's write
//! was acknowledged, on any thread.
//!
//! Every write has its own revision. So the events of a watcher must have ascending revisions, and their number must equal
//! the number of acknowledged writes to its key or prefix.

use super::site::{Method, ScenarioThread, within};
use bytes::Bytes;
use clap::Args;
use std::cell::{Cell, RefCell};
use std::iter::Sum;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{
    PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use urd_proto::mvccpb::Event;
use urd_tools::grpc::channel::{CallStream, Channel, StreamMessage};
use urd_tools::grpc::unary::framed;
use urd_tools::runtime::{self, Timer};

/// The report's name for the delay from a write's response to the arrival of its event.
pub(super) const EVENT: &str = "event";
/// The report's name for the time that creating a watcher takes.
pub(super) const CREATE: &str = "watch-create";
/// Minimum size of a put's value, which begins with the put's due time as a `u64`.
pub(super) const VALUE_BYTES_MIN: usize = size_of::<u64>();
/// Polling interval while the benchmark waits for its last writes to end, and for their watch events.
pub(super) const LOOK: Duration = Duration::from_millis(5);
/// Time to wait for surplus events once all expected events have arrived.
const SETTLE: Duration = Duration::from_millis(20);

/// Flags of all workloads with watchers.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WatchingArgs {
    /// Timeout for creating a watcher, and for the next event after the last write
    #[arg(long, default_value = "30s", value_parser = urd_tools::flags::duration)]
    pub(crate) event_timeout: Duration,
}

/// Which latency of watch events a workload measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    /// The delay from a write's response to the arrival of its event.
    FromAcknowledgement,
    /// Two delays of each event: since its put's response, and since the time at which the put was scheduled to be sent.
    FromPutToo,
    /// The time from a watcher's creation to its last event.
    CatchingUp,
}

/// The writes to watched keys, shared by all threads.
pub(super) struct Writes {
    measure: Measure,
    /// The number of acknowledged writes to each watched key or prefix.
    acknowledged: Vec<AtomicU64>,
    /// Number of benchmark threads that may still write to watched keys.
    writing: AtomicUsize,
    /// Events that the watchers of all threads have received.
    received: AtomicU64,
    times: Times,
}

impl Writes {
    /// Creates the write counters for `targets` different watched keys or prefixes.
    pub(super) fn new(targets: usize, measure: Measure) -> Writes {
        Writes {
            measure,
            acknowledged: (0..targets).map(|_| AtomicU64::new(0)).collect(),
            writing: AtomicUsize::new(0),
            received: AtomicU64::new(0),
            times: Times::new(),
        }
    }

    /// Registers a thread that will put watched keys, so that watchers wait for its writes. Call it before the load begins.
    pub(super) fn writer_comes(&self) {
        self.writing.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that the calling thread has no write to a watched key in flight, and will not start another.
    pub(super) fn writer_goes(&self) {
        self.writing.fetch_sub(1, Ordering::SeqCst);
    }

    pub(super) fn acknowledged(&self, target: usize, revision: i64, at_ns: u64) {
        self.times.record(revision, at_ns);
        self.acknowledged[target].fetch_add(1, Ordering::SeqCst);
    }

    /// Sends a put, and records that the watchers of `target` must get one more event. Returns the time of the response.
    pub(super) async fn put(
        &self,
        site: &ScenarioThread,
        channel: &Channel,
        target: usize,
        put: &PutRequest,
    ) -> Result<Instant, String> {
        let (response, at): (PutResponse, _) = site.call(channel, Method::Put, put).await?;
        let revision = response.header.map_or(0, |header| header.revision);
        self.acknowledged(target, revision, site.arrivals.ns_of(at));
        Ok(at)
    }

    pub(super) fn received(&self) -> u64 {
        self.received.load(Ordering::SeqCst)
    }

    fn expected(&self, target: usize) -> u64 {
        self.acknowledged[target].load(Ordering::SeqCst)
    }

    pub(super) fn all_written(&self) -> bool {
        self.writing.load(Ordering::SeqCst) == 0
    }
}

/// A ring buffer of the times at which the last million revisions were acknowledged. Each slot packs the time and the ring's lap
/// number into one atomic, so that readers always see both.
struct Times(Vec<AtomicU64>);

#[derive(Debug, PartialEq, Eq)]
enum Acknowledged {
    NotYet,
    AtNs(u64),
    /// The time of the write's response is lost: a later revision has reused its slot in the ring buffer.
    Forgotten,
}

impl Times {
    const SLOTS: u64 = 1 << 20;
    /// Bits of a ring buffer slot that hold a write's acknowledgement time in nanoseconds: enough for 78 hours.
    const TIME_BITS: u32 = 48;

    fn new() -> Times {
        Times((0..Self::SLOTS).map(|_| AtomicU64::new(0)).collect())
    }

    /// The slot of `revision` in the ring buffer, and the ring's lap number. Laps count from 1, so 0 marks an empty slot.
    fn place(&self, revision: i64) -> (&AtomicU64, u64) {
        let revision = revision.unsigned_abs();
        let slot = &self.0[(revision % Self::SLOTS) as usize];
        (slot, (revision / Self::SLOTS + 1) % (1 << (u64::BITS - Self::TIME_BITS)))
    }

    fn record(&self, revision: i64, at_ns: u64) {
        let (slot, round) = self.place(revision);
        let time = at_ns % (1 << Self::TIME_BITS);
        slot.store(round << Self::TIME_BITS | time, Ordering::SeqCst);
    }

    fn of(&self, revision: i64) -> Acknowledged {
        let (slot, round) = self.place(revision);
        let held = slot.load(Ordering::SeqCst);
        match (held >> Self::TIME_BITS).cmp(&round) {
            std::cmp::Ordering::Less => Acknowledged::NotYet,
            std::cmp::Ordering::Equal => Acknowledged::AtNs(held % (1 << Self::TIME_BITS)),
            std::cmp::Ordering::Greater => Acknowledged::Forgotten,
        }
    }
}

/// A put's value: `letters` with the first 8 bytes replaced by `due_ns`, from which watchers compute the event's delay.
pub(super) fn value_due(due_ns: u64, letters: &Bytes) -> Bytes {
    [&due_ns.to_be_bytes(), &letters[VALUE_BYTES_MIN..]].concat().into()
}

/// A watcher to create: its request, and the index of the key or prefix that it watches.
#[derive(Clone)]
pub(super) struct WatcherPlan {
    pub(super) request: WatchCreateRequest,
    pub(super) target: usize,
}

/// The watchers of one stream.
pub(super) struct Feed {
    stream: CallStream,
    watchers: RefCell<Vec<Watcher>>,
}

struct Watcher {
    target: usize,
    created: Instant,
    events: u64,
    /// Revision of the watcher's last event.
    revision: i64,
}

impl Feed {
    /// Opens this thread's share of the run's watch streams, each in a task that creates the watchers of `plans(stream)`.
    pub(super) fn open_all<P: Iterator<Item = WatcherPlan> + 'static>(
        site: &Rc<ScenarioThread>,
        writes: &Arc<Writes>,
        streams: u64,
        args: WatchingArgs,
        plans: impl Fn(u64) -> P,
    ) -> Vec<runtime::Task<Result<Feed, String>>> {
        let open = |(nth, stream): (usize, u64)| {
            let site = site.clone();
            let writes = writes.clone();
            let plans = plans(stream);
            runtime::spawn_local(async move {
                let stream = site.channel(nth).open(Method::Watch.path());
                let feed = Feed { stream, watchers: RefCell::default() };
                feed.create(&site, &writes, plans, args.event_timeout).await.map(|()| feed)
            })
        };
        site.share(streams).enumerate().map(open).collect()
    }

    /// Creates a watcher on this stream for each of `plans`, one at a time, and records how long each creation takes.
    async fn create(
        &self,
        site: &ScenarioThread,
        writes: &Writes,
        plans: impl Iterator<Item = WatcherPlan>,
        timeout: Duration,
    ) -> Result<(), String> {
        for plan in plans {
            // Choose the watch id as the index in `self.watchers` plus 1, since an id of 0 would let the server choose.
            let watch_id = self.watchers.borrow().len() as i64 + 1;
            let request = WatchCreateRequest { watch_id, ..plan.request };
            let request =
                WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
            let begin = Instant::now();
            let watcher = Watcher { target: plan.target, created: begin, events: 0, revision: 0 };
            self.watchers.borrow_mut().push(watcher);
            self.stream.send(&framed(&request));
            let created = async {
                loop {
                    let message = self.next().await?;
                    let at = message.at;
                    if self.absorb(site, writes, message)? == Some(watch_id) {
                        return Ok(at);
                    }
                }
            };
            let at = within(timeout, "creating a watcher", created).await?;
            site.ended(CREATE, begin, at);
        }
        Ok(())
    }

    /// Receives watch events until the stream ends or a check fails, such as for a duplicate event. Returns the error text.
    pub(super) async fn receive_events(&self, site: &ScenarioThread, writes: &Writes) -> String {
        loop {
            let taken = self.next().await.and_then(|message| self.absorb(site, writes, message));
            if let Err(error) = taken {
                return error;
            }
        }
    }

    async fn next(&self) -> Result<StreamMessage, String> {
        let next = self.stream.next().await.map_err(|error| format!("watch: {error}"))?;
        next.ok_or_else(|| "watch: the server ended the stream".into())
    }

    /// Checks and times the events of a watch response. Returns the watch id if the response confirms a creation.
    fn absorb(
        &self,
        site: &ScenarioThread,
        writes: &Writes,
        message: StreamMessage,
    ) -> Result<Option<i64>, String> {
        let StreamMessage { at, bytes } = message;
        let response: WatchResponse = site.decode(bytes, "watch response")?;
        if response.canceled {
            return Err(format!("watch: canceled by the server: {}", response.cancel_reason));
        }
        if response.created {
            return Ok(Some(response.watch_id));
        }
        if response.events.is_empty() {
            site.count("progress-notifications", 1);
            return Ok(None);
        }
        if !site.has_begun() {
            return Err("watch: an event before the first write: somebody else writes there".into());
        }
        let mut watchers = self.watchers.borrow_mut();
        let place = usize::try_from(response.watch_id - 1).ok();
        let watcher = place.and_then(|place| watchers.get_mut(place));
        let watcher = watcher.ok_or("watch: events of a watcher that does not exist")?;
        for event in &response.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision <= watcher.revision {
                return Err("watch: an event came twice, or after a later one".into());
            }
            watcher.revision = revision;
            watcher.events += 1;
            match writes.measure {
                Measure::CatchingUp => {
                    if watcher.events == writes.expected(watcher.target) {
                        site.ended("catch-up", watcher.created, at);
                    }
                }
                _ => time(site, writes, event, at),
            }
        }
        writes.received.fetch_add(response.events.len() as u64, Ordering::SeqCst);
        Ok(None)
    }
}

/// Records the delay from a write's response until its event arrived at `at`; with `FromPutToo`, also from the put's due time.
pub(super) fn time(site: &ScenarioThread, writes: &Writes, event: &Event, at: Instant) {
    let Some(pair) = &event.kv else { return };
    let moment = |ns| site.arrivals.start() + Duration::from_nanos(ns);
    match writes.times.of(pair.mod_revision) {
        Acknowledged::AtNs(ns) => site.ended(EVENT, moment(ns).min(at), at),
        Acknowledged::NotYet => {
            site.ended(EVENT, at, at);
            site.count("events-before-acknowledgement", 1);
        }
        Acknowledged::Forgotten => site.count("events-too-late-to-time", 1),
    }
    if writes.measure == Measure::FromPutToo
        && let Some(due_ns) = pair.value.first_chunk()
    {
        site.ended("event-from-put", moment(u64::from_be_bytes(*due_ns)), at);
    }
}

/// The tasks that receive the events of a thread's watch streams.
pub(super) struct Following {
    feeds: Vec<Rc<Feed>>,
    tasks: Vec<runtime::Task<()>>,
    /// Whether a watch stream has failed or delivered a wrong event.
    broken: Rc<Cell<bool>>,
}

impl Following {
    pub(super) fn begin(
        site: &Rc<ScenarioThread>,
        writes: &Arc<Writes>,
        feeds: Vec<Feed>,
    ) -> Following {
        let feeds: Vec<_> = feeds.into_iter().map(Rc::new).collect();
        let broken = Rc::new(Cell::new(false));
        let follow = |feed: &Rc<Feed>| {
            let site = site.clone();
            let writes = writes.clone();
            let feed = feed.clone();
            let broken = broken.clone();
            runtime::spawn_local(async move {
                let error = feed.receive_events(&site, &writes).await;
                broken.set(true);
                site.failed(EVENT, error);
            })
        };
        let tasks = feeds.iter().map(follow).collect();
        Following { feeds, tasks, broken }
    }

    /// Whether a watch stream has failed, so that waiting for its events is pointless.
    pub(super) fn is_broken(&self) -> bool {
        self.broken.get()
    }

    /// Waits for the events of all writes, until none has arrived for `timeout`. Then checks each watcher's number of events.
    pub(super) async fn finish(self, site: &ScenarioThread, writes: &Writes, timeout: Duration) {
        let mut before = 0;
        let mut deadline = Instant::now() + timeout;
        while !self.broken.get() {
            let events = self.events();
            let written = writes.all_written();
            if written && events >= self.expected(writes) {
                break;
            }
            if events != before || !written {
                before = events;
                deadline = Instant::now() + timeout;
            }
            if Instant::now() > deadline {
                break;
            }
            Timer::new(LOOK).await;
        }
        Timer::new(SETTLE).await;
        site.count("events-expected", self.expected(writes));
        site.count("events-received", self.events());
        // Check the numbers of events only if no watch stream has failed. A stream's failure is already counted.
        if !self.broken.get()
            && let Some(error) = self.judge(writes, timeout)
        {
            site.failed(EVENT, error);
        }
        for task in self.tasks {
            task.cancel().await;
        }
    }

    fn watchers<T: Sum>(&self, of: impl Fn(&Watcher) -> T) -> T {
        self.feeds.iter().map(|feed| feed.watchers.borrow().iter().map(&of).sum()).sum()
    }

    fn events(&self) -> u64 {
        self.watchers(|watcher| watcher.events)
    }

    fn expected(&self, writes: &Writes) -> u64 {
        self.watchers(|watcher| writes.expected(watcher.target))
    }

    /// An error text if any watcher has received fewer or more events than there were acknowledged writes.
    fn judge(&self, writes: &Writes, timeout: Duration) -> Option<String> {
        let expected = |watcher: &Watcher| writes.expected(watcher.target);
        let missing = self.watchers(|w| expected(w).saturating_sub(w.events));
        let surplus = self.watchers(|w| w.events.saturating_sub(expected(w)));
        match (missing, surplus) {
            (0, 0) => None,
            (0, surplus) => Some(format!("watch: {surplus} events more than acknowledged writes")),
            (missing, _) => {
                Some(format!("watch: {missing} events missing, none within {timeout:?}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_belong_to_one_revision() {
        let times = Times::new();
        let slots = Times::SLOTS as i64;
        assert_eq!(times.of(5), Acknowledged::NotYet);
        times.record(5, 0);
        assert_eq!(times.of(5), Acknowledged::AtNs(0), "the first nanosecond is a time");
        assert_eq!(times.of(6), Acknowledged::NotYet);
        assert_eq!(times.of(5 + slots), Acknowledged::NotYet);
        times.record(5 + slots, 1 << 40);
        assert_eq!(times.of(5 + slots), Acknowledged::AtNs(1 << 40));
        assert_eq!(times.of(5), Acknowledged::Forgotten);
    }

    #[test]
    fn values_keep_their_length() {
        assert_eq!(value_due(1, &Bytes::from("12345678")), &b"\0\0\0\0\0\0\0\x01"[..]);
        assert_eq!(value_due(2, &Bytes::from("123456789")), &b"\0\0\0\0\0\0\0\x029"[..]);
    }

    #[test]
    fn writes_end_with_their_last_writer() {
        let writes = Writes::new(2, Measure::FromAcknowledgement);
        writes.writer_comes();
        writes.writer_comes();
        writes.acknowledged(1, 7, 100);
        writes.writer_goes();
        assert!(!writes.all_written());
        writes.writer_goes();
        assert!(writes.all_written());
        assert_eq!((writes.expected(0), writes.expected(1)), (0, 1));
        assert_eq!(writes.times.of(7), Acknowledged::AtNs(100));
    }
}
