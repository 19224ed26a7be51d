//! The groups of watchers with the same range and options, and how a change finds them.
//!
//! Single keys are in a hash table, and ranges in an interval tree, so the cost of a change hardly
//! depends on the watchers that it does not concern.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use slab::Slab;

use super::range::Selection;
use super::range_tree::RangeTree;
use super::small_set::SmallSet;

/// A stream's id in the hub, and a watch id in that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherId {
    pub(super) stream: usize,
    pub(super) id: i64,
}

impl WatcherId {
    pub(super) fn first_of(stream: usize) -> Self {
        Self { stream, id: i64::MIN }
    }
}

#[derive(Debug)]
pub(super) struct WatcherGroup {
    pub(super) selection: Selection,
    /// Number of the group's watchers, whether they are in `recipients` or not.
    watcher_count: u32,
    /// The watchers that get what a [scan](super::scan) finds for this group.
    pub(super) recipients: SmallSet<WatcherId>,
    /// The position of the group's last match in a scan. The scan checks whether it is its own.
    pub(super) last_match: u32,
}

/// A hash table entry for a watcher group on a single key. It stores the hash, so that the table
/// grows without reading keys.
#[derive(Clone, Copy, Debug)]
struct KeyEntry {
    hash: u32,
    group: u32,
}

