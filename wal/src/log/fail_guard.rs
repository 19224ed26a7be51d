//! Stops the log after a write that has failed or was abandoned.

use std::cell::Cell;
use std::rc::Rc;

/// A guard that a log write holds until it succeeds. If dropped earlier, it marks the log as
/// failed, which stops all writes.
pub(super) struct FailGuard(pub(super) Option<Rc<Cell<bool>>>);

impl FailGuard {
    #[inline]
    pub(super) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for FailGuard {
    fn drop(&mut self) {
        if let Some(log_has_failed) = &self.0 {
            log_has_failed.set(true);
        }
    }
}
