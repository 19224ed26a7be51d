//! What a load consists of: operations, keys and values.

use std::sync::atomic::AtomicI64;

use bytes::Bytes;
use rand::distr::weighted::WeightedIndex;
use rand::{Rng, RngExt};
use urd_proto::etcdserverpb::RangeRequest;

use super::distribution::{KeyChoice, Numbers, Purpose, random_for};
use super::documents::Texts;
use crate::generate::varint;
use crate::scenarios::compaction::CompactionArgs;
use crate::scenarios::watching::WatchingArgs;

/// Values are parts of this many random bytes, which no server's dictionary can hold.
const POOL_BYTES: usize = 4 << 20;

pub(crate) struct Description {
    pub(super) seed: u64,
    pub(super) mix: Mix,
    pub(super) keys: Keys,
    pub(super) values: Values,
    /// Describes the keys that are written before the first round, so that a later run can use them.
    /// `None` if there is no loading phase.
    pub(super) loading: Option<String>,
    /// Watchers of all keys, each on its own stream.
    pub(super) watchers: Option<(u64, WatchingArgs)>,
    pub(super) compaction: CompactionArgs,
}

impl Description {
    /// Whether it writes keys that another run may have loaded with other values.
    pub(super) fn outdates_loaded_keys(&self) -> bool {
        let overwrites =
            self.mix.has(&Action::Put { lease: 0 }) || self.mix.has(&Action::CompareAndSwap);
        overwrites && self.loading.is_none() && self.keys.spelling == Spelling::Digits
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// This request, with the chosen key in place of its own.
    Get(RangeRequest),
    /// This request as it is.
    Range(RangeRequest),
    /// Reads so many keys from the chosen one on.
    List {
        sizes: Numbers,
        serializable: bool,
    },
    Put {
        lease: i64,
    },
    /// Puts a new key after all others.
    Insert,
    Delete,
    /// Reads a key, and replaces it unless somebody else was faster.
    CompareAndSwap,
    /// Puts a key apart from the others, with a lease of so many seconds.
    LeasedPut(u32),
    /// A transaction with puts of so many consecutive keys.
    TxnPut(u64),
    TxnRange(RangeRequest),
}

pub(super) struct Operation {
    /// Its name in the report.
    pub(super) kind: &'static str,
    pub(super) action: Action,
}

pub(super) struct Mix {
    pub(super) operations: Vec<Operation>,
    choice: WeightedIndex<f64>,
}

impl Mix {
    /// `None` if no weight is above 0.
    pub(super) fn new(parts: impl IntoIterator<Item = (&'static str, f64, Action)>) -> Option<Mix> {
        let parts = parts.into_iter().filter(|(_, weight, _)| *weight > 0.0);
        let (weights, operations): (Vec<_>, _) =
            parts.map(|(kind, weight, action)| (weight, Operation { kind, action })).unzip();
        Some(Mix { operations, choice: WeightedIndex::new(weights).ok()? })
    }

    pub(super) fn only(kind: &'static str, action: Action) -> Mix {
        Mix::new([(kind, 1.0, action)]).expect("invariant: the weight is above 0")
    }

    /// The position in `operations` for request `number`.
    #[inline]
    pub(super) fn choose(&self, seed: u64, number: u64) -> usize {
        match self.operations.len() {
            1 => 0,
            _ => random_for(Purpose::Operation, seed, number).sample(&self.choice),
        }
    }

    pub(super) fn has(&self, action: &Action) -> bool {
        self.operations.iter().any(|operation| operation.action == *action)
    }
}

/// How a key's number is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spelling {
    /// A signed varint, and then zeros, as in etcd's tool. That tool does not clear its buffer between
    /// keys, so it writes more keys than its key space has.
    Varint,
    /// Decimal digits, which sort by number.
    Digits,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Keys {
    pub(super) prefix: &'static str,
    pub(super) spelling: Spelling,
    /// The bytes after the prefix.
    pub(super) size: usize,
    pub(super) count: u64,
    pub(super) choice: KeyChoice,
}

impl Keys {
    pub(super) fn key(&self, number: u64) -> Bytes {
        let mut key = self.prefix.as_bytes().to_vec();
        let filler = if self.spelling == Spelling::Digits { b'0' } else { 0 };
        key.resize(self.prefix.len() + self.size, filler);
        self.renumber(&mut key[self.prefix.len()..], number);
        key.into()
    }

