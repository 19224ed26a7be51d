//! The seeded random numbers of the simulated disk.

use urd_base::random::SplitMix64;

#[derive(Default)]
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) fn new(seed: u64) -> Random {
        Random(SplitMix64::new(seed))
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0.draw() % bound
    }

    pub(super) fn coin(&mut self) -> bool {
        self.0.draw() & 1 == 1
    }
}
