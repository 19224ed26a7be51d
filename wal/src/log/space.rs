//! Writes that wait for space on the disk.
//!
//! A file system that copies on write, such as btrfs or ZFS, needs new space to overwrite a
//! prepared segment. If it has none, the write fails, and any part of it may be on the disk. To
//! recovery that is a write in flight. So the write stays in flight, and is repeated with the same
//! bytes at the same offset. Every attempt writes all bytes, and relies on nothing from an earlier
//! one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use urd_base::coverage::RarePath;
use urd_base::signal::Signal;

use crate::error::WriteError;

/// Shared between the log and the futures of its writes.
#[derive(Default)]
pub(super) struct SpaceWaiters {
    /// Whether log writes that find the disk full wait for free space instead of failing.
    pub(super) may_wait: Cell<bool>,
    waiting_writes: Cell<usize>,
    last_error: RefCell<String>,
    /// A signal for each write that waits for the next call of [`SpaceWaiters::wake_writes`].
    signals: RefCell<Vec<Rc<Signal>>>,
}

impl SpaceWaiters {
    pub(super) fn has_waiting_writes(&self) -> bool {
        self.waiting_writes.get() > 0
    }

    pub(super) fn last_error(&self) -> Option<String> {
        self.has_waiting_writes().then(|| self.last_error.borrow().clone())
    }

    pub(super) fn wake_writes(&self) {
        for signal in self.signals.take() {
            signal.set();
        }
    }

    /// Retries a failed log write at each `Log::repeat_writes`, for as long as its error is a full
    /// disk.
    pub(super) async fn retry_while_full(
        &self,
        error: WriteError,
        write: impl AsyncFn() -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        // If this future is dropped, the count stays raised. That is harmless: the caller's
        // `FailGuard` then stops the log for good.
        self.waiting_writes.set(self.waiting_writes.get() + 1);
        let mut result = Err(error);
        while let Err(error) = &result
            && error.is_full()
        {
            self.last_error.replace(error.to_string());
            self.next_attempt().await;
            RarePath::RepeatedLogWrite.mark_test_coverage();
            result = write().await;
        }
        self.waiting_writes.set(self.waiting_writes.get() - 1);
        result
    }

    /// Waits for the next call of `wake_writes`.
    async fn next_attempt(&self) {
        let signal = Rc::new(Signal::default());
        self.signals.borrow_mut().push(Rc::clone(&signal));
        signal.wait().await;
    }
}
