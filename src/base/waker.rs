//! The waker of one waiting task.

use std::task::Waker;

/// Holds the waker of at most one task, until that task is woken.
#[derive(Debug, Default)]
pub struct WakerSlot(Option<Waker>);

impl WakerSlot {
    #[inline]
    pub fn register(&mut self, waker: &Waker) {
        if !self.0.as_ref().is_some_and(|known| known.will_wake(waker)) {
            self.0 = Some(waker.clone());
        }
    }

    #[inline]
    pub fn wake(&mut self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }

    /// Drops the waker without waking its task.
    #[inline]
    pub fn clear(&mut self) {
        self.0 = None;
    }
}
