//! The thread that writes the lines of the log to its outputs.
//!
//! If the [`WriterQueue`] is full, lines are dropped, and a later line reports their number. If an
//! output fails, for example because its disk is full, it misses lines that the other outputs get.
//! An output that blocks, such as a full pipe, delays the other outputs, because one thread writes
//! to all of them.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use urd_base::queue::WriterQueue;

use super::sink::Sink;

/// Most bytes of log lines that may wait for the writer thread: about five thousand lines. Further
/// lines are dropped.
pub(super) const QUEUED_BYTES_MAX: usize = 1 << 20;

/// Sends log lines to the thread that writes them to the outputs. Clones share one buffer.
#[derive(Clone)]
pub(super) struct LogQueue(Arc<WriterQueue<u8>>);

impl LogQueue {
    pub(super) fn start(
        outputs: Vec<Box<dyn Write + Send>>,
        format_notice: impl Fn(u64, Option<&io::Error>) -> String + Send + 'static,
    ) -> io::Result<Self> {
        let mut outputs: Vec<_> = outputs.into_iter().map(Sink::new).collect();
        let mut batch = Vec::new();
        let write = move |queue: Arc<WriterQueue<u8>>| loop {
            queue.wait_for_items();
            let dropped_lines = queue.take(&mut batch);
            // Return the batch's bytes to the queue's capacity, so that new lines fit while it is
            // written.
            queue.release_capacity(batch.len());
            if dropped_lines > 0 {
                batch.extend_from_slice(format_notice(dropped_lines, None).as_bytes());
            }
            for output in &mut outputs {
                output.write(&batch, &format_notice);
            }
            batch.clear();
        };
        WriterQueue::start("log", QUEUED_BYTES_MAX, write).map(Self)
    }

    /// Queues a log line, which must end with a line break. If the queue is full, the line is
    /// dropped and counted as lost.
    pub(super) fn push(&self, line: &str) {
        self.0.push(line.len(), |queued| queued.extend_from_slice(line.as_bytes()));
    }

    /// Waits until all queued lines are written. Returns false if that takes longer than `timeout`.
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        self.0.flush(timeout)
    }
}
