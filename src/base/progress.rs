//! The progress of long operations, for the log, the metrics, the console and the tools.
//!
//! An operation updates a [`Tracker`], and [`Operations`] lists a member's live trackers. Rates are
//! computed when they are read, so nothing here needs a timer.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::go::GoDuration;
use crate::ids::MemberId;
use crate::mutex::Mutex;
use crate::size::show_size;

/// The time before an operation's first log line, and between its lines.
pub const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The rate is an average over the last one to two of these windows.
const RATE_WINDOW: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    SnapshotSend(MemberId),
    SnapshotReceive(MemberId),
    Scrub,
    /// A client's call of `Maintenance.Snapshot`.
    Backup,
    ArchiveBase,
}

impl OperationKind {
    /// The name in metrics and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::SnapshotSend(_) => "snapshot_send",
            Self::SnapshotReceive(_) => "snapshot_receive",
            Self::Scrub => "scrub",
            Self::Backup => "backup",
            Self::ArchiveBase => "archive_base",
        }
    }

    pub fn peer(self) -> Option<MemberId> {
        match self {
            Self::SnapshotSend(peer) | Self::SnapshotReceive(peer) => Some(peer),
            Self::Scrub | Self::Backup | Self::ArchiveBase => None,
        }
    }
}

impl fmt::Display for OperationKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SnapshotSend(peer) => write!(out, "the snapshot for {peer}"),
            Self::SnapshotReceive(peer) => write!(out, "the snapshot from {peer}"),
            Self::Scrub => out.write_str("the scrub"),
            Self::Backup => out.write_str("a client's backup"),
            Self::ArchiveBase => out.write_str("the archive's base"),
        }
    }
}

/// Only `Running` has a rate and a remaining time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OperationPhase {
    #[default]
    Preparing,
    Running,
    Verifying,
}

impl OperationPhase {
    pub fn name(self) -> &'static str {
        match self {
            Self::Preparing => "preparing",
            Self::Running => "running",
            Self::Verifying => "verifying",
        }
    }
}

/// The state of an operation at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub phase: OperationPhase,
    pub done_bytes: u64,
    /// `None` if the total size is unknown.
    pub remaining_bytes: Option<u64>,
    pub bytes_per_second: u64,
}

impl Progress {
    pub fn total_bytes(&self) -> Option<u64> {
        Some(self.done_bytes + self.remaining_bytes?)
    }

    pub fn remaining_seconds(&self) -> Option<u64> {
        let bytes = self.remaining_bytes.filter(|bytes| *bytes > 0 && self.bytes_per_second > 0)?;
        Some(bytes.div_ceil(self.bytes_per_second))
    }
}

impl fmt::Display for Progress {
    /// For example, `500 MB of 2.0 GB, 250 MB/s, 6s left`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let done = show_size(self.done_bytes);
        match (self.phase, self.total_bytes()) {
            (OperationPhase::Preparing, _) => return out.write_str("preparing"),
            (OperationPhase::Verifying, _) => return write!(out, "verifying {done}"),
            (OperationPhase::Running, Some(total)) => {
                write!(out, "{done} of {}", show_size(total))?
            }
            (OperationPhase::Running, None) => out.write_str(&done)?,
        }
        write!(out, ", {}/s", show_size(self.bytes_per_second))?;
        if let Some(seconds) = self.remaining_seconds() {
            write!(out, ", {} left", GoDuration(Duration::from_secs(seconds)))?;
        }
        Ok(())
    }
}

/// The bytes that were processed since a time.
#[derive(Clone, Copy, Debug)]
struct RateWindow {
    since: Instant,
    bytes: u64,
}

/// The arithmetic of a [`Tracker`], without a clock.
#[derive(Debug)]
struct Meter {
    phase: OperationPhase,
    done_bytes: u64,
    total_bytes: u64,
    /// The rate comes from this window, until `next_window` is long enough to replace it.
    window: RateWindow,
    next_window: RateWindow,
}

impl Meter {
    fn new(phase: OperationPhase, total_bytes: u64, now: Instant) -> Self {
        let window = RateWindow { since: now, bytes: 0 };
        Self { phase, done_bytes: 0, total_bytes, window, next_window: window }
    }

    fn advance(&mut self, bytes: u64, now: Instant) {
        // A peer reports the size of the files that count as done, so it may be any number.
        self.done_bytes = self.done_bytes.saturating_add(bytes);
        self.window.bytes += bytes;
        self.next_window.bytes += bytes;
        if now - self.next_window.since >= RATE_WINDOW {
            self.window = self.next_window;
            self.next_window = RateWindow { since: now, bytes: 0 };
        }
    }

    fn progress(&self, now: Instant) -> Progress {
        let seconds = (now - self.window.since).as_secs_f64().max(0.001);
        let (remaining_bytes, bytes_per_second) = match self.phase {
            OperationPhase::Preparing => (None, 0),
            OperationPhase::Running => (
                (self.total_bytes > 0).then(|| self.total_bytes.saturating_sub(self.done_bytes)),
                (self.window.bytes as f64 / seconds) as u64,
            ),
            OperationPhase::Verifying => (Some(0), 0),
        };
        Progress {
            phase: self.phase,
            done_bytes: self.done_bytes,
            remaining_bytes,
            bytes_per_second,
        }
    }
}

/// Records the progress of one operation, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Tracker(Arc<Mutex<Meter>>);

