//! A bounded queue with a thread that writes its items: the lines of the log, or the records of the audit log.
//!
//! Shards only append to a buffer, so a slow disk or a full pipe does not block them. The thread takes all items at once.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, mem, thread};

/// Items that wait for a writer thread, bounded in bytes. A full queue drops new items, and counts them.
#[derive(Debug)]
pub struct Queue<T> {
    bytes_max: usize,
    state: Mutex<State<T>>,
    /// Notified whenever `is_busy` changes.
    changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// Bytes that were pushed and not released yet.
    bytes: usize,
    /// Pushes that found the queue full since the last [`Queue::take`].
    lost: u64,
    /// Set by a push, and cleared when the thread has written everything.
    is_busy: bool,
}

impl<T: Send + 'static> Queue<T> {
    /// Starts a thread with this name that runs `write`, which calls [`Queue::take`] in a loop.
    pub fn start(
        name: &str,
        bytes_max: usize,
        write: impl FnOnce(&Self) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State { items: Vec::new(), bytes: 0, lost: 0, is_busy: false });
        let queue = Arc::new(Self { bytes_max, state, changed: Condvar::new() });
        let shared = Arc::clone(&queue);
        thread::Builder::new().name(name.to_owned()).spawn(move || write(&shared))?;
        Ok(queue)
    }

    /// Lets `append` add items that take `bytes`, or counts one loss if they do not fit.
    pub fn push(&self, bytes: usize, append: impl FnOnce(&mut Vec<T>)) {
        let mut state = self.lock();
        if state.bytes + bytes > self.bytes_max {
            state.lost += 1;
        } else {
            state.bytes += bytes;
            append(&mut state.items);
        }
        let was_busy = mem::replace(&mut state.is_busy, true);
        drop(state);
        if !was_busy {
            self.changed.notify_all();
        }
    }

    /// Waits until all items are written. Returns false if that takes longer than `timeout`.
    pub fn flush(&self, timeout: Duration) -> bool {
        let wait = self.changed.wait_timeout_while(self.lock(), timeout, |state| state.is_busy);
        let (_state, result) = wait.unwrap_or_else(PoisonError::into_inner);
        !result.timed_out()
    }

    /// Waits for a push, and swaps all items with the empty `batch`. Returns the number of lost pushes. The items of the call
    /// before must be written. An idle thread first sleeps for `gather`, so that a busy shard seldom has to wake it.
    pub fn take(&self, batch: &mut Vec<T>, gather: Duration) -> u64 {
        let mut state = self.lock();
        if state.items.is_empty() && state.lost == 0 {
            state.is_busy = false;
            self.changed.notify_all();
            drop(self.changed.wait_while(state, |state| !state.is_busy));
            thread::sleep(gather);
            state = self.lock();
        }
        mem::swap(batch, &mut state.items);
        mem::take(&mut state.lost)
    }

    /// Stops counting `bytes` of taken items against the bound.
    pub fn release(&self, bytes: usize) {
        self.lock().bytes -= bytes;
    }

    /// Bytes that count against the bound.
    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Ignores a poisoned lock: the state is consistent after every statement.
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
