//! What an account holds, and what the pool is charged for it.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use super::kind::{Amounts, Kind};

/// An account takes whole chunks from the pool, so that small changes stay its own. They grow with
/// what it holds.
const CHUNK_BYTES_MIN: usize = 2048;
const CHUNKS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Holdings {
    pub(super) held: Amounts<AtomicUsize>,
    /// The bytes of buffers for which the pool is not asked.
    pub(super) floor: usize,
    pub(super) incomplete_messages: AtomicUsize,
    /// The bytes of work that are [on offer](crate::Account::offer_work).
    pub(super) offered: AtomicUsize,
}

impl Holdings {
    /// The bytes that the pool is charged for `held` bytes.
    #[inline]
    pub(super) fn charge_for(&self, kind: Kind, held: usize) -> usize {
        let floor = if kind == Kind::Buffers { self.floor } else { 0 };
        let bytes = held.saturating_sub(floor);
        let chunk_mask = CHUNK_BYTES_MIN.max(bytes.next_power_of_two() / CHUNKS_MAX) - 1;
        (bytes + chunk_mask) & !chunk_mask
    }

    #[inline]
    pub(super) fn charged(&self, kind: Kind) -> usize {
        self.charge_for(kind, self.held[kind].load(SeqCst))
    }
}
