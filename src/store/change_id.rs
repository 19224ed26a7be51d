//! The ids of changes, with the store's type for revisions.

use urd_base::ids::Revision;

/// Identifies one put or deletion of a key by its main revision and sub revision, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MvccChangeId {
    pub(super) main: Revision,
    pub(super) sub: u32,
}

impl MvccChangeId {
    pub(super) const fn first_of(main: Revision) -> Self {
        Self { main, sub: 0 }
    }

    /// The highest possible change id in revision `main`.
    pub(super) const fn last_of(main: Revision) -> Self {
        Self { main, sub: u32::MAX }
    }
}

impl From<urd_engine::ChangeId> for MvccChangeId {
    #[inline]
    fn from(id: urd_engine::ChangeId) -> Self {
        Self { main: id.revision, sub: id.sub }
    }
}

impl From<MvccChangeId> for urd_engine::ChangeId {
    #[inline]
    fn from(id: MvccChangeId) -> Self {
        Self { revision: id.main, sub: id.sub }
    }
}
