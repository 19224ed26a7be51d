//! Removes superseded changes after a compaction, in bounded slices.
//!
//! A compaction at revision r takes effect at once: reads before r are rejected. The changes that can no longer be read are
//! removed later. Of each key the newest change at or before r stays, unless that is a tombstone older than r. (A tombstone *at*
//! r still notifies a watcher that starts there.)
//!
//! A change has a record in `rev` and one in `kv`, and the orders of the two tables are unrelated. So the member removes records
//! table by table, each in its own order. A page is then copied and written once for all records that it loses:
//!
//! 1. *Search:* walk `kv` from its end to its beginning, and list the superseded changes.
//! 2. *Revisions:* remove the listed changes from `rev`. If the list was full, the search continues afterwards.
//! 3. *Versions:* walk `kv` again, and remove them there. Of each key the oldest change goes first: readers never see a deleted
//!    key again, and the versions that are left follow each other.
//!
//! The list is not stored. After a restart the search finds the same changes again, of which `rev` may have lost some.
//!
//! Older programs and migrations need each change in both tables. For them there is only the third step, which then also removes
//! from `rev` ([`Order::InPairs`]).
//!
//! Compactions during a removal wait. The next removal goes to the newest of them.
//!
//! Each member removes changes at its own pace. Neither reads nor the KV hash depend on its progress.

use super::change_set::ChangeSet;
use super::keys::{self, ChangeId, KvKey};
use super::meta::Meta;
use super::record::TOMBSTONE_RECORD;
use crate::ids::Revision;
use crate::tree::{Cursor, Read, Tree};

/// The cost of a slice counts the records of `kv` that it checks. Finding and listing or removing a record costs as much as this
/// many checks.
const RECORD_COST: usize = 8;
/// The cost of all three steps for one change.
const CHANGE_COST: usize = 3 * RECORD_COST;
/// Size of the list at which the search pauses: some 40 MB, for one to 64 million changes.
const LIST_WORDS_MAX: usize = 1 << 20;

/// How the two records of a change are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// First from `rev`, and in a later slice from `kv`.
    ByTable,
    /// From both tables in the same slice.
    InPairs,
}

/// The removal of the changes that a compaction has superseded.
#[derive(Debug)]
pub(super) struct Removal {
    pub(super) target: Revision,
    order: Order,
    /// The search has checked the records of `kv` from here on. `None` at its end.
    searched: Option<Vec<u8>>,
    listed: ChangeSet,
    /// [`LIST_WORDS_MAX`], but less in tests.
    pub(super) list_words_max: usize,
    /// The list was full, and is not empty yet.
    is_search_paused: bool,
    /// The third step has checked the records of `kv` from here on. `None` until the search has found a change.
    cleared: Option<Vec<u8>>,
}

/// The next slice of a removal, for prefetching.
#[derive(Clone, Debug)]
pub struct CompactionSlice(pub(super) Slice);

#[derive(Clone, Debug)]
pub(super) enum Slice {
    Search(Stretch),
    Revisions(Vec<ChangeId>),
    Versions(Stretch, Order),
}

/// The records of `kv` that a slice checks.
#[derive(Clone, Debug)]
pub(super) struct Stretch {
    target: Revision,
    /// They are before this key.
    pub(super) end: Vec<u8>,
    pub(super) cost: usize,
}

impl Removal {
    pub(super) fn new(target: Revision, order: Order) -> Self {
        let (searched, cleared) = match order {
            Order::ByTable => (Some(end_of_kv()), None),
            Order::InPairs => (None, Some(end_of_kv())),
        };
        let (listed, list_words_max) = (ChangeSet::default(), LIST_WORDS_MAX);
        Self { target, order, searched, listed, list_words_max, is_search_paused: false, cleared }
    }

    /// The slice that costs as much as all steps for `changes` changes. `None` if the removal is complete.
    pub(super) fn next_slice(&self, changes: usize) -> Option<Slice> {
        let cost = changes.max(1).saturating_mul(CHANGE_COST);
        let stretch = |end: &Vec<u8>, cost| Stretch { target: self.target, end: end.clone(), cost };
        match (&self.searched, self.order) {
            (Some(end), _) if !self.is_search_paused => Some(Slice::Search(stretch(end, cost))),
            _ if !self.listed.is_empty() => {
                Some(Slice::Revisions(self.listed.iter().take(cost / RECORD_COST).collect()))
            }
            (_, order) => {
                self.cleared.as_ref().map(|end| Slice::Versions(stretch(end, cost), order))
            }
        }
    }

    /// Runs the next slice. True if the removal is complete.
    pub(super) fn step(&mut self, tree: &mut Tree, changes: usize) -> bool {
        match self.next_slice(changes) {
            Some(Slice::Search(stretch)) => self.search(tree, &stretch),
            Some(Slice::Revisions(changes)) => self.remove_revisions(tree, &changes),
            Some(Slice::Versions(stretch, _)) => self.remove_versions(tree, &stretch),
            None => {}
        }
        self.searched.is_none() && self.cleared.is_none()
    }

