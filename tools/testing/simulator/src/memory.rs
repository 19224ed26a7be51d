//! A member's memory for clients: the product's [`Pool`] with a tiny budget, the [links](link) of
//! slow clients, and the reaper, as the server's connections run it.

pub(super) mod crowd;
pub(super) mod link;
mod spill;

use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use urd_api::slow_readers::SlowReaders;
use urd_memory::reaper::{self, STALL_TICKS, Stall};
use urd_memory::{Account, Amounts, Kind, Pool};

use self::link::{FLOOR_BYTES, Link, Pace, connect};
use self::spill::MemorySpillSpace;
use super::connection::ClientEnd;

pub(super) struct MemberMemory {
    pub(super) pool: Arc<Pool>,
    spill_space: Arc<MemorySpillSpace>,
    /// The calls that have a link, until they have ended and returned their grants.
    calls: Vec<ClientEnd>,
    rng: Rng,
}

impl MemberMemory {
    pub(super) fn new(pool_bytes: u64, mut rng: Rng) -> Self {
        let spill_bytes = [0, pool_bytes / 4, u64::MAX, u64::MAX][rng.usize(..4)];
        let spill_space = Arc::new(MemorySpillSpace::new(spill_bytes));
        Self { pool: Pool::new(pool_bytes), spill_space, calls: Vec::new(), rng }
    }

    pub(super) fn slow_readers(&self) -> SlowReaders {
        SlowReaders::new(Arc::clone(&self.spill_space) as _)
    }

    /// Prepares a call on `connection`, whose client reads at `pace`.
    pub(super) fn open(&mut self, connection: &Account, pace: Pace) -> ClientEnd {
        let client = ClientEnd::with_link(Link::new(connection, pace, self.rng.fork()));
        self.calls.push(client.clone());
        client
    }

    /// Prepares a call of one of the clients whose history is checked. Some are slow.
    pub(super) fn open_ordinary(&mut self) -> ClientEnd {
        let connection = connect(&self.pool);
        match self.rng.u32(0..4) {
            0 => self.open(&connection, Pace::Accelerating),
            _ => ClientEnd::on(&connection),
        }
    }

    /// Lets the clients read, ends those that the reaper chooses, and checks the pool.
    pub(super) fn tick(&mut self, now: Instant, is_busy: bool) -> Result<(), String> {
        self.pool.tick(now, Duration::ZERO);
        self.calls.retain(|call| call.status().is_none() || call.account().held().total() > 0);
        let mut stalls = Vec::new();
        for call in &self.calls {
            let idle_ticks = call.change_link(|link| link.tick(is_busy));
            let held = call.account().held();
            stalls.push(Stall { holder: (call, idle_ticks, held), idle_ticks, held });
        }
        self.check_sum(stalls.iter().map(|stall| stall.held))?;
        stalls.retain(|stall| !stall.holder.0.is_cancelled());
        let is_short = Amounts::from_fn(|kind| {
            self.pool.waiting(kind) > 0 || self.pool.used(kind) > self.pool.room(kind) / 2
        });
        for (call, idle_ticks, held) in reaper::choose(&self.pool, stalls) {
            let helps = Kind::ALL.into_iter().any(|kind| is_short[kind] && held[kind] > 0);
            if idle_ticks < STALL_TICKS || !helps {
                return Err(format!(
                    "a call with {held:?} is ended after {idle_ticks} idle ticks: {}",
                    self.describe()
                ));
            }
            call.cancel();
        }
        Ok(())
    }

    fn check_sum(&self, held: impl Iterator<Item = Amounts>) -> Result<(), String> {
        let Self { pool, .. } = self;
        let used: usize = Kind::ALL.into_iter().map(|kind| pool.used(kind)).sum();
        let granted: usize = held.map(|held| held.total().saturating_sub(FLOOR_BYTES)).sum();
        if granted <= used && used == pool.total() && used <= pool.capacity() {
            return Ok(());
        }
        Err(format!("calls have grants for {granted} bytes: {}", self.describe()))
    }

    /// Whether all calls have ended and returned what they had. Watchers may stay.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
            && self.pool.used(Kind::Work) == 0
            && self.pool.waiting(Kind::Work) == 0
            && self.spill_space.used_bytes() == 0
    }

    pub(super) fn describe(&self) -> String {
        let Self { pool, calls, spill_space, .. } = self;
        format!(
            "{} of {} bytes granted {:?}, {} grants wait, {} bytes spilled, calls {:?}",
            pool.total(),
            pool.capacity(),
            Kind::ALL.map(|kind| (kind, pool.used(kind))),
            pool.waiting(Kind::Work),
            spill_space.used_bytes(),
            calls.iter().map(ClientEnd::describe).collect::<Vec<_>>(),
        )
    }
}
