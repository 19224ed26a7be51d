//! The task that connects glommio's tasks with the ring.
//!
//! The driver is always runnable, so glommio never sleeps and never looks at its own rings. It has
//! a turn after all other runnable tasks, and submits their sends. If no task is runnable then, it
//! sleeps in the ring until a completion, a timer or another thread wakes it.

use std::cell::Cell;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use glommio::{LocalExecutor, LocalExecutorBuilder};
use io_uring::opcode;
use io_uring::types::Fd;
use rustix::io::Errno;

use super::crowd::GATHERED_COMPLETIONS_MAX;
use super::queue::{RING, RequestOwner, Ring, Urgency};
use super::wakers::{Mailbox, TrackedFuture, WAKERS, Wakers};
use crate::alarm::SLEEP_MIN;
use crate::entered::Entered;
use crate::timer::Timers;

/// While tasks stay runnable, the driver looks for completions and expired timers at this interval.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest sleep. A client can set a deadline that would overflow the kernel's clock.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// glommio's preemption timer must not expire: if it does before the first task has run, glommio
/// sleeps with runnable tasks.
const PREEMPT_NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// Entries of each of glommio's unused rings.
pub(crate) const GLOMMIO_RING_ENTRIES: u32 = 16;

/// An executor on io_uring.
pub(crate) struct RingExecutor {
    glommio: LocalExecutor,
    driver: Rc<Driver>,
}

impl RingExecutor {
    /// glommio only schedules the tasks, so it gets small rings and no I/O memory. We do not let it
    /// pin the executor to a CPU, because it would read `/sys`, which a container may lack.
    pub(crate) fn new(ring: Ring, timers: Rc<Timers>) -> io::Result<Self> {
        let builder = LocalExecutorBuilder::default().preempt_timer(PREEMPT_NEVER);
        let glommio = builder.io_memory(0).ring_depth(GLOMMIO_RING_ENTRIES as usize).make()?;
        let wakers = Rc::new(Wakers::new()?);
        let mailbox = Arc::clone(&wakers.mailbox);
        let eventfd_reader = Rc::new(EventfdReader {
            mailbox,
            eventfd_counter: AtomicU64::new(0),
            is_read_pending: Cell::new(false),
        });
        Ok(Self {
            glommio,
            driver: Rc::new(Driver { ring: Rc::new(ring), wakers, timers, eventfd_reader }),
        })
    }

    /// Runs `future`, the executor's tasks and the driver until `future` completes.
    pub(crate) fn run<T>(&self, future: Pin<Box<dyn Future<Output = T> + '_>>) -> T {
        let Driver { ring, wakers, .. } = &*self.driver;
        // Sockets and new tasks find their executor through these thread-local variables.
        let _ring = Entered::new(&RING, ring);
        let _wakers = Entered::new(&WAKERS, wakers);
        ring.is_executor_running.set(true);
        wakers.is_running.set(true);
        let output = self.glommio.run(async {
            let driver_task = glommio::spawn_local(Rc::clone(&self.driver).drive());
            let output = TrackedFuture::new(future).await;
            // This ends the driver, and defers further wake-ups, so that glommio's queue runs empty
            // and its `run` returns.
            wakers.is_running.set(false);
            driver_task.await;
            output
        });
        // The driver has ended, so submit the requests that the tasks have queued last.
        ring.is_executor_running.set(false);
        ring.submit_and_reap();
        output
    }

    /// Drops the detached tasks that are left. When a task's last waker is dropped, glommio
    /// schedules the task to drop its future. So the executor must run meanwhile.
    pub(crate) fn drop_tasks(&self) {
        self.run(Box::pin(async { self.driver.wakers.clear() }));
    }
}

struct Driver {
    ring: Rc<Ring>,
    wakers: Rc<Wakers>,
    timers: Rc<Timers>,
    eventfd_reader: Rc<EventfdReader>,
}

impl Driver {
    async fn drive(self: Rc<Self>) {
        let mut last_poll = Instant::now();
        loop {
            // All runnable tasks run during the yield. A wake-up in that time sets the flag again.
            self.wakers.has_runnable_task.set(false);
            yield_now().await;
            if !self.wakers.is_running.get() {
                return;
            }
            self.ring.submit_urgent();
            if !self.wakers.has_runnable_task.get() {
                self.sleep();
            } else if last_poll.elapsed() >= BUSY_POLL_INTERVAL {
                self.ring.submit_and_reap();
            } else {
                continue;
            }
            self.wakers.deliver_posted_wake_ups();
            last_poll = Instant::now();
            self.timers.expire(last_poll);
        }
    }

    /// Waits for a completion, the next timer, or a wake-up from another thread.
    fn sleep(&self) {
        let now = Instant::now();
        let until_next_timer =
            self.timers.next_deadline().map_or(SLEEP_MAX, |at| at.saturating_duration_since(now));
        if until_next_timer <= SLEEP_MIN
            || self.ring.has_urgent()
            || !self.wakers.prepare_to_sleep()
        {
            return self.ring.submit_and_reap();
        }
        self.eventfd_reader.queue_read(&self.ring);
        match self.ring.busy_sockets.gathering_delay(now) {
            Some(delay) => self.ring.wait(GATHERED_COMPLETIONS_MAX, until_next_timer.min(delay)),
            None => self.ring.wait(1, until_next_timer.min(SLEEP_MAX)),
        }
    }
}

/// Reads the mailbox's eventfd, so that a write to it ends the sleep in the ring.
struct EventfdReader {
    mailbox: Arc<Mailbox>,
    /// The kernel stores the eventfd's counter here. Nothing reads it.
    eventfd_counter: AtomicU64,
    is_read_pending: Cell<bool>,
}

impl EventfdReader {
    #[allow(unsafe_code)]
    fn queue_read(self: &Rc<Self>, ring: &Ring) {
        if self.is_read_pending.replace(true) {
            return;
        }
        let eventfd = Fd(self.mailbox.eventfd.as_raw_fd());
        let entry = opcode::Read::new(
            eventfd,
            self.eventfd_counter.as_ptr().cast(),
            size_of::<AtomicU64>() as u32,
        )
        .build();
        // SAFETY: `self` keeps the eventfd open, and does not touch `eventfd_counter`.
        unsafe { ring.queue(entry, self.clone(), Urgency::Later) };
    }
}

impl RequestOwner for EventfdReader {
    fn complete(self: Rc<Self>, _: &Ring, _: Result<usize, Errno>, _flags: u32) {
        self.is_read_pending.set(false);
    }
}
