//! When a checkpoint is due, and how long entries wait if the disk does not keep up.
//!
//! A checkpoint bounds how much of the log a restart replays, and how much memory unwritten changes
//! take. It is due when either reaches its bound, or after `--snapshot-count` entries. A quiet
//! member writes one after a while, so that its next start is quick, and so that the files which
//! merges have replaced are deleted.
//!
//! All members have the same log, so they would begin their checkpoints at the same moment, and all
//! disks would be slow at once. So the first checkpoint under load comes after a random part of the
//! log's bound.

use std::time::{Duration, Instant};

use urd_base::limits;
use urd_base::random::SplitMix64;
use urd_store::EngineStatistics;

use super::raft::LogSize;
use super::settings::WorkBounds;

/// Time after which a checkpoint begins even if it is small.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Interval of checkpoints while the files that merges have replaced take
/// [`WorkBounds::obsolete_bytes`].
const OBSOLETE_INTERVAL: Duration = Duration::from_secs(5);
/// Proposals are throttled when the changes in memory exceed this multiple of the size that
/// triggers a checkpoint.
const THROTTLE_FACTOR: f64 = 2.5;
/// A key is in its entry and in the history. The index and the list of its lease each count it twice.
const COPIES_OF_ENTRY: u64 = 6;
/// Jobs become urgent at this fraction of the limits at which proposals are throttled.
const URGENT_RATIO: f64 = 0.7;
/// The longest pause between throttled proposals, reached when unwritten changes or sorted runs are
/// at twice their limit.
pub(super) const THROTTLE_PAUSE_MAX: Duration = Duration::from_millis(200);

pub(super) struct Checkpoints {
    /// `--snapshot-count`.
    due_at_entries: u64,
    bounds: WorkBounds,
    due_at_log_bytes: usize,
    is_due_by_log_bytes: bool,
    random: SplitMix64,
    /// When the last checkpoint began. Before the first one, the time of the first call of
    /// `is_due`.
    last_begun_at: Option<Instant>,
    /// Set if the last checkpoint found the disk full: the time of the next attempt.
    retry_at: Option<Instant>,
}

fn draw_staggered_log_bytes(bounds: &WorkBounds, random: &mut SplitMix64) -> usize {
    let half = (bounds.log_bytes / 2).max(1);
    half + (random.draw() % half as u64) as usize
}

impl Checkpoints {
    pub(super) fn new(due_at_entries: u64, bounds: WorkBounds, seed: u64) -> Self {
        let mut random = SplitMix64::new(seed);
        Self {
            due_at_entries,
            // `heap_bytes` is used as a divisor, so it must not be 0.
            bounds: WorkBounds { heap_bytes: bounds.heap_bytes.max(1), ..bounds },
            due_at_log_bytes: draw_staggered_log_bytes(&bounds, &mut random),
            is_due_by_log_bytes: false,
            random,
            last_begun_at: None,
            retry_at: None,
        }
    }

    /// Whether a checkpoint should begin. `space_interval` applies while it could free space. If
    /// the last one found the disk full, only the time of its retry counts, so that the member
    /// notices when space is freed.
    #[inline]
    pub(super) fn is_due(
        &mut self,
        now: Instant,
        log_since_checkpoint: LogSize,
        sizes: &EngineStatistics,
        space_interval: Option<Duration>,
    ) -> bool {
        let since_last_begun = now.duration_since(*self.last_begun_at.get_or_insert(now));
        // `begin` needs this cause, also for a retry, to choose the log size at which the following
        // checkpoint is due.
        self.is_due_by_log_bytes = log_since_checkpoint.bytes >= self.due_at_log_bytes;
        if let Some(retry_at) = self.retry_at {
            return now >= retry_at;
        }
        let has_reached_bound = self.is_due_by_log_bytes
            || log_since_checkpoint.entries >= self.due_at_entries
            || sizes.unwritten_bytes + sizes.spilled_bytes >= self.bounds.heap_bytes;
        // Below the bounds, the checkpoint's most urgent use decides how soon it follows the last
        // one.
        let interval = if let Some(interval) = space_interval {
            interval
        } else if sizes.obsolete_bytes >= self.bounds.obsolete_bytes {
            OBSOLETE_INTERVAL
        } else if log_since_checkpoint.bytes >= limits::LAST_CHECKPOINT_LOG_BYTES {
            // The log is long enough that replaying it would noticeably delay the next start.
            CHECKPOINT_INTERVAL
        } else {
            return has_reached_bound;
        };
        has_reached_bound || since_last_begun >= interval
    }

