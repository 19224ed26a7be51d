//! Sends spans to a collector, from a separate thread.
//!
//! Shards only put spans into a bounded queue. If the collector is slow or cannot be reached, spans
//! are lost and counted, and one warning is logged.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::runtime;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tonic::Status as Failure;
use urd_base::queue::WriterQueue;
use urd_client::call::EndpointConnection;
use urd_client::connect::{Connector, ServerAddress};
use urd_config::traces::TraceOptions;

use super::otlp::{
    Attribute, EXPORT, ExportRequest, ExportResponse, InstrumentationScope, Resource,
    ResourceSpans, ScopeSpans, Span,
};

/// Memory of the spans that are queued or being sent: enough for about 2,000 calls.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// Spans in one request to the collector: OpenTelemetry's default.
const BATCH_SPANS_MAX: usize = 512;
/// Memory of queued spans at which they are sent without waiting for more.
const GATHERED_BYTES_MAX: usize = 128 << 10;
/// Largest response of the collector: gRPC's default.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Longest time for which the exporter waits for more spans before it sends the queued ones to the
/// collector.
const GATHER_TIME: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before the only retry of a failed export.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long an exiting process waits for the export of its last spans. That export is not retried.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Queues spans for the thread that sends them to the collector. Clones share one queue.
#[derive(Clone, Debug)]
pub(super) struct Exporter {
    /// One `Vec` per traced call.
    queue: Arc<WriterQueue<Vec<Span>>>,
    counts: Arc<SpanCounts>,
}

impl Exporter {
    /// The connection has no TLS and is made lazily, so the collector need not be reachable yet.
    pub(super) fn start(
        options: &TraceOptions,
        counts: Arc<SpanCounts>,
        on_thread_start: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let address = ServerAddress::Tcp(options.collector.clone());
        let is_encrypted = false;
        let endpoint = address
            .endpoint(is_encrypted)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let collector = Collector {
            name: options.collector.clone(),
            resource: describe_service(options),
            counts: Arc::clone(&counts),
            is_failing: false,
        };
        // Keep tokio's blocking thread for ever: if the process is at its thread limit, tokio
        // panics when it starts a new one.
        let runtime = runtime::Builder::new_current_thread()
            .thread_name("urd-traces")
            .thread_keep_alive(Duration::MAX)
            .enable_all()
            .build()?;
        let queue = WriterQueue::start("urd-traces", QUEUED_BYTES_MAX, move |queue| {
            on_thread_start();
            runtime.block_on(async move {
                let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
                let channel = Connector::new(address, None).lazy_channel(&endpoint);
                // There is only one collector, so the connection needs no label for its endpoint:
                // `()`.
                collector
                    .run(queue, &EndpointConnection::new((), channel, RESPONSE_BYTES_MAX))
                    .await;
            });
        })?;
        Ok(Self { queue, counts })
    }

    /// Queues one call's spans for the collector. If the queue is full, drops them and counts them
    /// as lost.
    pub(super) fn export(&self, spans: Vec<Span>) {
        let count = spans.len() as u64;
        if !self.queue.push(held_bytes(&spans), |calls| calls.push(spans)) {
            self.counts.lost.fetch_add(count, Relaxed);
        }
    }

    /// Sends the queued spans at the end of the process.
    pub(super) fn flush(&self) {
        self.queue.end();
        self.queue.flush(FLUSH_TIMEOUT);
    }
}

fn held_bytes(spans: &[Span]) -> usize {
    spans.iter().map(Span::held_bytes).sum()
}

fn describe_service(options: &TraceOptions) -> Resource {
    let mut attributes = vec![Attribute::text("service.name", &options.service)];
    attributes
        .extend(options.instance.as_ref().map(|id| Attribute::text("service.instance.id", id)));
    Resource { attributes }
}

struct Collector {
    /// The collector's address, for log messages.
    name: String,
    resource: Resource,
    counts: Arc<SpanCounts>,
    /// Whether the last export lost spans. If so, further losses are not logged.
    is_failing: bool,
}

impl Collector {
    async fn run(
        mut self,
        queue: Arc<WriterQueue<Vec<Span>>>,
        connection: &EndpointConnection<()>,
    ) {
        loop {
            let shared = Arc::clone(&queue);
            // Wait for spans on a blocking thread, so that the runtime can answer the collector's
            // pings meanwhile.
            let gathering = spawn_blocking(move || {
                shared.wait_for_items();
                shared.pause_until_size(GATHER_TIME, GATHERED_BYTES_MAX);
            });
            gathering.await.ok();
            let mut calls = Vec::new();
            queue.take(&mut calls);
            let mut calls = calls.into_iter();
            while calls.len() > 0 {
                let mut spans = Vec::new();
                while spans.len() < BATCH_SPANS_MAX
                    && let Some(call) = calls.next()
                {
                    spans.extend(call);
                }
                let bytes = held_bytes(&spans);
                self.send(connection, spans, !queue.is_ending()).await;
                queue.release_capacity(bytes);
            }
        }
    }

    /// Sends one batch, and counts its spans as exported or lost.
    async fn send(
        &mut self,
        connection: &EndpointConnection<()>,
        spans: Vec<Span>,
        may_retry: bool,
    ) {
        let count = spans.len() as u64;
        let scope = InstrumentationScope {
            name: "urd".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let scopes = vec![ScopeSpans { scope: Some(scope), spans }];
        let resources = vec![ResourceSpans { resource: Some(self.resource.clone()), scopes }];
        let request = ExportRequest { resources };
        let mut outcome = call_export(connection, request.clone()).await;
        if outcome.is_err() && may_retry {
            sleep(RETRY_PAUSE).await;
            outcome = call_export(connection, request).await;
        }
        let (lost, reason) = match outcome {
            Ok(response) => {
                let partial = response.partial_success.unwrap_or_default();
                let rejected = u64::try_from(partial.rejected_spans).unwrap_or_default();
                (rejected.min(count), partial.error_message)
            }
            Err(failure) => (count, failure.message().to_owned()),
        };
        self.counts.exported.fetch_add(count - lost, Relaxed);
        self.counts.lost.fetch_add(lost, Relaxed);
        let was_failing = std::mem::replace(&mut self.is_failing, lost > 0);
        if lost > 0 && !was_failing {
            let collector = &*self.name;
            tracing::warn!(
                collector,
                lost,
                reason,
                "spans are lost: the collector does not accept them"
            );
        }
    }
}

async fn call_export(
    connection: &EndpointConnection<()>,
    request: ExportRequest,
) -> Result<ExportResponse, Failure> {
    let call = connection.unary(EXPORT, &connection.metadata, request);
    let timed_out = |_| Failure::deadline_exceeded("it does not respond in time");
    timeout(EXPORT_TIMEOUT, call).await.map_err(timed_out)?
}

#[derive(Debug, Default)]
pub struct SpanCounts {
    /// Spans that a collector has accepted.
    pub exported: AtomicU64,
    /// Spans that no collector has accepted.
    pub lost: AtomicU64,
}
