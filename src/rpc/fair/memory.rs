//! The budget of memory for the requests and responses of all connections.
//!
//! Connections count what they hold. If they hold too much together, each may hold less from then
//! on ([`MemoryPressure`]), and a large response is encoded only as fast as its connection takes it.
//! Large requests wait for their [admission](super::reservations).
//!
//! A response can still exceed what its connection takes, for example by one long key. So large reads
//! also pause at a *ceiling*. Nobody can tell which memory will be freed, and a fixed ceiling could
//! stop them for ever. So once they have had no turn for longer than any client may stall, it moves
//! just above what is still held. It follows that memory down again. The *overdraft* does not count
//! toward the ceiling, because its call frees it only by getting more turns.
//!
//! The state of connections and streams, and that of watchers, are counted separately. They last as
//! long as clients like, and would otherwise keep the member under pressure while nothing is in
//! flight. The three [share](super::shares) their memory.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::reservations::{Admission, lane_bytes};
use super::shares::Shares;

/// A connection updates the shared memory budget only when its usage has changed by this much, so
/// small requests cost nothing.
const CHANGE_BYTES_MIN: usize = 8 * 1024;

/// The ceiling rises after this many ticks without a turn. Stalled clients get at most 10.
const PAUSE_TICKS_MAX: usize = 12;

/// A raised ceiling leaves this fraction of the budget for large reads.
const HEADROOM_DIVISOR: usize = 16;

/// The memory budget for requests and responses. All shards share it.
#[derive(Debug)]
pub struct MemoryBudget {
    process_limit_bytes: AtomicU64,
    used_bytes: AtomicUsize,
    /// The part of `used_bytes` that does not count toward the ceiling.
    overdraft_bytes: AtomicUsize,
    /// Bytes reserved for the decoded form of requests: the sum for each [`DecodedPool`].
    decoded_bytes: [AtomicUsize; 3],
    /// The ceiling, if that is above the budget.
    ceiling_bytes: AtomicUsize,
    ceiling_moved_at: Mutex<Option<Instant>>,
    /// Ticks at the ceiling since a large read last had a turn.
    paused_ticks: AtomicUsize,
    /// The state of connections and streams, which is not part of `used_bytes`.
    connection_bytes: AtomicUsize,
    connections: AtomicUsize,
    /// The fewest connections since their budget was used up, or else `usize::MAX`.
    connections_when_full: AtomicUsize,
    admission: Mutex<Admission>,
    /// The sum of all [`WatcherMemory`](super::WatcherMemory) charges.
    pub(super) watcher_bytes: AtomicUsize,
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
            overdraft_bytes: AtomicUsize::new(0),
            decoded_bytes: Default::default(),
            ceiling_bytes: AtomicUsize::new(0),
            ceiling_moved_at: Mutex::default(),
            paused_ticks: AtomicUsize::new(0),
            connection_bytes: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            connections_when_full: AtomicUsize::new(usize::MAX),
            admission: Mutex::default(),
            watcher_bytes: AtomicUsize::new(0),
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

    /// The limits while requests and responses hold `requests` bytes.
    fn limits(&self, requests: usize) -> Shares {
        let watchers = self.watcher_bytes.load(Relaxed);
        Shares { requests, connections: self.connections_used(), watchers }.limits(self.budget())
    }

    /// What connections and watchers leave of the budget, which is at least half of it.
    pub fn requests_budget(&self) -> usize {
        self.limits(0).requests
    }

    #[inline]
    pub fn pressure(&self) -> MemoryPressure {
        if self.used() < self.budget() / 4 {
            return MemoryPressure::Low;
        }
        let budget = self.requests_budget();
        match self.used() {
            used if used >= budget / 4 * 3 => MemoryPressure::Severe,
            used if used >= budget / 2 => MemoryPressure::High,
            _ => MemoryPressure::Low,
        }
    }

    /// Whether the ceiling is reached, at which large reads pause.
    pub fn is_exhausted(&self) -> bool {
        self.used_without_overdraft() >= self.ceiling()
    }

