//! `--compact-interval`: compactions beside a load.

use std::time::{Duration, Instant};

use clap::Args;
use urd_tools::flags::duration;
use urd_tools::runtime::Timer;

use super::thread::ScenarioThread;
use crate::control;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct CompactionArgs {
    /// Interval between compactions, which discard the history of all keys in the cluster; 0 for none
    #[arg(long, default_value = "0", value_parser = duration)]
    pub(crate) compact_interval: Duration,
    /// Number of revisions that a compaction keeps
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i64).range(0..))]
    compact_index_delta: i64,
}

impl CompactionArgs {
    /// Compacts on the first thread, and counts the errors. Never returns: the caller races it against
    /// the load.
    pub(super) async fn run(self, thread: &ScenarioThread) {
        if thread.index > 0 || self.compact_interval.is_zero() {
            return std::future::pending().await;
        }
        loop {
            wait_for_compaction(thread, self.compact_interval).await;
            let Err(error) =
                control::compact(&thread.first_endpoint, self.compact_index_delta).await
            else {
                continue;
            };
            let (now_ns, text) = (thread.schedule.now_ns(), format!("compaction: {error}"));
            let mut measurements = thread.measurements.borrow_mut();
            if thread.tolerates(&error) {
                measurements.record_tolerated_error(now_ns, text);
            } else {
                measurements.record_error(None, now_ns, text);
            }
        }
    }
}

/// The interval continues across rounds, so that short ones have compactions too.
pub(super) async fn wait_for_compaction(thread: &ScenarioThread, interval: Duration) {
    let compacted_at = &thread.shared.compacted_at;
    let elapsed = compacted_at.lock().get_or_insert_with(Instant::now).elapsed();
    Timer::new(interval.saturating_sub(elapsed)).await;
    *compacted_at.lock() = Some(Instant::now());
}
