//! Every version of every key, even those that a compaction has yet to remove. For tools.

use std::ops::ControlFlow;

use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked};

use super::record::{KeyRecord, LiveKeyValue, LoadedKeyValue};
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

/// Calls `visit` for all versions of keys that begin with `prefix`, until it breaks: sorted by key,
/// the newest version first. Deletions at the compacted revision may be missing.
pub fn for_each_version<B>(
    view: &View,
    prefix: &[u8],
    mut visit: impl FnMut(StoredVersion<'_>) -> ControlFlow<B>,
) -> Checked<ControlFlow<B>> {
    let reader = view.snapshot();
    let mut versions = reader.versions(prefix)?;
    while let Some(entry) = versions.try_next()?
        && entry.key.starts_with(prefix)
    {
        let live = LiveKeyValue::of_entry(reader, entry).map(|live| live.load()).transpose()?;
        let value = live.map(|live| live.record);
        let ChangeId { revision: mod_revision, sub } = entry.id;
        let flow = visit(StoredVersion { key: entry.key.to_vec(), mod_revision, sub, value });
        if flow.is_break() {
            return Ok(flow);
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Calls `visit` for the changes from revision `first` on, in order, until it breaks. Unpublished
/// changes are included.
pub fn for_each_change<B>(
    store: &Store,
    first: Revision,
    mut visit: impl FnMut(StoredVersion<'_>) -> ControlFlow<B>,
) -> Checked<ControlFlow<B>> {
    let mut changes = store.engine().changes(ChangeId::first_of(first))?;
    while let Some(change) = changes.try_next()? {
        let ChangeId { revision: mod_revision, sub } = change.id;
        let value = LoadedKeyValue::of_change(&change).map(|live| live.record);
        let flow = visit(StoredVersion { key: change.key.to_vec(), mod_revision, sub, value });
        if flow.is_break() {
            return Ok(flow);
        }
    }
    Ok(ControlFlow::Continue(()))
}
