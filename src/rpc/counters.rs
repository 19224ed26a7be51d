//! Counters of the gRPC calls of one shard. A counter with one writer needs no atomic increment.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use urd_base::durations::{Histogram, doubling};
use urd_base::go::CODE_NAMES;

use super::method::{Method, Streaming};
use super::status::Code;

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

/// Upper bounds of the buckets of `etcd_server_request_duration_seconds`, as in etcd.
pub const REQUEST_BOUNDS: [Duration; 14] = doubling(Duration::from_millis(1));

/// Most client API versions that get their own counters. Clients choose the versions' texts, so
/// there must be a limit.
pub const CLIENTS_MAX: usize = 16;

/// A counter that only one thread writes.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Only one thread writes the counter, so a load and a store suffice. They cost less than
    /// `fetch_add`.
    #[inline]
    fn add(&self, amount: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(amount), Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The version of etcd's API that a client sends, such as `3.7`. Empty if it sends none, truncated
/// if it is long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientVersion {
    /// The text, padded with zeros.
    padded_text: [u8; 15],
}

impl From<&str> for ClientVersion {
    #[inline]
    fn from(text: &str) -> Self {
        let mut version = Self::default();
        version.padded_text.iter_mut().zip(text.bytes()).for_each(|(slot, byte)| *slot = byte);
        version
    }
}

impl fmt::Display for ClientVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.padded_text);
        let text = text.trim_end_matches('\0');
        formatter.write_str(if text.is_empty() { "unknown" } else { text })
    }
}

#[derive(Debug, Default)]
pub struct ClientVersionCounts {
    pub version: OnceLock<ClientVersion>,
    pub unary: Count,
    pub streams: Count,
}

/// The counters of one gRPC method on one shard.
#[derive(Debug)]
pub struct MethodCounters {
    pub started: Count,
    pub received: Count,
    /// Messages sent to clients: one for a successful unary call, any number for a stream.
    pub sent: Count,
    /// Calls that have ended, by status code.
    pub handled: [Count; CODES],
    /// Handling times of one gRPC method's calls, successful or not.
    pub durations: Histogram<{ BOUNDS.len() }>,
    /// Handling times of failed calls (index 0) and of successful ones (index 1).
    pub durations_by_success: [Histogram<{ REQUEST_BOUNDS.len() }>; 2],
}

/// The counters of all gRPC calls of one shard.
#[derive(Debug)]
pub struct CallCounters {
    methods: [MethodCounters; Method::ALL.len()],
    pub clients: [ClientVersionCounts; CLIENTS_MAX],
    /// Counts the calls of clients whose API version is not among the `CLIENTS_MAX` versions that
    /// have separate counters.
    pub other_clients: ClientVersionCounts,
}

impl Default for CallCounters {
    fn default() -> Self {
        Self {
            methods: std::array::from_fn(|_| MethodCounters {
                started: Count::default(),
                received: Count::default(),
                sent: Count::default(),
                handled: Default::default(),
                durations: Histogram::new(&BOUNDS),
                durations_by_success: [const { Histogram::new(&REQUEST_BOUNDS) }; 2],
            }),
            clients: Default::default(),
            other_clients: ClientVersionCounts::default(),
        }
    }
}

impl CallCounters {
    #[inline]
    pub fn method(&self, method: Method) -> &MethodCounters {
        self.methods.get(method as usize).expect("invariant: every method has counters")
    }

    /// Counts the start of a gRPC call. Returns the current time, from which
    /// [`CallCounters::handled`] computes the call's duration.
    pub fn started(&self, method: Method, version: ClientVersion) -> Instant {
        self.method(method).started.add(1);
        // A new client version takes the first free slot. Once all are taken, further versions are
        // counted together.
        let takes_version =
            |client: &&ClientVersionCounts| *client.version.get_or_init(|| version) == version;
        let client = self.clients.iter().find(takes_version).unwrap_or(&self.other_clients);
        match method.streaming() {
            Streaming::Unary => client.unary.add(1),
            Streaming::Answers | Streaming::Both => client.streams.add(1),
        }
        Instant::now()
    }

    /// Counts a message from a client.
    #[inline]
    pub fn received(&self, method: Method) {
        self.method(method).received.add(1);
    }

    /// Counts messages to a client.
    #[inline]
    pub fn sent(&self, method: Method, messages: u64) {
        self.method(method).sent.add(messages);
    }

    /// Counts the end of a call that started at `start`. Returns its duration.
    pub fn handled(&self, method: Method, code: Code, start: Instant) -> Duration {
        use Method::{Campaign, Lock, Observe, Watch};
        let code = match (code, method) {
            // These wait for other clients, so a deadline is just how the caller stops waiting.
            // Alerts would count it as a failure of the server.
            (Code::DeadlineExceeded, Lock | Campaign | Observe | Watch) => Code::Cancelled,
            _ => code,
        };
        let counters = self.method(method);
        if let Some(count) = counters.handled.get(code as usize) {
            count.add(1);
        }
        let took = start.elapsed();
        counters.durations.observe_as_only_writer(took);
        counters.durations_by_success[usize::from(code == Code::Ok)].observe_as_only_writer(took);
        took
    }

    pub fn started_in_all(&self) -> u64 {
        self.methods.iter().map(|method| method.started.get()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_no_failure_of_a_call_that_waits_for_other_clients() {
        let counters = CallCounters::default();
        for (method, counted) in
            [(Method::Lock, Code::Cancelled), (Method::Put, Code::DeadlineExceeded)]
        {
            counters.handled(method, Code::DeadlineExceeded, Instant::now());
            assert_eq!(counters.method(method).handled[counted as usize].get(), 1);
        }
    }
}