    fn used_without_overdraft(&self) -> usize {
        self.used().saturating_sub(self.overdraft_bytes.load(Relaxed))
    }

    fn ceiling(&self) -> usize {
        self.ceiling_bytes.load(Relaxed).max(self.requests_budget())
    }

    /// All shards call this periodically, and one call in each `interval` counts.
    pub fn move_ceiling(&self, now: Instant, interval: Duration) {
        let mut moved_at = self.ceiling_moved_at.lock().unwrap_or_else(PoisonError::into_inner);
        if moved_at.is_none_or(|at| now.saturating_duration_since(at) >= interval) {
            *moved_at = Some(now);
            let (used, ceiling) = (self.used_without_overdraft(), self.ceiling());
            let above_used = used + self.budget() / HEADROOM_DIVISOR;
            if used < ceiling {
                self.paused_ticks.store(0, Relaxed);
                self.ceiling_bytes.fetch_min(above_used, Relaxed);
            } else if self.paused_ticks.fetch_add(1, Relaxed) >= PAUSE_TICKS_MAX {
                self.ceiling_bytes.store(above_used, Relaxed);
            }
        }
    }

    /// Bytes that the state of all connections and streams may use. It ignores requests, so that a
    /// burst of them neither closes connections nor keeps new ones out.
    pub fn connections_budget(&self) -> usize {
        self.limits(0).connections
    }

    pub fn connections_used(&self) -> usize {
        self.connection_bytes.load(Relaxed)
    }

    /// Whether to accept another connection. Once their budget is used up, `reserve` more are accepted,
    /// however far calls that were admitted before exceed it.
    pub fn admits_connection(&self, reserve: usize) -> bool {
        if self.connections_used() < self.connections_budget() {
            self.connections_when_full.store(usize::MAX, Relaxed);
            return true;
        }
        let open = self.connections.load(Relaxed);
        open.saturating_sub(self.connections_when_full.fetch_min(open, Relaxed)) < reserve
    }

    /// Whether only the last eighth of the memory for connections is left, which is kept
    /// for new connections and for those with few streams.
    pub fn is_short_of_streams(&self) -> bool {
        self.connections_used() >= self.limits(self.used()).connections / 8 * 7
    }

    /// The bytes that closing idle connections should free. That begins well before memory
    /// [is short](MemoryBudget::is_short_of_streams), so that they cost no active client a stream.
    pub fn connections_excess(&self) -> usize {
        self.connections_used().saturating_sub(self.connections_budget() / 5 * 4)
    }

    /// The bytes that all small uploads may reserve together, and those for large ones.
    pub fn upload_lane_bytes(&self) -> [usize; 2] {
        lane_bytes(self.budget())
    }

    /// Divides `bytes` evenly among the open connections.
    pub fn share_of(&self, bytes: usize) -> usize {
        bytes / self.connections.load(Relaxed).max(1)
    }

    pub(super) fn admission(&self) -> MutexGuard<'_, Admission> {
        self.admission.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the owners of uploads that have stalled, and returns whether there are any. All shards
    /// call this periodically, and one call in each `interval` counts.
    pub fn check_uploads(&self, now: Instant, interval: Duration) -> bool {
        self.admission().check(now, interval, self.budget())
    }

    /// Number of requests that wait for their admission. An HTTP/2 connection may have more behind
    /// its first.
    pub fn waiting_uploads(&self) -> usize {
        self.admission().waiting()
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
        self.paused_ticks.store(0, Relaxed);
    }

    /// Requests that were refused because of this budget.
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
            self.decoded_bytes.iter().map(|bytes| bytes.load(Relaxed)).sum(),
            self.connections_used(),
        ];
        debug_assert_eq!(counts, [0; 3], "invariant: the counts of memory return to zero");
    }
}

/// The memory that one connection or one large read holds. Dropping it gives the memory back.
#[derive(Debug)]
pub struct HeldMemory {
    memory: Arc<MemoryBudget>,
    charged_bytes: usize,
    holder: Holder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Requests,
    Overdraft,
    Connection,
    Streams,
}

