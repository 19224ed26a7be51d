//! Watchers, and checks that each gets every event once and in order.
//!
//! Writers record each acknowledged write by its revision in [`WatchedWrites`], where a watcher on
//! any thread can look up when an event's write was acknowledged.
//!
//! A *target* is the index of a watched key or prefix. Every write has its own revision, so a
//! watcher's events must have ascending revisions, and their number must equal the number of
//! acknowledged writes to its target.

use super::thread::{Method, ScenarioThread, with_timeout};
use crate::start::try_join;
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
pub(crate) const KIND_EVENT: &str = "event";
/// The same from when the write was due.
pub(super) const KIND_EVENT_FROM_PUT: &str = "event-from-put";
pub(super) const KIND_WATCH_CREATE: &str = "watch-create";
/// Polling interval while the benchmark waits for its last writes to end, and for their watch
/// events.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time to wait for surplus events once all expected events have arrived.
const SURPLUS_EVENTS_WAIT: Duration = Duration::from_millis(20);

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
    /// Two delays of each event: since its put's response, and since the time at which the put was
    /// scheduled to be sent.
    FromPutToo,
    /// The time from a watcher's creation to its last event.
    CatchingUp,
}

/// The writes to watched keys, shared by all threads.
pub(super) struct WatchedWrites {
    measure: Measure,
    /// The number of acknowledged writes to each watched key or prefix.
    acknowledged_by_target: Vec<AtomicU64>,
    /// Number of benchmark threads that may still write to watched keys.
    active_writers: AtomicUsize,
    /// Events that the watchers of all threads have received.
    received_events: AtomicU64,
    acknowledgement_times: AcknowledgementTimes,
}

impl WatchedWrites {
    pub(super) fn new(target_count: usize, measure: Measure) -> WatchedWrites {
        WatchedWrites {
            measure,
            acknowledged_by_target: (0..target_count).map(|_| AtomicU64::new(0)).collect(),
            active_writers: AtomicUsize::new(0),
            received_events: AtomicU64::new(0),
            acknowledgement_times: AcknowledgementTimes::new(),
        }
    }

    /// Registers a thread that will put watched keys, so that watchers wait for its writes. Call it
    /// before the load begins.
    pub(super) fn register_writer(&self) {
        self.active_writers.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that the calling thread has no write to a watched key in flight, and will not start
    /// another.
    pub(super) fn finish_writer(&self) {
        self.active_writers.fetch_sub(1, Ordering::SeqCst);
    }

    pub(super) fn record_acknowledged(&self, target: usize, revision: i64, at_ns: u64) {
        self.acknowledgement_times.record(revision, at_ns);
        self.acknowledged_by_target[target].fetch_add(1, Ordering::SeqCst);
    }

    /// Sends a put, and records it as a write to `target`. Returns the time of the response.
    pub(super) async fn put(
        &self,
        thread: &ScenarioThread,
        channel: &Channel,
        target: usize,
        put: &PutRequest,
    ) -> Result<Instant, String> {
        let (response, at): (PutResponse, _) = thread.call(channel, Method::Put, put).await?;
        let revision = response.header.map_or(0, |header| header.revision);
        self.record_acknowledged(target, revision, thread.schedule.ns_since_start(at));
        Ok(at)
    }

    pub(super) fn received_events(&self) -> u64 {
        self.received_events.load(Ordering::SeqCst)
    }

    fn expected_events(&self, target: usize) -> u64 {
        self.acknowledged_by_target[target].load(Ordering::SeqCst)
    }

    pub(super) fn all_writers_finished(&self) -> bool {
        self.active_writers.load(Ordering::SeqCst) == 0
    }
}

/// A ring buffer of the times at which the last million revisions were acknowledged. Each slot
/// packs the time and the ring's lap number into one atomic, so that readers always see both.
struct AcknowledgementTimes {
    slots: Vec<AtomicU64>,
}

#[derive(Debug, PartialEq, Eq)]
enum Acknowledged {
    NotYet,
    AtNs(u64),
    /// The time of the write's response is lost: a later revision has reused its slot in the ring
    /// buffer.
    Forgotten,
}

impl AcknowledgementTimes {
    const SLOTS: u64 = 1 << 20;
    /// Enough for 78 hours in nanoseconds.
    const TIME_BITS: u32 = 48;

