//! Sets of keys that permissions cover.
//!
//! A permission covers one key (no range end), all keys from `key` on (range end `\0`), or those in
//! `[key, range_end)`. Overlapping and adjacent ranges are merged, so a request for a range needs
//! one lookup, even if only several permissions of several roles cover it together.

use bytes::Bytes;
use urd_proto::authpb::Permission;
use urd_proto::authpb::permission::Type;

/// The range end that means "all keys from this one on".
pub(super) const OPEN_END: &[u8] = &[0];

/// The end of a key range. Ends are ordered by their keys, with `Unbounded` last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RangeEnd {
    Before(Bytes),
    Unbounded,
}

impl RangeEnd {
    fn of(key: &[u8], range_end: &Bytes) -> Self {
        match &range_end[..] {
            [] => Self::Before([key, &[0]].concat().into()),
            OPEN_END => Self::Unbounded,
            _ => Self::Before(range_end.clone()),
        }
    }

    /// Whether the range has all keys from its start up to, and without, `key`.
    fn reaches(&self, key: &[u8]) -> bool {
        self.first_key_after().is_none_or(|end| key <= end)
    }

    fn first_key_after(&self) -> Option<&[u8]> {
        match self {
            Self::Before(key) => Some(key),
            Self::Unbounded => None,
        }
    }
}

/// The keys that permissions cover, as sorted, non-empty ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PermittedRanges(Vec<(Bytes, RangeEnd)>);

impl PermittedRanges {
    /// The keys of the permissions that have the type `wanted` or `Readwrite`. Unknown types give
    /// no permission, as in etcd.
    fn of<'a>(permissions: impl Iterator<Item = &'a Permission>, wanted: Type) -> Self {
        let matching = permissions
            .filter(|it| it.perm_type == wanted as i32 || it.perm_type == Type::Readwrite as i32);
        Self::merge(
            matching.map(|it| (it.key.clone(), RangeEnd::of(&it.key, &it.range_end))).collect(),
        )
    }

    fn merge(mut ranges: Vec<(Bytes, RangeEnd)>) -> Self {
        ranges.sort_unstable();
        let mut merged: Vec<(Bytes, RangeEnd)> = Vec::with_capacity(ranges.len());
        for (start, end) in ranges {
            match merged.last_mut() {
                Some((_, last_end)) if last_end.reaches(&start) => {
                    if end > *last_end {
                        *last_end = end;
                    }
                }
                _ => merged.push((start, end)),
            }
        }
        Self(merged)
    }

    /// The end of the permitted range that contains `key`. `None` if no range does.
    pub(super) fn end_of_range_with(&self, key: &[u8]) -> Option<&RangeEnd> {
        let ranges_starting_up_to_key = self.0.partition_point(|(start, _)| &start[..] <= key);
        let (_, end) = self.0.get(ranges_starting_up_to_key.checked_sub(1)?)?;
        end.first_key_after().is_none_or(|end| key < end).then_some(end)
    }

    /// Whether all keys of a request's range are permitted.
    pub(super) fn contains(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.end_of_range_with(key).is_some_and(|end| match range_end {
            [] => true,
            OPEN_END => *end == RangeEnd::Unbounded,
            _ => end.reaches(range_end),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyAccess {
    Read,
    Write,
}

/// The keys that a role or user may read, and those that it may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    read: PermittedRanges,
    write: PermittedRanges,
}

impl Grants {
    pub(super) fn of<'a>(permissions: impl Iterator<Item = &'a Permission> + Clone) -> Self {
        Self {
            read: PermittedRanges::of(permissions.clone(), Type::Read),
            write: PermittedRanges::of(permissions, Type::Write),
        }
    }

    pub(super) fn permitted_ranges(&self, access: KeyAccess) -> &PermittedRanges {
        match access {
            KeyAccess::Read => &self.read,
            KeyAccess::Write => &self.write,
        }
    }
}

/// Whether a permission's range is valid: `key` is not empty, and the range contains at least one
/// key.
pub fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == OPEN_END || key < range_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All keys of up to `length` of these bytes, in order.
    fn keys(length: usize) -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        for _ in 0..length {
            let longer =
                keys.iter().flat_map(|key| [0, 1, 255].map(|byte| [&key[..], &[byte]].concat()));
            keys = [vec![Vec::new()], longer.collect()].concat();
        }
        keys.sort();
        keys.dedup();
        keys.split_off(1)
    }

    fn is_between(key: &[u8], from: &[u8], range_end: &[u8]) -> bool {
        match range_end {
            [] => key == from,
            OPEN_END => key >= from,
            _ => key >= from && key < range_end,
        }
    }

    /// Ranges begin and end at keys of up to two bytes, so keys of up to three bytes show whether a
    /// range is covered.
    #[test]
    fn merged_ranges_have_the_keys_that_the_permissions_have_one_by_one() {
        let ends = keys(2);
        let all = keys(3);
        let mut rng = fastrand::Rng::with_seed(21);
        let mut pick = || Bytes::from(ends[rng.usize(..ends.len())].clone());
        let mut contained = 0;
        for round in 0..2000_usize {
            let permissions: Vec<Permission> = std::iter::repeat_with(|| (pick(), pick()))
                .map(|(key, end)| (key, if round % 3 == 0 { Bytes::new() } else { end }))
                .filter(|(key, end)| is_valid_range(key, end))
                .take(round % 7)
                .map(|(key, range_end)| Permission { perm_type: 0, key, range_end })
                .collect();
            let grants = Grants::of(permissions.iter());
            let has =
                |key: &[u8]| permissions.iter().any(|it| is_between(key, &it.key, &it.range_end));
            for _ in 0..20 {
                let key = pick();
                let mut range_end = pick();
                if range_end[..] == [255] {
                    range_end = Bytes::new();
                }
                let mut asked = all.iter().filter(|it| is_between(it, &key, &range_end));
                let expected = has(&key) && asked.all(|key| has(key));
                let found = grants.permitted_ranges(KeyAccess::Read).contains(&key, &range_end);
                assert_eq!(found, expected, "{key:?} to {range_end:?} of {permissions:?}");
                contained += usize::from(found);
            }
            assert_eq!(*grants.permitted_ranges(KeyAccess::Write), PermittedRanges::default());
        }
        assert!((2000..38000).contains(&contained), "{contained}");
    }

    #[test]
    fn adjoining_ranges_are_merged() {
        let of = |ranges: &[(&str, &str)]| {
            let permissions = ranges.iter().map(|(key, range_end)| Permission {
                perm_type: Type::Readwrite as i32,
                key: Bytes::copy_from_slice(key.as_bytes()),
                range_end: Bytes::copy_from_slice(range_end.as_bytes()),
            });
            Grants::of(permissions.collect::<Vec<_>>().iter()).write.0.len()
        };
        assert_eq!(of(&[("c", "e"), ("a", "c")]), 1);
        assert_eq!(of(&[("a", ""), ("a\0", "b")]), 1);
        assert_eq!(of(&[("a", ""), ("b", "")]), 2);
        assert_eq!(of(&[("a", "\0"), ("b", ""), ("c", "d")]), 1);
    }
}
