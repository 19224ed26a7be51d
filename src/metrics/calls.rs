//! The gRPC calls of one shard: `grpc_server_*`, and the metrics of `etcd_server_*` that count calls.
//!
//! Each shard has its own counters, and the page shows their sums. A counter with one writer needs no atomic increment.
//!
//! Names, labels and buckets are those of go-grpc-middleware, which etcd uses. As there, the series of all methods exist
//! from the start.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use urd_base::durations::doubling;
use urd_base::go::CODE_NAMES;

use super::page::{Counted, Labels, Page};
use crate::api::method::Streaming;
use crate::api::{Code, Method};

/// The number of gRPC status codes.
pub const CODES: usize = CODE_NAMES.len();

/// Upper bounds of the buckets for handling times: the defaults of Prometheus' Go client.
const BOUNDS: [Duration; 11] = [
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
const REQUEST_BOUNDS: [Duration; 14] = doubling(Duration::from_millis(1));

/// Client versions with separate counters. Clients choose these texts, so their number is limited.
const CLIENTS_MAX: usize = 16;

/// A counter that only one thread writes.
#[derive(Debug, Default)]
struct Count(AtomicU64);

impl Count {
    fn add(&self, amount: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(amount), Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A time of the monotonic clock. The coarse clock would not do: its steps are longer than the first buckets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moment(Duration);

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
struct Client {
    version: OnceLock<ClientVersion>,
    unary: Count,
    streams: Count,
}

#[derive(Debug, Default)]
struct OfMethod {
    started: Count,
    received: Count,
    sent: Count,
    handled: [Count; CODES],
    /// Histogram of handling times. The last bucket has no bound.
    took: [Count; BOUNDS.len() + 1],
    took_nanoseconds: Count,
    /// Failed calls, then successful ones.
    requests: [Requests; 2],
}

/// Handling times in the buckets of [`REQUEST_BOUNDS`], and in one without a bound.
#[derive(Debug, Default)]
struct Requests {
    nanoseconds: Count,
    took: [Count; REQUEST_BOUNDS.len() + 1],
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
    took: [u64; BOUNDS.len() + 1],
    took_total: Duration,
}

/// The counters of one shard.
#[derive(Debug)]
pub struct Calls {
    methods: [OfMethod; Method::ALL.len()],
    clients: [Client; CLIENTS_MAX],
    /// Calls of clients whose version has no separate counters.
    other_clients: Client,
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
    fn counted(&self, method: Method) -> &OfMethod {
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
    pub(super) fn started_in_all(&self) -> u64 {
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
    fn add(mut self, other: &Self) -> Self {
        self.started += other.started;
        self.messages_received += other.messages_received;
        self.messages_sent += other.messages_sent;
        self.handled.iter_mut().zip(other.handled).for_each(|(sum, count)| *sum += count);
        self.took.iter_mut().zip(other.took).for_each(|(sum, count)| *sum += count);
        self.took_total += other.took_total;
        self
    }
}

/// Renders the sums of all shards' counters.
pub(super) fn show<'a>(page: &mut Page, shards: impl Iterator<Item = &'a Calls> + Clone) {
    let methods: Vec<(Method, MethodStatistics)> = Method::ALL
        .iter()
        .map(|method| {
            let counted = shards.clone().map(|calls| calls.method(*method));
            (*method, counted.fold(MethodStatistics::default(), |sum, one| sum.add(&one)))
        })
        .collect();
    type Value = fn(&MethodStatistics) -> u64;
    let counters: [(&str, &str, Value); 3] = [
        ("grpc_server_started_total", "gRPC calls started.", |method| method.started),
        ("grpc_server_msg_received_total", "Messages received from gRPC clients.", |method| {
            method.messages_received
        }),
        ("grpc_server_msg_sent_total", "Messages sent to gRPC clients.", |method| {
            method.messages_sent
        }),
    ];
    for (name, help, value) in counters {
        page.head(name, help, "counter");
        for (method, counted) in &methods {
            with_labels(*method, |labels| page.series(name, labels, value(counted)));
        }
    }
    let name = "grpc_server_handled_total";
    page.head(name, "gRPC calls ended, by status code.", "counter");
    for (method, counted) in &methods {
        for (code, count) in CODE_NAMES.iter().zip(counted.handled) {
            with_labels(*method, |labels| {
                let code: (&str, &dyn fmt::Display) = ("grpc_code", code);
                let labels = [&[code], labels].concat();
                page.series(name, &labels, count);
            });
        }
    }
    let name = "grpc_server_handling_seconds";
    page.head(name, "Durations of gRPC calls.", "histogram");
    for (method, counted) in &methods {
        with_labels(*method, |labels| {
            let counted = Counted {
                buckets: &mut BOUNDS.into_iter().zip(counted.took),
                count: counted.took.iter().sum(),
                total: counted.took_total,
            };
            page.histogram(name, labels, counted);
        });
    }
    show_clients(page, shards);
}

/// Renders the metrics of calls that only members have.
pub(super) fn show_requests<'a>(page: &mut Page, shards: impl Iterator<Item = &'a Calls> + Clone) {
    let name = "etcd_server_request_duration_seconds";
    page.head(name, "Durations of reads, and of requests that go through raft.", "histogram");
    for (method, kind) in Method::ALL.iter().filter_map(|it| Some((*it, request_type(*it)?))) {
        for is_success in [false, true] {
            let of = |calls: &'a Calls| &calls.counted(method).requests[usize::from(is_success)];
            let all = || shards.clone().map(of);
            let took: [u64; REQUEST_BOUNDS.len() + 1] =
                std::array::from_fn(|bucket| all().map(|it| it.took[bucket].get()).sum());
            let counted = Counted {
                buckets: &mut REQUEST_BOUNDS.into_iter().zip(took),
                count: took.iter().sum(),
                total: all().map(|it| Duration::from_nanos(it.nanoseconds.get())).sum(),
            };
            if counted.count > 0 {
                page.histogram(name, &[("success", &is_success), ("type", &kind)], counted);
            }
        }
    }
    let name = "etcd_server_learner_promote_failures";
    page.head(name, "Failed calls of MemberPromote, by status code.", "counter");
    for (code, reason) in CODE_NAMES.iter().enumerate().skip(1) {
        let of = |calls: &Calls| calls.counted(Method::MemberPromote).handled[code].get();
        let count: u64 = shards.clone().map(of).sum();
        if count > 0 {
            page.series(name, &[("Reason", reason)], count);
        }
    }
}

/// etcd's name for the requests of a method. `None` if it does not measure them.
fn request_type(method: Method) -> Option<String> {
    use Method::{Alarm, Compact, DeleteRange, LeaseGrant, LeaseRevoke, Put, Range, Txn};
    let (service, name) = method.names();
    match method {
        Compact => Some("Compaction".to_owned()),
        Range | Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | Alarm => Some(name.to_owned()),
        _ if service == "etcdserverpb.Auth" => {
            Some(format!("Auth{}", name.trim_start_matches("Auth")))
        }
        _ => None,
    }
}

fn with_labels(method: Method, show: impl FnOnce(Labels<'_>)) {
    let (service, name) = method.names();
    let kind = match method.streaming() {
        Streaming::Unary => "unary",
        Streaming::Answers => "server_stream",
        Streaming::Both => "bidi_stream",
    };
    show(&[("grpc_method", &name), ("grpc_service", &service), ("grpc_type", &kind)]);
}

fn show_clients<'a>(page: &mut Page, shards: impl Iterator<Item = &'a Calls>) {
    let mut sums = std::collections::BTreeMap::<(String, &str), u64>::new();
    for calls in shards {
        let known = calls
            .clients
            .iter()
            .filter_map(|client| client.version.get().map(|version| (version.to_string(), client)));
        for (version, client) in known.chain([("other".to_owned(), &calls.other_clients)]) {
            for (kind, count) in [("stream", &client.streams), ("unary", &client.unary)] {
                *sums.entry((version.clone(), kind)).or_default() += count.get();
            }
        }
    }
    let name = "etcd_server_client_requests_total";
    page.head(name, "gRPC calls by the API version of the client.", "counter");
    for ((version, kind), count) in sums.into_iter().filter(|(_, count)| *count > 0) {
        page.series(name, &[("client_api_version", &version), ("type", &kind)], count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(shards: &[Calls]) -> String {
        let mut page = Page(String::new());
        show(&mut page, shards.iter());
        page.0
    }

    #[test]
    fn calls_of_all_shards_are_added_up_by_method_and_code() {
        let shards = [Calls::default(), Calls::default()];
        let version = ClientVersion::from("3.7");
        for calls in &shards {
            let start = calls.started(Method::Put, version);
            calls.received(Method::Put);
            calls.handled(Method::Put, Code::Unavailable, start);
        }
        let start = shards[0].started(Method::Watch, ClientVersion::default());
        // Well below the bound of its bucket, because the test may have to wait for a processor.
        let long_ago = Moment(start.0.saturating_sub(Duration::from_secs(3)));
        shards[0].handled(Method::Watch, Code::Cancelled, long_ago);
        let text = page(&shards);
        let put = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        let watch =
            "grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"";
        for line in [
            format!("grpc_server_started_total{{{put}}} 2"),
            format!("grpc_server_msg_received_total{{{put}}} 2"),
            format!("grpc_server_msg_sent_total{{{put}}} 0"),
            format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{put}}} 2"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{put}}} 0"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{watch}}} 1"),
            format!("grpc_server_handling_seconds_bucket{{{watch},le=\"2.5\"}} 0"),
            format!("grpc_server_handling_seconds_bucket{{{watch},le=\"5\"}} 1"),
            format!("grpc_server_handling_seconds_count{{{put}}} 2"),
            "etcd_server_client_requests_total{client_api_version=\"3.7\",type=\"unary\"} 2".into(),
            "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"stream\"} 1"
                .into(),
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn the_number_of_client_versions_is_limited() {
        let calls = Calls::default();
        for number in 0..1000 {
            calls.started(Method::Range, ClientVersion::from(&*format!("v{number}")));
        }
        let text = page(&[calls]);
        let series = text.lines().filter(|line| line.starts_with("etcd_server_client_requests"));
        assert_eq!(series.count(), CLIENTS_MAX + 1);
        let other = "{client_api_version=\"other\",type=\"unary\"} 984\n";
        assert!(text.contains(other), "{text}");
    }
}
