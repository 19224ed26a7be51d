//! Traces for OpenTelemetry: a span for each sampled call, with etcd's names and attributes.
//!
//! ```text
//! etcdserverpb.KV/Put            the call
//! └─ put {key: "a"}              etcd's name of the operation
//!    ├─ queue   ├─ log   ├─ replicate   └─ apply     where the time of a write went
//! ```
//!
//! [`Tracer::observe`] decides about each call. The parent comes from the call's metadata
//! ([`TraceParent`](urd_rpc::trace_parent::TraceParent)). `span` follows a sampled call,
//! `operation` has the names and attributes, and `export` sends the spans from a separate thread.
//! `otlp` has the messages of the collector's protocol.
//!
//! Without `--enable-distributed-tracing` there is no tracer.

mod export;
mod operation;
mod otlp;
mod span;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use urd_config::traces::{MILLION, TraceOptions};
use urd_rpc::Call;
use urd_rpc::observed::CallObserver;

use self::export::Exporter;
pub use self::export::SpanCounts;
use self::span::{CallSpan, SpanContext};

/// Decides which calls are traced. All shards share it.
#[derive(Debug)]
pub struct Tracer {
    /// The sampling rate as a fraction of 2^63. A trace is recorded if 63 bits of its random id are
    /// below this number.
    sampling_threshold: u64,
    exporter: Exporter,
}

impl Tracer {
    /// Starts the export thread. Fails if the collector's address is invalid, but not if the
    /// collector is unreachable.
    pub fn start(
        options: &TraceOptions,
        counts: Arc<SpanCounts>,
        on_thread_start: impl FnOnce() + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let exporter = Exporter::start(options, counts, on_thread_start)?;
        Ok(Arc::new(Self { sampling_threshold: sampling_threshold(options.rate), exporter }))
    }

    /// Decides whether a call is sampled. If so, attaches a span to its reply, which is exported
    /// when the call ends.
    pub fn observe(&self, mut call: Call) -> Call {
        if let Some(context) = self.sample(&call) {
            let span = CallSpan::begin(self.exporter.clone(), context, &call);
            call.reply = span.attach(call.reply);
        }
        call
    }

    /// The context of a call's span, or `None` if it is not sampled. As in etcd, a call with a
    /// `traceparent` follows that header's "sampled" flag. Other calls are sampled at the
    /// configured rate.
    fn sample(&self, call: &Call) -> Option<SpanContext> {
        if let Some(parent) = call.parent {
            let context = SpanContext { trace: parent.trace, parent: Some(parent.span) };
            return parent.is_sampled.then_some(context);
        }
        let trace = fastrand::u128(1..).to_be_bytes();
        is_sampled(trace, self.sampling_threshold).then_some(SpanContext { trace, parent: None })
    }

    /// Sends the queued spans, and blocks for at most `export::FLUSH_TIMEOUT`.
    pub fn flush(&self) {
        self.exporter.flush();
    }
}

/// Converts `rate`, in samples per million calls, to a fraction of 2^63.
fn sampling_threshold(rate: u32) -> u64 {
    let threshold = u128::from(rate) * (1 << 63) / u128::from(MILLION);
    u64::try_from(threshold).unwrap_or(u64::MAX)
}

/// Whether a trace is recorded. The upper 63 bits of its id's lower half decide, so all processes
/// with equal rates sample the same traces.
fn is_sampled(trace: [u8; 16], sampling_threshold: u64) -> bool {
    let id = u128::from_be_bytes(trace) as u64;
    id >> 1 < sampling_threshold
}