    fn search(&mut self, tree: &Tree, stretch: &Stretch) {
        self.searched = stretch.find(tree, RECORD_COST, |key, change| {
            self.listed.insert(change);
            // The third step begins with the first superseded record.
            self.cleared.get_or_insert_with(|| [key, &[0]].concat());
        });
        self.is_search_paused = self.listed.words() >= self.list_words_max;
    }

    fn remove_revisions(&mut self, tree: &mut Tree, changes: &[ChangeId]) {
        for &change in changes {
            self.listed.remove(change);
            // It is missing if it was removed before a restart.
            tree.remove(&keys::rev(change));
        }
        self.is_search_paused &= !self.listed.is_empty();
    }

    fn remove_versions(&mut self, tree: &mut Tree, stretch: &Stretch) {
        let superseded;
        (superseded, self.cleared) = stretch.collect(tree, self.order);
        for (key, change) in &superseded {
            assert!(tree.remove(key), "invariant: {change:?} was found in this slice");
        }
        if self.order == Order::InPairs {
            // These are all over their table.
            let revisions: Vec<_> = superseded.iter().map(|(_, id)| keys::rev(*id)).collect();
            tree.warm(&revisions);
            for revision in &revisions {
                assert!(tree.remove(revision), "invariant: a change is in both tables");
            }
        }
    }

    /// Notes in `meta` that the removal is complete.
    pub(super) fn finish(self, meta: &mut Meta) {
        let (target, finished) = (self.target, meta.finished_compaction);
        assert!(finished < target, "a removal up to {target} after one to {finished}");
        meta.finished_compaction = target;
    }
}

fn end_of_kv() -> Vec<u8> {
    let mut end = Vec::new();
    keys::kv_end(&mut end);
    end
}

/// Superseded changes, each with its key in `kv`.
pub(super) type Superseded = Vec<(Vec<u8>, ChangeId)>;

impl Stretch {
    /// The changes to remove in `order`, and the result of [`Stretch::find`].
    pub(super) fn collect<R: Read>(
        &self,
        reader: &R,
        order: Order,
    ) -> (Superseded, Option<Vec<u8>>) {
        let cost_each = if order == Order::InPairs { CHANGE_COST } else { RECORD_COST };
        let mut superseded = Vec::new();
        let last = self.find(reader, cost_each, |key, id| superseded.push((key.to_vec(), id)));
        (superseded, last)
    }

    /// Calls `show` with the key and the id of each superseded change, the last one first. Each adds `cost_each` to the cost.
    /// Returns the last record that was checked; `None` at the beginning of the table.
    fn find<R: Read>(
        &self,
        reader: &R,
        cost_each: usize,
        mut show: impl FnMut(&[u8], ChangeId),
    ) -> Option<Vec<u8>> {
        let (mut key, mut budget) = (self.end.clone(), self.cost);
        let mut records = reader.cursor();
        records.seek_before(&key);
        while records.valid() && records.key().first() == Some(&keys::KV) {
            if budget == 0 {
                return Some(key);
            }
            key.clear();
            key.extend_from_slice(records.key());
            let is_tombstone = records.value_len() == TOMBSTONE_RECORD.len();
            records.previous();

            let KvKey { prefix, change } = KvKey::split(&key);
            let newer = records.valid().then(|| records.key());
            let newer = newer.filter(|newer| newer.starts_with(prefix));
            let newer = newer.map(|newer| KvKey::split(newer).change);
            budget -= 1;
            if is_superseded(change, is_tombstone, newer, self.target) {
                show(&key, change);
                budget = budget.saturating_sub(cost_each);
            }
        }
        None
    }
}

/// Whether a compaction at `target` removes `change`. `newer` is the next change of its key.
pub(super) fn is_superseded(
    change: ChangeId,
    is_tombstone: bool,
    newer: Option<ChangeId>,
    target: Revision,
) -> bool {
    newer.is_some_and(|newer| newer.main <= target) || is_tombstone && change.main < target
}

/// Whether `change` is the newest of its key at `revision`.
pub(super) fn is_newest<C: Cursor>(
    versions: &mut C,
    buffer: &mut Vec<u8>,
    user_key: &[u8],
    change: ChangeId,
    revision: Revision,
) -> bool {
    keys::kv_prefix(buffer, user_key);
    let prefix_bytes = buffer.len();
    keys::kv_push_revision(buffer, revision);
    versions.seek(buffer);
    let found = versions.valid() && versions.key().starts_with(&buffer[..prefix_bytes]);
    found && KvKey::split(versions.key()).change == change
}
