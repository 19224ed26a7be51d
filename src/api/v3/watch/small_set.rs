//! A set that mostly has one value, for which it needs no allocation.

use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) enum SmallSet<T> {
    #[default]
    None,
    One(T),
    Many(BTreeSet<T>),
}

impl<T: Copy + Ord> SmallSet<T> {
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn insert(&mut self, value: T) {
        match self {
            Self::None => *self = Self::One(value),
            Self::One(first) => *self = Self::Many(BTreeSet::from([*first, value])),
            Self::Many(values) => drop(values.insert(value)),
        }
    }

    pub(super) fn remove(&mut self, value: T) {
        let is_now_empty = match self {
            Self::None => false,
            Self::One(only) => *only == value,
            Self::Many(values) => {
                values.remove(&value);
                values.is_empty()
            }
        };
        if is_now_empty {
            *self = Self::None;
        }
    }

    /// The set's values from `first` on, ascending.
    pub(super) fn iter_from(&self, first: T) -> impl Iterator<Item = T> {
        let (only, many) = match self {
            Self::None => (None, None),
            Self::One(only) => ((*only >= first).then_some(*only), None),
            Self::Many(values) => (None, Some(values.range(first..))),
        };
        only.into_iter().chain(many.unwrap_or_default().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_the_values_of_a_set() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut small = SmallSet::default();
        let mut all = BTreeSet::new();
        for _ in 0..3000 {
            let value = rng.u8(..4);
            if rng.bool() {
                small.insert(value);
                all.insert(value);
            } else {
                small.remove(value);
                all.remove(&value);
            }
            assert_eq!(small.is_empty(), all.is_empty());
            for first in 0..4 {
                assert!(small.iter_from(first).eq(all.range(first..).copied()));
            }
        }
    }
}
