//! A set that mostly has one value, for which it needs no allocation.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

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

    /// Appends up to `count_max` of the set's values to `found`, ascending. Begins after `last`, or
    /// at the lowest if that is `None`.
    pub(super) fn append_after(&self, last: Option<T>, count_max: usize, found: &mut Vec<T>) {
        match self {
            Self::None => {}
            Self::One(only) => {
                if count_max > 0 && Some(*only) > last {
                    found.push(*only);
                }
            }
            Self::Many(values) => {
                let begin = last.map_or(Unbounded, Excluded);
                found.extend(values.range((begin, Unbounded)).take(count_max));
            }
        }
    }

    /// The set's values, ascending.
    pub(super) fn to_vec(&self) -> Vec<T> {
        let mut all = Vec::new();
        self.append_after(/* last */ None, /* count_max */ usize::MAX, &mut all);
        all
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
            assert_eq!(
                (small.to_vec(), small.is_empty()),
                (all.iter().copied().collect(), all.is_empty())
            );
            let mut found = Vec::new();
            small.append_after(None, 0, &mut found);
            small.append_after(Some(value), 2, &mut found);
            assert!(found.iter().eq(all.range(value + 1..).take(2)));
        }
    }
}
