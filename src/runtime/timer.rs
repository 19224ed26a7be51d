//! Timers with a resolution of microseconds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::or;
use urd_base::race::after;

use super::alarm::Alarm;
use super::entered::{Current, current};

thread_local! {
    pub(super) static TIMERS: Current<Timers> = const { RefCell::new(None) };
}

/// Completes after `duration`, which begins at the first poll.
pub async fn sleep(duration: Duration) {
    Timer::new(duration).await;
}

/// Completes at the next multiple of `interval` on a process-wide clock, so that periodic tasks
/// share their wake-ups.
pub async fn tick(interval: Duration) {
    Timer::at(next_tick(interval)).await;
}

/// The next multiple of `interval` since the first call in this process.
pub fn next_tick(interval: Duration) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let ticks = EPOCH.elapsed().as_nanos().checked_div(interval.as_nanos()).unwrap_or(0) + 1;
    *EPOCH + Duration::from_nanos_u128(ticks * interval.as_nanos())
}

/// Runs `work` for at most `duration`. Returns `None` if it takes longer.
pub async fn within<T>(duration: Duration, work: impl Future<Output = T>) -> Option<T> {
    or(async { Some(work.await) }, after(sleep(duration), None)).await
}

/// A future that completes at its deadline, and stays ready from then on. Its first poll is always
/// pending.
pub struct Timer {
    timers: Rc<Timers>,
    deadline: Instant,
    /// The timer's id in `Timers`, assigned at its first poll.
    id: Option<u64>,
}

impl Timer {
    /// A timer that expires `duration` from now.
    pub fn new(duration: Duration) -> Self {
        Self::at(Instant::now() + duration)
    }

    pub fn at(deadline: Instant) -> Self {
        Self { timers: current(&TIMERS), deadline, id: None }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(id) = self.id else {
            self.id = Some(self.timers.insert(self.deadline, context.waker().clone()));
            return Poll::Pending;
        };
        let mut pending_wakers = self.timers.pending_wakers.borrow_mut();
        // The executor removes a timer from `pending_wakers` when it expires.
        let Some(waker) = pending_wakers.get_mut(&(self.deadline, id)) else {
            return Poll::Ready(());
        };
        waker.clone_from(context.waker());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.timers.pending_wakers.borrow_mut().remove(&(self.deadline, id));
        }
    }
}

/// The timers of an executor that have not expired yet.
pub(super) struct Timers {
    pending_wakers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    last_id: Cell<u64>,
    /// `None` on io_uring, where the wait for completions has a timeout.
    alarm: Option<Rc<Alarm>>,
}

impl Timers {
    pub(super) fn new(alarm: Option<Rc<Alarm>>) -> Self {
        Self { pending_wakers: RefCell::default(), last_id: Cell::new(0), alarm }
    }

    /// Registers `waker` to be woken at `deadline`. Returns an id that distinguishes timers with
    /// the same deadline.
    fn insert(&self, deadline: Instant, waker: Waker) -> u64 {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        self.pending_wakers.borrow_mut().insert((deadline, id), waker);
        if let Some(alarm) = &self.alarm {
            alarm.schedule(deadline);
        }
        id
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.pending_wakers.borrow().first_key_value().map(|((deadline, _), _)| *deadline)
    }

    /// Wakes the tasks whose timers have expired by `now`.
    pub(super) fn expire(&self, now: Instant) {
        while self.next_deadline().is_some_and(|deadline| deadline <= now) {
            let earliest = self.pending_wakers.borrow_mut().pop_first();
            if let Some((_, waker)) = earliest {
                waker.wake();
            }
        }
    }
}
