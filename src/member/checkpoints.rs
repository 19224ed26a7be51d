//! When a checkpoint is due, and how long entries wait if the disk does not keep up.
//!
//! A checkpoint bounds how much of the log a restart replays, and how much memory unwritten changes take. It is due when either
//! reaches its bound, or after `--snapshot-count` entries. A quiet member writes one after a while, so that its next start is
//! quick, and so that the files which merges have replaced are deleted.
//!
//! All members have the same log, so they would begin their checkpoints at the same moment, and all disks would be slow at once.
//! So the first checkpoint under load comes after a random part of the log's bound.

use std::time::{Duration, Instant};

use urd_base::limits;
use urd_base::random::SplitMix64;
use urd_store::EngineStatistics;

use super::raft::LogSize;
use super::settings::WorkBounds;

/// Time after which a checkpoint begins even if it is small.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Interval of checkpoints while the files that merges have replaced take [`WorkBounds::obsolete_bytes`].
const OBSOLETE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval of checkpoints while the disk is full, and they may free space.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(2);
/// Proposals are throttled when the changes in memory exceed this multiple of the size that triggers a checkpoint.
const CHECKPOINTS_IN_MEMORY: f64 = 2.5;
/// The longest pause between throttled proposals, reached when unwritten changes or sorted runs are at twice their limit.
const PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Checkpoints {
    /// Number of log entries after which a checkpoint begins (`--snapshot-count`).
    entries: u64,
    bounds: WorkBounds,
    /// Log bytes after which the next checkpoint begins.
    log_bytes: usize,
    /// Whether the log has reached `log_bytes`.
    is_log_full: bool,
    random: SplitMix64,
    begun: Option<Instant>,
    /// Set if the last checkpoint found the disk full: the time of the next attempt.
    not_before: Option<Instant>,
}

/// Draws a size between half of [`WorkBounds::log_bytes`] and all of it.
fn first_log_bytes(bounds: &WorkBounds, random: &mut SplitMix64) -> usize {
    let half = (bounds.log_bytes / 2).max(1);
    half + (random.draw() % half as u64) as usize
}

impl Checkpoints {
    pub(super) fn new(entries: u64, bounds: WorkBounds, seed: u64) -> Self {
        let mut random = SplitMix64::new(seed);
        Self {
            entries,
            bounds: WorkBounds { heap_bytes: bounds.heap_bytes.max(1), ..bounds },
            log_bytes: first_log_bytes(&bounds, &mut random),
            is_log_full: false,
            random,
            begun: None,
            not_before: None,
        }
    }

    /// Whether a checkpoint should begin. `since` is the log since the last one, and `may_free_space` means that it could help a
    /// full disk. One that found the disk full is retried on a timer, to notice when space is freed.
    pub(super) fn is_due(
        &mut self,
        now: Instant,
        since: LogSize,
        sizes: &EngineStatistics,
        may_free_space: bool,
    ) -> bool {
        let elapsed = now.duration_since(*self.begun.get_or_insert(now));
        self.is_log_full = since.bytes >= self.log_bytes;
        let is_due = self.is_log_full
            || since.entries >= self.entries
            || sizes.unwritten_bytes >= self.bounds.heap_bytes
            || since.bytes >= limits::LAST_CHECKPOINT_LOG_BYTES && elapsed >= CHECKPOINT_INTERVAL
            || may_free_space && elapsed >= FULL_DISK_INTERVAL
            || sizes.obsolete_bytes >= self.bounds.obsolete_bytes && elapsed >= OBSOLETE_INTERVAL;
        self.not_before.map_or(is_due, |not_before| now >= not_before)
    }

    /// The pause between two proposals that keeps unwritten changes and the engine's sorted runs bounded. `None` if not needed.
    pub(super) fn pause(&self, sizes: &EngineStatistics) -> Option<Duration> {
        let excess = self.memory_use(sizes).max(sizes.runs as f64 / self.bounds.runs as f64) - 1.0;
        if excess > 0.0 { Some(PAUSE.mul_f64(excess.min(1.0))) } else { None }
    }

    /// Whether the unwritten changes take twice the memory at which proposals are throttled. No further entry may add to them.
    pub(super) fn is_memory_full(&self, sizes: &EngineStatistics) -> bool {
        self.memory_use(sizes) >= 2.0
    }

    /// The memory of unwritten changes, as a multiple of that at which proposals are throttled.
    fn memory_use(&self, sizes: &EngineStatistics) -> f64 {
        let bytes = (sizes.unwritten_bytes + sizes.flushing_bytes) as f64;
        bytes / self.bounds.heap_bytes as f64 / CHECKPOINTS_IN_MEMORY
    }

    /// Records that a checkpoint begins, and sets the size of the log at which the next one is due.
    pub(super) fn begin(&mut self, now: Instant) {
        self.begun = Some(now);
        self.not_before = None;
        // Members should not write their checkpoints at once. After a checkpoint by the log's size they are apart already. Other
        // causes, such as the number of entries, are the same on all members, so a random size separates them again.
        self.log_bytes = match self.is_log_full {
            true => self.bounds.log_bytes,
            false => first_log_bytes(&self.bounds, &mut self.random),
        };
    }

    /// How long ago the last checkpoint began.
    pub(super) fn elapsed(&self, now: Instant) -> Duration {
        self.begun.map_or(Duration::ZERO, |begun| now.duration_since(begun))
    }

    /// Whether the last checkpoint found the disk full, and its retry is not due yet.
    pub(super) fn has_failed(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|not_before| now < not_before)
    }

    /// Records that a checkpoint found the disk full, and schedules the retry.
    pub(super) fn failed(&mut self, now: Instant, retries_at_once: bool) {
        let pause = if retries_at_once { Duration::ZERO } else { limits::CHECKPOINT_RETRY };
        self.not_before = Some(now + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_begin_their_checkpoints_at_different_entries_but_equally_often() {
        let now = Instant::now();
        let mebibytes_until_next = |checkpoints: &mut Checkpoints| {
            let is_due = |mebibytes: &usize| {
                let since = LogSize { bytes: mebibytes << 20, entries: 0 };
                checkpoints.is_due(now, since, &EngineStatistics::default(), false)
            };
            let mebibytes = (1..100).find(is_due).expect("a checkpoint");
            checkpoints.begin(now);
            mebibytes
        };
        let mut firsts = std::collections::BTreeSet::new();
        for seed in 0..20 {
            let mut checkpoints = Checkpoints::new(u64::MAX, WorkBounds::default(), seed);
            firsts.insert(mebibytes_until_next(&mut checkpoints));
            assert_eq!(mebibytes_until_next(&mut checkpoints), 24);
        }
        assert!(
            firsts.len() > 5 && firsts.iter().all(|first| (12..=24).contains(first)),
            "{firsts:?}"
        );
    }

    #[test]
    fn changes_in_memory_first_throttle_proposals_and_then_stop_them() {
        let bounds = WorkBounds { heap_bytes: 100, ..WorkBounds::default() };
        let checkpoints = Checkpoints::new(u64::MAX, bounds, 0);
        let limits_at = |unwritten_bytes, flushing_bytes| {
            let sizes =
                EngineStatistics { unwritten_bytes, flushing_bytes, ..EngineStatistics::default() };
            (checkpoints.pause(&sizes), checkpoints.is_memory_full(&sizes))
        };
        assert_eq!(limits_at(150, 100), (None, false));
        assert_eq!(limits_at(275, 100), (Some(PAUSE / 2), false));
        assert_eq!(limits_at(400, 100), (Some(PAUSE), true));
    }
}
