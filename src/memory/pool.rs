//! The memory that all clients of a member share, and the rule by which they get it.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::kind::{Amounts, Kind};
use super::waiters::{Claim, Ticket, Waiters};

/// An account leaves free this many times what it holds, up to a quarter of the room.
const LEFT_PER_HELD: usize = 4;
/// Of memory other than requests, those who pass the favored waiter get no more than this fraction of the room.
const MODEST_DIVISOR: usize = 64;

#[derive(Debug)]
pub struct Pool {
    capacity: usize,
    /// The sum of `used`. It rises first and falls last, and never exceeds `capacity`.
    total: AtomicUsize,
    used: Amounts<AtomicUsize>,
    waiters: Mutex<Waiters>,
    /// Mirror `waiters`, so that taking and returning memory needs no lock while nobody waits.
    waiter_count: AtomicUsize,
    is_turn_of_favored: Amounts<AtomicBool>,
    /// What requests hold that they got by passing a favored one. They share the last quarter of the
    /// room, so that small ones go on, and can never keep the favored one from the rest.
    passing_bytes: AtomicUsize,
    /// The work that calls keep while they wait for more.
    kept_by_waiters: AtomicUsize,
    refusals: AtomicU64,
}

/// Counts bytes as [kept by a waiter](Pool::keep_while_waiting) until it is dropped.
pub(super) struct Kept<'a>(&'a Pool, usize);

impl Drop for Kept<'_> {
    fn drop(&mut self) {
        self.0.kept_by_waiters.fetch_sub(self.1, SeqCst);
    }
}

/// Why a call cannot [start again](crate::Grant::resize_for_retry) with more memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRetry {
    TooLarge,
    /// Other calls keep so much while they wait that all of them might wait for each other.
    Crowded,
}

/// Without a limit.
impl Default for Pool {
    fn default() -> Self {
        Self::with_capacity(u64::MAX)
    }
}

