//! Starts the executors of shards, each on its thread and CPU.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use urd_runtime::{self as runtime, Executor};

use super::error::SystemError;
use super::stop::{POLL_INTERVAL, Stop};

/// Interval of a timer on every executor. glommio's executor can fall asleep with runnable tasks if its thread lost the
/// CPU for one preemption interval. This timer wakes it.
const WAKE_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a new executor to run its first task, before another is started: glommio can go to sleep without running the task.
const EXECUTOR_START_TIMEOUT: Duration = Duration::from_secs(2);

/// The number in the name of the next executor's thread.
static NUMBER: AtomicUsize = AtomicUsize::new(1);

/// Starts an executor on a new thread, and returns once `body` has begun there.
///
/// glommio can go to sleep with a runnable task. If its thread waits for a CPU for a whole preemption interval (100 ms), its
/// `run_task_queues` yields before running any task, and glommio concludes that no task is runnable. Any timer or message would
/// wake the executor, but a new one has neither. So an executor that does not begin within [`EXECUTOR_START_TIMEOUT`] is left
/// asleep, and another one is started.
///
/// # Errors
/// The system refuses the thread or its executor, or a signal arrived.
pub fn spawn<F, T>(
    name: &str,
    cpu: usize,
    stop: &Stop,
    on_wake: impl Fn() + Clone + Send + 'static,
    body: F,
) -> Result<JoinHandle<()>, SystemError>
where
    F: FnOnce() -> T + Send + 'static,
    T: Future<Output = ()> + 'static,
{
    let failed =
        |error: io::Error| SystemError::Executor { what: format!("start {name}: {error}") };
    // If an executor does not start in time, another is spawned, and both may run in the end. Only the first gets `body`.
    let body = Arc::new(Mutex::new(Some(body)));
    // Each attempt to start the executor is a thread, which reports its number or its error here. Late reports are dropped.
    let (reports, reported) = mpsc::channel();
    let mut threads = Vec::new();
    loop {
        let (attempt, body, on_wake) = (threads.len(), Arc::clone(&body), on_wake.clone());
        let reports = reports.clone();
        let run = move || {
            if let Err(error) = runtime::place(&[cpu]) {
                tracing::warn!(%error, cpu, "cannot bind a shard to its CPU");
            }
            let executor = match Executor::for_shard() {
                Ok(executor) => executor,
                Err(error) => return drop(reports.send(Err(error))),
            };
            executor.run(async move {
                let taken = body.lock().expect("invariant: no holder panics").take();
                if let Some(body) = taken {
                    reports.send(Ok(attempt)).ok();
                    runtime::spawn_local(wake_regularly(on_wake)).detach();
                    runtime::spawn_local(body()).await;
                }
            });
        };
        let thread_name = format!("{name}-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        threads.push(urd_base::thread::spawn(&thread_name, run).map_err(failed)?);
        let give_up = Instant::now() + EXECUTOR_START_TIMEOUT;
        while Instant::now() < give_up {
            stop.check()?;
            if let Ok(report) = reported.recv_timeout(POLL_INTERVAL) {
                return report.map(|attempt| threads.swap_remove(attempt)).map_err(failed);
            }
        }
        tracing::warn!(name, cpu, "an executor did not begin; starting another");
    }
}

/// Waits for the end of an executor's thread.
pub fn join(thread: JoinHandle<()>) -> Result<(), SystemError> {
    thread.join().map_err(|_| SystemError::Executor { what: "an executor has panicked".to_owned() })
}

/// Wakes the executor by a periodic timer, since glommio can go to sleep with a runnable task. Calls `on_wake` each time.
async fn wake_regularly(on_wake: impl Fn()) {
    loop {
        on_wake();
        runtime::sleep(WAKE_INTERVAL).await;
    }
}
