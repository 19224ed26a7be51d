//! Keeps the file [`log_end`](urd_start::data_dir::log_end) up to date, on a separate thread, so that no request waits for
//! it.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use urd_runtime as runtime;
use urd_start::data_dir::log_end::LogEndFile;
use urd_wal::LogPosition;

/// Records the log's durable end in the file `log-end`, so that the next start can detect a truncated log.
pub struct EndRecorder {
    /// The log position that was last sent to the thread that writes the file `log-end`.
    last_sent: LogPosition,
    /// The thread that writes the file `log-end`, and its channel. `None` if the file cannot be written, as on a full disk: the
    /// member runs anyway.
    writer: Option<(Sender<LogPosition>, JoinHandle<()>)>,
}

impl EndRecorder {
    /// Writes the `end` of the just opened raft log to the file `log-end`, and starts a thread on `cpus` for later updates. After
    /// a failure it only warns: the member runs without that file.
    pub fn start(state_dir: &Path, end: LogPosition, cpus: &[usize]) -> Self {
        let start_writer = || -> io::Result<_> {
            let file = LogEndFile::create(state_dir, end)?;
            let directory = File::open(state_dir)?;
            let (sender, ends) = mpsc::channel();
            let cpus = cpus.to_vec();
            let thread = urd_base::thread::spawn("urd-log-end", move || {
                // Ignore a failure to set the CPU affinity: this thread then just shares the log shard's CPU.
                runtime::set_affinity(&cpus).ok();
                file.sync()
                    .and_then(|()| directory.sync_all())
                    .unwrap_or_else(|error| warn_of_write_failure(&error));
                drop(directory);
                write_ends(file, end, &ends);
            })?;
            Ok((sender, thread))
        };
        Self { last_sent: end, writer: start_writer().inspect_err(warn_of_write_failure).ok() }
    }

    /// Queues a write of the raft log's durable `end` to the file `log-end`: once per raft tick, and at once in a new segment.
    pub fn update(&mut self, end: LogPosition, has_ticked: bool) {
        let is_due =
            if has_ticked { end != self.last_sent } else { end.segment != self.last_sent.segment };
        if is_due && let Some((sender, _)) = &self.writer {
            self.last_sent = end;
            // Sending cannot fail: the writing thread runs until the sender is dropped.
            sender.send(end).ok();
        }
    }

    /// Writes the raft log's final `end` to the file `log-end`, and blocks until that file is durable.
    pub fn finish(self, end: LogPosition) {
        if let Some((sender, thread)) = self.writer {
            if end != self.last_sent {
                sender.send(end).ok();
            }
            // The thread syncs the file and ends when its channel closes.
            drop(sender);
            // Joining cannot fail, since a panic in the thread aborts the process.
            thread.join().ok();
        }
    }
}

/// Writes the newest of the log's durable `ends` to the file `log-end`, until the channel closes. It syncs only in a new segment
/// and at the end: the file is a lower bound, so a stale one is safe. Warns once for each series of failures.
fn write_ends(file: LogEndFile, mut last_end: LogPosition, ends: &Receiver<LogPosition>) {
    let mut is_failing = false;
    while let Ok(end) = ends.recv() {
        // Skip to the newest queued end.
        let end = ends.try_iter().last().unwrap_or(end);
        let is_new_segment = std::mem::replace(&mut last_end, end).segment != end.segment;
        let written =
            file.write(end).and_then(|()| if is_new_segment { file.sync() } else { Ok(()) });
        if !is_failing && let Err(error) = &written {
            warn_of_write_failure(error);
        }
        is_failing = written.is_err();
    }
    file.close(last_end).unwrap_or_else(|error| warn_of_write_failure(&error));
}

fn warn_of_write_failure(error: &io::Error) {
    tracing::warn!(%error, "cannot write the file log-end: the next start may not detect a lost end of the log");
}
