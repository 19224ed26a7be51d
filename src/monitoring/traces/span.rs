//! Observes one sampled call and builds its spans.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use urd_rpc::layer::CallStep;
use urd_rpc::observed::{CallEnding, CallObserver};
use urd_rpc::slow::WriteStages;
use urd_rpc::{Call, CallEvent, Code, Method, Status};

use super::export::Exporter;
use super::operation::{self, TracedOperation};
use super::otlp::{self, Attribute, SpanKind, SpanStatus};

/// Most unanswered requests of one gRPC stream that have an open span. One more request ends the
/// oldest span early.
const UNANSWERED_MAX: usize = 16;
/// OpenTelemetry's status code of a span that has failed.
const STATUS_ERROR: i32 = 2;

pub(super) struct CallSpan {
    exporter: Exporter,
    context: SpanContext,
    id: [u8; 8],
    method: Method,
    /// The request itself is not kept, because nobody counts it while a slow client reads the response.
    operation: Option<TracedOperation>,
    started: StartTime,
    /// A write's stage durations, and when it was published.
    write_stages: Option<(WriteStages, Instant)>,
    /// Oldest first, each with the start time of its span.
    unanswered_stream_requests: VecDeque<(TracedOperation, Instant)>,
}

struct StartTime {
    wall: SystemTime,
    monotonic: Instant,
}

impl CallSpan {
    pub(super) fn begin(exporter: Exporter, context: SpanContext, call: &Call) -> Self {
        Self {
            exporter,
            context,
            id: new_id(),
            method: call.method,
            operation: (!call.method.streams_requests())
                .then(|| operation::describe(call.method, &call.message))
                .flatten(),
            started: StartTime { wall: SystemTime::now(), monotonic: Instant::now() },
            write_stages: None,
            unanswered_stream_requests: VecDeque::new(),
        }
    }

    /// `at` may precede the start of the call.
    fn unix_nanos(&self, at: Instant) -> u64 {
        let StartTime { wall, monotonic } = self.started;
        let start_unix = wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        let before_start = monotonic.saturating_duration_since(at);
        let at_unix =
            (start_unix + at.saturating_duration_since(monotonic)).saturating_sub(before_start);
        u64::try_from(at_unix.as_nanos()).unwrap_or(u64::MAX)
    }

    fn child_span(
        &self,
        parent: &[u8],
        operation: TracedOperation,
        start: Instant,
        end: Instant,
    ) -> otlp::Span {
        otlp::Span {
            trace_id: self.context.trace.to_vec(),
            span_id: new_id().to_vec(),
            parent_span_id: parent.to_vec(),
            name: operation.name.to_owned(),
            kind: SpanKind::Internal.into(),
            start: self.unix_nanos(start),
            end: self.unix_nanos(end),
            attributes: operation.attributes,
            status: None,
        }
    }

    /// If the call was a write, adds a span for each stage. The stages are contiguous, and the last
    /// one ends when the write was published.
    fn add_stage_spans(&self, parent: &[u8], spans: &mut Vec<otlp::Span>) {
        let Some((stages, published)) = &self.write_stages else { return };
        let WriteStages { queue, log_write, replication, apply } = *stages;
        let durations =
            [("queue", queue), ("log", log_write), ("replicate", replication), ("apply", apply)];
        let total: Duration = durations.iter().map(|(_, took)| *took).sum();
        let mut start = published.checked_sub(total).unwrap_or(self.started.monotonic);
        for (name, took) in durations {
            let end = start + took;
            if !took.is_zero() {
                let stage = TracedOperation { name, attributes: Vec::new() };
                spans.push(self.child_span(parent, stage, start, end));
            }
            start = end;
        }
    }

    fn end_oldest_request(&mut self) {
        if let Some((operation, start)) = self.unanswered_stream_requests.pop_front() {
            self.exporter.export(vec![self.child_span(&self.id, operation, start, Instant::now())]);
        }
    }

    fn call_span(&self, end: Instant, status: &Status) -> otlp::Span {
        let path = self.method.path().trim_start_matches('/');
        let attributes = vec![
            Attribute::text("rpc.method", path),
            Attribute::text("rpc.system.name", "grpc"),
            Attribute::text("rpc.response.status_code", code_name(status.code)),
        ];
        let failure = SpanStatus {
            code: STATUS_ERROR,
            message: otlp::truncated_text(status.message.as_bytes()),
        };
        otlp::Span {
            trace_id: self.context.trace.to_vec(),
            span_id: self.id.to_vec(),
            parent_span_id: self.context.parent.map_or_else(Vec::new, |parent| parent.to_vec()),
            name: path.to_owned(),
            kind: SpanKind::Server.into(),
            start: self.unix_nanos(self.started.monotonic),
            end: self.unix_nanos(end),
            attributes,
            status: is_server_error(status.code).then_some(failure),
        }
    }

    /// Opens a span for a request on a stream. Each response ends the oldest open span.
    fn begin_request(&mut self, message: &Bytes) {
        let Some(operation) = operation::describe(self.method, message) else { return };
        if self.unanswered_stream_requests.len() == UNANSWERED_MAX {
            self.end_oldest_request();
        }
        self.unanswered_stream_requests.push_back((operation, Instant::now()));
    }
}

impl CallObserver for CallSpan {
    fn observe(&mut self, step: CallStep<'_>) {
        match step {
            CallStep::Event(CallEvent::Written(stages, published)) => {
                self.write_stages = Some((*stages, published))
            }
            CallStep::Requested(message) => self.begin_request(message),
            CallStep::Sent(_) => self.end_oldest_request(),
            _ => {}
        }
    }

    fn ended(mut self, end: CallEnding<'_>) {
        let now = Instant::now();
        let status = match end {
            CallEnding::Message(_) => Status::OK,
            CallEnding::Status(status) => status.clone(),
            CallEnding::Dropped => Status::new(Code::Cancelled, ""),
        };
        while !self.unanswered_stream_requests.is_empty() {
            self.end_oldest_request();
        }
        let mut spans = vec![self.call_span(now, &status)];
        let mut parent = self.id.to_vec();
        if let Some(operation) = self.operation.take() {
            let span = self.child_span(&self.id, operation, self.started.monotonic, now);
            parent.clone_from(&span.span_id);
            spans.push(span);
        }
        self.add_stage_spans(&parent, &mut spans);
        self.exporter.export(spans);
    }
}

fn new_id() -> [u8; 8] {
    fastrand::u64(1..).to_be_bytes()
}

/// The codes that count as errors of the server, as in OpenTelemetry's conventions.
fn is_server_error(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// gRPC's name of a code.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpanContext {
    pub(super) trace: [u8; 16],
    /// The id of the client's span, from the call's `traceparent` metadata. `None` if the trace
    /// begins at this server.
    pub(super) parent: Option<[u8; 8]>,
}
