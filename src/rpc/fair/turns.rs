//! Tasks that wait for their turn.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::{Semaphore, oneshot};
use urd_base::signal::Signal;

use super::rounds::{Rounds, Share};

/// Bytes that a task may encode in one turn, if no other task waits for one.
const TURN_BYTES: usize = 1 << 20;
/// Bytes that a task may encode in one turn while other tasks wait.
const CONTENDED_TURN_BYTES: usize = 128 * 1024;
/// No turn begins while other threads have this many steps to finish. Each holds a part that no grant
/// covers, and that its connection has not counted yet.
const STEPS_MAX: usize = 4;
/// The same for short reads. It exceeds the number of their threads, which so never run dry.
const SHORT_READS_MAX: usize = 16;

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
    steps: Rc<Steps>,
    short_reads: ShortReads,
}

struct ShortReads(Semaphore);

impl Default for ShortReads {
    fn default() -> Self {
        Self(Semaphore::new(SHORT_READS_MAX))
    }
}

#[derive(Default)]
struct Steps {
    under_way: Cell<usize>,
    /// Wakes the task that grants turns, when a read is queued or a step ends.
    changed: Signal,
}

/// Counts as a step until it is dropped.
struct Step(Rc<Steps>);

impl Drop for Step {
    fn drop(&mut self) {
        self.0.under_way.update(|count| count - 1);
        self.0.changed.set();
    }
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
        self.steps.changed.set();
        // This fails only when the shard ends.
        granted.await.ok();
    }

    /// Extends a turn until `work` on another thread has finished.
    pub fn step<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.steps.under_way.update(|count| count + 1);
        let step = Step(Rc::clone(&self.steps));
        async move {
            let _step = step;
            work.await
        }
    }

    /// Runs a read that needs no turn, but keeps other threads from producing results faster than the
    /// shard takes them. The caller must keep polling, since others wait for it.
    pub async fn short_read<F: Future>(&self, read: F) -> F::Output {
        let _permit = self.short_reads.0.acquire().await;
        read.await
    }

    /// Whether even the first step of a read must wait for a turn.
    pub fn is_busy(&self) -> bool {
        self.steps.under_way.get() >= STEPS_MAX
    }

    /// Waits until the task may encode the next part of a response, and returns the part's size:
    /// `bytes`, or less if other tasks wait. If none waits, one turn covers several parts, because
    /// queuing for a turn costs as much as encoding 100 KB.
    pub async fn next_part(&self, share: &Share, credit: &mut Credit, bytes: usize) -> usize {
        let is_contended = || !self.waiting_reads.borrow().is_empty();
        if credit.bytes_left < bytes || is_contended() || self.is_busy() {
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

    /// Gives a turn to the next waiting large read. False if none waits, or if earlier turns have not ended.
    pub fn grant(&self) -> bool {
        while !self.is_busy() {
            let next = self.waiting_reads.borrow_mut().pop();
            let Some(grant) = next else { return false };
            self.waiting_count.fetch_sub(1, Relaxed);
            // A read whose task has ended does not use up the turn.
            if grant.send(()).is_ok() {
                return true;
            }
        }
        false
    }

    /// Waits until a large read can get a turn. Only one task may call this, since only one
    /// waker is stored.
    pub async fn wanted(&self) {
        while self.waiting_reads.borrow().is_empty() || self.is_busy() {
            self.steps.changed.wait().await;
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
    fn no_part_is_encoded_while_many_steps_are_unfinished() {
        let turns = Turns::default();
        let context = &mut Context::from_waker(Waker::noop());
        let own = share(1);
        let mut steps: Vec<_> = (0..STEPS_MAX).map(|_| turns.step(async {})).collect();
        let mut credit = Credit { bytes_left: TURN_BYTES };
        let mut part = pin!(turns.next_part(&own, &mut credit, 1));
        let mut wanted = pin!(turns.wanted());
        assert!(part.as_mut().poll(context).is_pending());
        assert!(wanted.as_mut().poll(context).is_pending() && !turns.grant());
        assert!(pin!(steps.remove(0)).poll(context).is_ready());
        assert!(wanted.as_mut().poll(context).is_ready() && turns.grant());
        assert_eq!(part.as_mut().poll(context), Poll::Ready(1));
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
