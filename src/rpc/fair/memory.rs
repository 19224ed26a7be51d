//! The budget of memory for the requests and responses of all connections.
//!
//! Connections count what they hold. If they hold too much together, each may hold less from then
//! on ([`MemoryPressure`]), large reads wait, and large requests are refused. Small requests are
//! always accepted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

/// A connection updates the shared memory budget only when its usage has changed by this much, so
/// small requests cost nothing.
const CHANGE_BYTES_MIN: usize = 8 * 1024;

/// The memory budget for requests and responses. All shards share it.
#[derive(Debug)]
pub struct MemoryBudget {
    process_limit_bytes: AtomicU64,
    used_bytes: AtomicUsize,
    /// Bytes reserved for the decoded form of requests: the sum of all [`Decoded`] reservations.
    decoded_bytes: AtomicUsize,
    /// The bytes in `used_bytes` that gRPC calls hold until they end, such as the keys of a sorted
    /// range.
    until_call_end_bytes: AtomicUsize,
    waiting_reads: AtomicUsize,
    refused_requests: AtomicU64,
}

/// How much of the budget is used. Connections lower their limits as it rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    Low,
    /// At least half is used.
    High,
    /// Three quarters are used. The last quarter is kept for large reads of clients that keep
    /// reading.
    Severe,
}

