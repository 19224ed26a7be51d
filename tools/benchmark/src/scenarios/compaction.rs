//! `--compact-interval`: compactions beside a load.

use std::time::{Duration, Instant};

use clap::Args;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::{CompactionRequest, CompactionResponse, RangeResponse};
use urd_tools::flags::duration;
use urd_tools::runtime::Timer;

use super::messages::get;
use super::thread::{Method, ScenarioThread};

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
    pub(super) async fn run(self, thread: &ScenarioThread, prefix: &str) {
        if thread.index > 0 || self.compact_interval.is_zero() {
            return std::future::pending().await;
        }
        loop {
            wait_for_compaction(thread, self.compact_interval).await;
            if let Err(error) = self.compact(thread, prefix).await {
                let (now_ns, text) = (thread.schedule.now_ns(), format!("compaction: {error}"));
                thread.measurements.borrow_mut().record_error(None, now_ns, text);
            }
        }
    }

    async fn compact(self, thread: &ScenarioThread, prefix: &str) -> Result<(), String> {
        let (channel, any_key) = (thread.channel(0), get(format!("{prefix}revision").into()));
        let (read, _): (RangeResponse, _) = thread.call(&channel, Method::Range, &any_key).await?;
        let revision = read.header.map_or(0, |header| header.revision) - self.compact_index_delta;
        if revision <= 0 {
            return Ok(());
        }
        let request = CompactionRequest { revision, ..CompactionRequest::default() };
        match thread.call::<_, CompactionResponse>(&channel, Method::Compact, &request).await {
            Err(error) if !error.ends_with(Rejected::Compacted.text()) => Err(error),
            _ => Ok(()),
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
