//! The owner of grants: a connection, or a shard.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use tokio::sync::Mutex;

use super::holdings::Holdings;
use super::kind::{Amounts, Kind};
use super::pool::Pool;
use super::waiters::Claim;

/// A handle on what one connection holds. Clones share it. The default has a pool without a limit.
#[derive(Clone, Debug)]
pub struct Account {
    connection: Arc<Connection>,
    /// Also counts the grants of this handle, if it is [for one call](Account::for_call).
    call: Option<Arc<Holdings>>,
}

#[derive(Debug)]
struct Connection {
    pool: Arc<Pool>,
    holdings: Arc<Holdings>,
    /// The calls of a connection wait in order, and only the first is in the pool's queue.
    first_waiter: Mutex<()>,
    is_overdrawn: AtomicBool,
}

/// Lasts until it is dropped.
#[derive(Debug)]
pub struct Offer {
    account: Account,
    bytes: usize,
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.account.all_holdings().for_each(|it| _ = it.offered.fetch_sub(self.bytes, Relaxed));
    }
}

impl Default for Account {
    fn default() -> Self {
        Self::new(&Arc::default(), 0)
    }
}

impl Account {
    /// `floor` bytes of [`Kind::Buffers`] are always granted. The caller pays for them otherwise.
    pub fn new(pool: &Arc<Pool>, floor: usize) -> Self {
        let connection = Connection {
            pool: Arc::clone(pool),
            holdings: Arc::new(Holdings { floor, ..Holdings::default() }),
            first_waiter: Mutex::new(()),
            is_overdrawn: AtomicBool::new(false),
        };
        Self { connection: Arc::new(connection), call: None }
    }

    /// A handle on the same account that knows what one call holds, so that the reaper can end that
    /// call and spare the others.
    pub fn for_call(&self) -> Self {
        Self { connection: Arc::clone(&self.connection), call: Some(Arc::default()) }
    }

    #[inline]
    pub fn pool(&self) -> &Arc<Pool> {
        &self.connection.pool
    }

    /// About how many more bytes of `kind` the account could get now.
    #[inline]
    pub fn available(&self, kind: Kind) -> usize {
        self.available_in(self.pool().room(kind), kind)
    }

    /// How many bytes the account may spend on buffers that only save time. They get three
    /// quarters of the room, so that they never make anybody wait.
    #[inline]
    pub fn spare(&self) -> usize {
        self.available_in(self.pool().room(Kind::Buffers) / 4 * 3, Kind::Buffers)
    }

    #[inline]
    fn available_in(&self, room: usize, kind: Kind) -> usize {
        let holdings = self.holdings();
        let unused_floor = match kind {
            Kind::Buffers => holdings.floor.saturating_sub(holdings.held[kind].load(Relaxed)),
            _ => 0,
        };
        unused_floor + self.pool().available_in(room, kind, holdings.charged(kind))
    }

    /// What the call holds, or else the whole connection, without work that is on offer.
    pub fn held(&self) -> Amounts {
        let mut held = Amounts::from_fn(|kind| self.own().held[kind].load(Relaxed));
        held[Kind::Work] = held[Kind::Work].saturating_sub(self.own().offered.load(Relaxed));
        held
    }

    /// Promises that the call frees `bytes` of work by itself once that is [short](crate::reaper::shortage),
    /// so that the reaper need not end it.
    pub fn offer_work(&self, bytes: usize) -> Offer {
        self.all_holdings().for_each(|it| _ = it.offered.fetch_add(bytes, Relaxed));
        Offer { account: self.clone(), bytes }
    }

    fn all_holdings(&self) -> impl Iterator<Item = &Arc<Holdings>> {
        self.call.iter().chain([self.holdings()])
    }

    /// Whether the connection has requests, work, or buffers beyond its floor.
    pub fn holds_memory_for_calls(&self) -> bool {
        let kinds = [Kind::Requests, Kind::Buffers, Kind::Work];
        kinds.into_iter().any(|kind| self.holdings().charged(kind) > 0)
    }

    /// Whether a request of the connection has its reservation.
    pub fn holds_request(&self) -> bool {
        self.holdings().charged(Kind::Requests) > 0
    }

    /// Whether a [`Grant::cover`](crate::Grant::cover) has failed. The connection must end, which frees those bytes.
    #[inline]
    pub fn is_overdrawn(&self) -> bool {
        self.connection.is_overdrawn.load(Relaxed)
    }

    /// Records that the server has begun, or ceased, to wait for the rest of a message that takes
    /// memory.
    pub fn count_incomplete_message(&self, is_incomplete: bool) {
        let count = &self.own().incomplete_messages;
        if is_incomplete {
            count.fetch_add(1, Relaxed)
        } else {
            count.fetch_sub(1, Relaxed)
        };
    }

    pub fn has_incomplete_message(&self) -> bool {
        self.own().incomplete_messages.load(Relaxed) > 0
    }

    fn own(&self) -> &Holdings {
        self.call.as_ref().unwrap_or(self.holdings())
    }

    #[inline]
    pub(super) fn holdings(&self) -> &Arc<Holdings> {
        &self.connection.holdings
    }

    pub(super) fn first_waiter(&self) -> &Mutex<()> {
        &self.connection.first_waiter
    }

    pub(super) fn mark_overdrawn(&self) {
        self.connection.is_overdrawn.store(true, Relaxed);
    }

    /// The bytes for which the pool would be asked if the account grew by `bytes`.
    pub(super) fn charge_for_growth(&self, kind: Kind, bytes: usize) -> usize {
        let holdings = self.holdings();
        let held = holdings.held[kind].load(SeqCst);
        holdings.charge_for(kind, held + bytes) - holdings.charge_for(kind, held)
    }

    pub(super) fn grow(&self, kind: Kind, bytes: usize, claim: Claim) -> bool {
        let (pool, holdings) = (self.pool(), self.holdings());
        if bytes > pool.capacity() {
            return false;
        }
        loop {
            let held = holdings.held[kind].load(SeqCst);
            let charged = holdings.charge_for(kind, held);
            let more = holdings.charge_for(kind, held + bytes) - charged;
            if more > 0 && !(pool.permits(kind, charged, more, claim) && pool.take(kind, more)) {
                return false;
            }
            if holdings.held[kind].compare_exchange(held, held + bytes, SeqCst, SeqCst).is_ok() {
                break;
            }
            // Another thread has just dropped a grant of this account.
            pool.give_back(kind, more);
            pool.wake_waiters();
        }
        if let Some(call) = &self.call {
            call.held[kind].fetch_add(bytes, Relaxed);
        }
        true
    }

    pub(super) fn shrink(&self, kind: Kind, bytes: usize) {
        if let Some(call) = &self.call {
            call.held[kind].fetch_sub(bytes, Relaxed);
        }
        let holdings = self.holdings();
        let held = holdings.held[kind].fetch_sub(bytes, SeqCst);
        let freed = holdings.charge_for(kind, held) - holdings.charge_for(kind, held - bytes);
        if freed > 0 {
            self.pool().give_back(kind, freed);
            self.pool().wake_waiters();
        }
    }
}
