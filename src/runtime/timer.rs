//! Timers with a resolution of microseconds.
//!
//! tokio's timers round up to the next millisecond, and large reads and background work wait for a timer before each slice. So an
//! executor on epoll keeps its timers in [`Timers`], with one timerfd for the earliest.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::polled::Polled;

/// A timer that expires within this time does not use the timerfd, whose interrupt would take about as long.
const SOON: Duration = Duration::from_micros(10);

thread_local! {
    /// The timers of the epoll executor that runs on this thread. `None` under glommio.
    pub(super) static EPOLL: RefCell<Option<Rc<Timers>>> = const { RefCell::new(None) };
}

/// A guard: until it is dropped, new timers on this thread belong to an epoll executor instead of glommio.
pub(super) struct Entered(Option<Rc<Timers>>);

impl Entered {
    pub(super) fn new(timers: &Rc<Timers>) -> Self {
        Self(EPOLL.replace(Some(Rc::clone(timers))))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        EPOLL.set(self.0.take());
    }
}

/// Completes after `duration`, which begins at the first poll.
pub async fn sleep(duration: Duration) {
    Timer::new(duration).await;
}

/// Runs `work` for at most `duration`. Returns `None` if it takes longer.
pub async fn within<T>(duration: Duration, work: impl Future<Output = T>) -> Option<T> {
    let late = async {
        sleep(duration).await;
        None
    };
    futures_lite::future::or(async { Some(work.await) }, late).await
}

/// A future that completes at its deadline, and stays ready from then on.
pub struct Timer(Kind);

enum Kind {
    Uring(glommio::timer::Timer),
    Epoll(Entry),
}

impl Timer {
    /// A timer that expires `duration` from now.
    #[inline]
    pub fn new(duration: Duration) -> Self {
        Self(match EPOLL.with_borrow(Clone::clone) {
            None => Kind::Uring(glommio::timer::Timer::new(duration)),
            Some(timers) => Kind::Epoll(Entry { timers, at: Instant::now() + duration, id: None }),
        })
    }
}

impl Future for Timer {
    type Output = ();

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.get_mut().0 {
            Kind::Uring(timer) => Pin::new(timer).poll(context).map(drop),
            Kind::Epoll(entry) => entry.poll(context),
        }
    }
}

/// A timer on epoll. Its first poll only registers it, and is always pending. It is ready once [`Timers::expire`] has removed it.
struct Entry {
    timers: Rc<Timers>,
    at: Instant,
    /// The timer's id in `Timers`, assigned at its first poll.
    id: Option<u64>,
}

impl Entry {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(id) = self.id else {
            self.id = Some(self.timers.insert(self.at, context.waker().clone()));
            return Poll::Pending;
        };
        let mut waiting = self.timers.waiting.borrow_mut();
        let Some(waker) = waiting.get_mut(&(self.at, id)) else { return Poll::Ready(()) };
        waker.clone_from(context.waker());
        Poll::Pending
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.timers.waiting.borrow_mut().remove(&(self.at, id));
        }
    }
}

/// The timers of an executor on epoll.
pub(super) struct Timers {
    waiting: RefCell<BTreeMap<(Instant, u64), Waker>>,
    last_id: Cell<u64>,
    alarm: Polled<OwnedFd>,
    /// When the timerfd expires; `None` if it is not armed. Dropping a timer does not re-arm it, which saves a system call.
    rings_at: Cell<Option<Instant>>,
    /// Whether a timer expires within [`SOON`], so that the timers are checked without waiting for the timerfd.
    is_due: Cell<bool>,
    /// Waker of the task that expires timers. `None` while that task yields to let tokio poll the sockets: a wake-up would end
    /// the yield too early.
    driver: Cell<Option<Waker>>,
}

impl Timers {
    /// Creates the timers and their timerfd. Must be called in the context of a tokio runtime, which then runs [`Timers::drive`].
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let alarm = Polled::new(timerfd_create(TimerfdClockId::Monotonic, flags)?);
        alarm.registration()?;
        Ok(Self {
            waiting: RefCell::default(),
            last_id: Cell::new(0),
            alarm,
            rings_at: Cell::new(None),
            is_due: Cell::new(false),
            driver: Cell::new(None),
        })
    }

    fn insert(&self, at: Instant, waker: Waker) -> u64 {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        self.waiting.borrow_mut().insert((at, id), waker);
        self.schedule(at);
        id
    }

    /// Arranges that expired timers are woken at `at` or earlier, by the timerfd unless `at` is very near.
    fn schedule(&self, at: Instant) {
        if self.rings_at.get().is_some_and(|earlier| earlier <= at) {
            return;
        }
        let left = at.saturating_duration_since(Instant::now());
        if left <= SOON {
            self.is_due.set(true);
            if let Some(driver) = self.driver.take() {
                driver.wake();
            }
            return;
        }
        let it_value = Timespec::try_from(left).expect("invariant: an Instant fits a timespec");
        let once = Itimerspec { it_value, it_interval: Timespec::default() };
        timerfd_settime(self.alarm.file(), TimerfdTimerFlags::empty(), &once)
            .expect("invariant: a timerfd takes any valid time");
        self.rings_at.set(Some(at));
    }

    /// Wakes the tasks whose timers expire, for as long as the executor runs.
    pub(super) async fn drive(self: Rc<Self>) {
        loop {
            poll_fn(|context| self.poll_wake(context)).await;
            if self.is_due.take() {
                // Yield before the timers expire, so that tokio first polls for new packets.
                tokio::task::yield_now().await;
            }
            self.expire();
        }
    }

    fn poll_wake(&self, context: &mut Context<'_>) -> Poll<()> {
        self.driver.set(None);
        let alarm = self.alarm.registration().expect("invariant: `new` has registered it");
        if let Poll::Ready(Ok(mut ready)) = alarm.poll_read_ready(context) {
            ready.clear_ready();
            // Ignore errors: the read fails if the timerfd was armed again after it expired. `expire` schedules the next timer.
            rustix::io::read(self.alarm.file(), &mut [0; 8]).ok();
            self.rings_at.set(None);
            return Poll::Ready(());
        }
        if self.is_due.get() {
            return Poll::Ready(());
        }
        self.driver.set(Some(context.waker().clone()));
        Poll::Pending
    }

    fn expire(&self) {
        let now = Instant::now();
        loop {
            let mut waiting = self.waiting.borrow_mut();
            let Some(first) = waiting.first_entry() else { return };
            let (at, _) = *first.key();
            if at > now {
                return self.schedule(at);
            }
            let waker = first.remove();
            drop(waiting);
            waker.wake();
        }
    }
}
