//! A bounded queue of records, and the thread that writes them to the file.
//!
//! A shard only appends a record. The thread takes all of them at once, and waits a moment before that, so that a busy shard
//! seldom has to wake it.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use super::line;
use super::record::Record;
use crate::logging::FileSink;

/// Memory for records that are not written yet: tens of thousands.
pub(super) const QUEUED_BYTES_MAX: usize = 16 << 20;
/// How long the thread gathers records.
const GATHER: Duration = Duration::from_millis(10);
/// Bytes of lines that are written at once.
const WRITE_BYTES: usize = 256 << 10;
/// Pause between two warnings in the member's log.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The bounded queue of audit records, which a thread writes to the file.
#[derive(Debug)]
pub(super) struct Queue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when the thread waits and there is a record.
    filled: Condvar,
    /// Notified when all records are written.
    drained: Condvar,
}

#[derive(Debug, Default)]
struct State {
    records: Vec<Record>,
    /// Size of all records that are not written yet.
    bytes: usize,
    /// Records that found the queue full since the thread last looked.
    lost: u64,
    is_waiting: bool,
}

impl Queue {
    pub(super) fn start(
        path: PathBuf,
        sink: FileSink,
        status: Arc<Status>,
        begin: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let writer = Writer {
            shared: Arc::clone(&shared),
            path,
            sink,
            status,
            warned: None,
            text: String::new(),
        };
        thread::Builder::new().name("urd-audit".to_owned()).spawn(move || {
            begin();
            writer.run();
        })?;
        Ok(Self(shared))
    }

    /// Adds a record, or counts it as lost if the queue is full.
    pub(super) fn push(&self, record: Record) {
        let bytes = record.bytes();
        let mut state = self.0.lock();
        if state.bytes + bytes > QUEUED_BYTES_MAX {
            state.lost += 1;
        } else {
            state.bytes += bytes;
            state.records.push(record);
        }
        let is_waiting = mem::take(&mut state.is_waiting);
        drop(state);
        if is_waiting {
            self.0.filled.notify_one();
        }
    }

    /// Memory of the records that are not written.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// Waits until all records are written. Returns false if that takes longer than `timeout`.
    pub(super) fn flush(&self, timeout: Duration) -> bool {
        let is_busy = |state: &mut State| state.bytes > 0;
        let wait = self.0.drained.wait_timeout_while(self.0.lock(), timeout, is_busy);
        let (_state, result) = wait.unwrap_or_else(PoisonError::into_inner);
        !result.timed_out()
    }
}

impl Shared {
    /// Ignores a poisoned lock: the state is consistent after every statement.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for records. Returns them with the number of lost ones.
    fn take(&self) -> (Vec<Record>, u64) {
        let mut state = self.lock();
        if state.records.is_empty() && state.lost == 0 {
            state.is_waiting = true;
            let is_idle = |state: &mut State| state.is_waiting;
            let wait = self.filled.wait_while(state, is_idle);
            drop(wait.unwrap_or_else(PoisonError::into_inner));
            thread::sleep(GATHER);
            state = self.lock();
        }
        (mem::take(&mut state.records), mem::take(&mut state.lost))
    }

    fn written(&self, bytes: usize) {
        let mut state = self.lock();
        state.bytes -= bytes;
        if state.bytes == 0 {
            self.drained.notify_all();
        }
    }
}

struct Writer {
    shared: Arc<Shared>,
    path: PathBuf,
    sink: FileSink,
    status: Arc<Status>,
    /// When the last warning was logged.
    warned: Option<Instant>,
    /// Lines to write.
    text: String,
}

impl Writer {
    fn run(mut self) {
        loop {
            let (records, lost) = self.shared.take();
            let mut bytes = 0;
            for record in records {
                bytes += record.bytes();
                line::write(&mut self.text, &record);
                if self.text.len() >= WRITE_BYTES {
                    self.write();
                    self.shared.written(mem::take(&mut bytes));
                }
            }
            if lost > 0 {
                line::write_lost(&mut self.text, lost, None);
                self.record_lost(lost, "it is written too slowly");
            }
            self.write();
            self.shared.written(bytes);
        }
    }

    fn write(&mut self) {
        if self.text.is_empty() {
            return;
        }
        let lines = self.text.bytes().filter(|byte| *byte == b'\n').count() as u64;
        let lost = self.sink.write(self.text.as_bytes(), |lost, error| {
            let mut text = String::new();
            line::write_lost(&mut text, lost, Some(error));
            text
        });
        self.text.clear();
        self.status.written.fetch_add(lines.saturating_sub(lost), Relaxed);
        if lost > 0 {
            self.record_lost(lost, "the file cannot be written");
        }
    }

    fn record_lost(&mut self, lost: u64, reason: &str) {
        self.status.lost.fetch_add(lost, Relaxed);
        if self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            let path: &Path = &self.path;
            tracing::warn!(path = %path.display(), lost, reason, "lines of the audit log are lost");
        }
    }
}

/// Counters for the metrics.
#[derive(Debug, Default)]
pub struct Status {
    written: AtomicU64,
    lost: AtomicU64,
}

impl Status {
    /// Lines written to the file.
    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// Lines that are missing in the file.
    pub fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }
}
