//! The trait through which a [`Shard`](super::Shard) reaches tasks, clocks, threads and the log
//! shard.
//!
//! The server's host has an executor, threads and metrics. That of the simulator and the fuzzers
//! has queues and a clock that they set.

use std::time::{Duration, Instant};

use urd_member::ShardRequest;
use urd_store::Damage;

use super::publication::Publication;
use super::watching::WatcherProgress;
use crate::node::HostUpkeep;

#[derive(Clone, Copy, Debug)]
pub enum ReadLength {
    Short,
    /// One of many steps.
    Long,
}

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
    /// Runs a read on another thread if [`Publication::reads_may_block`], else at once.
    fn aside<T: Send + 'static>(
        &self,
        length: ReadLength,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;
    /// Runs a long computation on another thread.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;

    /// Sends a request to the log shard. Its response goes to
    /// [`Shard::receive`](super::Shard::receive), after this has returned.
    fn post(&self, request: ShardRequest);
    fn publication(&self) -> &Publication;
    /// The progress of this shard's watchers, which the log shard reads.
    fn watching(&self) -> &WatcherProgress;
    /// Reports that a read has met damaged files, which the member must repair.
    fn report_damage(&self, damage: &Damage);
}
