//! The leader's leases and their timers, in about [`BYTES_PER_LEASE`] each.
//!
//! Leases are kept in sorted chunks, and only the chunks are ordered by time. A chunk's timer is a
//! lower bound of those of its leases, which is corrected when it fires. So a renewal usually
//! changes nothing but its lease, and dropping the table frees few allocations.

use std::collections::{BTreeMap, BTreeSet};

use urd_base::ids::LeaseId;

use super::clock::LeaseTime;
use super::lease::{TimedLease, Timer};

/// Includes the unused capacity of chunks, and the allocator's rounding.
pub(crate) const BYTES_PER_LEASE: u64 = size_of::<TimedLease>() as u64 + 8;
pub(super) const CHUNK_LEASES_MAX: usize = 128;
/// A smaller chunk is joined with the one before it.
const CHUNK_LEASES_MIN: usize = CHUNK_LEASES_MAX / 4;
const GROWTH_LEASES: usize = 8;
const FIRST_CHUNK: LeaseId = LeaseId(i64::MIN);

#[derive(Debug)]
struct Chunk {
    leases: Vec<TimedLease>,
    /// Indexed by [`Timer`].
    fires_at: [LeaseTime; 2],
}

impl Chunk {
    fn position(&self, id: LeaseId) -> Result<usize, usize> {
        self.leases.binary_search_by_key(&id, |lease| lease.id)
    }
}

/// For each [`Timer`], the starts of all chunks in the order in which they fire.
#[derive(Debug, Default)]
struct ChunkTimers([BTreeSet<(LeaseTime, LeaseId)>; 2]);

impl ChunkTimers {
    fn set(&mut self, start: LeaseId, chunk: &mut Chunk, timer: Timer, at: LeaseTime) {
        let former = std::mem::replace(&mut chunk.fires_at[timer as usize], at);
        self.0[timer as usize].remove(&(former, start));
        if at != LeaseTime::NEVER {
            self.0[timer as usize].insert((at, start));
        }
    }

    /// Lets the chunk fire in time for its lease at `position`.
    fn cover(&mut self, start: LeaseId, chunk: &mut Chunk, position: usize) {
        for timer in Timer::ALL {
            let at = chunk.leases[position].fires_at(timer);
            if at < chunk.fires_at[timer as usize] {
                self.set(start, chunk, timer, at);
            }
        }
    }

    fn recompute(&mut self, start: LeaseId, chunk: &mut Chunk) {
        for timer in Timer::ALL {
            let earliest = chunk.leases.iter().map(|lease| lease.fires_at(timer)).min();
            self.set(start, chunk, timer, earliest.unwrap_or(LeaseTime::NEVER));
        }
    }
}

#[derive(Debug)]
pub(super) struct LeaseTable {
    /// By their *start*, the lowest id that belongs in them.
    chunks: BTreeMap<LeaseId, Chunk>,
    timers: ChunkTimers,
    len: usize,
}

fn chunk_of(chunks: &mut BTreeMap<LeaseId, Chunk>, id: LeaseId) -> (LeaseId, &mut Chunk) {
    let (start, chunk) = chunks.range_mut(..=id).next_back().expect("invariant: the first stays");
    (*start, chunk)
}

impl LeaseTable {
    pub(super) fn new() -> Self {
        let mut table = Self { chunks: BTreeMap::new(), timers: ChunkTimers::default(), len: 0 };
        table.add_chunk(FIRST_CHUNK, Vec::new());
        table
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, id: LeaseId) -> Option<&TimedLease> {
        let (_, chunk) = self.chunks.range(..=id).next_back()?;
        chunk.leases.get(chunk.position(id).ok()?)
    }

    /// `None` if there is no such lease.
    pub(super) fn update<T>(
        &mut self,
        id: LeaseId,
        change: impl FnOnce(&mut TimedLease) -> T,
    ) -> Option<T> {
        let (start, chunk) = chunk_of(&mut self.chunks, id);
        let position = chunk.position(id).ok()?;
        let result = change(&mut chunk.leases[position]);
        self.timers.cover(start, chunk, position);
        Some(result)
    }

    /// Does nothing if the table has a lease with that id.
    pub(super) fn insert(&mut self, lease: TimedLease) {
        let (start, chunk) = chunk_of(&mut self.chunks, lease.id);
        let Err(position) = chunk.position(lease.id) else { return };
        if chunk.leases.len() == chunk.leases.capacity() {
            chunk.leases.reserve_exact(GROWTH_LEASES);
        }
        chunk.leases.insert(position, lease);
        self.timers.cover(start, chunk, position);
        self.len += 1;
        if chunk.leases.len() > CHUNK_LEASES_MAX {
            self.split(start);
        }
    }

