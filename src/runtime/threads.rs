//! Threads for work that would block an executor: reading pages from the disk, file operations, and
//! long computations.
//!
//! A page fault blocks its thread, so several threads let the disk read several pages at once. They
//! start when work finds none idle, and may run on any of the member's CPUs.
//!
//! The executor's own thread for blocking work does not suit such work: it writes checkpoints for
//! seconds.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, PoisonError};

use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::sync::oneshot;
use urd_base::mutex::Mutex;
use urd_base::thread;

use super::time_slice;

/// Added to the nice value of a background thread. On a CPU that it shares with a busy shard, it
/// gets a quarter of the time.
const BACKGROUND_NICE_INCREMENT: i32 = 5;
const NICE_MAX: i32 = 19;

static IS_PINNING_DISABLED: AtomicBool = AtomicBool::new(false);

type Work = Box<dyn FnOnce() + Send>;

/// A thread pool that starts its threads on demand. They end when the pool is dropped.
pub struct Pool {
    name: &'static str,
    threads_max: usize,
    cpus: Vec<usize>,
    prepare_thread: fn(cpus: &[usize]) -> io::Result<()>,
    started_threads: Cell<usize>,
    has_warned: Cell<bool>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    work_or_close: Condvar,
}

#[derive(Default)]
struct Queue {
    work: VecDeque<Work>,
    idle_threads: usize,
    is_closed: bool,
}

impl Shared {
    /// Whether more threads are idle than the queued work needs.
    fn has_idle_thread(&self) -> bool {
        let queue = self.queue.lock();
        queue.idle_threads > queue.work.len()
    }

    /// Waits for the next work. `None` once the pool is closed and no work is left.
    fn wait_for_work(&self) -> Option<Work> {
        let mut queue = self.queue.lock();
        queue.idle_threads += 1;
        let woken =
            self.work_or_close.wait_while(queue, |queue| queue.work.is_empty() && !queue.is_closed);
        let mut queue = woken.unwrap_or_else(PoisonError::into_inner);
        queue.idle_threads -= 1;
        queue.work.pop_front()
    }
}

impl Pool {
    /// A pool of up to `threads_max` threads, which run on `cpus`. If that is empty, they inherit
    /// the caller's CPUs.
    pub fn new(name: &'static str, threads_max: usize, cpus: Vec<usize>) -> Self {
        Self {
            name,
            threads_max,
            cpus,
            prepare_thread: set_affinity,
            started_threads: Cell::new(0),
            has_warned: Cell::new(false),
            shared: Arc::default(),
        }
    }

    /// Like `new`, but the threads have a lower scheduling priority than shards.
    pub fn in_background(name: &'static str, threads_max: usize, cpus: Vec<usize>) -> Self {
        let mut pool = Self::new(name, threads_max, cpus);
        pool.prepare_thread = make_background;
        pool
    }

    /// Lets shards preempt the threads, which keep their full share of the CPUs.
    pub(super) fn preemptible(mut self) -> Self {
        self.prepare_thread = |cpus| set_affinity(cpus).and(time_slice::lengthen());
        self
    }

