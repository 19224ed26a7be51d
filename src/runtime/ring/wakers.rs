//! The wakers of the tasks on io_uring.
//!
//! The driver may sleep only if no task is runnable, which glommio does not report. And glommio
//! delivers a wake-up from another thread only if it sleeps itself. So each task gets a waker of
//! this module, and glommio's waker never leaves the thread.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst, fence};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};

use rustix::event::{EventfdFlags, eventfd};
use slab::Slab;

use crate::entered::{Current, current};

thread_local! {
    pub(crate) static WAKERS: Current<Wakers> = const { RefCell::new(None) };
}

/// Takes wake-ups from any thread.
pub(super) struct Mailbox {
    /// The slots of the tasks to wake.
    slot_sender: mpsc::Sender<usize>,
    is_asleep: AtomicBool,
    /// Ends the driver's sleep.
    pub(super) eventfd: OwnedFd,
}

impl Mailbox {
    /// Wakes the task in `slot` from any thread.
    fn post(&self, slot: usize) {
        // Sending fails only if the executor has ended.
        self.slot_sender.send(slot).ok();
        // With the fence in `Wakers::prepare_to_sleep`: either the executor finds the slot, or this
        // thread finds it asleep.
        fence(SeqCst);
        if self.is_asleep.load(SeqCst) && self.is_asleep.swap(false, SeqCst) {
            // A write fails only if the counter is full, which ends the sleep too.
            rustix::io::write(&self.eventfd, &1_u64.to_le_bytes()).ok();
        }
    }
}

pub(crate) struct Wakers {
    /// glommio's waker of each task. `None` once the executor ends.
    task_wakers: RefCell<Slab<Option<Waker>>>,
    pub(super) mailbox: Arc<Mailbox>,
    posted_slots: mpsc::Receiver<usize>,
    /// Whether a task has become runnable since the driver's last turn.
    pub(super) has_runnable_task: Cell<bool>,
    /// Whether wake-ups take effect. Otherwise they wait in the mailbox, so that glommio's queue
    /// runs empty and its `run` returns.
    pub(super) is_running: Cell<bool>,
}

impl Wakers {
    pub(super) fn new() -> io::Result<Self> {
        let (slot_sender, posted_slots) = mpsc::channel();
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC)?;
        Ok(Self {
            task_wakers: RefCell::default(),
            mailbox: Arc::new(Mailbox { slot_sender, is_asleep: AtomicBool::new(false), eventfd }),
            posted_slots,
            has_runnable_task: Cell::new(false),
            is_running: Cell::new(false),
        })
    }

    /// Schedules the task whose waker is in `slot`. If it has ended, another task may have its
    /// slot, and is polled in vain.
    fn wake(&self, slot: usize) {
        if let Some(Some(waker)) = self.task_wakers.borrow().get(slot) {
            waker.wake_by_ref();
            self.has_runnable_task.set(true);
        }
    }

    /// Marks the executor as awake, and schedules the tasks that other threads have woken.
    pub(super) fn deliver_posted_wake_ups(&self) {
        self.mailbox.is_asleep.store(false, SeqCst);
        // Without a limit, a thread that keeps posting wake-ups would keep the tasks from running.
        // The exact number does not matter: the executor does not sleep while any are left, and
        // calls this again.
        let wake_ups_max = 2 * self.task_wakers.borrow().len();
        for slot in self.posted_slots.try_iter().take(wake_ups_max) {
            self.wake(slot);
        }
    }

    /// Asks other threads to signal the eventfd with their next wake-up. Returns false if a task is
    /// runnable already.
    pub(super) fn prepare_to_sleep(&self) -> bool {
        self.mailbox.is_asleep.store(true, SeqCst);
        // With the fence in `Mailbox::post`: either the next line finds a posted wake-up, or its
        // sender sees `is_asleep`.
        fence(SeqCst);
        let Ok(slot) = self.posted_slots.try_recv() else { return !self.has_runnable_task.get() };
        self.wake(slot);
        false
    }

    /// Drops glommio's wakers. glommio then drops the detached tasks, since nothing can wake them.
    pub(super) fn clear(&self) {
        // End the borrow before the wakers are dropped: a task that is dropped removes itself from
        // `task_wakers`.
        let wakers: Vec<_> =
            self.task_wakers.borrow_mut().iter_mut().map(|(_, it)| it.take()).collect();
        drop(wakers);
    }
}

/// Keeps the executor from sleeping after a task was cancelled. glommio must run that task once
/// more to drop its future, and schedules it without the wakers that normally set
/// `has_runnable_task`.
pub(crate) fn record_cancellation() {
    with_wakers(|wakers| wakers.has_runnable_task.set(true));
}

/// Calls `action` if an executor on io_uring runs on this thread.
fn with_wakers<T>(action: impl FnOnce(&Wakers) -> T) -> Option<T> {
    // The variable is gone if a destructor of another thread-local variable wakes a task.
    WAKERS.try_with(|wakers| wakers.borrow().as_deref().map(action)).ok().flatten()
}

struct TaskWaker {
    mailbox: Arc<Mailbox>,
    slot: usize,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_woken = with_wakers(|wakers| {
            let is_local = wakers.is_running.get() && Arc::ptr_eq(&wakers.mailbox, &self.mailbox);
            if is_local {
                wakers.wake(self.slot);
            }
            is_local
        });
        if is_woken != Some(true) {
            self.mailbox.post(self.slot);
        }
    }
}

/// A task's future, which is polled with a waker of this module.
pub(crate) struct TrackedFuture<'a, T> {
    future: Pin<Box<dyn Future<Output = T> + 'a>>,
    wakers: Rc<Wakers>,
    /// The task's slot and waker, from its first poll on.
    slot_and_waker: Option<(usize, Waker)>,
}

impl<'a, T> TrackedFuture<'a, T> {
    pub(crate) fn new(future: Pin<Box<dyn Future<Output = T> + 'a>>) -> Self {
        Self { future, wakers: current(&WAKERS), slot_and_waker: None }
    }
}

impl<T> Future for TrackedFuture<'_, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Self { future, wakers, slot_and_waker } = self.get_mut();
        let (_, waker) = slot_and_waker.get_or_insert_with(|| {
            let slot = wakers.task_wakers.borrow_mut().insert(Some(context.waker().clone()));
            let mailbox = Arc::clone(&wakers.mailbox);
            (slot, Arc::new(TaskWaker { mailbox, slot }).into())
        });
        future.as_mut().poll(&mut Context::from_waker(waker))
    }
}

impl<T> Drop for TrackedFuture<'_, T> {
    /// The waker must be dropped after the borrow of `task_wakers` has ended.
    fn drop(&mut self) {
        if let Some((slot, _)) = self.slot_and_waker {
            let waker = self.wakers.task_wakers.borrow_mut().remove(slot);
            drop(waker);
        }
    }
}
