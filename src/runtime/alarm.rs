//! Wakes an executor on epoll when its earliest timer expires.
//!
//! tokio's timers round up to the next millisecond, and large reads and background work wait for a
//! timer before each slice. So the executor has a timerfd.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use urd_base::waker::WakerSlot;

use super::polled::Polled;

/// An executor does not sleep for a timer that expires within this time: the interrupt would take
/// about as long.
pub(super) const SLEEP_MIN: Duration = Duration::from_micros(10);

pub(super) struct Alarm {
    timerfd: Polled<OwnedFd>,
    /// When the timerfd expires; `None` if it is not armed. Dropping a timer does not re-arm it,
    /// which saves a system call.
    armed_for: Cell<Option<Instant>>,
    /// Whether a timer expires within [`SLEEP_MIN`], so that the timers are checked without waiting
    /// for the timerfd.
    must_check_timers_now: Cell<bool>,
    /// Waker of the task that expires timers. Empty while that task yields to let tokio poll the
    /// sockets: a wake-up would end the yield too early.
    timer_task_waker: RefCell<WakerSlot>,
}

impl Alarm {
    /// Must be called in the context of a tokio runtime.
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timerfd = Polled::new(timerfd_create(TimerfdClockId::Monotonic, flags)?);
        timerfd.registration()?;
        Ok(Self {
            timerfd,
            armed_for: Cell::new(None),
            must_check_timers_now: Cell::new(false),
            timer_task_waker: RefCell::default(),
        })
    }

    /// Arranges that [`Alarm::wait`] returns at `at` or earlier.
    pub(super) fn schedule(&self, at: Instant) {
        if self.armed_for.get().is_some_and(|armed_for| armed_for <= at) {
            return;
        }
        let time_left = at.saturating_duration_since(Instant::now());
        if time_left <= SLEEP_MIN {
            self.must_check_timers_now.set(true);
            self.timer_task_waker.borrow_mut().wake();
            return;
        }
        let it_value =
            Timespec::try_from(time_left).expect("invariant: an Instant fits a timespec");
        let one_shot = Itimerspec { it_value, it_interval: Timespec::default() };
        timerfd_settime(self.timerfd.file(), TimerfdTimerFlags::empty(), &one_shot)
            .expect("invariant: a timerfd takes any valid time");
        self.armed_for.set(Some(at));
    }

    /// Waits for the scheduled time, and until tokio has polled for new packets.
    pub(super) async fn wait(&self) {
        poll_fn(|context| self.poll_wait(context)).await;
        if self.must_check_timers_now.take() {
            // `schedule` ended the wait without arming the timerfd, so tokio may not have polled
            // the sockets. It does so during this yield.
            tokio::task::yield_now().await;
        }
    }

    fn poll_wait(&self, context: &mut Context<'_>) -> Poll<()> {
        // The waker must stay unset after `Ready`, because `wait` may then yield.
        self.timer_task_waker.borrow_mut().clear();
        let timerfd = self.timerfd.registration().expect("invariant: `new` has registered it");
        if let Poll::Ready(Ok(mut ready)) = timerfd.poll_read_ready(context) {
            ready.clear_ready();
            // Ignore errors: the read fails if the timerfd was armed again after it expired. The
            // caller schedules the next timer.
            rustix::io::read(self.timerfd.file(), &mut [0; 8]).ok();
            self.armed_for.set(None);
            return Poll::Ready(());
        }
        if self.must_check_timers_now.get() {
            return Poll::Ready(());
        }
        self.timer_task_waker.borrow_mut().register(context.waker());
        Poll::Pending
    }
}
