//! A bounded queue with a thread that writes its items: for the log, the audit log, traces and the
//! archive.
//!
//! Shards only append to a buffer, so a slow disk or a full pipe does not block them. The thread
//! holds the lock only to swap the buffer, and so takes all items at once.

use std::sync::{Arc, Condvar, PoisonError};
use std::time::Duration;
use std::{io, mem};

use crate::mutex::Mutex;

/// Items that wait for a writer thread. A full queue drops new items, and counts them.
///
/// The owner chooses the unit of all sizes, such as bytes.
#[derive(Debug)]
pub struct WriterQueue<T> {
    size_max: usize,
    state: Mutex<State<T>>,
    /// Notified when `writer_has_work` or `is_ending` changes, and when `size` reaches
    /// `size_that_ends_pause`.
    state_changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// Size of the items that were pushed and not released yet.
    size: usize,
    /// Total size of the queued items at which a push wakes the writer thread from
    /// `WriterQueue::pause_until_size`.
    size_that_ends_pause: Option<usize>,
    /// Pushes that found the queue full since the last [`WriterQueue::take`].
    dropped_pushes: u64,
    /// Whether the writer thread has work: set by a push, and cleared once the thread has written
    /// all items.
    writer_has_work: bool,
    is_ending: bool,
}

impl<T: Send + 'static> WriterQueue<T> {
    /// Creates the queue and starts a thread that runs `write`, which should call
    /// [`WriterQueue::take`] in a loop.
    pub fn start(
        name: &str,
        size_max: usize,
        write: impl FnOnce(Arc<Self>) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let state = State {
            items: Vec::new(),
            size: 0,
            size_that_ends_pause: None,
            dropped_pushes: 0,
            writer_has_work: false,
            is_ending: false,
        };
        let queue =
            Arc::new(Self { size_max, state: Mutex::new(state), state_changed: Condvar::new() });
        let shared = Arc::clone(&queue);
        crate::thread::spawn(name, move || write(shared))?;
        Ok(queue)
    }

    /// Lets `append` queue items of total `size`. If they exceed the capacity, counts one dropped
    /// push and returns false.
    pub fn push(&self, size: usize, append: impl FnOnce(&mut Vec<T>)) -> bool {
        let mut state = self.state.lock();
        let new_size = state.size + size;
        let fits = new_size <= self.size_max;
        if fits {
            state.size = new_size;
            append(&mut state.items);
        } else {
            state.dropped_pushes += 1;
        }
        let had_work = mem::replace(&mut state.writer_has_work, true);
        let ends_pause = fits
            && state.size_that_ends_pause.take_if(|threshold| new_size >= *threshold).is_some();
        drop(state);
        if !had_work || ends_pause {
            self.state_changed.notify_all();
        }
        fits
    }

    /// Waits until the writer has written all items and calls [`WriterQueue::wait_for_items`].
    /// Returns false after `timeout`.
    pub fn flush(&self, timeout: Duration) -> bool {
        let wait = self
            .state_changed
            .wait_timeout_while(self.state.lock(), timeout, |state| state.writer_has_work);
        let (_state, result) = wait.unwrap_or_else(PoisonError::into_inner);
        !result.timed_out()
    }

    /// Announces that the process is exiting, so that [`WriterQueue::pause_until_size`] no longer
    /// blocks.
    pub fn end(&self) {
        self.state.lock().is_ending = true;
        self.state_changed.notify_all();
    }

    pub fn is_ending(&self) -> bool {
        self.state.lock().is_ending
    }

    /// Blocks the writer thread until there are items to take, or dropped pushes to report. Returns
    /// whether it had to wait. Call it only after writing all items from `take`.
    pub fn wait_for_items(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.items.is_empty() && state.dropped_pushes == 0;
        if is_idle {
            // All items are written: wake the callers of `flush`, and sleep until the next push.
            state.writer_has_work = false;
            self.state_changed.notify_all();
            drop(self.state_changed.wait_while(state, |state| !state.writer_has_work));
        }
        is_idle
    }

    /// Blocks the writer thread for `time`, or until the queued items have reached `size` or the
    /// process is ending.
    pub fn pause_until_size(&self, time: Duration, size: usize) {
        let mut state = self.state.lock();
        state.size_that_ends_pause = Some(size);
        drop(
            self.state_changed
                .wait_timeout_while(state, time, |state| state.size < size && !state.is_ending),
        );
    }

    /// Moves all items into `batch`, which must be empty. Returns how many pushes the full queue
    /// dropped since the last call.
    pub fn take(&self, batch: &mut Vec<T>) -> u64 {
        let mut state = self.state.lock();
        mem::swap(batch, &mut state.items);
        mem::take(&mut state.dropped_pushes)
    }

    /// Frees `size` of the queue's capacity. Items keep using capacity after `take` has removed
    /// them, until this call.
    pub fn release_capacity(&self, size: usize) {
        self.state.lock().size -= size;
    }

    /// The total size of the items that were pushed and not released yet.
    pub fn size(&self) -> usize {
        self.state.lock().size
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn taken_items_count_until_they_are_released() {
        let queue = WriterQueue::start("test", 3, drop).unwrap();
        let push = |size| queue.push(size, |items| items.push(size));
        assert_eq!([2, 2, 1].map(push), [true, false, true]);
        let mut batch = Vec::new();
        assert_eq!((queue.take(&mut batch), batch), (1, vec![2, 1]));
        assert!(!push(1));
        queue.release_capacity(2);
        assert!(push(2));
    }

    #[test]
    fn a_pause_lasts_until_its_size_is_reached_or_the_process_ends() {
        let (sender, batches) = mpsc::channel();
        let write = move |queue: Arc<WriterQueue<u8>>| loop {
            queue.wait_for_items();
            queue.pause_until_size(10 * PATIENCE, 2);
            let mut batch = Vec::new();
            queue.take(&mut batch);
            queue.release_capacity(batch.len());
            sender.send(batch).unwrap();
        };
        let queue = WriterQueue::start("test", 10, write).unwrap();
        let push = |item| queue.push(1, |items| items.push(item));
        push(1);
        assert!(!queue.flush(Duration::from_millis(20)));
        assert!(!queue.push(10, |_| ()));
        push(2);
        assert_eq!(batches.recv_timeout(PATIENCE), Ok(vec![1, 2]));
        push(3);
        queue.end();
        assert!(queue.flush(PATIENCE));
        assert_eq!(batches.try_recv(), Ok(vec![3]));
    }
}
