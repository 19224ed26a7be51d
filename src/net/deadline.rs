//! The deadlines of a shard's calls.
//!
//! Nearly every call ends long before its deadline, so inserting and removing must be cheap: a slab
//! entry, and a lower bound of the earliest deadline. Only when the bound passes are all entries
//! checked, which gives the next bound. If all clients allow five seconds, this happens once in
//! five seconds. At worst, it happens once in each [`GRANULARITY`].

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use slab::Slab;

/// The largest delay with which a deadline expires, and the shortest time between two checks.
pub(super) const GRANULARITY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Deadlines<T> {
    entries: RefCell<Slab<(Instant, T)>>,
    /// No pending deadline is earlier than this. `None` if the last `expire` left no deadline, and
    /// none was inserted since.
    earliest: Cell<Option<Instant>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeadlineKey(usize);

impl<T> Deadlines<T> {
    pub(super) fn new() -> Self {
        Self { entries: RefCell::new(Slab::new()), earliest: Cell::new(None) }
    }

    /// Adds a deadline. Returns true if it is now the earliest: the task that calls `expire` must
    /// then wake earlier.
    pub(super) fn insert(&self, at: Instant, value: T) -> (DeadlineKey, bool) {
        let key = DeadlineKey(self.entries.borrow_mut().insert((at, value)));
        let is_earliest = self.earliest.get().is_none_or(|earliest| at < earliest);
        if is_earliest {
            self.earliest.set(Some(at));
        }
        (key, is_earliest)
    }

    /// Removes a pending deadline. False if `key` is unused. After a deadline has expired, another
    /// one may reuse its key.
    pub(super) fn remove(&self, key: DeadlineKey) -> bool {
        self.entries.borrow_mut().try_remove(key.0).is_some()
    }

    /// A lower bound of all deadlines: the time at which [`Deadlines::expire`] should run next.
    pub(super) fn earliest(&self) -> Option<Instant> {
        self.earliest.get()
    }

    /// Removes the expired deadlines and returns their values.
    pub(super) fn expire(&self, now: Instant) -> Vec<T> {
        if self.earliest.get().is_none_or(|earliest| now < earliest) {
            return Vec::new();
        }
        let mut entries = self.entries.borrow_mut();
        let overdue = entries.iter().filter(|(_, (deadline, _))| *deadline <= now);
        let expired_keys: Vec<usize> = overdue.map(|(key, _)| key).collect();
        let expired = expired_keys.into_iter().map(|key| entries.remove(key).1).collect();
        self.earliest.set(entries.iter().map(|(_, (deadline, _))| *deadline).min());
        expired
    }
}

#[cfg(test)]
mod tests;
