//! A timer wheel: holds any number of timers, and only those that are due cost time.
//!
//! Time is counted in ticks. Level 0 has a slot for each of the next 64 ticks, level 1 a slot for each 64 ticks after them, and
//! so on. When the time of a slot begins, its timers are *reached*: due timers are returned, the others move to a finer level. So
//! setting and removing a timer takes constant time, a timer moves [`LEVELS`] times at most, and nothing is sorted or searched.
//!
//! A slot is a doubly linked ring of nodes in one slab. Its whole ring is appended to the reached timers in one step. So
//! [`Wheel::advance`] can stop after a given number of timers, even if more are due in one tick, and continue the next time.

use slab::Slab;

/// Base-2 logarithm of the number of slots in each level of the wheel.
const SLOT_BITS: u32 = 6;
const SLOTS: u64 = 1 << SLOT_BITS;
/// Levels of the timer wheel. With ticks of 100 ms, they reach 13,000 years ahead.
const LEVELS: usize = 7;
/// Node index of the head of the list of timers to process now, because their slot's time has begun. Each lower index is the list
/// head of one slot of the wheel.
const REACHED: u32 = LEVELS as u32 * SLOTS as u32;

/// Identifies a timer until it is due or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timer(u32);

#[derive(Debug)]
struct Node<T> {
    previous: u32,
    next: u32,
    deadline: u64,
    /// The timer's payload. `None` if the node is the head of a list.
    item: Option<T>,
}

/// A hierarchical timer wheel. Each timer carries a `T`.
#[derive(Debug)]
pub(super) struct Wheel<T> {
    nodes: Slab<Node<T>>,
    /// The current tick. Invariant: all timers with a deadline up to it have left their slots for the work list `REACHED`.
    tick: u64,
}

impl<T> Wheel<T> {
    /// A wheel without timers, at `tick`.
    pub(super) fn new(tick: u64) -> Self {
        let ring = |at| Node { previous: at, next: at, deadline: 0, item: None };
        Self { nodes: (0..=REACHED).map(ring).enumerate().collect(), tick }
    }

    /// Sets a timer for the tick `deadline`. If that has passed, the timer is due at once.
    pub(super) fn insert(&mut self, deadline: u64, item: T) -> Timer {
        let at = self.nodes.insert(Node { previous: 0, next: 0, deadline, item: Some(item) });
        let at = u32::try_from(at).expect("invariant: fewer timers than u32::MAX");
        self.link(at);
        Timer(at)
    }

    /// Removes a timer that `advance` has not returned yet, and returns its payload.
    pub(super) fn remove(&mut self, timer: Timer) -> T {
        self.unlink(timer.0);
        self.nodes.remove(timer.0 as usize).item.expect("invariant: only heads have no item")
    }

    /// Advances the wheel to `tick`, and adds the payloads of expired timers to `due`. Returns true if it has stopped early,
    /// after `timers_max` timers.
    pub(super) fn advance(&mut self, tick: u64, timers_max: usize, due: &mut Vec<T>) -> bool {
        let mut left = timers_max;
        loop {
            while let first = self.node(REACHED).next
                && first != REACHED
            {
                if left == 0 {
                    return true;
                }
                left -= 1;
                if self.node(first).deadline <= self.tick {
                    due.push(self.remove(Timer(first)));
                } else {
                    self.unlink(first);
                    self.link(first);
                }
            }
            if self.tick >= tick {
                return false;
            }
            self.tick += 1;
            self.reach();
        }
    }

    /// Moves the timers of the slots that begin at the current tick to the list `REACHED`, which `advance` works through.
    fn reach(&mut self) {
        for level in 0..LEVELS {
            let shift = SLOT_BITS * level as u32;
            if self.tick & ((1 << shift) - 1) != 0 {
                return;
            }
            self.append_ring(slot(level, self.tick >> shift));
        }
    }

    /// Links a timer's node into the slot of its deadline, or into the list `REACHED` if the deadline has passed.
    fn link(&mut self, at: u32) {
        let ahead = self.node(at).deadline.saturating_sub(self.tick);
        let ring = match ahead.checked_ilog2() {
            None => REACHED,
            Some(log) => {
                // A timer beyond the wheel's range goes into the farthest slot, and is rescheduled when that slot's time begins.
                let ahead = ahead.min((1 << (SLOT_BITS * LEVELS as u32)) - 1);
                let level = ((log / SLOT_BITS) as usize).min(LEVELS - 1);
                slot(level, (self.tick + ahead) >> (SLOT_BITS * level as u32))
            }
        };
        let last = std::mem::replace(&mut self.node(ring).previous, at);
        self.node(last).next = at;
        let node = self.node(at);
        node.previous = last;
        node.next = ring;
    }

    fn unlink(&mut self, at: u32) {
        let previous = self.node(at).previous;
        let next = self.node(at).next;
        self.node(previous).next = next;
        self.node(next).previous = previous;
    }

