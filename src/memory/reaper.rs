//! Chooses the stalled clients that must make room for others.
//!
//! Whoever owns connections reports once a tick which of them, or which of their calls, hold memory
//! and wait for their client. A client is ended only if others lack the kind of memory that it holds.

use std::cmp::Reverse;

use urd_base::coverage::RarePath;

use super::kind::{Amounts, Kind};
use super::pool::Pool;

/// Ticks without progress after which a holder may be ended.
pub const STALL_TICKS: u32 = 5;

/// A connection or a call that waits for its client.
#[derive(Debug)]
pub struct Stall<T> {
    pub holder: T,
    pub idle_ticks: u32,
    /// What its end would free.
    pub held: Amounts,
}

/// The bytes of each kind that should be freed.
pub fn shortage(pool: &Pool) -> Amounts {
    let is_jammed = pool.is_jammed();
    let waiters = pool.waiters();
    let overdue = |kind| waiters.overdue(kind).map(|ticket| ticket.bytes);
    Amounts::from_fn(|kind| {
        let excess = match kind {
            // Clients are refused before anybody waits for these.
            Kind::Connections => pool.excess_of_connections(),
            // New connections can leave these with less room than they have. Buffers also get tiny
            // before anybody waits. Spare ones stay below this mark.
            Kind::Requests | Kind::Buffers | Kind::Work => {
                pool.used(kind).saturating_sub(pool.room(kind) / 8 * 7)
            }
            Kind::Lasting => 0,
        };
        // In a jam, one request has to get its memory from buffers.
        let for_jam = overdue(Kind::Requests).next().filter(|_| is_jammed && kind == Kind::Buffers);
        excess + overdue(kind).sum::<usize>() + for_jam.unwrap_or(0)
    })
}

/// The holders to end: those without progress for longest, until they free what is short.
pub fn choose<T>(pool: &Pool, mut stalls: Vec<Stall<T>>) -> Vec<T> {
    let mut wanted = shortage(pool);
    stalls.retain(|stall| stall.idle_ticks >= STALL_TICKS);
    stalls.sort_by_key(|stall| Reverse(stall.idle_ticks));
    stalls.retain(|Stall { held, .. }| {
        let helps = Kind::ALL.into_iter().any(|kind| wanted[kind] > 0 && held[kind] > 0);
        if helps {
            wanted = Amounts::from_fn(|kind| wanted[kind].saturating_sub(held[kind]));
        }
        helps
    });
    RarePath::StalledClientEnded.mark_test_coverage_if(!stalls.is_empty());
    stalls.into_iter().map(|stall| stall.holder).collect()
}
