//! Keeps the file [`log_end`](urd_start::data_dir::log_end) up to date, on a separate thread, so
//! that no request waits for it.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use urd_runtime as runtime;
use urd_start::data_dir::log_end::LogEndFile;
use urd_wal::LogPosition;

/// Records the log's durable end in the file `log-end`, so that the next start can detect a
/// truncated log.
pub struct EndRecorder {
    last_sent: LogPosition,
    /// `None` if the file cannot be written, for example on a full disk. The member runs anyway.
    writer: Option<(Sender<LogPosition>, JoinHandle<()>)>,
}

impl EndRecorder {
    /// Writes the `end` of the newly opened log, and starts the writer thread on `cpus`.
    pub fn start(state_dir: &Path, end: LogPosition, cpus: &[usize]) -> Self {
        let start_writer = || -> io::Result<_> {
            let file = LogEndFile::create(state_dir, end)?;
            let directory = File::open(state_dir)?;
            let (sender, ends) = mpsc::channel();
            let cpus = cpus.to_vec();
            let thread = urd_base::thread::spawn("urd-log-end", move || {
                // If this fails, the thread just shares the log shard's CPU.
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

    /// Queues a write once per tick, or immediately when a new segment begins.
    pub fn update(&mut self, end: LogPosition, has_ticked: bool) {
        let is_due =
            if has_ticked { end != self.last_sent } else { end.segment != self.last_sent.segment };
        if is_due && let Some((sender, _)) = &self.writer {
            self.last_sent = end;
            // Sending cannot fail: the writing thread runs until the sender is dropped.
            sender.send(end).ok();
        }
    }

    /// Writes the final `end`, and blocks until the file is durable.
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

/// Syncs only for a new segment and on close. The file is a lower bound, so a stale one is safe.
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
    tracing::warn!(%error, "cannot write the file log-end: the next startup may not detect a truncated log");
}
