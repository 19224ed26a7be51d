//! Wakes a task of the same executor.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::Poll;

use crate::waker::WakerSlot;

/// A wake-up flag within one executor. Any number of tasks set it, and one task waits for it.
#[derive(Debug, Default)]
pub struct Signal {
    is_set: Cell<bool>,
    waiter: RefCell<WakerSlot>,
}

impl Signal {
    /// Wakes the waiting task, or lets its next wait return at once.
    #[inline]
    pub fn set(&self) {
        if !self.is_set.replace(true) {
            self.waiter.borrow_mut().wake();
        }
    }

    /// Returns once the signal has been set since the last wait.
    pub async fn wait(&self) {
        poll_fn(|context| {
            if self.is_set.replace(false) {
                return Poll::Ready(());
            }
            self.waiter.borrow_mut().register(context.waker());
            Poll::Pending
        })
        .await;
    }
}