impl Default for MemoryBudget {
    /// An unlimited memory budget.
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl MemoryBudget {
    /// Requests and responses may use `1 / LIMIT_DIVISOR` of the process's memory. The data need
    /// the rest.
    const LIMIT_DIVISOR: u64 = 4;

    /// `limit` is the memory limit of the whole process, in bytes.
    pub fn new(limit: u64) -> Self {
        Self {
            process_limit_bytes: AtomicU64::new(limit),
            used_bytes: AtomicUsize::new(0),
            decoded_bytes: AtomicUsize::new(0),
            until_call_end_bytes: AtomicUsize::new(0),
            waiting_reads: AtomicUsize::new(0),
            refused_requests: AtomicU64::new(0),
        }
    }

    /// Sets the memory limit of the whole process, in bytes. The budget is a fixed fraction of it.
    pub fn set_limit(&self, limit: u64) {
        self.process_limit_bytes.store(limit, Relaxed);
    }

    /// The memory limit of the whole process, in bytes. Requests and responses get only
    /// [`MemoryBudget::budget`] of it.
    #[inline]
    pub fn limit(&self) -> u64 {
        self.process_limit_bytes.load(Relaxed)
    }

    /// Bytes that all requests and responses may use together: a fixed fraction of the process's
    /// memory limit.
    #[inline]
    pub fn budget(&self) -> usize {
        usize::try_from(self.limit() / Self::LIMIT_DIVISOR).unwrap_or(usize::MAX)
    }

    pub fn used(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    #[inline]
    pub fn pressure(&self) -> MemoryPressure {
        let budget = self.budget();
        match self.used() {
            used if used >= budget / 4 * 3 => MemoryPressure::Severe,
            used if used >= budget / 2 => MemoryPressure::High,
            _ => MemoryPressure::Low,
        }
    }

    /// Whether large reads must pause: the budget is used up, and at least a quarter of it can be
    /// freed before any call ends. Without the second condition, reads could wait forever for
    /// memory that they hold themselves.
    pub fn is_exhausted(&self) -> bool {
        let used = self.used();
        let budget = self.budget();
        used >= budget && used.saturating_sub(self.until_call_end_bytes.load(Relaxed)) >= budget / 4
    }

    /// Number of large reads that are queued for CPU time, or for memory.
    pub fn waiting(&self) -> usize {
        self.waiting_reads.load(Relaxed)
    }

    pub(super) fn add_waiting_read(&self) {
        self.waiting_reads.fetch_add(1, Relaxed);
    }

    pub(super) fn remove_waiting_read(&self) {
        self.waiting_reads.fetch_sub(1, Relaxed);
    }

    /// Requests that were refused because of this budget, or because their client has too many
    /// large reads.
    pub fn refused(&self) -> u64 {
        self.refused_requests.load(Relaxed)
    }

    pub fn count_refused(&self) {
        self.refused_requests.fetch_add(1, Relaxed);
    }
}

/// Each [`HeldMemory`] and [`Decoded`] keeps the budget alive, so all of them were dropped before.
impl Drop for MemoryBudget {
    fn drop(&mut self) {
        let counts = [
            self.used(),
            self.decoded_bytes.load(Relaxed),
            self.until_call_end_bytes.load(Relaxed),
        ];
        debug_assert_eq!(counts, [0; 3], "invariant: the counts of memory return to zero");
    }
}

/// The memory that one connection or one large read holds. Dropping it gives the memory back.
#[derive(Debug)]
pub struct HeldMemory {
    memory: Arc<MemoryBudget>,
    charged_bytes: usize,
    lasts_until_call_end: bool,
}

impl HeldMemory {
    /// For bytes that can be freed while their call goes on, for example by sending a response.
    /// Otherwise use [`HeldMemory::until_call_end`].
    pub fn new(memory: Arc<MemoryBudget>) -> Self {
        Self { memory, charged_bytes: 0, lasts_until_call_end: false }
    }

    /// Tracks memory that a call frees only when it ends, such as the keys of a sorted range.
    /// Sending responses frees none of it.
    pub fn until_call_end(memory: Arc<MemoryBudget>) -> Self {
        Self { memory, charged_bytes: 0, lasts_until_call_end: true }
    }

    /// Sets the total that this holder charges. Differences below `CHANGE_BYTES_MIN` are ignored.
    pub fn set(&mut self, bytes: usize) {
        if bytes.abs_diff(self.charged_bytes) >= CHANGE_BYTES_MIN {
            self.set_exactly(bytes);
        }
    }

    fn set_exactly(&mut self, bytes: usize) {
        // A decrease wraps around, so that adding `change` to the counters subtracts from them.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.charged_bytes, bytes));
        self.memory.used_bytes.fetch_add(change, Relaxed);
        if self.lasts_until_call_end {
            self.memory.until_call_end_bytes.fetch_add(change, Relaxed);
        }
    }

    /// Like `set`, but returns false, and counts a refusal, for an increase under severe pressure.
    /// The bytes are charged in either case.
    #[must_use]
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let charged_before = self.charged_bytes;
        self.set(bytes);
        let is_refused =
            self.charged_bytes > charged_before && self.memory.pressure() == MemoryPressure::Severe;
        if is_refused {
            self.memory.count_refused();
        }
        !is_refused
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.set_exactly(0);
    }
}

/// A reservation of memory for a decoded request, released on drop. It does not count in
/// [`MemoryBudget::used`]: large reads pause while that is too high, so a read could wait forever
/// for the memory that its request holds.
#[derive(Debug)]
pub struct Decoded {
    memory: Arc<MemoryBudget>,
    bytes: usize,
}

impl Decoded {
    /// Reserves `bytes` for the decoded form of a request. Returns `None`, and counts a refusal, if
    /// all decoded requests would then exceed `reserved_bytes_max`.
    pub fn reserve(
        memory: &Arc<MemoryBudget>,
        bytes: usize,
        reserved_bytes_max: usize,
    ) -> Option<Self> {
        let reserved_bytes = memory.decoded_bytes.fetch_add(bytes, Relaxed) + bytes;
        let reservation = Self { memory: Arc::clone(memory), bytes };
        if reserved_bytes > reserved_bytes_max {
            memory.count_refused();
            // Dropping `reservation` gives the bytes back.
            return None;
        }
        Some(reservation)
    }
}

impl Drop for Decoded {
    fn drop(&mut self) {
        self.memory.decoded_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

const CHARGED_BYTES_MIN: usize = 64 * 1024;

/// Charges the bytes of a large response to the memory budget, until the returned `Bytes` and its
/// clones are dropped.
pub fn charge_until_dropped(memory: &Arc<MemoryBudget>, bytes: Bytes) -> Bytes {
    if bytes.len() < CHARGED_BYTES_MIN {
        return bytes;
    }
    let mut memory_charge = HeldMemory::new(Arc::clone(memory));
    memory_charge.set(bytes.len());
    Bytes::from_owner(HeldBytes { bytes, _memory_charge: memory_charge })
}

struct HeldBytes {
    bytes: Bytes,
    _memory_charge: HeldMemory,
}

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use urd_base::random::SplitMix64;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn calls_that_wait_for_turns_cannot_stop_them() {
        let memory = Arc::new(MemoryBudget::new(16 * MIB as u64));
        let mut call = HeldMemory::until_call_end(Arc::clone(&memory));
        assert!(call.try_set(2 * MIB) && !call.try_set(5 * MIB));
        assert!(!memory.is_exhausted());
        let mut responses = HeldMemory::new(Arc::clone(&memory));
        responses.set(MIB);
        assert!(memory.is_exhausted() && call.try_set(4 * MIB));
        drop((call, responses));
        assert_eq!((memory.used(), memory.until_call_end_bytes.load(Relaxed)), (0, 0));
    }

    #[test]
    fn levels_follow_what_connections_hold() {
        let memory = Arc::new(MemoryBudget::new(4 * 10 * MIB as u64));
        assert_eq!((memory.budget(), memory.pressure()), (10 * MIB, MemoryPressure::Low));
        let mut one = HeldMemory::new(Arc::clone(&memory));
        let mut other = HeldMemory::new(Arc::clone(&memory));
        one.set(5 * MIB);
        assert_eq!(memory.pressure(), MemoryPressure::High);
        other.set(3 * MIB);
        assert_eq!((memory.pressure(), memory.is_exhausted()), (MemoryPressure::Severe, false));
        other.set(5 * MIB);
        assert!(memory.is_exhausted());
        one.set(0);
        assert_eq!(memory.pressure(), MemoryPressure::High);
        drop(other);
        assert_eq!((memory.used(), memory.pressure()), (0, MemoryPressure::Low));
        assert_eq!(MemoryBudget::default().pressure(), MemoryPressure::Low);
    }

    #[test]
    fn a_response_counts_until_its_last_part_is_dropped() {
        let memory = Arc::new(MemoryBudget::new(1 << 40));
        let mut response = charge_until_dropped(&memory, vec![7; MIB].into());
        let part = response.split_to(100);
        drop(response);
        assert_eq!((memory.used(), &part[..]), (MIB, &[7; 100][..]));
        drop(part);
        assert_eq!(memory.used(), 0);
        let small = charge_until_dropped(&memory, Bytes::from_static(b"small"));
        assert_eq!((memory.used(), &small[..]), (0, &b"small"[..]));
    }

    /// The sum is wrong by less than one small change for each connection, and right again at the
    /// end.
    #[test]
    fn the_sum_follows_any_changes() {
        let memory = Arc::new(MemoryBudget::new(1 << 40));
        let mut random = SplitMix64::new(1);
        let mut held: Vec<(HeldMemory, usize)> =
            (0..10).map(|_| (HeldMemory::new(Arc::clone(&memory)), 0)).collect();
        for _ in 0..10_000 {
            let nth = random.draw() as usize % held.len();
            let bytes = random.draw() as usize % (4 * CHANGE_BYTES_MIN);
            held[nth].0.set(bytes);
            held[nth].1 = bytes;
            let sum: usize = held.iter().map(|(_, bytes)| bytes).sum();
            assert!(memory.used().abs_diff(sum) < held.len() * CHANGE_BYTES_MIN);
        }
        drop(held);
        assert_eq!(memory.used(), 0);
    }
}
