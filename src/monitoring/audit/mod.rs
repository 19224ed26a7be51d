//! The audit log: who changed what, a JSON object a line.
//!
//! ```text
//! {"ts":"2026-01-02T03:04:05.678901Z","user":"alice","address":"10.0.0.7:4242",
//!  "method":"etcdserverpb.KV/Put","key":"config/a","revision":7}
//! ```
//!
//! Values and passwords are left out.
//!
//! [`calls`] follows the calls of gRPC and of the gateway, [`requests`] those of the v2 API. They
//! record the request as it came; a thread decodes it (`changes`), formats the line (`line`), and
//! writes it (`writer`). Nobody waits for that thread: if it does not keep up, or the file cannot
//! be written, lines are lost, counted, and reported in the file.

pub mod calls;
mod changes;
mod fields;
mod line;
mod record;
pub mod requests;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use urd_base::ownership;
use urd_base::queue::WriterQueue;
use urd_config::log::Rotation;
use urd_system::logging::Sink;

use self::record::AuditRecord;
pub use self::writer::AuditCounts;
use self::writer::{AuditWriter, queued_bytes_max};

/// How long an exiting process waits for the queued audit records to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The audit log of a member. All shards share it.
#[derive(Debug)]
pub struct AuditLog {
    queue: Arc<WriterQueue<AuditRecord>>,
}

impl AuditLog {
    /// Opens the file for appending and starts the writer thread.
    pub fn start(
        path: &Path,
        rotation: Option<&Rotation>,
        queue_bytes: u64,
        counts: Arc<AuditCounts>,
        on_thread_start: impl FnOnce() + Send + 'static,
    ) -> Result<Arc<Self>, OpenError> {
        let open_error = |error| OpenError { path: path.to_owned(), error };
        let sink = Sink::open(path, rotation).map_err(open_error)?;
        let writer = AuditWriter::new(path.to_owned(), sink, counts);
        let queue = WriterQueue::start("urd-audit", queued_bytes_max(queue_bytes), move |queue| {
            on_thread_start();
            writer.run(&queue);
        });
        Ok(Arc::new(Self { queue: queue.map_err(open_error)? }))
    }

    /// Queues a record, or counts it as lost if the queue is full.
    fn push(&self, record: AuditRecord) {
        self.queue.push(record.queued_bytes(), |records| records.push(record));
    }

    /// Waits until the queued audit records are written, for `FLUSH_TIMEOUT` at most.
    pub fn flush(&self) {
        if !self.queue.flush(FLUSH_TIMEOUT) {
            tracing::warn!("the last lines of the audit log were not written in time");
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("open the audit log {}: {error}{}", path.display(), ownership::explain(path, error))]
pub struct OpenError {
    path: PathBuf,
    error: io::Error,
}