    pub(super) fn remove(&mut self, id: LeaseId) {
        let (start, chunk) = chunk_of(&mut self.chunks, id);
        let Ok(position) = chunk.position(id) else { return };
        chunk.leases.remove(position);
        self.len -= 1;
        if chunk.leases.len() >= CHUNK_LEASES_MIN || start == FIRST_CHUNK {
            if chunk.leases.capacity() > chunk.leases.len() + 2 * GROWTH_LEASES {
                chunk.leases = chunk.leases.clone();
            }
            return;
        }
        let leases = std::mem::take(&mut chunk.leases);
        self.timers.recompute(start, chunk);
        self.chunks.remove(&start);
        let (start, previous) = chunk_of(&mut self.chunks, id);
        previous.leases = [&previous.leases[..], &leases].concat();
        self.timers.recompute(start, previous);
        if previous.leases.len() > CHUNK_LEASES_MAX {
            self.split(start);
        }
    }

    fn split(&mut self, start: LeaseId) {
        let (_, chunk) = chunk_of(&mut self.chunks, start);
        // Copy both halves, because shrinking an allocation in place may free nothing.
        let (low, high) = chunk.leases.split_at(chunk.leases.len() / 2);
        let high = high.to_vec();
        chunk.leases = low.to_vec();
        self.add_chunk(high[0].id, high);
    }

    fn add_chunk(&mut self, start: LeaseId, leases: Vec<TimedLease>) {
        let mut chunk = Chunk { leases, fires_at: [LeaseTime::NEVER; 2] };
        self.timers.recompute(start, &mut chunk);
        self.chunks.insert(start, chunk);
    }

    /// Whether a lease's `timer` may be due at `time`.
    pub(super) fn may_fire(&self, timer: Timer, time: LeaseTime) -> bool {
        self.timers.0[timer as usize].first().is_some_and(|(at, _)| *at <= time)
    }

    /// Calls `fire` for those leases of the earliest chunk whose `timer` is due at `time`, the
    /// earliest first. It must move that timer beyond `time`.
    pub(super) fn fire_chunk(
        &mut self,
        timer: Timer,
        time: LeaseTime,
        fire: impl FnMut(&mut TimedLease),
    ) {
        let Some(&(_, start)) = self.timers.0[timer as usize].first() else { return };
        let (_, chunk) = chunk_of(&mut self.chunks, start);
        let mut due: Vec<_> =
            chunk.leases.iter_mut().filter(|lease| lease.fires_at(timer) <= time).collect();
        due.sort_by_key(|lease| lease.fires_at(timer));
        due.into_iter().for_each(fire);
        self.timers.recompute(start, chunk);
    }

    /// Calls `visit` for the leases from `first` to the end of its chunk. Returns where to continue,
    /// unless that was the last chunk.
    pub(super) fn update_chunk(
        &mut self,
        first: LeaseId,
        visit: impl FnMut(&mut TimedLease),
    ) -> Option<LeaseId> {
        let (start, chunk) = chunk_of(&mut self.chunks, first);
        chunk.leases.iter_mut().filter(|lease| lease.id >= first).for_each(visit);
        self.timers.recompute(start, chunk);
        self.chunks.range(start..).nth(1).map(|(next, _)| *next)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn finds_and_fires_the_same_leases_as_a_map_and_stays_small() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut table = LeaseTable::new();
        let mut expiries = BTreeMap::new();
        for step in 0..60_000 {
            let time = LeaseTime::default() + Duration::from_secs(step);
            let id = LeaseId(rng.i64(-5000..5000));
            if rng.u64(..60_000) < step {
                table.remove(id);
                expiries.remove(&id);
            } else {
                let lease = TimedLease::granted(id, time, rng.i64(1..30_000));
                table.insert(lease);
                expiries.entry(id).or_insert(lease.expires_at);
            }
            assert_eq!(table.get(id).map(|it| it.expires_at), expiries.get(&id).copied());
            if step % 1000 > 0 {
                continue;
            }
            let mut fired = BTreeSet::new();
            while table.may_fire(Timer::Expiry, time) {
                table.fire_chunk(Timer::Expiry, time, |lease| {
                    lease.expires_at = LeaseTime::NEVER;
                    fired.insert(lease.id);
                });
            }
            for (id, at) in &mut expiries {
                assert_eq!(fired.contains(id), *at <= time);
                *at = if *at <= time { LeaseTime::NEVER } else { *at };
            }
            let capacity: usize = table.chunks.values().map(|it| it.leases.capacity()).sum();
            assert_eq!(table.len(), expiries.len());
            assert!(capacity <= table.len() * 5 / 4 + 2 * GROWTH_LEASES, "step {step}");
        }
    }
}
