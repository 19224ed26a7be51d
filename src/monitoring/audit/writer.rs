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

/// Memory for audit records that wait to be written. The most is enough for tens of thousands.
pub(super) fn queued_bytes_max(planned_bytes: u64) -> usize {
    planned_bytes.min(16 << 20) as usize
}

/// How long the writer thread lets records accumulate before it writes a batch.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// Buffered audit lines are written to the file as soon as they reach this size.
const WRITE_THRESHOLD_BYTES: usize = 256 << 10;
/// Shortest time between two warnings that audit lines were lost.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Numbers of written and of lost audit lines, for the metrics.
#[derive(Debug, Default)]
pub struct AuditCounts {
    pub written: AtomicU64,
    pub lost: AtomicU64,
}

pub(super) struct AuditWriter {
    path: PathBuf,
    sink: Sink,
    counts: Arc<AuditCounts>,
    warning_throttle: Throttle,
    unwritten_lines: String,
}

impl AuditWriter {
    pub(super) fn new(path: PathBuf, sink: Sink, counts: Arc<AuditCounts>) -> Self {
        Self {
            path,
            sink,
            counts,
            warning_throttle: Throttle::new(WARNING_INTERVAL),
            unwritten_lines: String::new(),
        }
    }

    /// Records count against the queue's limit until they have been written.
    pub(super) fn run(mut self, queue: &WriterQueue<AuditRecord>) {
        loop {
            let mut records = Vec::new();
            let mut unreleased_bytes = 0;
            // `wait_for_items` returns true if the queue was empty.
            if queue.wait_for_items() {
                // Let records accumulate, so that a busy shard seldom has to wake the writer
                // thread.
                queue.pause_until_size(GATHER_TIME, usize::MAX);
            }
            let lost = queue.take(&mut records);
            for record in records {
                unreleased_bytes += record.queued_bytes();
                line::append(&mut self.unwritten_lines, &record);
                if self.unwritten_lines.len() >= WRITE_THRESHOLD_BYTES {
                    self.write_lines();
                    queue.release_capacity(mem::take(&mut unreleased_bytes));
                }
            }
            if lost > 0 {
                self.unwritten_lines.push_str(&line::lost_lines_notice(lost, None));
                self.record_lost(lost, "it is written too slowly");
            }
            self.write_lines();
            queue.release_capacity(unreleased_bytes);
        }
    }

    /// Lost lines are counted, but not retried.
    fn write_lines(&mut self) {
        if self.unwritten_lines.is_empty() {
            return;
        }
        let lines = self.unwritten_lines.bytes().filter(|byte| *byte == b'\n').count() as u64;
        let lost = self.sink.write(self.unwritten_lines.as_bytes(), &line::lost_lines_notice);
        self.unwritten_lines.clear();
        self.counts.written.fetch_add(lines.saturating_sub(lost), Relaxed);
        if lost > 0 {
            self.record_lost(lost, "the file cannot be written");
        }
    }

    fn record_lost(&mut self, lost: u64, reason: &str) {
        self.counts.lost.fetch_add(lost, Relaxed);
        if self.warning_throttle.admit() {
            tracing::warn!(path = %self.path.display(), lost, reason, "lines of the audit log are lost");
        }
    }
}
