//! Sends spans to a collector, from a separate thread.
//!
//! Shards only put spans into a bounded channel. If the collector is slow or cannot be reached, spans are lost and counted, and
//! one warning is logged.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc as blocking};
use std::time::Duration;
use std::{io, thread};

use http::uri::PathAndQuery;
use tokio::runtime;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::{sleep, timeout};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status as Failure};
use tonic_prost::ProstCodec;
use urd_client::connect::{Connector, ServerAddress};

use super::otlp::{
    Attribute, EXPORT, ExportRequest, ExportResponse, Resource, ResourceSpans, Scope, ScopeSpans,
    Span,
};

/// Calls whose spans may wait, and spans that are sent at once: the defaults of OpenTelemetry's SDKs.
const QUEUED_MAX: usize = 2048;
const BATCH_MAX: usize = 512;
/// How long a batch gathers spans.
const GATHER: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before the second attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long the end of the process waits for the last spans. They are sent once only.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

enum Message {
    Spans(Vec<Span>),
    /// Export the queued spans, then drop the sender to wake the caller.
    Flush(blocking::Sender<()>),
}

/// Queues spans for the thread that sends them to the collector. Clones share one channel.
#[derive(Clone, Debug)]
pub(super) struct Exporter {
    sender: Sender<Message>,
    status: Arc<Status>,
}

impl Exporter {
    pub(super) fn start(
        options: &Options,
        status: Arc<Status>,
        begin: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let address = ServerAddress::Tcp(options.collector.clone());
        let endpoint = address.endpoint(false);
        let endpoint =
            endpoint.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        let collector = Collector {
            name: options.collector.clone(),
            resource: resource(options),
            status: Arc::clone(&status),
            is_failing: false,
        };
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        thread::Builder::new().name("urd-traces".to_owned()).spawn(move || {
            begin();
            runtime.block_on(async move {
                let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
                let channel = endpoint.connect_with_connector_lazy(Connector::new(address, None));
                collector.run(receiver, Grpc::new(channel)).await;
            });
        })?;
        Ok(Self { sender, status })
    }

    /// Exports spans later, or counts them as lost if too many wait.
    pub(super) fn export(&self, spans: Vec<Span>) {
        let count = spans.len() as u64;
        if self.sender.try_send(Message::Spans(spans)).is_err() {
            self.status.lost.fetch_add(count, Relaxed);
        }
    }

    pub(super) fn flush(&self) {
        let (done, ended) = blocking::channel();
        if self.sender.try_send(Message::Flush(done)).is_ok() {
            // An error means that the spans were sent, or that it took too long.
            ended.recv_timeout(FLUSH_TIMEOUT).ok();
        }
    }
}

fn resource(options: &Options) -> Resource {
    let mut attributes = vec![Attribute::text("service.name", &options.service)];
    attributes
        .extend(options.instance.as_ref().map(|id| Attribute::text("service.instance.id", id)));
    Resource { attributes }
}

struct Collector {
    /// The collector's address, for log messages.
    name: String,
    resource: Resource,
    status: Arc<Status>,
    /// The last batch was lost, and the log has a warning.
    is_failing: bool,
}

impl Collector {
    async fn run(mut self, mut receiver: Receiver<Message>, mut client: Grpc<Channel>) {
        while let Some(first) = receiver.recv().await {
            let mut spans = Vec::new();
            let mut flushed = take(first, &mut spans);
            // The batch also ends when the time for gathering is over.
            let gathering = async {
                while flushed.is_none() && spans.len() < BATCH_MAX {
                    let Some(next) = receiver.recv().await else { return };
                    flushed = take(next, &mut spans);
                }
            };
            timeout(GATHER, gathering).await.ok();
            if !spans.is_empty() {
                self.send(&mut client, spans, flushed.is_none()).await;
            }
            drop(flushed);
        }
    }

    async fn send(&mut self, client: &mut Grpc<Channel>, spans: Vec<Span>, may_retry: bool) {
        let count = spans.len() as u64;
        let scope = Scope { name: "urd".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
        let scopes = vec![ScopeSpans { scope: Some(scope), spans }];
        let resources = vec![ResourceSpans { resource: Some(self.resource.clone()), scopes }];
        let request = ExportRequest { resources };
        let mut outcome = export(client, request.clone()).await;
        if outcome.is_err() && may_retry {
            sleep(RETRY_PAUSE).await;
            outcome = export(client, request).await;
        }
        let (lost, reason) = match outcome {
            Ok(response) => {
                let partial = response.partial_success.unwrap_or_default();
                let rejected = u64::try_from(partial.rejected_spans).unwrap_or_default();
                (rejected.min(count), partial.error_message)
            }
            Err(failure) => (count, failure.message().to_owned()),
        };
        self.status.exported.fetch_add(count - lost, Relaxed);
        self.status.lost.fetch_add(lost, Relaxed);
        let was_failing = std::mem::replace(&mut self.is_failing, lost > 0);
        if lost > 0 && !was_failing {
            let collector = &*self.name;
            tracing::warn!(
                collector,
                lost,
                reason,
                "spans are lost: the collector does not take them"
            );
        }
    }
}

/// Adds the spans of a message. A flush returns its sender.
fn take(message: Message, spans: &mut Vec<Span>) -> Option<blocking::Sender<()>> {
    match message {
        Message::Spans(more) => {
            spans.extend(more);
            None
        }
        Message::Flush(done) => Some(done),
    }
}

async fn export(
    client: &mut Grpc<Channel>,
    request: ExportRequest,
) -> Result<ExportResponse, Failure> {
    let call = async {
        client.ready().await.map_err(|error| Failure::unavailable(error.to_string()))?;
        let codec = ProstCodec::<ExportRequest, ExportResponse>::default();
        let path = PathAndQuery::from_static(EXPORT);
        client.unary(Request::new(request), path, codec).await
    };
    let late = |_| Failure::deadline_exceeded("it does not respond in time");
    Ok(timeout(EXPORT_TIMEOUT, call).await.map_err(late)??.into_inner())
}

/// Settings of the export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// `host:port` of the collector.
    pub collector: String,
    /// `service.name` of the spans.
    pub service: String,
    /// `service.instance.id`.
    pub instance: Option<String>,
    /// How many of a million traces that begin here are recorded. Traces of clients are recorded if the client does so.
    pub rate: u32,
}

/// Counters for the metrics.
#[derive(Debug, Default)]
pub struct Status {
    /// Spans that a collector has accepted.
    pub exported: AtomicU64,
    /// Spans that no collector has accepted.
    pub lost: AtomicU64,
}
