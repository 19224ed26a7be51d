//! The ids of changes, with the store's type for revisions.

use urd_base::ids::Revision;

/// Identifies one put or deletion of a key by its main revision and sub revision, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeId {
    pub(super) main: Revision,
    pub(super) sub: u32,
}

impl ChangeId {
    pub(super) const fn first_of(main: Revision) -> Self {
        Self { main, sub: 0 }
    }

    /// The highest possible change id in revision `main`.
    pub(super) const fn last_of(main: Revision) -> Self {
        Self { main, sub: u32::MAX }
    }
}

impl From<urd_engine::ChangeId> for ChangeId {
    #[inline]
    fn from(id: urd_engine::ChangeId) -> Self {
        Self { main: Revision(id.revision.cast_signed()), sub: id.sub }
    }
}

impl From<ChangeId> for urd_engine::ChangeId {
    /// Maps a negative revision, which a client may request, to an id before all changes.
    #[inline]
    fn from(id: ChangeId) -> Self {
        id.main.0.try_into().map_or(Self::default(), |revision| Self { revision, sub: id.sub })
    }
}
