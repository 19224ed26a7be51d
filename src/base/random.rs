//! Reproducible pseudo-random numbers, and unpredictable ones.

use std::io;

use rustix::rand::{GetRandomFlags, getrandom};

/// SplitMix64 (Steele, Lea, Flood 2014). Its period is 2^64.
#[derive(Clone, Debug, Default)]
pub struct SplitMix64 {
    state: u64,
}

impl SplitMix64 {
    /// The odd number that each draw adds to the state: 2^64 divided by the golden ratio.
    pub const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

    pub fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    pub fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(Self::INCREMENT);
        Self::mix(self.state)
    }

    /// Scrambles `number` with SplitMix64's shifts and multipliers, so that every bit of the result
    /// depends on all of its bits.
    pub fn mix(mut number: u64) -> u64 {
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }
}

/// A number from the system's random number generator.
pub fn unpredictable() -> io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(u64::from_le_bytes(bytes))
}
