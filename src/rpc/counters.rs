//! Counters of the gRPC calls of one shard. A counter with one writer needs no atomic increment.
//!
//! The handling times are not in a [`Histogram`](urd_base::durations::Histogram), because that allows many writers, and would
//! cost each call six atomic additions.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use urd_base::durations::doubling;
use urd_base::go::CODE_NAMES;

use super::method::{Method, Streaming};
use super::status::Code;

/// The number of gRPC status codes.
pub const CODES: usize = CODE_NAMES.len();

/// Upper bounds of the buckets for handling times: the defaults of Prometheus' Go client.
pub const BOUNDS: [Duration; 11] = [
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_millis(2500),
    Duration::from_secs(5),
    Duration::from_secs(10),
];

/// The bounds of `etcd_server_request_duration_seconds`: etcd's.
pub const REQUEST_BOUNDS: [Duration; 14] = doubling(Duration::from_millis(1));

/// Client versions with separate counters. Clients choose these texts, so their number is limited.
pub const CLIENTS_MAX: usize = 16;

/// A counter that only one thread writes.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    fn add(&self, amount: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(amount), Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A time of the monotonic clock. The coarse clock would not do: its steps are longer than the first buckets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moment(pub Duration);

impl Moment {
    fn now() -> Self {
        let time = clock_gettime(ClockId::Monotonic);
        let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
        Self(Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default()))
    }
}

/// The version of etcd's API that a client sends, such as `3.7`. Empty if it sends none, truncated if it is long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientVersion([u8; 15]);

impl From<&str> for ClientVersion {
    fn from(text: &str) -> Self {
        let mut version = Self::default();
        version.0.iter_mut().zip(text.bytes()).for_each(|(slot, byte)| *slot = byte);
        version
    }
}

impl fmt::Display for ClientVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.0);
        let text = text.trim_end_matches('\0');
        formatter.write_str(if text.is_empty() { "unknown" } else { text })
    }
}

#[derive(Debug, Default)]
pub struct Client {
    pub version: OnceLock<ClientVersion>,
    pub unary: Count,
    pub streams: Count,
}

#[derive(Debug, Default)]
pub struct OfMethod {
    started: Count,
    received: Count,
    sent: Count,
    pub handled: [Count; CODES],
    /// Histogram of handling times. The last bucket has no bound.
    took: [Count; BOUNDS.len() + 1],
    took_nanoseconds: Count,
    /// Handling times of failed calls (index 0) and of successful ones (index 1).
    pub requests: [Requests; 2],
}

/// Handling times in the buckets of [`REQUEST_BOUNDS`], and in one without a bound.
#[derive(Debug, Default)]
pub struct Requests {
    pub nanoseconds: Count,
    pub took: [Count; REQUEST_BOUNDS.len() + 1],
}

/// A copy of one method's counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct MethodStatistics {
    pub started: u64,
    /// Messages received from clients.
    pub messages_received: u64,
    /// Messages sent to clients: one for a successful unary call, any number for a stream.
    pub messages_sent: u64,
    /// Calls that have ended, by status code.
    pub handled: [u64; CODES],
    pub took: [u64; BOUNDS.len() + 1],
    pub took_total: Duration,
}

/// The counters of one shard.
#[derive(Debug)]
pub struct Calls {
    methods: [OfMethod; Method::ALL.len()],
    pub clients: [Client; CLIENTS_MAX],
    /// Calls of clients whose version has no separate counters.
    pub other_clients: Client,
}

impl Default for Calls {
    fn default() -> Self {
        Self {
            methods: std::array::from_fn(|_| OfMethod::default()),
            clients: Default::default(),
            other_clients: Client::default(),
        }
    }
}

impl Calls {
    pub fn counted(&self, method: Method) -> &OfMethod {
        self.methods.get(method as usize).expect("invariant: every method has counters")
    }

    /// Counts the start of a call. Returns its time for [`Calls::handled`].
    pub fn started(&self, method: Method, version: ClientVersion) -> Moment {
        self.counted(method).started.add(1);
        let is_known = |client: &&Client| *client.version.get_or_init(|| version) == version;
        let client = self.clients.iter().find(is_known).unwrap_or(&self.other_clients);
        match method.streaming() {
            Streaming::Unary => client.unary.add(1),
            Streaming::Answers | Streaming::Both => client.streams.add(1),
        }
        Moment::now()
    }

    /// Counts a message from a client.
    pub fn received(&self, method: Method) {
        self.counted(method).received.add(1);
    }

    /// Counts messages to a client.
    pub fn sent(&self, method: Method, messages: u64) {
        self.counted(method).sent.add(messages);
    }

    /// Counts the end of a call that started at `start`. Returns its duration.
    pub fn handled(&self, method: Method, code: Code, start: Moment) -> Duration {
        let counted = self.counted(method);
        if let Some(count) = counted.handled.get(code as usize) {
            count.add(1);
        }
        let took = Moment::now().0.saturating_sub(start.0);
        if let Some(count) = counted.took.get(BOUNDS.partition_point(|bound| *bound < took)) {
            count.add(1);
        }
        let nanoseconds = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        counted.took_nanoseconds.add(nanoseconds);
        let requests = &counted.requests[usize::from(code == Code::Ok)];
        requests.took[REQUEST_BOUNDS.partition_point(|bound| *bound < took)].add(1);
        requests.nanoseconds.add(nanoseconds);
        took
    }

    /// The number of calls of all methods.
    pub fn started_in_all(&self) -> u64 {
        self.methods.iter().map(|method| method.started.get()).sum()
    }

    /// Copies the counters of `method`.
    pub fn method(&self, method: Method) -> MethodStatistics {
        let counted = self.counted(method);
        MethodStatistics {
            started: counted.started.get(),
            messages_received: counted.received.get(),
            messages_sent: counted.sent.get(),
            handled: std::array::from_fn(|code| counted.handled[code].get()),
            took: std::array::from_fn(|bucket| counted.took[bucket].get()),
            took_total: Duration::from_nanos(counted.took_nanoseconds.get()),
        }
    }
}

impl MethodStatistics {
    pub fn add(mut self, other: &Self) -> Self {
        self.started += other.started;
        self.messages_received += other.messages_received;
        self.messages_sent += other.messages_sent;
        self.handled.iter_mut().zip(other.handled).for_each(|(sum, count)| *sum += count);
        self.took.iter_mut().zip(other.took).for_each(|(sum, count)| *sum += count);
        self.took_total += other.took_total;
        self
    }
}
