//! An executor on the calling thread.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use glommio::{LocalExecutor, LocalExecutorBuilder};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::task::coop::unconstrained;

use super::choice::{Io, NoRing, choice};
use super::timer::{EPOLL, Entered, Timers};

/// Bytes of io_uring's registered buffers for file writes: glommio's default for a shard, its minimum for other executors.
const SHARD_BUFFER_BYTES: usize = 10 << 20;
const OTHER_BUFFER_BYTES: usize = 64 << 10;

/// The kernel frees the locked memory of closed io_uring rings with a delay. A new executor waits up to this long for it.
const RING_PATIENCE: Duration = Duration::from_secs(1);
const RING_RETRY: Duration = Duration::from_millis(20);

/// Whether the calling thread's executor uses io_uring or epoll.
#[inline]
pub(super) fn current() -> Io {
    if EPOLL.with_borrow(Option::is_some) { Io::Epoll } else { Io::Uring }
}

/// Runs tasks on the thread that made it.
pub struct Executor(Kind);

enum Kind {
    Uring(Box<LocalExecutor>),
    /// A tokio runtime with its timers. The runtime is `None` only while the executor is dropped.
    Epoll(Option<Box<LocalRuntime>>, Rc<Timers>),
}

impl Executor {
    /// Makes an executor on io_uring or epoll, as the process has chosen. Its thread for blocking work gets the caller's CPUs.
    ///
    /// # Errors
    /// The kernel refuses file descriptors or memory. The error's text explains how to fix that.
    pub fn new() -> io::Result<Self> {
        Self::of(choice().io)
    }

    /// Makes an executor for a shard, with buffers for writes to the log.
    pub fn for_shard() -> io::Result<Self> {
        Self::make(choice().io, SHARD_BUFFER_BYTES)
    }

    /// Makes an executor on io_uring or epoll as `io` specifies, regardless of which one the process uses by default.
    pub fn of(io: Io) -> io::Result<Self> {
        Self::make(io, OTHER_BUFFER_BYTES)
    }

    fn make(io: Io, buffer_bytes: usize) -> io::Result<Self> {
        let made = match io {
            Io::Uring => on_uring(buffer_bytes).map_err(|error| error.to_string()),
            Io::Epoll => on_epoll().map_err(|error| format!("cannot set up epoll: {error}")),
        };
        made.map(Self).map_err(io::Error::other)
    }

    /// Runs `future`, and the tasks that it starts, until it completes.
    ///
    /// On epoll each wake-up of `future` itself costs a system call, unlike that of a spawned task. So `future` should spawn
    /// work that wakes often as a task, and await that task.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let future: Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(future);
        match &self.0 {
            Kind::Uring(executor) => executor.run(future),
            Kind::Epoll(runtime, timers) => {
                let _entered = Entered::new(timers);
                let runtime = runtime.as_ref().expect("invariant: only `drop` takes the runtime");
                runtime.block_on(unconstrained(future))
            }
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Kind::Epoll(runtime, timers) = &mut self.0
            && let Some(runtime) = runtime.take()
        {
            // Keep the executor current during the shutdown, since destructors in its tasks may spawn new tasks.
            let _entered = Entered::new(timers);
            // Shut down without waiting for blocking work, as glommio does.
            runtime.shutdown_background();
        }
    }
}

/// Makes a glommio executor that is not pinned to a CPU: to pin it, glommio reads `/sys`, which a container may not have.
fn on_uring(buffer_bytes: usize) -> Result<Kind, NoRing> {
    let give_up = Instant::now() + RING_PATIENCE;
    loop {
        let made = LocalExecutorBuilder::default().io_memory(buffer_bytes).make();
        match made.map_err(|error| NoRing::from(io::Error::from(error))) {
            Err(NoRing::Memory) if Instant::now() < give_up => thread::sleep(RING_RETRY),
            made => return made.map(|executor| Kind::Uring(Box::new(executor))),
        }
    }
}

fn on_epoll() -> io::Result<Kind> {
    let runtime = Builder::new_current_thread()
        .enable_io()
        // Blocking work gets one thread that never ends, so the work stays in order and the thread keeps its priority.
        .max_blocking_threads(1)
        .thread_keep_alive(Duration::MAX)
        .thread_name("urd-blocking")
        .build_local(LocalOptions::default())?;
    let timers = {
        let _context = runtime.enter();
        Rc::new(Timers::new()?)
    };
    runtime.spawn_local(unconstrained(Rc::clone(&timers).drive()));
    Ok(Kind::Epoll(Some(Box::new(runtime)), timers))
}
