//! Finds the rate of background I/O that a disk takes without delaying the log.
//!
//! A rented disk is fast up to its provisioned throughput, and then stalls every write. It does not
//! announce that limit, so the budget probes for it as TCP does: the rate grows slowly while work
//! uses it, and drops when the log is much slower than it is without background I/O.
//!
//! Three rules keep the work from starving. The rate never falls below a multiple of the log's own,
//! since that is what creates the work. The engine does not wait while its jobs are urgent.
//! And only scrubs wait while the log is idle.

use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_millis(100);
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// Half the throughput of the smallest common cloud SSD.
const INITIAL_RATE: f64 = 64e6;
const RATE_MIN: f64 = 16e6;
/// A logged byte is written again by a checkpoint and by merges, and a snapshot must outrun the log.
const RATE_MIN_PER_LOGGED_BYTE: f64 = 4.0;
const GROWTH: f64 = 1.02;
/// Somebody waits for a copy, and the cluster may lack redundancy meanwhile.
const GROWTH_WHILE_COPYING: f64 = 1.06;
/// Like TCP's slow start. Without it, a short copy would be over before it reaches the disk's speed.
const GROWTH_WHILE_STARTING: f64 = 1.2;
const BACKOFF: f64 = 0.7;
/// A log write may always queue behind one piece of background I/O, at any rate.
const TOLERATED_DELAY: Duration = Duration::from_millis(5);
/// Cloud disks count a write of up to this size as one operation.
const PIECE_BYTES_MIN: usize = 256 << 10;
const PIECES_PER_SECOND: f64 = 20.0;
/// Bounds the wait that one large piece causes for the others.
const TURN_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoClass {
    /// Checkpoints, compactions, merges and rewrites, which bound memory and disk space.
    Engine,
    /// Snapshots for other members, and backups.
    Copy,
    /// Takes half of the rate at most, and never probes for more.
    Scrub,
}

/// Sums up log writes, so that the log shard rarely has to lock the budget.
#[derive(Clone, Copy, Debug)]
pub struct LogWindow {
    start: Instant,
    end: Instant,
    bytes: u64,
    slowest: Duration,
}

impl LogWindow {
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { start: now, end: now, bytes: 0, slowest: Duration::ZERO }
    }

    /// Adds a write that has just ended. Returns the window if that completes it.
    pub fn record(&mut self, now: Instant, bytes: usize, took: Duration) -> Option<Self> {
        self.end = now;
        self.bytes += bytes as u64;
        self.slowest = self.slowest.max(took);
        (now >= self.start + WINDOW).then(|| std::mem::replace(self, Self::new(now)))
    }
}

pub(super) struct IoBudget {
    /// The number of reasons why the engine must not wait.
    pub(super) urgencies: usize,
    /// In bytes per second, like `log_rate`.
    probed_rate: f64,
    log_rate: f64,
    log_active_until: Instant,
    /// The average of the slowest write in windows without background I/O.
    undisturbed_latency: Option<Duration>,
    /// When the turns that were given so far are over.
    next_turn: Instant,
    /// The length of the turns that no completed window has covered. Scrubs do not count.
    used_time: Duration,
    has_copied: bool,
    copying_until: Instant,
    /// The rate has not dropped since the current copy began.
    is_copy_starting: bool,
    was_last_window_slow: bool,
    /// The current window has I/O that was not paced at the current rate, and so proves nothing.
    skips_window: bool,
}

impl IoBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            urgencies: 0,
            probed_rate: INITIAL_RATE,
            log_rate: 0.0,
            log_active_until: now,
            undisturbed_latency: None,
            next_turn: now,
            used_time: Duration::ZERO,
            has_copied: false,
            copying_until: now,
            is_copy_starting: true,
            was_last_window_slow: false,
            skips_window: false,
        }
    }

    pub(super) fn rate(&self) -> f64 {
        self.probed_rate.max(RATE_MIN_PER_LOGGED_BYTE * self.log_rate)
    }

    pub(super) fn is_log_active(&self, now: Instant) -> bool {
        now < self.log_active_until
    }

    /// A log write may queue behind one piece. Small pieces cost flushes and CPU, so they grow with
    /// the load, as the log's own writes do.
    pub(super) fn piece_bytes_max(&self, now: Instant) -> usize {
        if self.urgencies > 0 || !self.is_log_active(now) {
            return usize::MAX;
        }
        ((self.log_rate / PIECES_PER_SECOND) as usize).max(PIECE_BYTES_MIN).next_power_of_two()
    }

    pub(super) fn observe(&mut self, window: LogWindow) {
        let LogWindow { start, end, bytes, slowest } = window;
        self.log_active_until = end + IDLE_AFTER;
        self.log_rate += (bytes as f64 / (end - start).as_secs_f64() - self.log_rate) / 4.0;
        // A rate that is not used is not tested either, so it must not grow.
        let is_used = 2 * self.used_time >= end - start;
        self.used_time = self.used_time.saturating_sub(end - start);
        let has_copied = std::mem::take(&mut self.has_copied);
        if std::mem::take(&mut self.skips_window) {
            return;
        }
        let usual = *self.undisturbed_latency.get_or_insert(slowest);
        let tolerated = 2 * usual + TOLERATED_DELAY;
        let is_slow = slowest > tolerated;
        let was_slow = std::mem::replace(&mut self.was_last_window_slow, is_slow);
        if self.next_turn <= start {
            // One stall of the disk must not raise the tolerance for long.
            self.undisturbed_latency = Some((7 * usual + slowest.min(2 * tolerated)) / 8);
        } else if is_slow && !was_slow && has_copied {
            // A copy gives way to a saturated disk, which stays slow, but not to a stray delay.
        } else if is_slow && self.probed_rate * BACKOFF < RATE_MIN {
            // Backing off has not helped, so something else delays the log.
            self.undisturbed_latency = Some(tolerated.min(slowest / 2));
        } else if is_slow {
            self.probed_rate *= BACKOFF;
            self.skips_window = true;
            self.is_copy_starting = false;
        } else if is_used {
            self.probed_rate *= match (has_copied, self.is_copy_starting) {
                (true, true) => GROWTH_WHILE_STARTING,
                (true, false) => GROWTH_WHILE_COPYING,
                (false, _) => GROWTH,
            };
        }
    }

    /// Gives `bytes` the next turn, and returns the time until it begins.
    pub(super) fn reserve(&mut self, now: Instant, class: IoClass, bytes: u64) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        let is_paced = match class {
            IoClass::Engine => self.is_log_active(now) && self.urgencies == 0,
            IoClass::Copy => self.is_log_active(now),
            IoClass::Scrub => true,
        };
        if !is_paced {
            self.skips_window = true;
            return Duration::ZERO;
        }
        let turn_at = |rate| Duration::from_secs_f64(bytes as f64 / rate).min(TURN_MAX);
        let wait = self.next_turn.saturating_duration_since(now);
        self.next_turn = now + wait + turn_at(self.rate());
        if class == IoClass::Scrub {
            return wait + 2 * turn_at(self.probed_rate);
        }
        self.used_time += turn_at(self.rate());
        if class == IoClass::Copy {
            self.has_copied = true;
            self.is_copy_starting |= now > self.copying_until;
            self.copying_until = self.next_turn + IDLE_AFTER;
        }
        wait
    }
}
