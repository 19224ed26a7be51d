//! Every version of every key, even those that a compaction has yet to remove. For tools.

use std::ops::ControlFlow;

use urd_base::ids::Revision;

use super::change_id::ChangeId;
use super::record::{KeyRecord, Live};
use super::store::Store;
use super::view::View;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredVersion<'a> {
    pub key: Vec<u8>,
    pub mod_revision: Revision,
    /// The sub-revision: the position among the revision's changes, from 0.
    pub sub: u32,
    /// The version that the change wrote. `None`: the key was deleted.
    pub value: Option<KeyRecord<'a>>,
}

/// Calls `each` for all versions of keys that begin with `prefix`, until it breaks: sorted by key, the newest version first.
/// Deletions at the compacted revision may be missing.
pub fn for_each_version<B>(
    view: &View,
    prefix: &[u8],
    mut each: impl FnMut(StoredVersion<'_>) -> ControlFlow<B>,
) -> ControlFlow<B> {
    let reader = view.snapshot();
    reader.versions(prefix).take_while(|entry| entry.key.starts_with(prefix)).try_for_each(
        |entry| {
            let value = Live::of_entry(reader, entry).map(|live| live.record);
            let mod_revision = Revision(entry.id.revision.cast_signed());
            let sub = entry.id.sub;
            each(StoredVersion { key: entry.key.to_vec(), mod_revision, sub, value })
        },
    )
}

/// Calls `each` for the changes from revision `first` on, in order, until it breaks. Unpublished changes are included.
pub fn for_each_change<B>(
    store: &Store,
    first: Revision,
    mut each: impl FnMut(StoredVersion<'_>) -> ControlFlow<B>,
) -> ControlFlow<B> {
    store.engine().changes(ChangeId::first_of(first).into()).try_for_each(|change| {
        let ChangeId { main: mod_revision, sub } = change.id.into();
        let value = Live::of_change(&change).map(|live| live.record);
        each(StoredVersion { key: change.key.to_vec(), mod_revision, sub, value })
    })
}
