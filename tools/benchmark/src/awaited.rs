//! The responses that a load thread waits for. Their age is counted in checks, so that a request
//! needs neither a timer nor the clock, and a pause of this process causes no timeout.

use std::cell::RefCell;

use slab::Slab;

#[derive(Default)]
pub(crate) struct AwaitedResponses(RefCell<Slab<Entry>>);

struct Entry {
    /// `None` for a call that is not a whole scheduled request.
    due_ns: Option<u64>,
    checks: u32,
}

/// The response is awaited until this is dropped.
#[must_use]
pub(crate) struct Awaited<'a> {
    responses: &'a AwaitedResponses,
    key: usize,
}

impl AwaitedResponses {
    pub(crate) fn add(&self, due_ns: Option<u64>) -> Awaited<'_> {
        Awaited { responses: self, key: self.0.borrow_mut().insert(Entry { due_ns, checks: 0 }) }
    }

    /// Returns the most checks that a response was awaited in before this one.
    pub(crate) fn check(&self) -> u32 {
        let mut oldest = 0;
        for (_, entry) in self.0.borrow_mut().iter_mut() {
            oldest = oldest.max(entry.checks);
            entry.checks = entry.checks.saturating_add(1);
        }
        oldest
    }

    /// When the scheduled requests among them were due.
    pub(crate) fn due_times_ns(&self) -> Vec<u64> {
        self.0.borrow().iter().filter_map(|(_, entry)| entry.due_ns).collect()
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.responses.0.borrow_mut().remove(self.key);
    }
}
