//! A bounded queue with a thread that writes its items: for the log, the audit log, traces and the archive.
//!
//! Shards only append to a buffer, so a slow disk or a full pipe does not block them. The thread holds the lock only to swap the
//! buffer, and so takes all items at once.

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
    /// Notified when `is_busy` or `is_ending` changes, and when `size` reaches `wake_size`.
    changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: Vec<T>,
    /// Size of the items that were pushed and not released yet.
    size: usize,
    /// Total size of the queued items at which a push wakes the writer thread from `WriterQueue::pause`.
    wake_size: Option<usize>,
    /// Pushes that found the queue full since the last [`WriterQueue::take`].
    lost: u64,
    /// Whether the writer thread has work: set by a push, and cleared once the thread has written all items.
    is_busy: bool,
    is_ending: bool,
}

impl<T: Send + 'static> WriterQueue<T> {
    /// Starts a thread with this name that runs `write`, which calls [`WriterQueue::take`] in a loop.
    pub fn start(
        name: &str,
        size_max: usize,
        write: impl FnOnce(Arc<Self>) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let state = State {
            items: Vec::new(),
            size: 0,
            wake_size: None,
            lost: 0,
            is_busy: false,
            is_ending: false,
        };
        let queue = Arc::new(Self { size_max, state: Mutex::new(state), changed: Condvar::new() });
        let shared = Arc::clone(&queue);
        crate::thread::spawn(name, move || write(shared))?;
        Ok(queue)
    }

    /// Lets `append` queue items of total `size`. If they exceed the capacity, counts one dropped push and returns false.
    pub fn push(&self, size: usize, append: impl FnOnce(&mut Vec<T>)) -> bool {
        let mut state = self.state.lock();
        let size = state.size + size;
        let fits = size <= self.size_max;
        if fits {
            state.size = size;
            append(&mut state.items);
        } else {
            state.lost += 1;
        }
        let was_busy = mem::replace(&mut state.is_busy, true);
        let ends_pause = fits && state.wake_size.take_if(|it| size >= *it).is_some();
        drop(state);
        if !was_busy || ends_pause {
            self.changed.notify_all();
        }
        fits
    }

    /// Waits until the writer has written all items and calls [`WriterQueue::wait`]. Returns false after `timeout`.
    pub fn flush(&self, timeout: Duration) -> bool {
        let wait =
            self.changed.wait_timeout_while(self.state.lock(), timeout, |state| state.is_busy);
        let (_state, result) = wait.unwrap_or_else(PoisonError::into_inner);
        !result.timed_out()
    }

    /// Notifies the writer thread that the process ends: its current and all later calls of [`WriterQueue::pause`] return at
    /// once.
    pub fn end(&self) {
        self.state.lock().is_ending = true;
        self.changed.notify_all();
    }

    /// Whether the process is ending, as announced by [`WriterQueue::end`].
    pub fn is_ending(&self) -> bool {
        self.state.lock().is_ending
    }

    /// Blocks the writer thread until there are items to take, or dropped pushes to report. Returns whether it had to wait. Call
    /// it only after writing all items from `take`.
    pub fn wait(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.items.is_empty() && state.lost == 0;
        if is_idle {
            state.is_busy = false;
            self.changed.notify_all();
            drop(self.changed.wait_while(state, |state| !state.is_busy));
        }
        is_idle
    }

    /// Blocks the writer thread for `time`, or until the queued items have reached `size` or the process is ending.
    pub fn pause(&self, time: Duration, size: usize) {
        let mut state = self.state.lock();
        state.wake_size = Some(size);
        drop(self.changed.wait_timeout_while(state, time, |it| it.size < size && !it.is_ending));
    }

    /// Moves all items into `batch`, which must be empty. Returns how many pushes the full queue dropped since the last call.
    pub fn take(&self, batch: &mut Vec<T>) -> u64 {
        let mut state = self.state.lock();
        mem::swap(batch, &mut state.items);
        mem::take(&mut state.lost)
    }

    /// Frees `size` of the queue's capacity. Items keep using capacity after `take` has removed them, until this call.
    pub fn release(&self, size: usize) {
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
        queue.release(2);
        assert!(push(2));
    }

    #[test]
    fn a_pause_lasts_until_its_size_is_reached_or_the_process_ends() {
        let (sender, batches) = mpsc::channel();
        let write = move |queue: Arc<WriterQueue<u8>>| loop {
            queue.wait();
            queue.pause(10 * PATIENCE, 2);
            let mut batch = Vec::new();
            queue.take(&mut batch);
            queue.release(batch.len());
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
