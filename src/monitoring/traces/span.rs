//! Follows one sampled call, and makes its spans.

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

/// Most unanswered requests of one gRPC stream that have an open span. One more request ends the oldest span early.
const WAITING_MAX: usize = 16;

/// The span of one sampled call, from its beginning to its end.
pub(super) struct CallSpan {
    exporter: Exporter,
    place: SpanContext,
    id: [u8; 8],
    method: Method,
    /// The encoded request of the traced call. Empty if the method streams requests.
    message: Bytes,
    /// When the call began, on the wall clock and on the monotonic clock.
    begun: (SystemTime, Instant),
    /// The durations of the traced write's stages, and when it was published. `None` until then, and for other calls.
    written: Option<(WriteStages, Instant)>,
    /// The traced stream's requests that still wait for a response, oldest first, each with the start time of its span.
    waiting: VecDeque<(TracedOperation, Instant)>,
}

impl CallSpan {
    /// Begins the span of a sampled call. `place` names its trace and its parent span.
    pub(super) fn begin(exporter: Exporter, place: SpanContext, call: &Call) -> Self {
        Self {
            exporter,
            place,
            id: new_id(),
            method: call.method,
            message: call.message.clone(),
            begun: (SystemTime::now(), Instant::now()),
            written: None,
            waiting: VecDeque::new(),
        }
    }

    /// Converts `at` to nanoseconds of Unix time.
    fn unix(&self, at: Instant) -> u64 {
        let (time, instant) = self.begun;
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let before = instant.saturating_duration_since(at);
        let at = (since + at.saturating_duration_since(instant)).saturating_sub(before);
        u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
    }

    /// The span of an operation inside this call, below the span with the id `parent`.
    fn child(
        &self,
        parent: [u8; 8],
        operation: TracedOperation,
        start: Instant,
        end: Instant,
    ) -> otlp::Span {
        otlp::Span {
            trace_id: self.place.trace.to_vec(),
            span_id: new_id().to_vec(),
            parent_span_id: parent.to_vec(),
            name: operation.name.to_owned(),
            kind: SpanKind::Internal.into(),
            start: self.unix(start),
            end: self.unix(end),
            attributes: operation.attributes,
            status: None,
        }
    }

    /// Adds a child span for each stage of a write. The last stage ends when the write was published.
    fn stages(&self, parent: [u8; 8], spans: &mut Vec<otlp::Span>) {
        let Some((stages, published)) = &self.written else { return };
        let WriteStages { queue, log_write, replication, apply } = *stages;
        let took =
            [("queue", queue), ("log", log_write), ("replicate", replication), ("apply", apply)];
        let whole: Duration = took.iter().map(|(_, took)| *took).sum();
        let mut start = published.checked_sub(whole).unwrap_or(self.begun.1);
        for (name, took) in took {
            let end = start + took;
            if !took.is_zero() {
                let stage = TracedOperation { name, attributes: Vec::new() };
                spans.push(self.child(parent, stage, start, end));
            }
            start = end;
        }
    }

    /// Ends and exports the span of the oldest unanswered request of this gRPC stream, if there is one.
    fn end_request(&mut self) {
        if let Some((operation, start)) = self.waiting.pop_front() {
            self.exporter.export(vec![self.child(self.id, operation, start, Instant::now())]);
        }
    }

    /// The span of the whole gRPC call, which has ended at `end` with `status`.
    fn call(&self, end: Instant, status: &Status) -> otlp::Span {
        let path = self.method.path().trim_start_matches('/');
        let attributes = vec![
            Attribute::text("rpc.method", path),
            Attribute::text("rpc.system.name", "grpc"),
            Attribute::text("rpc.response.status_code", code_name(status.code)),
        ];
        // 2 is OpenTelemetry's status code for an error.
        let failure = SpanStatus { code: 2, message: status.message.clone().into_owned() };
        otlp::Span {
            trace_id: self.place.trace.to_vec(),
            span_id: self.id.to_vec(),
            parent_span_id: self.place.parent.map_or_else(Vec::new, |parent| parent.to_vec()),
            name: path.to_owned(),
            kind: SpanKind::Server.into(),
            start: self.unix(self.begun.1),
            end: self.unix(end),
            attributes,
            status: if is_failure(status.code) { Some(failure) } else { None },
        }
    }

    /// Opens a span for a request on a gRPC stream. Each response ends the oldest open span. So does a new request while
    /// `WAITING_MAX` spans are open.
    fn requested(&mut self, message: &Bytes) {
        let Some(operation) = operation::of(self.method, message) else { return };
        if self.waiting.len() == WAITING_MAX {
            self.end_request();
        }
        self.waiting.push_back((operation, Instant::now()));
    }
}

impl CallObserver for CallSpan {
    fn observe(&mut self, step: CallStep<'_>) {
        match step {
            CallStep::Event(CallEvent::Written(stages, published)) => {
                self.written = Some((*stages, published))
            }
            CallStep::Requested(message) => self.requested(message),
            CallStep::Sent(_) => self.end_request(),
            _ => {}
        }
    }

    /// Exports the spans of a finished call: the call itself, below it etcd's operation, and below that the stages of a write.
    fn ended(mut self, end: CallEnding<'_>) {
        let now = Instant::now();
        let status = match end {
            CallEnding::Message(_) => Status::OK,
            CallEnding::Status(status) => status.clone(),
            CallEnding::Dropped => Status::new(Code::Cancelled, ""),
        };
        while !self.waiting.is_empty() {
            self.end_request();
        }
        let mut spans = vec![self.call(now, &status)];
        let mut parent = self.id;
        if !self.method.streams_requests()
            && let Some(operation) = operation::of(self.method, &self.message)
        {
            let span = self.child(self.id, operation, self.begun.1, now);
            parent = span.span_id.as_slice().try_into().unwrap_or(self.id);
            spans.push(span);
        }
        self.stages(parent, &mut spans);
        self.exporter.export(spans);
    }
}

fn new_id() -> [u8; 8] {
    fastrand::u64(1..).to_be_bytes()
}

/// The codes that count as errors of the server, as in OpenTelemetry's conventions.
fn is_failure(code: Code) -> bool {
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

/// The ids of the trace that a span belongs to, and of its parent span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpanContext {
    pub(super) trace: [u8; 16],
    /// The id of the client's span, from the call's `traceparent` metadata. `None` if the trace begins at this server.
    pub(super) parent: Option<[u8; 8]>,
}
