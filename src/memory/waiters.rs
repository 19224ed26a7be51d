//! The order of the grants that wait for memory.
//!
//! The smallest goes first, and among equals the newest, so that a new client does not wait for a
//! crowd of stalled ones. So that none starves, one overdue waiter is *favored* over that order:
//! the oldest for some ticks, and then the smallest. During its *turn* others yield to it, so that
//! the holders drain.
//!
//! Uploads may be slow, so a request's turn lasts for as long as it waits for earlier holders. Other
//! kinds get one tick in a few, because a call that holds work may be waiting for more.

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
const TICKS_PER_TURN: u64 = 3;
/// For how long the oldest or the smallest stay favored, once one of them has been served. They share time and
/// not grants, because an old one may stall for as long as many small ones take.
const TICKS_FOR_OLDEST: u64 = 3;
const TICKS_FOR_SMALLEST: u64 = 6;

/// Who asks for memory, which decides how much must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Ordinary,
    Favored,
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
    /// It is not favored before this tick.
    rests_until_tick: u64,
    /// `None` after it was woken, until it has tried again.
    waker: Option<Waker>,
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    queue: BTreeMap<Ticket, Waiter>,
    last_number: u64,
    favored: Amounts<Option<Ticket>>,
    favors_smallest: Amounts<bool>,
    favor_changes_at_tick: Amounts<Option<u64>>,
    /// The favored waiter tries again at each tick, because what it wants depends on the room.
    is_retry_due: Amounts<bool>,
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
        let (since_tick, rests_until_tick) = (earlier.and_then(|it| self.queue.remove(&it)))
            .map_or((self.tick, 0), |it| (it.since_tick, it.rests_until_tick));
        if earlier.is_some() && self.favored[kind] == earlier {
            self.favored[kind] = Some(ticket);
        }
        let waiter = Waiter {
            holdings: Arc::clone(holdings),
            since_tick,
            rests_until_tick,
            waker: Some(waker.clone()),
        };
        self.queue.insert(ticket, waiter);
        ticket
    }

    pub(super) fn leave(&mut self, ticket: Ticket) {
        let kind = ticket.kind;
        self.queue.remove(&ticket);
        if self.favored[kind] == Some(ticket) {
            let ticks =
                if self.favors_smallest[kind] { TICKS_FOR_SMALLEST } else { TICKS_FOR_OLDEST };
            self.favor_changes_at_tick[kind].get_or_insert(self.tick + ticks);
            self.choose_favored(kind);
        }
    }

    fn choose_favored(&mut self, kind: Kind) {
        let candidates =
            || self.overdue(kind).filter(|it| self.queue[it].rests_until_tick <= self.tick);
        self.favored[kind] = if self.favors_smallest[kind] {
            candidates().next()
        } else {
            candidates().max_by_key(|ticket| ticket.number)
        };
    }

    pub(super) fn of(&self, kind: Kind) -> impl Iterator<Item = (&Ticket, &Waiter)> {
        let first = Ticket { kind, bytes: 0, number: Reverse(u64::MAX) };
        self.queue.range(first..).take_while(move |(ticket, _)| ticket.kind == kind)
    }

    pub(super) fn overdue(&self, kind: Kind) -> impl Iterator<Item = Ticket> {
        let is_overdue = |waiter: &Waiter| self.tick - waiter.since_tick >= PATIENCE_TICKS;
        self.of(kind).filter(move |(_, waiter)| is_overdue(waiter)).map(|(ticket, _)| *ticket)
    }

    pub(super) fn favored(&self, kind: Kind) -> Option<Ticket> {
        self.favored[kind]
    }

    pub(super) fn is_turn_of_favored(&self, kind: Kind) -> bool {
        self.favored[kind].is_some()
            && (kind == Kind::Requests || self.tick.is_multiple_of(TICKS_PER_TURN))
    }

    /// The waker of the first waiter that `permits`, which gets the bytes that its account holds
    /// and those that it wants.
    pub(super) fn next_to_wake(
        &mut self,
        kind: Kind,
        permits: impl Fn(usize, usize, Claim) -> bool,
    ) -> Option<Waker> {
        let is_retry_due = std::mem::take(&mut self.is_retry_due[kind]);
        let passes = |ticket: &Ticket, claim| {
            let waiter = &self.queue[ticket];
            waiter.waker.is_some() && permits(waiter.holdings.charged(kind), ticket.bytes, claim)
        };
        let favored = self.favored[kind].filter(|it| is_retry_due || passes(it, Claim::Favored));
        let smallest = || {
            let tickets = self.of(kind).map(|(ticket, _)| *ticket);
            let mut small = tickets.take_while(|it| permits(0, it.bytes, Claim::Ordinary));
            small.find(|ticket| passes(ticket, Claim::Ordinary))
        };
        let next = favored.or_else(smallest)?;
        self.queue.get_mut(&next)?.waker.take()
    }

    /// `awaits_holders` gets what the favored request's account holds, and what it wants. If it waits for
    /// something else, such as its own task or the buffers of those behind it, it rests and lets them go.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        interval: Duration,
        awaits_holders: impl Fn(usize, usize) -> bool,
    ) {
        if self.ticked_at.is_some_and(|at| now.saturating_duration_since(at) < interval) {
            return;
        }
        self.ticked_at = Some(now);
        self.tick += 1;
        if let Some(ticket) = self.favored[Kind::Requests]
            && let Some(waiter) = self.queue.get_mut(&ticket)
            && !awaits_holders(waiter.holdings.charged(Kind::Requests), ticket.bytes)
        {
            waiter.rests_until_tick = self.tick + TICKS_PER_TURN;
        }
        for kind in Kind::ALL {
            if self.favor_changes_at_tick[kind].take_if(|at| *at <= self.tick).is_some() {
                self.favors_smallest[kind] ^= true;
            }
            self.choose_favored(kind);
            self.is_retry_due[kind] = true;
            RarePath::TurnOfFavoredWaiter.mark_test_coverage_if(self.is_turn_of_favored(kind));
        }
    }
}