    /// Moves all timers of one slot to the end of the list `REACHED`, which `advance` works through. `ring` is the slot's head.
    fn append_ring(&mut self, ring: u32) {
        let first = self.node(ring).next;
        let last = self.node(ring).previous;
        if first == ring {
            return;
        }
        self.node(ring).next = ring;
        self.node(ring).previous = ring;
        let before = std::mem::replace(&mut self.node(REACHED).previous, last);
        self.node(before).next = first;
        self.node(first).previous = before;
        self.node(last).next = REACHED;
    }

    fn node(&mut self, at: u32) -> &mut Node<T> {
        self.nodes.get_mut(at as usize).expect("invariant: links lead to nodes")
    }
}

/// The node index of the list head of slot `number`, modulo `SLOTS`, in the wheel's `level`.
fn slot(level: usize, number: u64) -> u32 {
    level as u32 * SLOTS as u32 + (number % SLOTS) as u32
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use fastrand::Rng;

    use super::*;

    fn due(wheel: &mut Wheel<u32>, tick: u64) -> Vec<u32> {
        let mut due = Vec::new();
        assert!(!wheel.advance(tick, usize::MAX, &mut due));
        due
    }

    #[test]
    fn a_timer_is_due_at_its_tick_and_not_before() {
        for ahead in [1, 2, 63, 64, 65, 127, 128, 4095, 4096, 4097, 262_143, 262_144, 1_000_000] {
            for start in [0, 1, 63, 64, 4095, 12_345] {
                let mut wheel = Wheel::new(start);
                wheel.insert(start + ahead, 7);
                assert!(due(&mut wheel, start + ahead - 1).is_empty(), "{start} + {ahead}");
                assert_eq!(due(&mut wheel, start + ahead), [7], "{start} + {ahead}");
            }
        }
    }

    #[test]
    fn a_timer_in_the_past_is_due_at_once() {
        let mut wheel = Wheel::new(100);
        wheel.insert(100, 1);
        wheel.insert(3, 2);
        assert_eq!(due(&mut wheel, 100), [1, 2]);
    }

    #[test]
    fn the_farthest_deadline_is_kept() {
        let mut wheel = Wheel::new(5);
        let timer = wheel.insert(u64::MAX, 1);
        assert!(due(&mut wheel, 100_000).is_empty());
        assert_eq!(wheel.remove(timer), 1);
    }

    /// Whatever falls into one tick, one step does no more than it may; nothing is lost between steps.
    #[test]
    fn a_step_is_bounded() {
        const TIMERS: u32 = 1000;
        let mut wheel = Wheel::new(0);
        let timers: Vec<Timer> = (0..TIMERS).map(|item| wheel.insert(5000, item)).collect();
        let mut found = Vec::new();
        let mut steps = 0;
        loop {
            let before = found.len();
            let more = wheel.advance(5000, 10, &mut found);
            assert!(found.len() - before <= 10);
            steps += 1;
            if !more {
                break;
            }
            if steps == 3 {
                // Reached, and not looked at yet.
                assert_eq!(wheel.remove(timers[999]), 999);
            }
        }
        found.sort_unstable();
        assert_eq!(found, (0..TIMERS - 1).collect::<Vec<_>>());
        assert!(steps >= TIMERS / 10, "{steps} steps");
    }

    /// Against a sorted map, with timers set, removed and moved at random, and steps of any size.
    #[test]
    fn agrees_with_a_sorted_map() {
        for seed in 0..20 {
            let mut rng = Rng::with_seed(seed);
            let mut tick = rng.u64(0..100_000);
            let mut wheel = Wheel::new(tick);
            let mut model: BTreeMap<u32, (u64, Timer)> = BTreeMap::new();
            for item in 0..4000 {
                let range = [2, 64, 70, 5000, 300_000][rng.usize(..5)];
                let deadline = tick + rng.u64(0..range);
                model.insert(item, (deadline, wheel.insert(deadline, item)));
                if rng.u8(..4) == 0 {
                    let moved = rng.u32(0..=item);
                    if let Some((deadline, timer)) = model.remove(&moved) {
                        assert_eq!(wheel.remove(timer), moved);
                        if rng.bool() {
                            let deadline = deadline + rng.u64(0..500);
                            model.insert(moved, (deadline, wheel.insert(deadline, moved)));
                        }
                    }
                }
                if rng.u8(..3) > 0 {
                    continue;
                }
                let step = if rng.u8(..50) == 0 { 10_000 } else { 20 };
                tick += rng.u64(0..step);
                let mut found = Vec::new();
                while wheel.advance(tick, rng.usize(1..20), &mut found) {}
                found.sort_unstable();
                let expected: Vec<u32> =
                    model.iter().filter(|(_, at)| at.0 <= tick).map(|(&item, _)| item).collect();
                assert_eq!(found, expected, "seed {seed}, tick {tick}");
                model.retain(|_, at| at.0 > tick);
            }
        }
    }
}
