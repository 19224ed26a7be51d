//! The traits through which a [`Shard`](super::Shard) reaches tasks, clocks, threads and the log shard.
//!
//! The server's host has an executor, threads and metrics. That of the simulator and the fuzzers has queues and a clock that they
//! set.

use std::sync::Arc;
use std::time::{Duration, Instant};

use urd_base::ids::{MemberId, Revision};
use urd_base::traffic::PeerTraffic;
use urd_member::ShardRequest;
use urd_member::defragmentation::DefragmentationStatus;
use urd_rpc::Call;
use urd_store::{Damage, HashKv};

use super::publication::Publication;
use super::watching::WatcherProgress;
use crate::member_report::Reported;
use crate::node::MeasuredRead;
use crate::samples::LoadSample;
use crate::state::ShardState;

/// A shard's access to tasks, clocks, helper threads and the log shard.
pub trait ShardHost: HostUpkeep + 'static {
    /// The monotonic clock.
    fn now(&self) -> Instant;
    fn unix_nanoseconds(&self) -> i64;
    /// The time after which a request that waits for the log shard fails.
    fn request_timeout(&self) -> Duration;

    /// Starts a task on this shard.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static;
    /// Yields until the shard's other runnable tasks have run.
    fn pause(&self) -> impl Future<Output = ()>;
    /// Waits until the next check for timeouts is due, and returns the time.
    fn tick(&self) -> impl Future<Output = Instant>;
    /// Runs a read on another thread if [`Publication::reads_aside`], else at once.
    fn aside<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;
    /// Runs a long computation on another thread.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;

    /// Sends a request to the log shard. Its response goes to [`Shard::receive`](super::Shard::receive), after this has returned.
    fn post(&self, request: ShardRequest);
    fn publication(&self) -> &Publication;
    /// The progress of this shard's watchers, which the log shard reads.
    fn watching(&self) -> &WatcherProgress;
    /// Reports that a read has met damaged files, which the member must repair.
    fn report_damage(&self, damage: &Damage);
}

/// The probes, metrics and maintenance that only a server has. The defaults record and report nothing.
///
/// Methods without a comment are those of [`StateAccess`](crate::node::StateAccess) and [`Upkeep`](crate::node::Upkeep).
pub trait HostUpkeep {
    /// Lets the audit log and traces follow an admitted call.
    fn observe(&self, call: Call) -> Call {
        call
    }
    /// Whether calls are traced, so that writes must report their stages.
    fn is_traced(&self) -> bool {
        false
    }
    /// Records that the shard has written the responses to an entry, which readers first saw at `published`.
    fn record_responses(&self, _published: Instant, _responses: usize) {}
    /// Registers a request for a defragmentation, and returns its number.
    fn add_defragmentation(&self) -> u64 {
        0
    }
    fn defragmentation_status(&self, _number: u64) -> DefragmentationStatus {
        DefragmentationStatus::Done
    }
    fn is_starting(&self) -> bool {
        false
    }
    fn longest_stop(&self) -> Duration {
        Duration::ZERO
    }
    fn compaction_hash(&self, _revision: Revision) -> Option<HashKv> {
        None
    }
    fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>> {
        Arc::default()
    }
    fn conflicts(&self) -> Vec<(MemberId, String)> {
        Vec::new()
    }
    fn count_range(&self) {}
    fn measure(&self, _read: MeasuredRead, _took: Duration) {}
    fn snapshot_begun(&self) -> u64 {
        0
    }
    fn snapshot_ended(&self, _number: u64) {}
    fn count_check(&self, _endpoint: &'static str, _check: &'static str, _passes: bool) {}
    fn member_reports(&self) -> Arc<Vec<Reported>> {
        Arc::default()
    }
    fn samples(&self, _after: i64) -> Vec<LoadSample> {
        Vec::new()
    }
    fn metrics(&self, _state: &ShardState) -> String {
        String::new()
    }
    fn set_log_level(&self, _level: &str) -> Result<(), String> {
        Ok(())
    }
}
