//! Tasks that wait for their turn.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::oneshot;
use urd_base::signal::Signal;

use super::rounds::{Rounds, Share};

/// Bytes that a task may encode in one turn, if no other task waits for one.
const TURN_BYTES: usize = 1 << 20;
/// Bytes that a task may encode in one turn while other tasks wait.
const CONTENDED_TURN_BYTES: usize = 128 * 1024;

/// Bytes that a task may still send in its turn.
#[derive(Debug, Default)]
pub struct Credit {
    bytes_left: usize,
}

/// A shard's fair scheduler for large reads: each waits for a turn, in which it does one bounded
/// step of its work.
#[derive(Default)]
pub struct Turns {
    /// The queued reads of all shards.
    waiting_count: Arc<AtomicUsize>,
    /// For each queued read, the channel that grants its turn.
    waiting_reads: RefCell<Rounds<oneshot::Sender<()>>>,
    /// Wakes the task that grants turns to large reads. It sleeps while none is queued.
    read_queued: Signal,
}

impl Turns {
    pub fn new(waiting_count: Arc<AtomicUsize>) -> Self {
        Self { waiting_count, ..Self::default() }
    }

    /// Waits until this task may do the next step of its large read.
    pub async fn wait_for_turn(&self, share: &Share) {
        let (grant, granted) = oneshot::channel();
        self.waiting_count.fetch_add(1, Relaxed);
        self.waiting_reads.borrow_mut().push(share, grant);
        self.read_queued.set();
        // This fails only when the shard ends.
        granted.await.ok();
    }

    /// Waits until the task may encode the next part of a response, and returns the part's size:
    /// `bytes`, or less if other tasks wait. If none waits, one turn covers several parts, because
    /// queuing for a turn costs as much as encoding 100 KB.
    pub async fn next_part(&self, share: &Share, credit: &mut Credit, bytes: usize) -> usize {
        let is_contended = || !self.waiting_reads.borrow().is_empty();
        if credit.bytes_left < bytes || is_contended() {
            self.wait_for_turn(share).await;
            credit.bytes_left = TURN_BYTES;
        }
        if is_contended() {
            credit.bytes_left = 0;
            return bytes.min(CONTENDED_TURN_BYTES);
        }
        credit.bytes_left = credit.bytes_left.saturating_sub(bytes);
        bytes
    }

    /// Gives a turn to the next waiting large read. False if none waits.
    pub fn grant(&self) -> bool {
        loop {
            let next = self.waiting_reads.borrow_mut().pop();
            let Some(grant) = next else { return false };
            self.waiting_count.fetch_sub(1, Relaxed);
            // A read whose task has ended does not use up the turn.
            if grant.send(()).is_ok() {
                return true;
            }
        }
    }

    /// Waits until a large read is queued for a turn. Only one task may call this, since only one
    /// waker is stored.
    pub async fn wanted(&self) {
        while self.waiting_reads.borrow().is_empty() {
            self.read_queued.wait().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const fn share(connection: u64) -> Share {
        Share { user: None, connection }
    }

    #[test]
    fn each_grant_is_for_one_task_that_still_waits() {
        let turns = Turns::default();
        let context = &mut Context::from_waker(Waker::noop());
        let first = share(1);
        let second = share(2);
        assert!(!turns.grant());
        let mut wanted = pin!(turns.wanted());
        assert!(wanted.as_mut().poll(context).is_pending());
        let mut waits = pin!(turns.wait_for_turn(&first));
        {
            let mut ends = pin!(turns.wait_for_turn(&first));
            assert!(ends.as_mut().poll(context).is_pending());
            assert!(waits.as_mut().poll(context).is_pending());
        }
        let mut other = pin!(turns.wait_for_turn(&second));
        assert!(other.as_mut().poll(context).is_pending());
        assert!(wanted.as_mut().poll(context).is_ready());
        assert_eq!(turns.waiting_count.load(Relaxed), 3);
        // The first in the queue has ended, which costs no turn.
        assert!(turns.grant());
        assert!(other.as_mut().poll(context).is_ready());
        assert!(waits.as_mut().poll(context).is_pending());
        assert!(turns.grant());
        assert!(waits.as_mut().poll(context).is_ready());
        assert!(!turns.grant());
        assert_eq!(turns.waiting_count.load(Relaxed), 0);
    }

    #[test]
    fn a_turn_is_for_several_parts_unless_others_wait() {
        let turns = Turns::default();
        let context = &mut Context::from_waker(Waker::noop());
        let own = share(1);
        let other = share(2);
        let mut credit = Credit::default();
        let mut part = |bytes: usize| {
            let mut waits = pin!(turns.next_part(&own, &mut credit, bytes));
            if waits.as_mut().poll(context) == Poll::Ready(bytes) {
                return false;
            }
            assert!(turns.grant() && waits.as_mut().poll(context) == Poll::Ready(bytes));
            true
        };
        assert_eq!([part(TURN_BYTES / 2), part(TURN_BYTES / 2), part(1)], [true, false, true]);
        let mut waits = Box::pin(turns.wait_for_turn(&other));
        assert!(waits.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(turns.waiting_reads.borrow().len() == 1);
        // The other task has its turn first.
        let mut waits_too = pin!(turns.next_part(&own, &mut credit, TURN_BYTES));
        let context = &mut Context::from_waker(Waker::noop());
        assert!(waits_too.as_mut().poll(context).is_pending());
        assert!(turns.grant() && waits.as_mut().poll(context).is_ready());
        assert!(waits_too.as_mut().poll(context).is_pending());
        let mut waits = Box::pin(turns.wait_for_turn(&other));
        assert!(waits.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(
            turns.grant() && waits_too.as_mut().poll(context) == Poll::Ready(CONTENDED_TURN_BYTES)
        );
    }
}
