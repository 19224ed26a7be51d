//! The memory that the services hold for their clients, beyond the requests and responses that the
//! connections count.
//!
//! - A [`Charge`] counts something small, such as a task, against a memory budget.
//! - A [`Workspace`](crate::workspace::Workspace) is for a call that needs much memory, and may have
//!   to wait for it.
//! - [`pins`] limits the old versions of the store that stalled responses keep in memory.

mod ledger;
pub mod pins;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::{Semaphore, SemaphorePermit};
use urd_rpc::fair::{HeldMemory, MemoryBudget};

pub(crate) use self::ledger::Ledger;
use self::pins::Pins;
use crate::fair_queue::{FairQueue, Lanes};

/// The long messages that a shard's services pass to each other at a time. A longer one goes alone.
const LONG_MESSAGE_BYTES_MAX: usize = 512 * 1024;

/// The part of [`ServiceMemory`] that all shards share.
pub struct SharedServiceMemory {
    /// The right of one workspace to grow under severe pressure.
    pub(crate) overdraft: Arc<Semaphore>,
    pub(crate) pins: Pins,
    /// How often a transaction has found no memory to be decoded. It rises while one waits.
    pub(crate) failed_reservations: AtomicU64,
}

impl Default for SharedServiceMemory {
    fn default() -> Self {
        Self {
            overdraft: Arc::new(Semaphore::new(1)),
            pins: Pins::default(),
            failed_reservations: AtomicU64::new(0),
        }
    }
}

/// One shard's accounts of memory, and the calls that wait for memory.
pub struct ServiceMemory {
    pub(crate) shared: Arc<SharedServiceMemory>,
    requests: Ledger,
    streams: Ledger,
    pub(crate) workspace_queue: FairQueue,
    /// Transactions that wait for memory to be decoded: see [`cost`](crate::v3::cost).
    pub(crate) light_txn_queue: FairQueue,
    pub(crate) heavy_txn_queue: FairQueue,
    pub(crate) reserved_txn_lanes: Lanes,
    /// Calls that write the key of a lock or an election.
    pub(crate) queue_key_lanes: Lanes,
    long_message_bytes: Semaphore,
}

/// Without a limit.
impl Default for ServiceMemory {
    fn default() -> Self {
        Self::new(Arc::default(), Arc::default())
    }
}

impl ServiceMemory {
    pub fn new(budget: Arc<MemoryBudget>, shared: Arc<SharedServiceMemory>) -> Self {
        Self {
            shared,
            requests: Ledger::new(HeldMemory::new, &budget),
            streams: Ledger::new(HeldMemory::streams, &budget),
            workspace_queue: FairQueue::default(),
            light_txn_queue: FairQueue::default(),
            heavy_txn_queue: FairQueue::default(),
            reserved_txn_lanes: Lanes::default(),
            queue_key_lanes: Lanes::default(),
            long_message_bytes: Semaphore::new(LONG_MESSAGE_BYTES_MAX),
        }
    }

    pub(crate) async fn reserve_long_message(&self, bytes: usize) -> SemaphorePermit<'_> {
        let permits =
            self.long_message_bytes.acquire_many(bytes.min(LONG_MESSAGE_BYTES_MAX) as u32);
        permits.await.expect("invariant: the semaphore is never closed")
    }

    /// Charges the budget for requests and responses, under whose pressure connections accept less.
    pub fn charge(&self, bytes: usize) -> Charge {
        Charge::new(&self.requests, bytes)
    }

    /// Charges the budget for connections and streams, with state that lasts as long as a client
    /// likes.
    pub fn charge_stream(&self, bytes: usize) -> Charge {
        Charge::new(&self.streams, bytes)
    }
}

/// Counts bytes against a memory budget until it is dropped. It never waits.
pub struct Charge {
    ledger: Ledger,
    bytes: usize,
}

impl Charge {
    fn new(ledger: &Ledger, bytes: usize) -> Self {
        let mut charge = Self { ledger: ledger.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    pub fn set(&mut self, bytes: usize) {
        self.ledger.set(self.ledger.sum() - std::mem::replace(&mut self.bytes, bytes) + bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_charges_add_up() {
        let budget = Arc::new(MemoryBudget::default());
        let memory = ServiceMemory::new(Arc::clone(&budget), Arc::default());
        let charges: Vec<_> = (0..10_000).map(|_| memory.charge(100)).collect();
        assert!((990_000..=1_000_000).contains(&budget.used()), "{}", budget.used());
        drop(charges);
        assert!(budget.used() < 10_000, "{}", budget.used());
    }
}
