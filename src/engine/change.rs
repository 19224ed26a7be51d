//! The ids of changes.

/// Change number `sub` of a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChangeId {
    pub revision: u64,
    pub sub: u32,
}

impl ChangeId {
    /// An id that is after all changes.
    pub const MAX: Self = Self::last_of(u64::MAX);

    pub const fn first_of(revision: u64) -> Self {
        Self { revision, sub: 0 }
    }

    /// No change of this revision is later.
    pub const fn last_of(revision: u64) -> Self {
        Self { revision, sub: u32::MAX }
    }
}
