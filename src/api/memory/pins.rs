//! Limits the memory that long responses keep alive through their views.
//!
//! A view keeps the changes that were in memory when it was published, even after a checkpoint has
//! written them. Views from between the same two checkpoints share those changes, and form a
//! *generation*. If the older generations hold too much together, the oldest are *evicted*: their
//! responses go on only while their clients keep reading.

use std::collections::BTreeMap;

use tokio::sync::watch;
use urd_base::mutex::Mutex;
use urd_store::EngineStatistics;

/// Older generations may hold `1 / LIMIT_DIVISOR` of the member's memory limit.
const LIMIT_DIVISOR: u64 = 8;

/// The generations that are not evicted, by the number of their checkpoint.
#[derive(Default)]
pub struct Pins(Mutex<BTreeMap<u64, Generation>>);

#[derive(Default)]
struct Generation {
    bytes: u64,
    /// Each [`Pin`] has a receiver. Dropping the sender evicts the generation.
    alive: watch::Sender<()>,
}

/// Registers a view for as long as a response reads from it.
pub struct Pin(watch::Receiver<()>);

impl Pins {
    /// `sizes` are those of the view. `memory_limit` is that of the member.
    pub fn pin(&self, sizes: &EngineStatistics, memory_limit: u64) -> Pin {
        let mut generations = self.0.lock();
        let own = generations.entry(sizes.checkpoint).or_default();
        own.bytes = own.bytes.max(sizes.unwritten_bytes + sizes.flushing_bytes);
        let pin = Pin(own.alive.subscribe());
        generations.retain(|_, generation| !generation.alive.is_closed());
        // One older generation may stay whatever its size, so that a single slow client, such as a
        // backup, never fails.
        let mut older_bytes: u64 = generations.values().rev().skip(1).map(|it| it.bytes).sum();
        while older_bytes > memory_limit / LIMIT_DIVISOR
            && generations.len() > 2
            && let Some((_, oldest)) = generations.pop_first()
        {
            older_bytes -= oldest.bytes;
        }
        pin
    }
}

impl Pin {
    pub async fn until_evicted(&mut self) {
        // No value is ever sent, so this ends only when the sender is dropped.
        self.0.changed().await.ok();
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn the_oldest_generations_are_evicted_when_they_hold_too_much() {
        let pins = Pins::default();
        let pin = |checkpoint, unwritten_bytes| {
            let sizes = EngineStatistics { checkpoint, unwritten_bytes, ..Default::default() };
            pins.pin(&sizes, 25 * LIMIT_DIVISOR)
        };
        let is_evicted = |pin: &mut Pin| block_on(poll_once(pin.until_evicted())).is_some();
        let mut large = pin(1, 100);
        // Responses that have ended do not count.
        (2..9).for_each(|checkpoint| drop(pin(checkpoint, 10)));
        let mut held = vec![pin(9, 10), pin(9, 10)];
        assert!(!is_evicted(&mut large));
        held.extend([pin(10, 10), pin(11, 10), pin(12, 10)]);
        assert!(is_evicted(&mut large));
        let evicted: Vec<_> = held.iter_mut().map(is_evicted).collect();
        assert_eq!(evicted, [true, true, false, false, false]);
    }
}