    /// Turns the part of any key after the prefix into that of key `number`.
    #[inline]
    pub(super) fn renumber(&self, key: &mut [u8], mut number: u64) {
        match self.spelling {
            Spelling::Varint => {
                let (bytes, _) = varint(number);
                let length = bytes.len().min(key.len());
                key[..length].copy_from_slice(&bytes[..length]);
            }
            Spelling::Digits => {
                for digit in key.iter_mut().rev().take(u64::MAX.ilog10() as usize + 1) {
                    *digit = b'0' + (number % 10) as u8;
                    number /= 10;
                }
            }
        }
    }

    /// A key under the prefix that sorts after those with digits.
    pub(super) fn other(&self, name: &str) -> Bytes {
        format!("{}{name}", self.prefix).into()
    }

    /// The end of the range of all keys with digits.
    pub(super) fn end(&self) -> Bytes {
        self.other(":")
    }
}

pub(super) enum Values {
    Same(Bytes),
    /// Random bytes, followed by a percentage of zeros.
    Drawn {
        sizes: Numbers,
        compressible: Numbers,
        pool: Bytes,
    },
    /// Values that readers check, with the revision of each key's last acknowledged put.
    Documents {
        texts: Texts,
        acknowledged: Vec<AtomicI64>,
    },
}

impl Values {
    pub(super) fn drawn(seed: u64, sizes: Numbers, compressible: Numbers) -> Values {
        let mut pool = vec![0; POOL_BYTES + sizes.max() as usize];
        random_for(Purpose::Value, !seed, 0).fill_bytes(&mut pool);
        Values::Drawn { sizes, compressible, pool: pool.into() }
    }

    pub(super) fn bytes_max(&self) -> usize {
        match self {
            Values::Same(value) => value.len(),
            Values::Drawn { sizes, .. } => sizes.max() as usize,
            Values::Documents { texts, .. } => texts.bytes_max(),
        }
    }

    /// The loading phase writes version 0, and request n version n + 1.
    pub(super) fn value(&self, seed: u64, key: u64, version: u64) -> Bytes {
        match self {
            Values::Same(value) => value.clone(),
            Values::Documents { texts, .. } => texts.document(key, version),
            Values::Drawn { sizes, compressible, pool } => {
                let mut random = random_for(Purpose::Value, seed ^ key.rotate_left(32), version);
                let size = sizes.draw(&mut random) as usize;
                let zeros = size * compressible.draw(&mut random) as usize / 100;
                let begin = random.random_range(0..POOL_BYTES);
                let noise = pool.slice(begin..begin + size - zeros);
                if zeros == 0 { noise } else { [&noise[..], &vec![0; zeros]].concat().into() }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renumbered_key_keeps_nothing_of_its_former_number() {
        let keys = |spelling| Keys {
            prefix: "a/",
            spelling,
            size: 4,
            count: 1,
            choice: KeyChoice::Uniform,
        };
        for (spelling, long, short) in [
            (Spelling::Varint, b"a/\x80\x80\x01\0", b"a/\x02\0\0\0"),
            (Spelling::Digits, b"a/8192", b"a/0001"),
        ] {
            let mut key = keys(spelling).key(8192).to_vec();
            assert_eq!(key, long);
            keys(spelling).renumber(&mut key[2..], 1);
            assert_eq!(key, short);
        }
    }

    #[test]
    fn values_differ_and_compress_as_requested() {
        for percent in [0, 30, 90] {
            let values = Values::drawn(1, 10_000.into(), percent.into());
            let value = values.value(1, 5, 1);
            let saved = 100.0
                - lz4_flex::block::compress_into(&value, &mut vec![0; 20_000]).unwrap() as f64
                    / 100.0;
            assert!(value.len() == 10_000 && (saved - f64::from(percent)).abs() < 1.0, "{saved}");
            assert!(value != values.value(1, 5, 2) && value != values.value(1, 6, 1));
        }
    }
}
