//! The ids of changes.

use urd_base::ids::Revision;

/// Identifies a change by its revision and its position within that revision, like etcd's main and
/// sub revision.
///
/// No change has a negative revision. Reads accept one, as a bound before all changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChangeId {
    pub revision: Revision,
    pub sub: u32,
}

impl ChangeId {
    pub const MAX: Self = Self::last_of(Revision::MAX);

    /// Before every change, so it follows all entries of a key in the index.
    pub(crate) const MIN: Self = Self::first_of(Revision(i64::MIN));

    pub const fn first_of(revision: Revision) -> Self {
        Self { revision, sub: 0 }
    }

    pub const fn last_of(revision: Revision) -> Self {
        Self { revision, sub: u32::MAX }
    }

    pub(crate) fn just_before(self) -> Self {
        match self.sub.checked_sub(1) {
            Some(sub) => Self { sub, ..self },
            None => Self::last_of(Revision(self.revision.0 - 1)),
        }
    }
}

/// Runs store the bound [`Revision::MAX`] as `u64::MAX`.
#[inline(always)]
pub(crate) fn encode_revision(revision: Revision) -> u64 {
    if revision == Revision::MAX { u64::MAX } else { revision.0.cast_unsigned() }
}

/// Saturates at [`Revision::MAX`], which preserves the order.
#[inline(always)]
pub(crate) fn decode_revision(number: u64) -> Revision {
    i64::try_from(number).map_or(Revision::MAX, Revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upper_bound_of_revisions_is_stored_with_all_bits_set() {
        for (revision, number) in
            [(Revision(0), 0), (Revision(1 << 62), 1 << 62), (Revision::MAX, u64::MAX)]
        {
            assert_eq!(encode_revision(revision), number);
            assert_eq!(decode_revision(number), revision);
        }
        assert_eq!(decode_revision(1 << 63), Revision::MAX);
    }
}
