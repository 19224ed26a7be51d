//! The state of each shard that all threads of a member read.

use urd_api::shard::WatcherProgress;
use urd_system::progress::ShardProgress;

use crate::placement::Placement;

/// The number of the shard on the log shard's executor.
pub const LOG_SHARD: usize = 0;

/// The CPU, the connections, the watchers and the progress of each shard, by its number.
pub struct ShardTable {
    /// The CPU of each shard that serves clients.
    pub cpus: Vec<usize>,
    pub placement: Placement,
    pub watching: Vec<WatcherProgress>,
    /// The progress of shards and log writes, for the service manager's watchdog.
    pub progress: ShardProgress,
}

impl ShardTable {
    pub fn new(cpus: &[usize], has_probe_shard: bool) -> Self {
        let count = cpus.len() + usize::from(has_probe_shard);
        Self {
            cpus: cpus.to_vec(),
            placement: Placement::new(cpus.len()),
            watching: (0..count).map(|_| WatcherProgress::default()).collect(),
            progress: ShardProgress::new(count),
        }
    }

    /// The number of shards, including the probe shard.
    pub fn count(&self) -> usize {
        self.watching.len()
    }

    /// The number of the shard that serves only `--listen-metrics-urls`, if that flag is set. It
    /// reads nothing from files, so it responds even while the other shards wait for a mapped page.
    /// It shares the last CPU.
    pub fn probe_shard(&self) -> Option<usize> {
        let id = self.cpus.len();
        (id < self.count()).then_some(id)
    }
}
