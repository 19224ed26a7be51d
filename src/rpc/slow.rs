//! Warnings about slow requests, with the messages and field names of etcd's log: `request stats`
//! for calls, and `apply request took too long` for commands and reads.
//!
//! The codec measures each call anyway, for the metrics, and records the slow ones in its shard's
//! [`SlowCalls`]. The service that has just answered the call adds the request's content, so
//! nothing is kept for calls that are fast. Values and passwords are never logged, only their
//! sizes. All shards share one [`SlowLog`], which bounds the number of lines.

mod content;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use chrono::{DateTime, Utc};
use urd_base::go::GoDuration;
use urd_proto::etcdserverpb::{RangeRequest, TxnRequest};
use urd_store::command::Command;

use super::line_limit::LineLimit;
use super::method::{Method, Streaming};

/// The thresholds and rate limits of the warnings about slow requests.
#[derive(Debug)]
pub struct SlowLog {
    /// `--warning-apply-duration`: a slower apply is logged.
    pub apply: Duration,
    /// `--warning-unary-request-duration`: a slower call is logged.
    pub request: Duration,
    /// The rate limits count seconds from this time on. A warning reports how many were left out
    /// before it.
    created_at: Instant,
    apply_line_limit: LineLimit,
    request_line_limit: LineLimit,
}

impl SlowLog {
    pub fn new(apply: Duration, request: Duration) -> Self {
        Self {
            apply,
            request,
            created_at: Instant::now(),
            apply_line_limit: LineLimit::default(),
            request_line_limit: LineLimit::default(),
        }
    }

    /// Logs etcd's warning that a write or a read took long to apply, unless the rate limit leaves
    /// it out. `prefix` is the log field of that name in etcd: empty for writes. The field
    /// `requests` counts the writes that were applied together.
    pub fn warn_of_apply(
        &self,
        took: Duration,
        prefix: &str,
        details: impl FnOnce() -> SlowCallDetails,
    ) {
        let Some(left_out) = self.apply_line_limit.admit(self.created_at.elapsed().as_secs())
        else {
            return;
        };
        let SlowCallDetails { content, requests, response_bytes, response_count, .. } = details();
        let size = response_bytes.map_or_else(String::new, |bytes| format!("size:{bytes}"));
        let response = match response_count {
            Some(count) => format!("range_response_count:{count} {size}"),
            None => size,
        };
        tracing::warn!(
            {
                took = %GoDuration(took),
                "expected-duration" = %GoDuration(self.apply),
                prefix,
                request = content,
                response,
                requests,
                "lines left out" = NonZeroU64::new(left_out),
            },
            "apply request took too long"
        );
    }

    /// Logs etcd's warning `request stats` for a slow call, with etcd's field names, unless the
    /// rate limit leaves it out.
    fn warn_of_request(&self, call: &SlowCall, details: impl FnOnce() -> SlowCallDetails) {
        let Some(left_out) = self.request_line_limit.admit(self.created_at.elapsed().as_secs())
        else {
            return;
        };
        let SlowCallDetails { content, request_count, response_count, stages, .. } = details();
        let start = DateTime::<Utc>::from(SystemTime::now() - call.took);
        let remote = call.client.map_or_else(|| "unix socket".to_owned(), |it| it.to_string());
        let stage_text = |duration_of: fn(&WriteStages) -> Duration| {
            stages.as_ref().map(|stages| GoDuration(duration_of(stages)).to_string())
        };
        tracing::warn!(
            {
                "start time" = %start.format("%Y-%m-%dT%H:%M:%S%.6fZ"),
                "time spent" = %GoDuration(call.took),
                remote,
                "response type" = call.method.path(),
                "request count" = request_count,
                "request size" = call.request_bytes,
                "response count" = response_count,
                "response size" = call.response_bytes,
                "request content" = content,
                queue = stage_text(|stages| stages.queue),
                "log write" = stage_text(|stages| stages.log_write),
                replication = stage_text(|stages| stages.replication),
                apply = stage_text(|stages| stages.apply),
                "lines left out" = NonZeroU64::new(left_out),
            },
            "request stats"
        );
    }
}

/// A call that took longer than a threshold, as measured by its connection.
#[derive(Debug)]
pub struct SlowCall {
    pub method: Method,
    /// Time from the arrival of the whole request to the response, as measured for the gRPC
    /// metrics.
    pub took: Duration,
    /// The client's address. `None` for a unix socket.
    pub client: Option<SocketAddr>,
    pub request_bytes: usize,
    pub response_bytes: usize,
}

/// The stages of a write, as measured by the member that sends the response.
#[derive(Clone, Copy, Debug)]
pub struct WriteStages {
    /// Time from the arrival of the first request in the write's batch until the batch was proposed
    /// to raft.
    pub queue: Duration,
    /// Time in which this member wrote the request to its log.
    pub log_write: Duration,
    /// Time from the end of this member's log write until a majority of the members had written the
    /// request.
    pub replication: Duration,
    /// Time from the commit of the write's raft entry until it was applied and visible to readers.
    pub apply: Duration,
}

