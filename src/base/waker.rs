//! The waker of one waiting task.

use std::task::Waker;

/// Holds the waker of at most one task, until that task is woken.
#[derive(Debug, Default)]
pub struct WakerSlot {
    waker: Option<Waker>,
}

impl WakerSlot {
    /// Stores the waker of the waiting task in place of any other. Skips the clone if the stored waker wakes the same task.
    #[inline]
    pub fn register(&mut self, waker: &Waker) {
        if !self.waker.as_ref().is_some_and(|stored| stored.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
    }

    /// Wakes the waiting task, if there is one, and empties the slot.
    #[inline]
    pub fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Drops the waker without waking its task.
    #[inline]
    pub fn clear(&mut self) {
        self.waker = None;
    }
}
