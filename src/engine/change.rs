//! The ids of changes.

/// Identifies a change by its revision and its position within that revision, like etcd's main and sub revision.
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

    /// The highest possible id within `revision`.
    pub const fn last_of(revision: u64) -> Self {
        Self { revision, sub: u32::MAX }
    }
}
