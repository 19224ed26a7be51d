//! The thread that formats the queued records, and writes them to the file.

use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use urd_base::queue::WriterQueue;
use urd_base::throttle::Throttle;
use urd_system::logging::Sink;

use super::line;
use super::record::AuditRecord;

/// Memory limit for audit records that wait to be written. It is enough for tens of thousands.
pub(super) const QUEUED_BYTES_MAX: usize = 16 << 20;
/// How long the writer thread lets records accumulate before it writes a batch.
const GATHER: Duration = Duration::from_millis(10);
/// Buffered audit lines are written to the file as soon as they reach this size.
const WRITE_BYTES: usize = 256 << 10;
/// Shortest time between two warnings that audit lines were lost.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Numbers of written and of lost audit lines, for the metrics.
#[derive(Debug, Default)]
pub struct AuditCounts {
    /// Lines written to the file.
    pub written: AtomicU64,
    /// Lines that are missing in the file.
    pub lost: AtomicU64,
}

/// The state of the thread that writes the audit log.
pub(super) struct AuditWriter {
    path: PathBuf,
    sink: Sink,
    status: Arc<AuditCounts>,
    /// Limits the warnings about lost audit lines.
    warnings: Throttle,
    /// Formatted audit lines that are not yet written to the file.
    text: String,
}

impl AuditWriter {
    pub(super) fn new(path: PathBuf, sink: Sink, status: Arc<AuditCounts>) -> Self {
        Self { path, sink, status, warnings: Throttle::new(WARNING_INTERVAL), text: String::new() }
    }

    /// The loop of the audit log's thread: formats the queued records, and writes them to the file. Records count against the
    /// queue's limit until they are written. A line reports how many the full queue has dropped.
    pub(super) fn run(mut self, queue: &WriterQueue<AuditRecord>) {
        loop {
            let mut records = Vec::new();
            let mut bytes = 0;
            if queue.wait() {
                // Let records accumulate, so that a busy shard seldom has to wake the writer thread.
                queue.pause(GATHER, usize::MAX);
            }
            let lost = queue.take(&mut records);
            for record in records {
                bytes += record.bytes();
                line::write(&mut self.text, &record);
                if self.text.len() >= WRITE_BYTES {
                    self.write();
                    queue.release(mem::take(&mut bytes));
                }
            }
            if lost > 0 {
                self.text.push_str(&line::of_lost_lines(lost, None));
                self.record_lost(lost, "it is written too slowly");
            }
            self.write();
            queue.release(bytes);
        }
    }

    /// Writes the buffered lines to the audit file, and counts them as written or lost. Lost lines are not retried.
    fn write(&mut self) {
        if self.text.is_empty() {
            return;
        }
        let lines = self.text.bytes().filter(|byte| *byte == b'\n').count() as u64;
        let lost = self.sink.write(self.text.as_bytes(), &line::of_lost_lines);
        self.text.clear();
        self.status.written.fetch_add(lines.saturating_sub(lost), Relaxed);
        if lost > 0 {
            self.record_lost(lost, "the file cannot be written");
        }
    }

    fn record_lost(&mut self, lost: u64, reason: &str) {
        self.status.lost.fetch_add(lost, Relaxed);
        if self.warnings.admit() {
            tracing::warn!(path = %self.path.display(), lost, reason, "lines of the audit log are lost");
        }
    }
}