impl Pool {
    pub fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self::with_capacity(bytes))
    }

    fn with_capacity(bytes: u64) -> Self {
        Self {
            // The rule multiplies sizes.
            capacity: usize::try_from(bytes).unwrap_or(usize::MAX).min(usize::MAX / 64),
            total: AtomicUsize::new(0),
            used: Amounts::default(),
            waiters: Mutex::default(),
            waiter_count: AtomicUsize::new(0),
            is_turn_of_favored: Amounts::default(),
            passing_bytes: AtomicUsize::new(0),
            kept_by_waiters: AtomicUsize::new(0),
            refusals: AtomicU64::new(0),
        }
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    #[inline]
    pub fn used(&self, kind: Kind) -> usize {
        self.used[kind].load(SeqCst)
    }

    /// The sum of all grants.
    #[inline]
    pub fn total(&self) -> usize {
        self.total.load(SeqCst)
    }

    /// What connections and lasting calls leave for requests, buffers and work.
    #[inline]
    pub fn for_calls(&self) -> usize {
        self.capacity.saturating_sub(self.used(Kind::Connections) + self.used(Kind::Lasting))
    }

    /// The most that grants of `kind` may have together, given what the other kinds have now.
    #[inline]
    pub fn room(&self, kind: Kind) -> usize {
        // Clients decide for how long they keep these two, so together they get 10/14 at most.
        let beside = |other| {
            let part = self.capacity / 14;
            (10 * part).saturating_sub(self.used(other)).clamp(part, 9 * part)
        };
        match kind {
            Kind::Connections => beside(Kind::Lasting),
            Kind::Lasting => beside(Kind::Connections),
            Kind::Requests => (self.for_calls() / 2).max(self.assured_requests()),
            Kind::Buffers => self.for_calls() / 4,
            Kind::Work => {
                let requests = self.used(Kind::Requests).max(self.assured_requests());
                let others = requests + self.used(Kind::Buffers);
                self.for_calls().saturating_sub(others)
            }
        }
    }

    /// The largest grant that is worth waiting for.
    pub fn grant_bytes_max(&self, kind: Kind) -> usize {
        match kind {
            // The configuration limits the size of requests, and the largest one must pass.
            Kind::Requests => self.for_calls() / 16 * 12,
            _ => self.work_bytes_max(0),
        }
    }

    /// The most work that a call can get while its request has a grant of `request_bytes`.
    pub fn work_bytes_max(&self, request_bytes: usize) -> usize {
        let unavailable = request_bytes.max(self.assured_requests()) + 2 * self.cushion();
        (self.for_calls() / 16 * 7).min(self.for_calls().saturating_sub(unavailable))
    }

    /// Lets a call keep `kept` bytes of work while it waits for `needed`, if those fit beside what the
    /// earlier ones keep. The latest of them can then always finish, and so all can. Also returns the
    /// most that it may wait for.
    pub(super) fn keep_while_waiting(
        &self,
        kept: usize,
        needed: usize,
    ) -> Result<(Kept<'_>, usize), NoRetry> {
        // What the rule grants of the half that requests leave.
        let bytes_max =
            (self.for_calls() / 8 * 3).min(self.work_bytes_max(self.room(Kind::Requests)));
        if needed > bytes_max {
            return Err(NoRetry::TooLarge);
        }
        let add = |others: usize| (others + needed <= bytes_max).then_some(others + kept);
        let others = self.kept_by_waiters.fetch_update(SeqCst, SeqCst, add);
        others.map(|others| (Kept(self, kept), bytes_max - others)).map_err(|_| NoRetry::Crowded)
    }

    /// Requests can always get this much. Otherwise the bytes that have arrived of them could fill the
    /// pool, and only serving them frees those. At the lowest memory limit, it holds a request of the
    /// default size limit.
    #[inline]
    fn assured_requests(&self) -> usize {
        self.capacity / 8
    }

    #[inline]
    fn left_for_requests(&self) -> usize {
        self.assured_requests().saturating_sub(self.used(Kind::Requests))
    }

    /// What no grant takes, unless it is for a request or for bytes that exist.
    #[inline]
    fn kept_free(&self) -> usize {
        self.left_for_requests() + self.cushion()
    }

    /// The last bytes of the pool, which are kept for bytes that exist already.
    #[inline]
    fn cushion(&self) -> usize {
        self.capacity / 32
    }

    /// Whether an account that holds `held` bytes of `kind` may get `bytes` more.
    pub(super) fn permits(&self, kind: Kind, held: usize, bytes: usize, claim: Claim) -> bool {
        let left = LEFT_PER_HELD.saturating_mul(held + bytes);
        // The rooms overlap, because they shrink as connections come. So the rule holds for the
        // whole pool as well.
        let left_in_pool = match (claim, kind) {
            (_, Kind::Requests) if self.used(kind) + bytes <= self.assured_requests() => 0,
            (_, Kind::Requests) => self.cushion() + left.min(self.cushion() / 2),
            (Claim::Existing, _) => self.left_for_requests() + left.min(self.cushion()),
            (_, Kind::Connections | Kind::Lasting) => {
                self.kept_free() + left.min(self.capacity / 16)
            }
            (_, Kind::Buffers) => self.kept_free() + self.cushion(),
            (_, Kind::Work) => self.kept_free() + left.min(self.cushion() / 2),
        };
        let fits_pool = self.total() + bytes + left_in_pool <= self.capacity;
        if claim == Claim::Existing {
            return fits_pool;
        }
        // A grant that is too large for the rule passes once it is nearly alone.
        let room = self.room(kind).max(bytes + bytes / 2);
        let passing = if kind == Kind::Requests { self.passing_bytes.load(SeqCst) } else { 0 };
        let must_yield = self.passes_favored(kind, claim)
            && match kind {
                Kind::Requests => {
                    let quarter = self.room(kind) / 4;
                    passing + bytes + (LEFT_PER_HELD * bytes).min(quarter / 4) > quarter
                }
                _ => held + bytes > room / MODEST_DIVISOR,
            };
        let left_max = (room / 4).saturating_sub(if claim == Claim::Favored { passing } else { 0 });
        fits_pool && !must_yield && self.used(kind) + bytes + left.min(left_max) <= room
    }

    #[inline]
    pub(super) fn passes_favored(&self, kind: Kind, claim: Claim) -> bool {
        claim == Claim::Ordinary && self.is_turn_of_favored[kind].load(Relaxed)
    }

    pub(super) fn add_passing(&self, bytes: usize) {
        self.passing_bytes.fetch_add(bytes, SeqCst);
    }

    pub(super) fn remove_passing(&self, bytes: usize) {
        self.passing_bytes.fetch_sub(bytes, SeqCst);
    }

    /// The inverse of the rule: the most that an account with `held` bytes may get of `room`.
    #[inline]
    pub(super) fn available_in(&self, room: usize, kind: Kind, held: usize) -> usize {
        let free = room.saturating_sub(self.used(kind));
        let in_proportion = free.saturating_sub(LEFT_PER_HELD * held) / (LEFT_PER_HELD + 1);
        let in_pool =
            self.capacity.saturating_sub(self.total() + self.kept_free() + self.cushion());
        in_proportion.max(free.saturating_sub(room / 4)).min(in_pool)
    }

    /// Whether there is memory for a new connection of `bytes` bytes. A probe may exceed the room a
    /// little, so that it still works when clients wait.
    pub fn admits_connection(&self, bytes: usize, is_probe: bool) -> bool {
        let (room, kept_free) = (self.room(Kind::Connections), self.kept_free());
        let (room, left) =
            if is_probe { (room + room / 8, kept_free / 2) } else { (room, kept_free) };
        self.used(Kind::Connections) + bytes <= room && self.total() + bytes + left <= self.capacity
    }

    /// The memory that connections should give up, so that new ones need not wait.
    #[inline]
    pub fn excess_of_connections(&self) -> usize {
        self.used(Kind::Connections).saturating_sub(self.room(Kind::Connections) / 5 * 4)
    }

    #[inline]
    pub fn is_full(&self, kind: Kind) -> bool {
        self.used(kind) >= self.room(kind)
    }

    pub(super) fn take(&self, kind: Kind, bytes: usize) -> bool {
        let add = |total: usize| Some(total + bytes).filter(|total| *total <= self.capacity);
        let is_taken = self.total.fetch_update(SeqCst, SeqCst, add).is_ok();
        if is_taken {
            self.used[kind].fetch_add(bytes, SeqCst);
        }
        is_taken
    }

    pub(super) fn give_back(&self, kind: Kind, bytes: usize) {
        self.used[kind].fetch_sub(bytes, SeqCst);
        self.total.fetch_sub(bytes, SeqCst);
    }

    /// Call it after an account has shrunk. A waiter is counted before it looks at the pool for the
    /// last time, so no wake-up is lost.
    #[inline]
    pub(super) fn wake_waiters(&self) {
        if self.waiter_count.load(SeqCst) > 0 {
            self.change_waiters(|_| ());
        }
    }

    /// Afterwards wakes the next waiter of each kind whose grant would pass. That one's change
    /// wakes the next.
    pub(super) fn change_waiters<T>(&self, change: impl FnOnce(&mut Waiters) -> T) -> T {
        let mut waiters = self.waiters();
        let outcome = change(&mut waiters);
        self.waiter_count.store(waiters.len(), SeqCst);
        let wakers = Kind::ALL.map(|kind| {
            self.is_turn_of_favored[kind].store(waiters.is_turn_of_favored(kind), Relaxed);
            waiters.next_to_wake(kind, |held, bytes, claim| self.permits(kind, held, bytes, claim))
        });
        drop(waiters);
        wakers.into_iter().flatten().for_each(std::task::Waker::wake);
        outcome
    }

    pub(super) fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn claim_of(&self, ticket: Ticket) -> Claim {
        let is_favored = self.waiters().favored(ticket.kind) == Some(ticket);
        if is_favored { Claim::Favored } else { Claim::Ordinary }
    }

    /// The number of grants of `kind` that wait. A connection may have more calls behind its first.
    pub fn waiting(&self, kind: Kind) -> usize {
        if self.waiter_count.load(Relaxed) == 0 { 0 } else { self.waiters().of(kind).count() }
    }

    /// Whether connections wait to receive, although no call is under way that could free memory. If
    /// that lasts, they wait for each other's buffers, which takes requests above the assured size.
    pub fn is_jammed(&self) -> bool {
        self.used(Kind::Requests) + self.used(Kind::Work) == 0
            && self.waiting(Kind::Requests) + self.waiting(Kind::Buffers) > 0
    }

    /// Lets the waiters age. All shards call this periodically, and one call in each `interval`
    /// counts. Counting ticks instead of time keeps a pause of the server from being blamed on
    /// clients.
    pub fn tick(&self, now: Instant, interval: Duration) {
        let awaits_holders = |held, bytes| {
            self.used(Kind::Requests) > self.passing_bytes.load(SeqCst)
                && !self.permits(Kind::Requests, held, bytes, Claim::Favored)
        };
        self.change_waiters(|waiters| waiters.tick(now, interval, awaits_holders));
    }

    /// Counts a request, a stream or a connection that was refused or ended for lack of memory.
    pub fn count_refusal(&self) {
        self.refusals.fetch_add(1, Relaxed);
    }

    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }
}

/// Each grant keeps the pool alive.
impl Drop for Pool {
    fn drop(&mut self) {
        debug_assert_eq!(self.total(), 0, "invariant: all grants are returned");
    }
}
