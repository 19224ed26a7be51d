//! Tells the log shard which changes may concern the watchers of a shard.
//!
//! All keys of a watched range have a common prefix. The shard sets a bit for the hash of each such
//! prefix and one for its length, so a key can be tested without a lock, and never fails the test if
//! a watcher wants it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use urd_proto::keys::prefix_end;

use super::range::{WatchedRange, WatchedRangeEnd};

/// Longer prefixes are cut, so that one word has a bit for each length.
const PREFIX_BYTES_MAX: usize = 63;
/// With 1,000 watched ranges in a shard, one key in 16 passes the test by chance.
const HASH_BITS: u32 = 14;
const WORDS: usize = 1 + (1 << HASH_BITS) / 64;

/// The first word has the lengths.
#[derive(Debug)]
pub struct Interest([AtomicU64; WORDS]);

impl Default for Interest {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; WORDS])
    }
}

impl Interest {
    pub fn may_want(&self, key: &KeyPrefixes) -> bool {
        let mut lengths = self.0[0].load(SeqCst) & u64::MAX >> (PREFIX_BYTES_MAX - key.bytes);
        while lengths != 0 {
            let bit = usize::from(key.bits[lengths.trailing_zeros() as usize]);
            if self.0[bit / 64].load(SeqCst) >> (bit % 64) & 1 != 0 {
                return true;
            }
            lengths &= lengths - 1;
        }
        false
    }
}

/// The bit of each prefix of a key, by its length.
pub struct KeyPrefixes {
    bits: [u16; PREFIX_BYTES_MAX + 1],
    bytes: usize,
}

impl KeyPrefixes {
    pub fn of(key: &[u8]) -> Self {
        let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let mut bits = [64; PREFIX_BYTES_MAX + 1];
        let mut hash = 0_u64;
        for (bit, byte) in bits[1..].iter_mut().zip(key) {
            hash = (hash.rotate_left(32) ^ (256 | u64::from(*byte)))
                .wrapping_mul(0x9e37_79b9_7f4a_7c15);
            *bit += (hash >> (64 - HASH_BITS)) as u16;
        }
        Self { bits, bytes: key.len() }
    }
}

/// The shard's side of an [`Interest`].
#[derive(Debug, Default)]
pub(super) struct InterestCounts {
    pub(super) shared: Arc<Interest>,
    /// How many watchers need each bit that is set.
    watchers_by_bit: BTreeMap<u16, u32>,
}

impl InterestCounts {
    pub(super) fn add(&mut self, range: &WatchedRange) {
        for bit in bits_of(range) {
            let count = self.watchers_by_bit.entry(bit).or_default();
            *count += 1;
            if *count == 1 {
                self.shared.0[usize::from(bit / 64)].fetch_or(1 << (bit % 64), SeqCst);
            }
        }
    }

    pub(super) fn remove(&mut self, range: &WatchedRange) {
        for bit in bits_of(range) {
            let count = self.watchers_by_bit.get_mut(&bit).expect("invariant: it was added");
            *count -= 1;
            if *count == 0 {
                self.watchers_by_bit.remove(&bit);
                self.shared.0[usize::from(bit / 64)].fetch_and(!(1 << (bit % 64)), SeqCst);
            }
        }
    }
}

fn bits_of(WatchedRange { key, end }: &WatchedRange) -> [u16; 2] {
    let common_bytes = match end {
        WatchedRangeEnd::Before(end) if **end != *prefix_end(key) => {
            key.iter().zip(&**end).take_while(|(one, other)| one == other).count()
        }
        WatchedRangeEnd::OneKey | WatchedRangeEnd::Before(_) => key.len(),
        WatchedRangeEnd::Unbounded => 0,
    };
    let KeyPrefixes { bits, bytes } = KeyPrefixes::of(&key[..common_bytes]);
    [bytes as u16, bits[bytes]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_a_watched_range_passes() {
        let mut rng = fastrand::Rng::with_seed(3);
        let mut counts = InterestCounts::default();
        let mut ranges = Vec::new();
        for round in 0..4000 {
            let mut key = |least| -> Vec<u8> {
                let tail: Vec<_> =
                    (0..rng.usize(least..4)).map(|_| [0, b'a', 255][rng.usize(..3)]).collect();
                [&[b'p'; 62][..round / 2000 * 62], &tail].concat()
            };
            let (from, other, changed) = (key(1), key(0), key(1));
            let end = [Vec::new(), other, prefix_end(&from).to_vec()];
            ranges.push(WatchedRange::new(&from, &end[round % 3]));
            counts.add(&ranges[ranges.len() - 1]);
            if ranges.len() > 3 {
                counts.remove(&ranges.swap_remove(rng.usize(..4)));
            }
            let is_wanted = ranges.iter().any(|range| range.contains(&changed));
            assert!(!is_wanted || counts.shared.may_want(&KeyPrefixes::of(&changed)), "{ranges:?}");
        }
        ranges.iter().for_each(|range| counts.remove(range));
        assert!(counts.shared.0.iter().all(|word| word.load(SeqCst) == 0));
    }

    #[test]
    fn few_other_keys_pass() {
        let mut counts = InterestCounts::default();
        counts.add(&WatchedRange::new(b"/registry/pods/", b"/registry/pods0"));
        (0..100).for_each(|number| {
            counts.add(&WatchedRange::new(format!("/config/{number:04}").as_bytes(), b""))
        });
        let others = (100..5000)
            .flat_map(|it| [format!("/config/{it:04}"), format!("/registry/podsecurity/{it}")]);
        let passed = others.filter(|key| counts.shared.may_want(&KeyPrefixes::of(key.as_bytes())));
        assert!(passed.count() < 100);
    }
}
