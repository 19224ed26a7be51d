//! The order of the grants that wait for memory.
//!
//! The smallest goes first, and among equals the newest, so that a new client does not wait for a
//! crowd of stalled ones. Every few ticks it is the turn of the oldest, so that none starves. Stalled
//! clients are ended by the same ticks, so their memory could always become free in such a turn.
//! Therefore the oldest is never served twice in a row: the turn in between goes to the smallest.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use urd_base::coverage::RarePath;

use super::holdings::Holdings;
use super::kind::{Amounts, Kind};

/// A waiter is *overdue* after this many ticks.
const PATIENCE_TICKS: u64 = 2;
/// One tick in this many belongs to one overdue waiter.
const TICKS_PER_TURN: u64 = 3;

/// Who asks for memory, which decides how much must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Ordinary,
    /// The waiter whose turn it is.
    InTurn,
    /// The bytes exist already, so they may exceed the room of their kind.
    Existing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    pub(super) kind: Kind,
    /// The bytes by which the grant wants to grow.
    pub(super) bytes: usize,
    number: Reverse<u64>,
}

#[derive(Debug)]
pub(super) struct Waiter {
    holdings: Arc<Holdings>,
    since_tick: u64,
    /// `None` after it was woken, until it has tried again.
    waker: Option<Waker>,
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    queue: BTreeMap<Ticket, Waiter>,
    last_number: u64,
    in_turn: Amounts<Option<Ticket>>,
    is_smallest_next: Amounts<bool>,
    tick: u64,
    ticked_at: Option<Instant>,
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// The waiter takes the place, and the age, of `earlier`.
    pub(super) fn enter(
        &mut self,
        earlier: Option<Ticket>,
        kind: Kind,
        bytes: usize,
        holdings: &Arc<Holdings>,
        waker: &Waker,
    ) -> Ticket {
        self.last_number += 1;
        let number = earlier.map_or(Reverse(self.last_number), |earlier| earlier.number);
        let ticket = Ticket { kind, bytes, number };
        let since_tick = earlier.and_then(|it| self.queue.remove(&it)).map(|it| it.since_tick);
        if earlier.is_some() && self.in_turn[kind] == earlier {
            self.in_turn[kind] = Some(ticket);
        }
        let waiter = Waiter {
            holdings: Arc::clone(holdings),
            since_tick: since_tick.unwrap_or(self.tick),
            waker: Some(waker.clone()),
        };
        self.queue.insert(ticket, waiter);
        ticket
    }

    pub(super) fn leave(&mut self, ticket: Ticket) {
        let kind = ticket.kind;
        let was_in_turn = self.in_turn[kind].take_if(|in_turn| *in_turn == ticket).is_some();
        if self.queue.remove(&ticket).is_some_and(|waiter| self.is_overdue(&waiter)) {
            self.is_smallest_next[kind] = was_in_turn && !self.is_smallest_next[kind];
        }
    }

    pub(super) fn of(&self, kind: Kind) -> impl Iterator<Item = (&Ticket, &Waiter)> {
        let first = Ticket { kind, bytes: 0, number: Reverse(u64::MAX) };
        self.queue.range(first..).take_while(move |(ticket, _)| ticket.kind == kind)
    }

    pub(super) fn overdue(&self, kind: Kind) -> impl Iterator<Item = Ticket> {
        self.of(kind).filter(|(_, waiter)| self.is_overdue(waiter)).map(|(ticket, _)| *ticket)
    }

    fn is_overdue(&self, waiter: &Waiter) -> bool {
        self.tick - waiter.since_tick >= PATIENCE_TICKS
    }

    pub(super) fn in_turn(&self, kind: Kind) -> Option<Ticket> {
        self.in_turn[kind]
    }

    /// The waker of the first waiter that `permits`, which gets the bytes that its account holds
    /// and those that it wants.
    pub(super) fn next_to_wake(
        &mut self,
        kind: Kind,
        permits: impl Fn(usize, usize, Claim) -> bool,
    ) -> Option<Waker> {
        let passes = |ticket: &Ticket, claim| {
            let waiter = &self.queue[ticket];
            waiter.waker.is_some() && permits(waiter.holdings.charged(kind), ticket.bytes, claim)
        };
        let in_turn = self.in_turn[kind].filter(|ticket| passes(ticket, Claim::InTurn));
        let smallest = || {
            let tickets = self.of(kind).map(|(ticket, _)| *ticket);
            let mut small = tickets.take_while(|it| permits(0, it.bytes, Claim::Ordinary));
            small.find(|ticket| passes(ticket, Claim::Ordinary))
        };
        let next = in_turn.or_else(smallest)?;
        self.queue.get_mut(&next)?.waker.take()
    }

    pub(super) fn tick(&mut self, now: Instant, interval: Duration) {
        if self.ticked_at.is_some_and(|at| now.saturating_duration_since(at) < interval) {
            return;
        }
        self.ticked_at = Some(now);
        self.tick += 1;
        let is_turn = self.tick.is_multiple_of(TICKS_PER_TURN);
        self.in_turn = Amounts::from_fn(|kind| {
            let mut overdue = self.overdue(kind).take_while(|_| is_turn);
            if self.is_smallest_next[kind] {
                return overdue.next();
            }
            let oldest = overdue.max_by_key(|ticket| ticket.number);
            RarePath::TurnOfOldestWaiter.mark_test_coverage_if(oldest.is_some());
            oldest
        });
    }
}