    /// Runs `work` on a thread of the pool. If no thread can be started, runs it at once on the
    /// caller's.
    pub fn run<T, F>(&self, work: F) -> impl Future<Output = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(Box::new(move || {
            // The caller may have stopped waiting.
            sender.send(work()).ok();
        }));
        async move { receiver.await.expect("invariant: work that panics ends the process") }
    }

    fn enqueue(&self, work: Work) {
        if self.started_threads.get() < self.threads_max && !self.shared.has_idle_thread() {
            self.start_thread();
        }
        if self.started_threads.get() > 0 {
            self.shared.queue.lock().work.push_back(work);
            self.shared.work_or_close.notify_one();
        } else {
            work();
        }
    }

    /// A failure is only logged, because the work can run on the existing threads or on the
    /// caller's.
    fn start_thread(&self) {
        let shared = Arc::clone(&self.shared);
        let cpus = self.cpus.clone();
        let prepare_thread = self.prepare_thread;
        let thread = thread::spawn(self.name, move || {
            // If the CPU affinity cannot be set, the thread works on the CPU of the executor that
            // started it.
            prepare_thread(&cpus).ok();
            while let Some(work) = shared.wait_for_work() {
                work();
            }
        });
        let pool = self.name;
        let started = self.started_threads.get();
        match thread {
            Ok(_) => self.started_threads.set(started + 1),
            Err(_) if self.has_warned.replace(true) => {}
            Err(error) => {
                tracing::warn!(%error, pool, started, "cannot start all threads of a pool")
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.work_or_close.notify_all();
    }
}

/// Leaves the placement of this process's threads to the kernel. Call it before they start.
pub fn disable_pinning() {
    IS_PINNING_DISABLED.store(true, Relaxed);
}

/// Sets the calling thread's CPU affinity to `cpus`, unless [pinning is disabled](disable_pinning).
/// After an error the affinity is unchanged.
pub fn set_affinity(cpus: &[usize]) -> io::Result<()> {
    if IS_PINNING_DISABLED.load(Relaxed) {
        return Ok(());
    }
    let mut set = CpuSet::new();
    for &cpu in cpus {
        set.set(cpu);
    }
    Ok(sched_setaffinity(None, &set)?)
}

/// Runs `work` on this thread with its affinity widened to `cpus`, so that threads which `work`
/// starts are not pinned.
pub fn unpinned<T>(cpus: &[usize], work: impl FnOnce() -> T) -> T {
    let Ok(former_affinity) = sched_getaffinity(None) else { return work() };
    let is_widened = set_affinity(cpus).is_ok();
    let result = work();
    if is_widened && let Err(error) = sched_setaffinity(None, &former_affinity) {
        tracing::warn!("cannot pin a thread to its CPU again: {error}");
    }
    result
}

/// Lets the calling thread run on any of `cpus`, with a lower priority than shards. Otherwise it
/// would share the CPU of the executor that started it. After an error the thread still works.
pub fn make_background(cpus: &[usize]) -> io::Result<()> {
    set_affinity(cpus)?;
    // On Linux the nice value belongs to a thread, so the `_process` calls affect only the calling
    // thread.
    let nice = getpriority_process(None)?;
    setpriority_process(None, (nice + BACKGROUND_NICE_INCREMENT).min(NICE_MAX))?;
    // Sandboxes may lack this call, and the nice value matters more.
    time_slice::lengthen().ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_returns_to_its_cpu() {
        let own = || sched_getaffinity(None).unwrap();
        let allowed: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| own().is_set(*cpu)).collect();
        set_affinity(&allowed[..1]).unwrap();
        let inherited = unpinned(&allowed, || std::thread::spawn(own).join().unwrap());
        assert_eq!((inherited.count() as usize, own().count()), (allowed.len(), 1));
    }

    #[test]
    fn a_background_thread_runs_anywhere_with_a_lower_priority() {
        let allowed = sched_getaffinity(None).unwrap();
        let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
        let thread = std::thread::spawn(move || {
            let before = getpriority_process(None).unwrap();
            // As a thread of an executor, which is bound to one CPU.
            set_affinity(&cpus[..1]).unwrap();
            make_background(&cpus).unwrap();
            let nice = getpriority_process(None).unwrap();
            assert_eq!(nice, (before + BACKGROUND_NICE_INCREMENT).min(NICE_MAX));
            assert_eq!(sched_getaffinity(None).unwrap(), allowed);
        });
        thread.join().unwrap();
    }

    #[test]
    fn work_runs_without_threads() {
        let pool = Pool::new("test", 0, vec![0]);
        assert_eq!(futures_lite::future::block_on(pool.run(|| 7)), 7);
    }
}