impl HeldMemory {
    /// Tracks memory in the budget for requests and responses.
    pub fn new(memory: Arc<MemoryBudget>) -> Self {
        Self { memory, charged_bytes: 0, holder: Holder::Requests }
    }

    /// Counts an open connection, whose state has `bytes` bytes.
    pub fn connection(memory: Arc<MemoryBudget>, bytes: usize) -> Self {
        memory.connections.fetch_add(1, Relaxed);
        let mut held = Self { memory, charged_bytes: 0, holder: Holder::Connection };
        held.set_exactly(bytes);
        held
    }

    /// Tracks the state of a connection that grows with its use, such as its streams, in the budget for connections.
    pub fn streams(memory: Arc<MemoryBudget>) -> Self {
        Self { memory, charged_bytes: 0, holder: Holder::Streams }
    }

    /// Exempts this memory of a request from the ceiling. The caller limits how much is exempt.
    pub fn make_overdraft(&mut self) {
        assert_eq!(self.holder, Holder::Requests, "invariant: a request gets the overdraft once");
        self.holder = Holder::Overdraft;
        self.memory.overdraft_bytes.fetch_add(self.charged_bytes, Relaxed);
    }

    /// Sets the total that this holder charges. Differences below `CHANGE_BYTES_MIN` are ignored.
    /// A total below it counts as zero, so that an idle connection keeps no remainder.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let bytes = if bytes < CHANGE_BYTES_MIN { 0 } else { bytes };
        if bytes.abs_diff(self.charged_bytes) >= CHANGE_BYTES_MIN {
            self.set_exactly(bytes);
        }
    }

    fn set_exactly(&mut self, bytes: usize) {
        // A decrease wraps around, so that adding `change` to the counters subtracts from them.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.charged_bytes, bytes));
        if change == 0 {
            return;
        }
        if self.holder == Holder::Overdraft {
            self.memory.overdraft_bytes.fetch_add(change, Relaxed);
        }
        match self.holder {
            Holder::Requests | Holder::Overdraft => &self.memory.used_bytes,
            Holder::Connection | Holder::Streams => &self.memory.connection_bytes,
        }
        .fetch_add(change, Relaxed);
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        self.set_exactly(0);
        if self.holder == Holder::Connection {
            self.memory.connections.fetch_sub(1, Relaxed);
        }
    }
}

/// A reservation of memory for a decoded request, released on drop. It does not count in
/// [`MemoryBudget::used`], because its pools have limits of their own.
#[derive(Debug)]
pub struct Decoded {
    memory: Arc<MemoryBudget>,
    pool: DecodedPool,
    bytes: usize,
}

/// Each kind of transaction has memory of its own, so that the others cannot starve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodedPool {
    Heavy,
    Light,
    OnePerConnection,
}

impl Decoded {
    /// Reserves `bytes` for the decoded form of a request, if `pool` is not full. The size does not
    /// matter, because the smaller requests of other shards would starve a large one.
    pub fn reserve(memory: &Arc<MemoryBudget>, pool: DecodedPool, bytes: usize) -> Option<Self> {
        let add = |used| (used == 0 || used < memory.budget() / 8).then_some(used + bytes);
        memory.decoded_bytes[pool as usize].fetch_update(Relaxed, Relaxed, add).ok()?;
        Some(Self { memory: Arc::clone(memory), pool, bytes })
    }
}

impl Drop for Decoded {
    fn drop(&mut self) {
        self.memory.decoded_bytes[self.pool as usize].fetch_sub(self.bytes, Relaxed);
    }
}

/// [`charge_until_dropped`] ignores shorter bytes.
pub const CHARGED_BYTES_MIN: usize = 64 * 1024;

