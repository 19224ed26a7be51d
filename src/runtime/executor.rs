//! An executor on the calling thread.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::task::coop::unconstrained;

use super::alarm::Alarm;
use super::choice::{Io, NoRing, choice};
use super::entered::Entered;
use super::ring::driver::RingExecutor;
use super::ring::queue::Ring;
use super::task::BLOCKING_POOL;
use super::threads::Pool;
use super::timer::{TIMERS, Timers};

/// The kernel frees the locked memory of closed io_uring rings with a delay. A new executor waits
/// up to this long for it.
const RING_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
const RING_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Runs tasks on the thread that made it. Dropping it drops the tasks that are left.
pub struct Executor {
    /// `None` only while the executor is dropped.
    kind: Option<ExecutorKind>,
    timers: Rc<Timers>,
    blocking_pool: Rc<Pool>,
}

enum ExecutorKind {
    Uring(Box<RingExecutor>),
    Epoll(Box<LocalRuntime>),
}

impl Executor {
    /// Makes an executor on io_uring or epoll, as the process has chosen. Its thread for blocking
    /// work gets the caller's CPUs.
    ///
    /// # Errors
    /// The kernel refuses file descriptors or memory. The error's text explains how to fix that.
    pub fn new() -> io::Result<Self> {
        Self::of(choice().io)
    }

    /// Like `new`, but ignores the process-wide choice.
    pub fn of(io: Io) -> io::Result<Self> {
        let made = match io {
            Io::Uring => Self::on_uring().map_err(|error| error.to_string()),
            Io::Epoll => Self::on_epoll().map_err(|error| format!("cannot set up epoll: {error}")),
        };
        made.map_err(io::Error::other)
    }

    fn on_uring() -> Result<Self, NoRing> {
        let deadline = Instant::now() + RING_RETRY_TIMEOUT;
        loop {
            match Ring::new().and_then(Self::with_ring).map_err(NoRing::from) {
                Err(NoRing::Memory) if Instant::now() < deadline => {
                    thread::sleep(RING_RETRY_INTERVAL)
                }
                made => return made,
            }
        }
    }

    pub(super) fn with_ring(ring: Ring) -> io::Result<Self> {
        let timers = Rc::new(Timers::new(None));
        let executor = RingExecutor::new(ring, Rc::clone(&timers))?;
        Ok(Self::from_parts(ExecutorKind::Uring(Box::new(executor)), timers))
    }

    fn on_epoll() -> io::Result<Self> {
        let runtime =
            Builder::new_current_thread().enable_io().build_local(LocalOptions::default())?;
        let alarm = {
            let _context = runtime.enter();
            Rc::new(Alarm::new()?)
        };
        let timers = Rc::new(Timers::new(Some(Rc::clone(&alarm))));
        runtime.spawn_local(unconstrained(expire_timers(alarm, Rc::clone(&timers))));
        Ok(Self::from_parts(ExecutorKind::Epoll(Box::new(runtime)), timers))
    }

    fn from_parts(kind: ExecutorKind, timers: Rc<Timers>) -> Self {
        // One thread that never ends: the work stays in order, and a scheduling priority that one
        // job sets lasts for later ones. With an empty list of CPUs, the thread inherits the
        // caller's.
        let blocking_pool = Rc::new(Pool::new("urd-blocking", 1, Vec::new()));
        Self { kind: Some(kind), timers, blocking_pool }
    }

    /// Runs `future`, and the tasks that it starts, until it completes.
    ///
    /// On epoll each wake-up of `future` itself costs a system call, unlike that of a spawned task.
    /// So `future` should spawn work that wakes often as a task, and await that task.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let future: Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(future);
        let _entered = self.make_current();
        match self.kind.as_ref().expect("invariant: only `drop` takes it") {
            ExecutorKind::Uring(executor) => executor.run(future),
            // Opt out of tokio's cooperative budget, with which its channels would be pending
            // although they have messages.
            ExecutorKind::Epoll(runtime) => runtime.block_on(unconstrained(future)),
        }
    }

    /// Makes this executor's timers and blocking thread the calling thread's current ones, until
    /// the result is dropped.
    fn make_current(&self) -> (Entered<Timers>, Entered<Pool>) {
        (Entered::new(&TIMERS, &self.timers), Entered::new(&BLOCKING_POOL, &self.blocking_pool))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // The executor stays current, since destructors in its tasks may spawn new tasks. Blocking
        // work is not waited for.
        let _entered = self.make_current();
        match self.kind.take() {
            // `drop_tasks` runs the executor, where a second panic would abort the process. tokio's
            // shutdown polls no task.
            Some(ExecutorKind::Uring(executor)) if !thread::panicking() => executor.drop_tasks(),
            Some(ExecutorKind::Epoll(runtime)) => runtime.shutdown_background(),
            Some(ExecutorKind::Uring(_)) | None => {}
        }
    }
}

/// The timer task of an executor on epoll.
async fn expire_timers(alarm: Rc<Alarm>, timers: Rc<Timers>) {
    loop {
        alarm.wait().await;
        timers.expire(Instant::now());
        if let Some(deadline) = timers.next_deadline() {
            alarm.schedule(deadline);
        }
    }
}
