//! The waker of one waiting task.

use std::task::Waker;

/// Holds the waker of at most one task, until that task is woken.
#[derive(Debug, Default)]
pub struct WakerSlot {
    waker: Option<Waker>,
}

impl WakerSlot {
    #[inline]
    pub fn register(&mut self, waker: &Waker) {
        if !self.waker.as_ref().is_some_and(|stored| stored.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
    }

    #[inline]
    pub fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    #[inline]
    pub fn clear(&mut self) {
        self.waker = None;
    }
}