/// Charges the bytes of a large message to the memory budget, until the returned `Bytes` and its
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
    fn memory_that_is_never_freed_pauses_reads_only_for_a_while() {
        let memory = Arc::new(MemoryBudget::new(64 * MIB as u64));
        let mut held = HeldMemory::new(Arc::clone(&memory));
        let (mut now, interval) = (Instant::now(), Duration::from_secs(1));
        let mut tick = || {
            now += interval;
            // As two shards do.
            (0..2).for_each(|_| memory.move_ceiling(now, interval));
            memory.is_exhausted()
        };
        held.set(19 * MIB);
        assert!((0..PAUSE_TICKS_MAX).all(|_| tick()));
        assert!((0..100).all(|_| !tick()));
        assert_eq!(memory.ceiling(), 20 * MIB);
        held.set(0);
        assert!(!tick() && memory.ceiling() == 16 * MIB);
    }

    #[test]
    fn the_overdraft_pauses_no_read() {
        let memory = Arc::new(MemoryBudget::new(64 * MIB as u64));
        let [mut waiting, mut growing] = [(); 2].map(|()| HeldMemory::new(Arc::clone(&memory)));
        waiting.set(10 * MIB);
        growing.set(2 * MIB);
        growing.make_overdraft();
        growing.set(12 * MIB);
        assert_eq!((memory.used(), memory.is_exhausted()), (22 * MIB, false));
        drop(growing);
        waiting.set(16 * MIB);
        assert!(memory.is_exhausted());
    }

    /// Each read takes memory until its stalled client is reset, and there is always another one.
    #[test]
    fn the_ceiling_stays_low_while_stalled_clients_replace_each_other() {
        for (read_bytes, ticks) in [(MIB, 3..4), (MIB, 10..11), (100_000, 3..12), (2 * MIB, 10..13)]
        {
            let memory = Arc::new(MemoryBudget::new(128 * MIB as u64));
            let mut random = SplitMix64::new(1);
            let (began_at, interval) = (Instant::now(), Duration::from_secs(1));
            let mut reads = Vec::new();
            for tick in 0..1000 {
                memory.move_ceiling(began_at + tick * interval, interval);
                reads.retain(|(reset_at, _)| *reset_at > tick);
                while !memory.is_exhausted() {
                    memory.add_waiting_read();
                    memory.remove_waiting_read();
                    let mut held = HeldMemory::new(Arc::clone(&memory));
                    held.set(read_bytes);
                    reads.push((
                        tick + ticks.start + random.draw() as u32 % ticks.len() as u32,
                        held,
                    ));
                }
                assert!(
                    memory.used() < memory.budget() + read_bytes,
                    "{read_bytes} bytes, tick {tick}"
                );
            }
        }
    }

    #[test]
    fn a_large_transaction_is_admitted_whenever_a_small_one_is() {
        let memory = Arc::new(MemoryBudget::new(128 * MIB as u64));
        let reserve = |bytes| Decoded::reserve(&memory, DecodedPool::Heavy, bytes);
        let small = reserve(3 * MIB);
        let large = reserve(20 * MIB);
        assert!(small.is_some() && large.is_some() && reserve(1).is_none());
    }

    #[test]
    fn streams_cannot_take_the_reserve_for_new_connections() {
        let memory = Arc::new(MemoryBudget::new(16 * MIB as u64));
        let mut streams = HeldMemory::streams(Arc::clone(&memory));
        let accept = || {
            memory.admits_connection(3).then(|| HeldMemory::connection(Arc::clone(&memory), 100))
        };
        let mut open = Vec::new();
        for expected in [13, 26] {
            streams.set(0);
            open.extend(std::iter::from_fn(accept).take(10));
            streams.set(16 * MIB);
            open.extend(std::iter::from_fn(accept).take(10));
            assert_eq!(open.len(), expected);
        }
        open.pop();
        assert!(accept().is_some());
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

    #[test]
    fn a_holder_that_has_sent_everything_keeps_no_remainder() {
        let memory = Arc::new(MemoryBudget::default());
        let mut held = HeldMemory::new(Arc::clone(&memory));
        [70_000, 9000, 100].into_iter().for_each(|bytes| held.set(bytes));
        assert_eq!(memory.used(), 0);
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