/// A key's 32-bit hash repeated to 64 bits, since the hash table uses both the high and the low
/// bits.
fn table_hash(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[derive(Debug, Default)]
pub(super) struct WatcherGroups {
    slab: Slab<WatcherGroup>,
    hasher: RandomState,
    by_key: HashTable<KeyEntry>,
    by_range: RangeTree,
    bytes: usize,
}

impl WatcherGroups {
    pub(super) fn get(&self, group: u32) -> Option<&WatcherGroup> {
        self.slab.get(group as usize)
    }

    pub(super) fn get_mut(&mut self, group: u32) -> Option<&mut WatcherGroup> {
        self.slab.get_mut(group as usize)
    }

    /// The selection of a group that has a watcher.
    pub(super) fn selection(&self, group: u32) -> &Selection {
        &self.slab[group as usize].selection
    }

    /// The recipients of a group that has a watcher.
    pub(super) fn recipients(&mut self, group: u32) -> &mut SmallSet<WatcherId> {
        &mut self.slab[group as usize].recipients
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WatcherGroup> {
        self.slab.iter().map(|(_, group)| group)
    }

    /// About the memory of all groups.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// About the memory of a group. The slab and the hash table are half empty after they grow.
    pub(super) fn group_bytes(Selection { range, .. }: &Selection) -> usize {
        let entry_bytes =
            if range.is_one_key() { 2 * size_of::<KeyEntry>() } else { RangeTree::NODE_BYTES };
        2 * size_of::<WatcherGroup>() + entry_bytes + range.key.len() + range.range_end().len()
    }

    /// Counts one more watcher in the group for `selection`, which is created if needed. Returns the
    /// group's id.
    pub(super) fn add_watcher(&mut self, selection: Selection) -> u32 {
        let group_id = self.find(&selection).unwrap_or_else(|| self.create_group(selection));
        self.slab[group_id as usize].watcher_count += 1;
        group_id
    }

    /// Removes the group with its last watcher.
    pub(super) fn remove_watcher(&mut self, group_id: u32) {
        let watcher_group = &mut self.slab[group_id as usize];
        watcher_group.watcher_count -= 1;
        if watcher_group.watcher_count > 0 {
            return;
        }
        assert!(watcher_group.recipients.is_empty(), "invariant: a group counts its recipients");
        let WatcherGroup { selection, .. } = self.slab.remove(group_id as usize);
        self.bytes -= Self::group_bytes(&selection);
        if selection.range.is_one_key() {
            let hash = self.key_hash(&selection.range.key);
            let found = self.by_key.find_entry(table_hash(hash), |other| other.group == group_id);
            found.expect("invariant: each group of a key is in the table").remove();
        } else {
            self.by_range.remove(&selection);
        }
        if self.slab.is_empty() {
            // Free the memory: there may have been a million groups.
            self.slab = Slab::new();
            self.by_key = HashTable::new();
        }
    }

    fn key_hash(&self, key: &[u8]) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    fn find(&self, selection: &Selection) -> Option<u32> {
        if !selection.range.is_one_key() {
            return self.by_range.get(selection);
        }
        self.groups_of_key(&selection.range.key).find(|group| self.selection(*group) == selection)
    }

    fn create_group(&mut self, selection: Selection) -> u32 {
        self.bytes += Self::group_bytes(&selection);
        let slot = self.slab.insert(WatcherGroup {
            selection: selection.clone(),
            watcher_count: 0,
            recipients: SmallSet::None,
            last_match: u32::MAX,
        });
        let group = u32::try_from(slot).expect("invariant: memory ends before the numbers");
        if selection.range.is_one_key() {
            let hash = self.key_hash(&selection.range.key);
            let entry = KeyEntry { hash, group };
            self.by_key.insert_unique(table_hash(hash), entry, |entry| table_hash(entry.hash));
        } else {
            self.by_range.insert(selection, group);
        }
        group
    }

    /// Appends to `found` the ids of the watcher groups whose key range contains `key`.
    pub(super) fn find_all(&self, key: &[u8], found: &mut Vec<u32>) {
        if !self.by_key.is_empty() {
            let first_new = found.len();
            found.extend(self.groups_of_key(key));
            // Sort the groups, so that the order of responses does not depend on the hash table's
            // random seed.
            found[first_new..].sort_unstable();
        }
        self.by_range.find_all(key, found);
    }

    fn groups_of_key(&self, key: &[u8]) -> impl Iterator<Item = u32> {
        let hash = self.key_hash(key);
        let same_hash = self.by_key.iter_hash(table_hash(hash)).filter(move |it| it.hash == hash);
        same_hash.map(|it| it.group).filter(move |it| *self.selection(*it).range.key == *key)
    }
}

#[cfg(test)]
mod tests {
    use super::super::range::{EventOptions, WatchedRange};
    use super::*;

    fn range(rng: &mut fastrand::Rng) -> WatchedRange {
        let end = match rng.u8(..6) {
            0 => vec![0],
            1 => vec![],
            _ => key(rng, 1),
        };
        WatchedRange::new(&key(rng, 1), &end)
    }

    /// Short keys with few letters, so that many ranges overlap.
    fn key(rng: &mut fastrand::Rng, least: usize) -> Vec<u8> {
        (0..rng.usize(least..5)).map(|_| [b'a', b'b', 255][rng.usize(..3)]).collect()
    }

    #[test]
    fn finds_the_same_as_a_full_scan() {
        let mut rng = fastrand::Rng::with_seed(4);
        let mut groups = WatcherGroups::default();
        let mut all = Vec::new();
        let mut most_found = 0;
        for _ in 0..4000 {
            let options = EventOptions { prev_kv: rng.bool(), no_put: false, no_delete: false };
            if rng.u8(..5) < 2 && !all.is_empty() {
                let (_, group) = all.swap_remove(rng.usize(..all.len()));
                groups.remove_watcher(group);
            } else {
                let selection = Selection { range: range(&mut rng), options };
                let group = groups.add_watcher(selection.clone());
                let known = all.iter().find(|(other, _)| *other == selection);
                assert!(known.is_none_or(|(_, known)| *known == group));
                all.push((selection, group));
            }
            let key = key(&mut rng, 0);
            let mut found = Vec::new();
            groups.find_all(&key, &mut found);
            found.sort_unstable();
            let matching = all.iter().filter(|(selection, _)| selection.range.contains(&key));
            let mut expected: Vec<u32> = matching.map(|(_, group)| *group).collect();
            expected.sort_unstable();
            expected.dedup();
            assert_eq!(found, expected, "{key:?}");
            most_found = most_found.max(found.len());
        }
        assert!(most_found > 50 && groups.by_key.len() > 9, "{most_found}");
        all.into_iter().for_each(|(_, group)| groups.remove_watcher(group));
        assert!(groups.is_empty() && groups.bytes() == 0);
    }
}