/// Details of a slow call that only the service knows.
#[derive(Clone, Debug, Default)]
pub struct SlowCallDetails {
    /// The request without values and passwords.
    content: String,
    /// etcd's log field `request count`: 1 for a put, 0 for a range or a deletion, `None` for other
    /// requests.
    request_count: Option<i64>,
    /// Number of keys in the range that was read. `None` if it is unknown, or the request is not a
    /// `Range`.
    response_count: Option<i64>,
    response_bytes: Option<usize>,
    stages: Option<WriteStages>,
    /// For a warning about a slow apply of writes: the number of requests that were applied
    /// together. Otherwise `None`.
    requests: Option<usize>,
}

impl SlowCallDetails {
    /// `count` is the number of keys in the range, if known.
    pub fn of_range(request: &RangeRequest, count: Option<i64>) -> Self {
        Self {
            content: content::of_range(request),
            request_count: Some(0),
            response_count: count,
            ..Self::default()
        }
    }

    pub fn of_txn(request: &TxnRequest) -> Self {
        Self { content: content::of_txn(request), ..Self::default() }
    }

    pub fn of_command(command: &Command, stages: Option<WriteStages>) -> Self {
        let request_count = match command {
            Command::Put(_) | Command::CompressedPut(_) => Some(1),
            Command::DeleteRange(_) => Some(0),
            _ => None,
        };
        Self { content: content::of_command(command), request_count, stages, ..Self::default() }
    }

    /// Sets the number of requests that were applied together. The other details describe the first
    /// of them.
    pub fn among(self, requests: usize) -> Self {
        Self { requests: Some(requests), ..self }
    }
}

/// The slow calls of one shard.
#[derive(Debug)]
pub struct SlowCalls {
    log: Arc<SlowLog>,
    /// True while `SlowCalls::answer` runs. It defers the warning about a slow call, in order to
    /// add the request's details.
    is_answering: Cell<bool>,
    deferred_call: RefCell<Option<SlowCall>>,
}

impl SlowCalls {
    pub fn new(log: Arc<SlowLog>) -> Self {
        Self { log, is_answering: Cell::new(false), deferred_call: RefCell::default() }
    }

    /// Logs a slow unary call, or keeps it until the responding service has added the request's
    /// content. Ignores streams.
    #[cold]
    pub fn record(&self, call: SlowCall) {
        if call.method.streaming() != Streaming::Unary {
            return;
        }
        // Round the call's duration to microseconds, which are precise enough for the warning.
        let took = Duration::from_micros((call.took.as_nanos() as u64 + 500) / 1000);
        let call = SlowCall { took, ..call };
        if self.is_answering.get() {
            self.deferred_call.replace(Some(call));
        } else {
            self.warn(&call, SlowCallDetails::default);
        }
    }

    /// Runs `answer`, which sends a call's response. If the call was slow, logs a warning with the
    /// fields from `details`.
    #[inline]
    pub fn answer(&self, answer: impl FnOnce(), details: impl Fn() -> SlowCallDetails) {
        self.answer_measured(None, answer, details);
    }

    /// Runs `answer`, which sends a call's response, and warns if the call was slow. `took`, if
    /// given, replaces the duration in the warning, which would otherwise include the time that the
    /// client took to read the response.
    #[inline]
    pub fn answer_measured(
        &self,
        took: Option<Duration>,
        answer: impl FnOnce(),
        details: impl Fn() -> SlowCallDetails,
    ) {
        // If the call is slow, its connection calls `record` during `answer`. With this flag,
        // `record` defers the warning.
        self.is_answering.set(true);
        answer();
        self.is_answering.set(false);
        if self.deferred_call.borrow().is_some() {
            self.warn_of_deferred_call(took, details);
        }
    }

    #[cold]
    fn warn_of_deferred_call(&self, took: Option<Duration>, details: impl Fn() -> SlowCallDetails) {
        if let Some(call) = self.deferred_call.take() {
            self.warn(&SlowCall { took: took.unwrap_or(call.took), ..call }, details);
        }
    }

    fn warn(&self, call: &SlowCall, details: impl Fn() -> SlowCallDetails) {
        // Warn of a slow apply only for ranges: the log shard measures and logs writes itself.
        if call.method == Method::Range && call.took > self.log.apply {
            let response_bytes = Some(call.response_bytes);
            let details = || SlowCallDetails { response_bytes, ..details() };
            self.log.warn_of_apply(call.took, "read-only range ", details);
        }
        if call.took > self.log.request {
            self.log.warn_of_request(call, details);
        }
    }
}
