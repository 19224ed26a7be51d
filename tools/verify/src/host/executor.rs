//! Runs tasks when its owner says so, with a clock that its owner sets.
//!
//! Woken tasks run in the order in which they were spawned. The order of their wake-ups does not count, because tokio's channels
//! draw it at random.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::BoxedLocal;

/// Whether a task was woken.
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

/// The tasks and timers of one shard.
pub(crate) struct SteppedExecutor {
    tasks: RefCell<Vec<Task>>,
    now: Cell<Instant>,
    /// The deadline of each sleeping task.
    timers: RefCell<Vec<(Instant, Waker)>>,
}

impl SteppedExecutor {
    pub(super) fn new(now: Instant) -> Self {
        Self { tasks: RefCell::default(), now: Cell::new(now), timers: RefCell::default() }
    }

    pub(crate) fn now(&self) -> Instant {
        self.now.get()
    }

    /// Sets the clock, and wakes the tasks whose sleep has ended.
    pub(crate) fn set_clock(&self, now: Instant) {
        self.now.set(now);
        for (_, waker) in self.timers.borrow_mut().extract_if(.., |(at, _)| *at <= now) {
            waker.wake();
        }
    }

    /// When the next sleep ends.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.borrow().iter().map(|(at, _)| *at).min()
    }

    pub(super) fn spawn(&self, future: BoxedLocal<()>) {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        self.tasks.borrow_mut().push(Task { future, woken });
    }

    pub(super) fn sleep(self: Rc<Self>, duration: Duration) -> impl Future<Output = ()> {
        let at = self.now().checked_add(duration);
        let mut is_registered = false;
        poll_fn(move |context| {
            let Some(at) = at else { return Poll::Pending };
            if self.now() >= at {
                return Poll::Ready(());
            }
            if !is_registered {
                is_registered = true;
                self.timers.borrow_mut().push((at, context.waker().clone()));
            }
            Poll::Pending
        })
    }

    /// Polls each woken task once. False if there was none.
    pub(super) fn poll(&self) -> bool {
        let mut has_polled = false;
        let mut tasks = self.tasks.take();
        tasks.retain_mut(|task| {
            if !task.woken.0.swap(false, Relaxed) {
                return true;
            }
            has_polled = true;
            let waker = Waker::from(Arc::clone(&task.woken));
            task.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        });
        tasks.append(&mut self.tasks.borrow_mut());
        self.tasks.replace(tasks);
        has_polled
    }

    pub(super) fn drop_tasks(&self) {
        self.tasks.take();
    }
}