impl Default for Tracker {
    /// A tracker that no [`Operations`] lists.
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Meter::new(OperationPhase::Preparing, 0, Instant::now()))))
    }
}

impl Tracker {
    /// Ends the preparation. `total_bytes` may be an estimate, or 0 if it is unknown.
    pub fn start(&self, total_bytes: u64) {
        *self.0.lock() = Meter::new(OperationPhase::Running, total_bytes, Instant::now());
    }

    pub fn advance(&self, bytes: u64) {
        self.0.lock().advance(bytes, Instant::now());
    }

    /// Corrects the position without affecting the rate, for example after files were skipped.
    /// Does nothing if `total_bytes` is 0, which means unknown.
    pub fn correct(&self, done_bytes: u64, total_bytes: u64) {
        if total_bytes > 0 {
            let mut meter = self.0.lock();
            meter.done_bytes = done_bytes;
            meter.total_bytes = total_bytes;
        }
    }

    pub fn begin_verifying(&self) {
        self.0.lock().phase = OperationPhase::Verifying;
    }

    /// Counts the next chunk of a stream. `None` is its end, where the verification begins.
    pub fn count_chunk(&self, chunk: Option<&[u8]>) {
        match chunk {
            Some(chunk) => self.advance(chunk.len() as u64),
            None => self.begin_verifying(),
        }
    }

    pub fn progress(&self) -> Progress {
        self.0.lock().progress(Instant::now())
    }
}

#[derive(Debug)]
struct Registration {
    kind: OperationKind,
    meter: Weak<Mutex<Meter>>,
    next_log_at: Instant,
}

impl Registration {
    fn progress(&self) -> Option<Progress> {
        Some(Tracker(self.meter.upgrade()?).progress())
    }
}

/// The running operations of a member. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Operations(Arc<Mutex<Vec<Registration>>>);

impl Operations {
    #[must_use]
    pub fn begin(&self, kind: OperationKind) -> Tracker {
        let tracker = Tracker::default();
        let meter = Arc::downgrade(&tracker.0);
        let mut registrations = self.0.lock();
        registrations.retain(|it| it.meter.strong_count() > 0);
        registrations.push(Registration {
            kind,
            meter,
            next_log_at: Instant::now() + LOG_INTERVAL,
        });
        tracker
    }

    /// The oldest operation comes first.
    pub fn running(&self) -> Vec<(OperationKind, Progress)> {
        self.0.lock().iter().filter_map(|it| Some((it.kind, it.progress()?))).collect()
    }

    /// Returns a line for each operation that has run for [`LOG_INTERVAL`] without one.
    pub fn take_log_lines(&self, now: Instant) -> Vec<String> {
        let line = |it: &mut Registration| {
            it.next_log_at = now + LOG_INTERVAL;
            Some(format!("progress of {}: {}", it.kind, it.progress()?))
        };
        self.0.lock().iter_mut().filter(|it| it.next_log_at <= now).filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_rate_follows_recent_work_and_falls_during_a_stall() {
        let start = Instant::now();
        let mut meter = Meter::new(OperationPhase::Running, 50_000, start);
        assert_eq!(meter.progress(start).to_string(), "0 B of 50 kB, 0 B/s");
        for second in 1..=60 {
            meter.advance(if second <= 30 { 1000 } else { 100 }, start + second * SECOND);
        }
        let at = |second: u32| meter.progress(start + second * SECOND).to_string();
        assert_eq!(at(60), "33 kB of 50 kB, 100 B/s, 2m50s left");
        assert_eq!(at(150), "33 kB of 50 kB, 10 B/s, 28m20s left");
    }

    #[test]
    fn an_unknown_or_exceeded_total_gives_no_remaining_time() {
        for (total, text) in [(0, "500 B, 500 B/s"), (400, "500 B of 500 B, 500 B/s")] {
            let start = Instant::now();
            let mut meter = Meter::new(OperationPhase::Running, total, start);
            meter.advance(500, start + SECOND);
            assert_eq!(meter.progress(start + SECOND).to_string(), text);
        }
    }

    #[test]
    fn kept_files_are_done_but_add_nothing_to_the_rate() {
        let tracker = Tracker::default();
        tracker.start(0);
        tracker.correct(600, 900);
        tracker.correct(0, 0);
        assert_eq!(tracker.progress().to_string(), "600 B of 900 B, 0 B/s");
        tracker.count_chunk(Some(&[0; 200]));
        tracker.count_chunk(None);
        assert_eq!(tracker.progress().to_string(), "verifying 800 B");
        assert_eq!(tracker.progress().remaining_seconds(), None);
    }

    #[test]
    fn only_long_operations_are_logged_until_they_end() {
        let operations = Operations::default();
        let before = Instant::now();
        let scrub = operations.begin(OperationKind::Scrub);
        drop(operations.begin(OperationKind::Backup));
        assert_eq!(operations.running(), [(OperationKind::Scrub, Progress::default())]);
        assert!(operations.take_log_lines(before + LOG_INTERVAL - SECOND).is_empty());
        let due = Instant::now() + LOG_INTERVAL;
        assert_eq!(operations.take_log_lines(due), ["progress of the scrub: preparing"]);
        assert!(operations.take_log_lines(due + SECOND).is_empty());
        assert_eq!(operations.take_log_lines(due + LOG_INTERVAL).len(), 1);
        drop(scrub);
        assert!(operations.running().is_empty());
    }
}
