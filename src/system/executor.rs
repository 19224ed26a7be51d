//! Starts the executors of shards, each on its thread and CPU.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;

use urd_runtime::{self as runtime, Executor};

use super::error::SystemError;

static NEXT_THREAD_NUMBER: AtomicUsize = AtomicUsize::new(1);

/// Starts a thread that is pinned to `cpu` and runs `body` on a new async executor. Returns once
/// the executor exists.
///
/// # Errors
/// The system refuses the thread or its executor.
pub fn spawn<F, T>(name: &str, cpu: usize, body: F) -> Result<JoinHandle<()>, SystemError>
where
    F: FnOnce() -> T + Send + 'static,
    T: Future<Output = ()> + 'static,
{
    let start_error =
        |error: io::Error| SystemError::Executor { what: format!("start {name}: {error}") };
    let (error_sender, error_receiver) = mpsc::channel();
    let thread_main = move || {
        if let Err(error) = runtime::set_affinity(&[cpu]) {
            tracing::warn!(%error, cpu, "cannot bind a shard to its CPU");
        }
        let executor = match Executor::new() {
            Ok(executor) => executor,
            Err(error) => return drop(error_sender.send(error)),
        };
        drop(error_sender);
        executor.run(async move { runtime::spawn_local(body()).await });
    };
    let thread_name = format!("{name}-{}", NEXT_THREAD_NUMBER.fetch_add(1, Ordering::Relaxed));
    let thread = urd_base::thread::spawn(&thread_name, thread_main).map_err(start_error)?;
    // The channel closes without a message once the executor exists.
    error_receiver.recv().map_or(Ok(thread), |error| Err(start_error(error)))
}

pub fn join(thread: JoinHandle<()>) -> Result<(), SystemError> {
    thread.join().map_err(|_| SystemError::Executor { what: "an executor has panicked".to_owned() })
}