    /// The pause between two proposals that keeps unwritten changes and the engine's sorted runs
    /// bounded. `None` if not needed.
    pub(super) fn throttle_pause(&self, sizes: &EngineStatistics) -> Option<Duration> {
        // The pause grows from zero at either limit to its maximum at twice that limit.
        let excess =
            self.memory_to_limit_ratio(sizes).max(sizes.runs as f64 / self.bounds.runs as f64)
                - 1.0;
        (excess > 0.0).then(|| THROTTLE_PAUSE_MAX.mul_f64(excess.min(1.0)))
    }

    /// Whether the unwritten changes, with those that `entry_bytes` of entries will add, take twice
    /// the memory at which proposals are throttled. No further entry may add to them.
    pub(super) fn is_memory_full(&self, sizes: &EngineStatistics, entry_bytes: usize) -> bool {
        let unwritten_bytes = sizes.unwritten_bytes + COPIES_OF_ENTRY * entry_bytes as u64;
        self.memory_to_limit_ratio(&EngineStatistics { unwritten_bytes, ..*sizes }) >= 2.0
    }

    /// Whether committed entries must wait for memory. The limit is a little above that for
    /// proposals, so that those which were accepted below it usually complete. An entry that
    /// `is_spilling` gets less, because readers still hold the memory that it began with.
    pub(super) fn must_pause_applying(&self, sizes: &EngineStatistics, is_spilling: bool) -> bool {
        let ratio_max = if is_spilling { 2.0 / THROTTLE_FACTOR } else { 2.2 };
        self.memory_to_limit_ratio(sizes) >= ratio_max
    }

    /// Whether the engine's jobs lag so far that proposals would soon be throttled, or that a
    /// restart would replay more log than usual.
    pub(super) fn is_behind(
        &self,
        log_since_checkpoint: LogSize,
        sizes: &EngineStatistics,
    ) -> bool {
        self.memory_to_limit_ratio(sizes).max(sizes.runs as f64 / self.bounds.runs as f64)
            > URGENT_RATIO
            || log_since_checkpoint.bytes >= self.bounds.log_bytes
            || log_since_checkpoint.entries >= self.due_at_entries
    }

    /// Whether more changes are in memory than a checkpoint usually writes.
    pub(super) fn is_large(&self, sizes: &EngineStatistics) -> bool {
        sizes.unwritten_bytes + sizes.flushing_bytes > self.bounds.log_bytes as u64
    }

    fn memory_to_limit_ratio(&self, sizes: &EngineStatistics) -> f64 {
        let bytes = (sizes.unwritten_bytes + sizes.flushing_bytes) as f64;
        bytes / self.bounds.heap_bytes as f64 / THROTTLE_FACTOR
    }

    /// Records that a checkpoint begins, and sets the size of the log at which the next one is due.
    pub(super) fn begin(&mut self, now: Instant) {
        self.last_begun_at = Some(now);
        self.retry_at = None;
        // Members should not write their checkpoints at once. After a checkpoint by the log's size
        // they are apart already. Other causes, such as the number of entries, are the same on all
        // members, so a random size separates them again.
        self.due_at_log_bytes = if self.is_due_by_log_bytes {
            self.bounds.log_bytes
        } else {
            draw_staggered_log_bytes(&self.bounds, &mut self.random)
        };
    }

    pub(super) fn time_since_last_begun(&self, now: Instant) -> Duration {
        self.last_begun_at.map_or(Duration::ZERO, |begun_at| now.duration_since(begun_at))
    }

    pub(super) fn waits_for_retry(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|retry_at| now < retry_at)
    }

    /// Sets when a checkpoint that found the disk full is repeated.
    pub(super) fn retry_at(&mut self, at: Instant) {
        self.retry_at = Some(at);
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
                checkpoints.is_due(now, since, &EngineStatistics::default(), None)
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
            (checkpoints.throttle_pause(&sizes), checkpoints.is_memory_full(&sizes, 0))
        };
        assert_eq!(limits_at(150, 100), (None, false));
        assert_eq!(limits_at(275, 100), (Some(THROTTLE_PAUSE_MAX / 2), false));
        assert_eq!(limits_at(400, 100), (Some(THROTTLE_PAUSE_MAX), true));
        let sizes = EngineStatistics { unwritten_bytes: 100, ..EngineStatistics::default() };
        assert_eq!([66, 67].map(|bytes| checkpoints.is_memory_full(&sizes, bytes)), [false, true]);
    }
}
