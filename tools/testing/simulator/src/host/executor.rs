//! Runs tasks when its owner says so, with a clock that its owner sets.
//!
//! Woken tasks run in the order in which they were spawned. The order of their wake-ups does not
//! count, because tokio's channels draw it at random.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::BoxedLocal;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Task {
    future: BoxedLocal<()>,
    woken: Arc<Woken>,
}

/// The tasks and timers of one thread of the server.
pub struct SteppedExecutor {
    tasks: RefCell<Vec<Task>>,
    now: Cell<Instant>,
    /// The sleeping tasks, by the deadline and the number of their [`Sleep`].
    timers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_sleep: Cell<u64>,
}

/// Dropping a sleep cancels its timer, because most timeouts never expire.
struct Sleep {
    executor: Rc<SteppedExecutor>,
    deadline: Instant,
    number: u64,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.executor.now() >= self.deadline {
            return Poll::Ready(());
        }
        let mut timers = self.executor.timers.borrow_mut();
        timers.insert((self.deadline, self.number), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.executor.timers.borrow_mut().remove(&(self.deadline, self.number));
    }
}

impl SteppedExecutor {
    pub fn new(now: Instant) -> Self {
        Self {
            tasks: RefCell::default(),
            now: Cell::new(now),
            timers: RefCell::default(),
            next_sleep: Cell::new(0),
        }
    }

    pub fn now(&self) -> Instant {
        self.now.get()
    }

    /// Sets the clock, and wakes the tasks whose sleep has ended.
    pub fn set_clock(&self, now: Instant) {
        self.now.set(now);
        let mut timers = self.timers.borrow_mut();
        while let Some(timer) = timers.first_entry().filter(|timer| timer.key().0 <= now) {
            timer.remove().wake();
        }
    }

    /// When the next sleep ends.
    pub fn next_timer(&self) -> Option<Instant> {
        self.timers.borrow().first_key_value().map(|((at, _), _)| *at)
    }

    pub fn spawn(&self, future: BoxedLocal<()>) {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        self.tasks.borrow_mut().push(Task { future, woken });
    }

    pub fn sleep(self: Rc<Self>, duration: Duration) -> impl Future<Output = ()> {
        let deadline = self.now().checked_add(duration);
        async move {
            match deadline {
                Some(deadline) => self.sleep_until(deadline).await,
                None => pending().await,
            }
        }
    }

    pub fn sleep_until(self: Rc<Self>, deadline: Instant) -> impl Future<Output = ()> {
        let number = self.next_sleep.replace(self.next_sleep.get() + 1);
        Sleep { executor: self, deadline, number }
    }

    /// Polls each woken task once. False if there was none.
    pub fn poll(&self) -> bool {
        let mut has_polled = false;
        let mut tasks = self.tasks.take();
        tasks.retain_mut(|task| {
            if !task.woken.0.load(Relaxed) {
                return true;
            }
            task.woken.0.store(false, Relaxed);
            has_polled = true;
            let waker = Waker::from(Arc::clone(&task.woken));
            task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        });
        tasks.append(&mut self.tasks.borrow_mut());
        self.tasks.replace(tasks);
        has_polled
    }

    pub fn drop_tasks(&self) {
        self.tasks.take();
    }
}
