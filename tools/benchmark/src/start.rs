//! The start of the threads: each creates an executor, connects, and waits for the others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use urd_tools::grpc::dial::Dial;
use urd_tools::runtime::{self, Executor};

use crate::schedule::Schedule;

/// Maximum number of connections that a thread opens at the same time, so that the server's listen
/// backlog does not overflow.
const CONNECTING_MAX: usize = 64;

/// A barrier at which the load threads wait, so that all start at the same time.
pub(crate) struct StartBarrier {
    barrier: Barrier,
    /// Whether a load thread could not connect or prepare its scenario. If so, no thread starts the
    /// run.
    has_failed: AtomicBool,
    pub(crate) run_start: OnceLock<RunStart>,
}

/// This process's CPU time and the wall-clock time at the start of a run.
#[derive(Clone, Copy)]
pub(crate) struct RunStart {
    pub(crate) cpu_time: Duration,
    pub(crate) unix_seconds: u64,
}

impl StartBarrier {
    pub(crate) fn new(threads: usize) -> StartBarrier {
        StartBarrier {
            barrier: Barrier::new(threads),
            has_failed: AtomicBool::new(false),
            run_start: OnceLock::new(),
        }
    }

    /// Passes the barrier as a thread that cannot start, which cancels the run. Blocks until all
    /// threads have arrived.
    pub(crate) fn cancel_run(&self) {
        self.has_failed.store(true, Ordering::SeqCst);
        self.barrier.wait();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::SeqCst)
    }

    /// Blocks until all load threads are at the start barrier, and starts the run. False if a
    /// thread has failed.
    pub(crate) fn wait_and_start(&self, schedule: &Schedule) -> bool {
        self.barrier.wait();
        if self.has_failed() {
            return false;
        }
        self.run_start.get_or_init(|| {
            let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            RunStart { cpu_time: process_cpu_time(), unix_seconds: since_epoch.as_secs() }
        });
        // The first thread to call this starts the run's clock.
        schedule.start_time();
        true
    }
}

pub(crate) fn executor() -> Result<Executor, String> {
    Executor::new().map_err(|error| error.to_string())
}

pub(crate) async fn connect_all<T: 'static, F>(
    dials: &[Dial],
    connect: impl Fn(Dial) -> F,
) -> Result<Vec<T>, String>
where
    F: Future<Output = Result<T, String>> + 'static,
{
    let mut connected = Vec::with_capacity(dials.len());
    for chunk in dials.chunks(CONNECTING_MAX) {
        let tasks = chunk.iter().map(|dial| runtime::spawn_local(connect(dial.clone())));
        connected.extend(try_join(tasks).await?);
    }
    Ok(connected)
}

/// Starts all tasks, then waits for each in turn. The first error cancels the rest.
pub(crate) async fn try_join<T: 'static, E: 'static>(
    tasks: impl IntoIterator<Item = runtime::Task<Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let mut results = Vec::new();
    // Collect first: the iterator spawns each task only when it is advanced. Dropping a task
    // cancels it.
    for task in Vec::from_iter(tasks) {
        results.push(task.await?);
    }
    Ok(results)
}

/// User and system time of all threads of this process, including io_uring's kernel workers.
pub(crate) fn process_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}
