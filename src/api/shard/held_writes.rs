//! Writes that wait because the shard's batches are full.
//!
//! They enter the batches in turns by user and connection, so a client with many writes in flight
//! delays mostly itself. They keep their reservations, so further requests wait in their connections.

use std::rc::Weak;
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::oneshot;
use urd_member::batches::Waiters;
use urd_rpc::fair::{Rounds, Share};
use urd_store::command::{BatchBuilder, CommandKind};
use urd_store::v2::V2Request;

use super::waiter::WriteWaiter;
use crate::node::V2Response;

pub(super) enum HeldWrite {
    V3(CommandKind, Bytes, WriteWaiter),
    /// The HTTP request owns the change, so that a cancelled request frees it.
    V2(Weak<V2Request>, oneshot::Sender<V2Response>),
}

impl HeldWrite {
    pub(super) fn into_waiters(self) -> Waiters<WriteWaiter> {
        let mut requests = BatchBuilder::default();
        let waiter = match self {
            Self::V3(kind, message, waiter) => {
                requests.append(kind, &message);
                waiter
            }
            Self::V2(_, sender) => WriteWaiter::V2(sender),
        };
        Waiters { callers: vec![Some(waiter)], requests: Some(requests) }
    }
}

#[derive(Default)]
pub(super) struct HeldWrites {
    queue: Rounds<HeldWrite>,
    /// When the queue last moved, or else got its first write. `None` while it is empty.
    moved_at: Option<Instant>,
}

impl HeldWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.moved_at.is_none()
    }

    pub(super) fn push(&mut self, now: Instant, share: &Share, write: HeldWrite) {
        self.moved_at.get_or_insert(now);
        self.queue.push(share, write);
    }

    pub(super) fn pop(&mut self, now: Instant) -> Option<HeldWrite> {
        let write = self.queue.pop();
        self.moved_at = (!self.queue.is_empty()).then_some(now);
        write
    }

    /// Takes all writes if the queue has not moved for too long. While it moves, they may wait for
    /// any time.
    pub(super) fn take_if_stuck(&mut self, is_overdue: impl Fn(Instant) -> bool) -> Vec<HeldWrite> {
        if self.moved_at.take_if(|moved_at| is_overdue(*moved_at)).is_none() {
            return Vec::new();
        }
        std::iter::from_fn(|| self.queue.pop()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn writes_time_out_only_if_the_queue_does_not_move() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut held = HeldWrites::default();
        for seconds in 0..3 {
            held.push(
                at(seconds),
                &Share::default(),
                HeldWrite::V2(Weak::new(), oneshot::channel().0),
            );
        }
        assert!(held.pop(at(10)).is_some());
        assert_eq!(held.take_if_stuck(|moved_at| moved_at < at(10)).len(), 0);
        assert_eq!(held.take_if_stuck(|moved_at| moved_at < at(11)).len(), 2);
        assert!(held.is_empty());
    }
}