    fn new() -> AcknowledgementTimes {
        AcknowledgementTimes { slots: (0..Self::SLOTS).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Laps count from 1, so 0 marks an empty slot.
    fn slot_and_lap(&self, revision: i64) -> (&AtomicU64, u64) {
        let revision = revision.unsigned_abs();
        let slot = &self.slots[(revision % Self::SLOTS) as usize];
        // The lap number wraps around, to fit in the slot's bits above the time.
        (slot, (revision / Self::SLOTS + 1) % (1 << (u64::BITS - Self::TIME_BITS)))
    }

    fn record(&self, revision: i64, at_ns: u64) {
        let (slot, lap) = self.slot_and_lap(revision);
        let time_ns = at_ns % (1 << Self::TIME_BITS);
        slot.store(lap << Self::TIME_BITS | time_ns, Ordering::SeqCst);
    }

    fn lookup(&self, revision: i64) -> Acknowledged {
        let (slot, lap) = self.slot_and_lap(revision);
        let packed = slot.load(Ordering::SeqCst);
        match (packed >> Self::TIME_BITS).cmp(&lap) {
            std::cmp::Ordering::Less => Acknowledged::NotYet,
            std::cmp::Ordering::Equal => Acknowledged::AtNs(packed % (1 << Self::TIME_BITS)),
            std::cmp::Ordering::Greater => Acknowledged::Forgotten,
        }
    }
}

/// A put's value: `letters` with the first 8 bytes replaced by `due_ns`, from which watchers
/// compute the event's delay. A shorter value stays as it is.
pub(super) fn value_with_due_time(due_ns: u64, letters: &Bytes) -> Bytes {
    let rest = letters.get(size_of::<u64>()..);
    rest.map_or_else(|| letters.clone(), |rest| [&due_ns.to_be_bytes(), rest].concat().into())
}

#[derive(Clone)]
pub(super) struct WatcherPlan {
    pub(super) request: WatchCreateRequest,
    pub(super) target: usize,
}

/// The watchers of one stream.
pub(super) struct WatchStream {
    stream: CallStream,
    watchers: RefCell<Vec<Watcher>>,
}

struct Watcher {
    target: usize,
    created_at: Instant,
    received_events: u64,
    last_revision: i64,
}

impl WatchStream {
    /// Opens this thread's share of the run's watch streams, each in a task that creates the
    /// watchers of `plans(stream_number)`.
    pub(super) async fn open_all<P: Iterator<Item = WatcherPlan> + 'static>(
        thread: &Rc<ScenarioThread>,
        writes: &Arc<WatchedWrites>,
        stream_count: u64,
        args: WatchingArgs,
        plans: impl Fn(u64) -> P,
    ) -> Result<Vec<WatchStream>, String> {
        if !thread.has_load_begun() {
            thread.log_in_again().await?;
        }
        let spawn_stream = |(index_in_thread, stream_number): (usize, u64)| {
            let thread = thread.clone();
            let writes = writes.clone();
            let mut plans = plans(stream_number).peekable();
            runtime::spawn_local(async move {
                let channel = thread.channel(index_in_thread);
                if let Some(plan) = plans.peek() {
                    thread.catch_up(&channel, plan.request.key.clone()).await?;
                }
                let stream = channel.open(Method::Watch.path_index());
                let watch_stream = WatchStream { stream, watchers: RefCell::default() };
                watch_stream
                    .create_watchers(&thread, &writes, plans, args.event_timeout)
                    .await
                    .map(|()| watch_stream)
            })
        };
        try_join(thread.own_indexes(stream_count).enumerate().map(spawn_stream)).await
    }

    /// Creates a watcher on this stream for each of `plans`, one at a time, and records how long
    /// each creation takes.
    async fn create_watchers(
        &self,
        thread: &ScenarioThread,
        writes: &WatchedWrites,
        plans: impl Iterator<Item = WatcherPlan>,
        timeout: Duration,
    ) -> Result<(), String> {
        for plan in plans {
            // Choose the watch id as the index in `self.watchers` plus 1, since an id of 0 would
            // let the server choose.
            let watch_id = self.watchers.borrow().len() as i64 + 1;
            let request = WatchCreateRequest { watch_id, ..plan.request };
            let request =
                WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
            let begin = Instant::now();
            self.watchers.borrow_mut().push(Watcher {
                target: plan.target,
                created_at: begin,
                received_events: 0,
                last_revision: 0,
            });
            self.stream.send(&framed(&request));
            // Wait for the response that confirms this watcher. Events of earlier watchers may come
            // first.
            let confirmation = async {
                loop {
                    let message = self.next_message().await?;
                    let at = message.at;
                    if self.handle_response(thread, writes, message)? == Some(watch_id) {
                        return Ok(at);
                    }
                }
            };
            let at = with_timeout(timeout, "creating a watcher", confirmation).await?;
            thread.record_latency(KIND_WATCH_CREATE, begin, at);
        }
        Ok(())
    }

    /// Receives watch events until the stream ends or a check fails, such as for a duplicate event.
    /// Returns the error text.
    pub(super) async fn receive_events(
        &self,
        thread: &ScenarioThread,
        writes: &WatchedWrites,
    ) -> String {
        loop {
            let handled = self
                .next_message()
                .await
                .and_then(|message| self.handle_response(thread, writes, message));
            if let Err(error) = handled {
                return error;
            }
        }
    }

    async fn next_message(&self) -> Result<StreamMessage, String> {
        let next = self.stream.next().await.map_err(|error| format!("watch: {error}"))?;
        next.ok_or_else(|| "watch: the server ended the stream".into())
    }

    /// Checks and times the events of a watch response. Returns the watch id if the response
    /// confirms a creation.
    fn handle_response(
        &self,
        thread: &ScenarioThread,
        writes: &WatchedWrites,
        message: StreamMessage,
    ) -> Result<Option<i64>, String> {
        let StreamMessage { at, bytes } = message;
        let response: WatchResponse = thread.decode(bytes, "watch response")?;
        if response.canceled {
            return Err(format!("watch: canceled by the server: {}", response.cancel_reason));
        }
        if response.created {
            return Ok(Some(response.watch_id));
        }
        if response.events.is_empty() {
            thread.add_to_counter("progress-notifications", 1);
            return Ok(None);
        }
        if !thread.has_load_begun() {
            return Err("watch: an event before the first write: somebody else writes there".into());
        }
        let mut watchers = self.watchers.borrow_mut();
        // A watch id is the watcher's index plus 1.
        let index = usize::try_from(response.watch_id - 1).ok();
        let watcher = index.and_then(|index| watchers.get_mut(index));
        let watcher = watcher.ok_or("watch: events of a watcher that does not exist")?;
        for event in &response.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision <= watcher.last_revision {
                return Err("watch: an event came twice, or after a later one".into());
            }
            watcher.last_revision = revision;
            watcher.received_events += 1;
            match writes.measure {
                Measure::CatchingUp => {
                    if watcher.received_events == writes.expected_events(watcher.target) {
                        thread.record_latency("catch-up", watcher.created_at, at);
                    }
                }
                _ => record_event_delay(thread, writes, event, at),
            }
        }
        writes.received_events.fetch_add(response.events.len() as u64, Ordering::SeqCst);
        Ok(None)
    }
}

/// Records the delays that [`Measure`] asks for, for an event that arrived at `at`.
pub(super) fn record_event_delay(
    thread: &ScenarioThread,
    writes: &WatchedWrites,
    event: &Event,
    at: Instant,
) {
    let Some(pair) = &event.kv else { return };
    let to_instant = |ns| thread.schedule.start_time() + Duration::from_nanos(ns);
    match writes.acknowledgement_times.lookup(pair.mod_revision) {
        Acknowledged::AtNs(ns) => thread.record_latency(KIND_EVENT, to_instant(ns).min(at), at),
        // The event has overtaken the write's response, so its delay counts as 0.
        Acknowledged::NotYet => {
            thread.record_latency(KIND_EVENT, at, at);
            thread.add_to_counter("events-before-acknowledgement", 1);
        }
        Acknowledged::Forgotten => thread.add_to_counter("events-too-late-to-time", 1),
    }
    if writes.measure == Measure::FromPutToo
        && let Some(due_ns) = pair.value.first_chunk()
    {
        thread.record_latency(KIND_EVENT_FROM_PUT, to_instant(u64::from_be_bytes(*due_ns)), at);
    }
}

/// The tasks that receive the events of a thread's watch streams.
pub(super) struct EventReceivers {
    watch_streams: Vec<Rc<WatchStream>>,
    tasks: Vec<runtime::Task<()>>,
    /// Whether a watch stream has failed or delivered a wrong event.
    has_failed: Rc<Cell<bool>>,
}

impl EventReceivers {
    /// Starts a task for each stream that receives and checks its events. A task ends at its first
    /// error, which it counts.
    pub(super) fn spawn(
        thread: &Rc<ScenarioThread>,
        writes: &Arc<WatchedWrites>,
        watch_streams: Vec<WatchStream>,
    ) -> EventReceivers {
        let watch_streams: Vec<_> = watch_streams.into_iter().map(Rc::new).collect();
        let has_failed = Rc::new(Cell::new(false));
        let spawn_receiver = |watch_stream: &Rc<WatchStream>| {
            let thread = thread.clone();
            let writes = writes.clone();
            let watch_stream = watch_stream.clone();
            let has_failed = has_failed.clone();
            runtime::spawn_local(async move {
                let error = watch_stream.receive_events(&thread, &writes).await;
                has_failed.set(true);
                thread.record_error(KIND_EVENT, error);
            })
        };
        let tasks = watch_streams.iter().map(spawn_receiver).collect();
        EventReceivers { watch_streams, tasks, has_failed }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Waits for the events of all writes, until none has arrived for `timeout`. Then checks each
    /// watcher's number of events.
    pub(super) async fn finish(
        self,
        thread: &ScenarioThread,
        writes: &WatchedWrites,
        timeout: Duration,
    ) {
        let mut events_before = 0;
        let mut deadline = Instant::now() + timeout;
        while !self.has_failed.get() {
            let events = self.received_events();
            let writers_finished = writes.all_writers_finished();
            if writers_finished && events >= self.expected_events(writes) {
                break;
            }
            if events != events_before || !writers_finished {
                events_before = events;
                deadline = Instant::now() + timeout;
            }
            if Instant::now() > deadline {
                break;
            }
            Timer::new(POLL_INTERVAL).await;
        }
        Timer::new(SURPLUS_EVENTS_WAIT).await;
        thread.add_to_counter("events-expected", self.expected_events(writes));
        thread.add_to_counter("events-received", self.received_events());
        // A failed stream has already been counted as an error.
        if !self.has_failed.get()
            && let Some(error) = self.event_count_error(writes, timeout)
        {
            thread.record_error(KIND_EVENT, error);
        }
        for task in self.tasks {
            task.cancel().await;
        }
    }

    fn sum_over_watchers<T: Sum>(&self, value_of: impl Fn(&Watcher) -> T) -> T {
        self.watch_streams
            .iter()
            .map(|watch_stream| watch_stream.watchers.borrow().iter().map(&value_of).sum())
            .sum()
    }

    fn received_events(&self) -> u64 {
        self.sum_over_watchers(|watcher| watcher.received_events)
    }

    fn expected_events(&self, writes: &WatchedWrites) -> u64 {
        self.sum_over_watchers(|watcher| writes.expected_events(watcher.target))
    }

    /// An error text if any watcher has received fewer or more events than there were acknowledged
    /// writes.
    fn event_count_error(&self, writes: &WatchedWrites, timeout: Duration) -> Option<String> {
        let expected = |watcher: &Watcher| writes.expected_events(watcher.target);
        let missing = self
            .sum_over_watchers(|watcher| expected(watcher).saturating_sub(watcher.received_events));
        let surplus = self
            .sum_over_watchers(|watcher| watcher.received_events.saturating_sub(expected(watcher)));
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
        let times = AcknowledgementTimes::new();
        let slots = AcknowledgementTimes::SLOTS as i64;
        assert_eq!(times.lookup(5), Acknowledged::NotYet);
        times.record(5, 0);
        assert_eq!(times.lookup(5), Acknowledged::AtNs(0), "the first nanosecond is a time");
        assert_eq!(times.lookup(6), Acknowledged::NotYet);
        assert_eq!(times.lookup(5 + slots), Acknowledged::NotYet);
        times.record(5 + slots, 1 << 40);
        assert_eq!(times.lookup(5 + slots), Acknowledged::AtNs(1 << 40));
        assert_eq!(times.lookup(5), Acknowledged::Forgotten);
    }

    #[test]
    fn values_keep_their_length() {
        assert_eq!(value_with_due_time(1, &Bytes::from("12345678")), &b"\0\0\0\0\0\0\0\x01"[..]);
        assert_eq!(value_with_due_time(2, &Bytes::from("123456789")), &b"\0\0\0\0\0\0\0\x029"[..]);
    }

    #[test]
    fn writes_end_with_their_last_writer() {
        let writes = WatchedWrites::new(2, Measure::FromAcknowledgement);
        writes.register_writer();
        writes.register_writer();
        writes.record_acknowledged(1, 7, 100);
        writes.finish_writer();
        assert!(!writes.all_writers_finished());
        writes.finish_writer();
        assert!(writes.all_writers_finished());
        assert_eq!((writes.expected_events(0), writes.expected_events(1)), (0, 1));
        assert_eq!(writes.acknowledgement_times.lookup(7), Acknowledged::AtNs(100));
    }
}
