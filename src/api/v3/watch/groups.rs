//! The groups of watchers with the same range and options, and how an event finds them.
//!
//! Nearly all watchers have a single key or a prefix. These are found with a few lookups, whatever
//! their number: a key's prefixes are looked up from the longest to the shortest. Other ranges are
//! sorted by their first key, and all that begin at or before the key are checked.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use hashbrown::HashTable;
use slab::Slab;

use super::events::Events;
use super::range::{EventOptions, WatchedRange, WatchedRangeEnd};
use super::small_set::SmallSet;

/// A stream's id in the hub, and a watch id in that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherId {
    pub(super) stream: usize,
    pub(super) id: i64,
}

#[derive(Debug)]
pub(super) struct WatcherGroup {
    pub(super) range: WatchedRange,
    pub(super) options: EventOptions,
    /// Number of the group's watchers, synced or not.
    watcher_count: u32,
    pub(super) synced: SmallSet<WatcherId>,
    /// The events that the current scan of new revisions has collected for the group's synced
    /// watchers.
    pub(super) events: Option<Box<Events>>,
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
    by_prefix: BTreeMap<Arc<[u8]>, SmallSet<u32>>,
    by_other_range: BTreeMap<(WatchedRange, EventOptions), u32>,
}

impl WatcherGroups {
    pub(super) fn get(&self, group: u32) -> Option<&WatcherGroup> {
        self.slab.get(group as usize)
    }

    pub(super) fn get_mut(&mut self, group: u32) -> Option<&mut WatcherGroup> {
        self.slab.get_mut(group as usize)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WatcherGroup> {
        self.slab.iter().map(|(_, group)| group)
    }

    /// Counts one more watcher in the group for `range` and `options`, which is created if needed.
    /// Returns the group's id.
    pub(super) fn add_watcher(&mut self, range: WatchedRange, options: EventOptions) -> u32 {
        let group_id =
            self.find(&range, options).unwrap_or_else(|| self.create_group(range, options));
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
        assert!(watcher_group.synced.is_empty(), "invariant: a group counts its synced watchers");
        let WatcherGroup { range, options, .. } = self.slab.remove(group_id as usize);
        match range.end {
            WatchedRangeEnd::OneKey => {
                let hash = self.key_hash(&range.key);
                let found =
                    self.by_key.find_entry(table_hash(hash), |other| other.group == group_id);
                found.expect("invariant: each group is in a table").remove();
            }
            WatchedRangeEnd::Prefix => {
                if let Some(groups) = self.by_prefix.get_mut(&range.key) {
                    groups.remove(group_id);
                    if groups.is_empty() {
                        self.by_prefix.remove(&range.key);
                    }
                }
            }
            WatchedRangeEnd::Before(_) | WatchedRangeEnd::Unbounded => {
                self.by_other_range.remove(&(range, options));
            }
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

    fn find(&self, range: &WatchedRange, options: EventOptions) -> Option<u32> {
        let mut found = Vec::new();
        match &range.end {
            WatchedRangeEnd::OneKey => self.find_key(&range.key, &mut found),
            WatchedRangeEnd::Prefix => found = self.by_prefix.get(&range.key)?.to_vec(),
            WatchedRangeEnd::Before(_) | WatchedRangeEnd::Unbounded => {
                return self.by_other_range.get(&(range.clone(), options)).copied();
            }
        }
        found.into_iter().find(|group| self.slab[*group as usize].options == options)
    }

    fn create_group(&mut self, range: WatchedRange, options: EventOptions) -> u32 {
        let group = WatcherGroup {
            range: range.clone(),
            options,
            watcher_count: 0,
            synced: SmallSet::None,
            events: None,
        };
        let slot = self.slab.insert(group);
        let group_id = u32::try_from(slot).expect("invariant: memory ends before the numbers");
        match range.end {
            WatchedRangeEnd::OneKey => {
                let hash = self.key_hash(&range.key);
                self.by_key.insert_unique(
                    table_hash(hash),
                    KeyEntry { hash, group: group_id },
                    |entry| table_hash(entry.hash),
                );
            }
            WatchedRangeEnd::Prefix => {
                self.by_prefix.entry(range.key).or_default().insert(group_id)
            }
            WatchedRangeEnd::Before(_) | WatchedRangeEnd::Unbounded => {
                self.by_other_range.insert((range, options), group_id);
            }
        }
        group_id
    }

    /// Appends to `found` the ids of the watcher groups whose key range contains `key`.
    pub(super) fn find_all(&self, key: &[u8], found: &mut Vec<u32>) {
        if !self.by_key.is_empty() {
            self.find_key(key, found);
        }
        if !self.by_prefix.is_empty() {
            self.find_prefixes(key, found);
        }
        if !self.by_other_range.is_empty() {
            // Other ranges are sorted by their first key. `upper_bound` sorts after all that begin
            // at or before `key`.
            let upper_bound = (
                WatchedRange { key: key.into(), end: WatchedRangeEnd::Unbounded },
                EventOptions::MAX,
            );
            let candidates = self.by_other_range.range(..=upper_bound);
            let matching = candidates.filter(|((range, _), _)| range.contains(key));
            found.extend(matching.map(|(_, group)| *group));
        }
    }

    fn find_key(&self, key: &[u8], found: &mut Vec<u32>) {
        let hash = self.key_hash(key);
        let same_hash = self.by_key.iter_hash(table_hash(hash)).filter(|entry| entry.hash == hash);
        let watches_key = |entry: &&KeyEntry| *self.slab[entry.group as usize].range.key == *key;
        let first_new = found.len();
        found.extend(same_hash.filter(watches_key).map(|entry| entry.group));
        // Sort the groups, so that the order of responses does not depend on the hash table's
        // random seed.
        found[first_new..].sort_unstable();
    }

    fn find_prefixes(&self, key: &[u8], found: &mut Vec<u32>) {
        // The search goes from long prefixes of `key` to short ones. `longest` is the longest one
        // not ruled out yet.
        let mut longest = key;
        while let Some((prefix, groups)) =
            self.by_prefix.range::<[u8], _>((Unbounded, Included(longest))).next_back()
        {
            // `prefix` is the greatest watched prefix left, so no further match for `key` is longer
            // than their common prefix.
            let common_len = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            longest = &key[..common_len];
            if common_len == prefix.len() {
                groups.append_after(/* last */ None, /* count_max */ usize::MAX, found);
                let Some((_, shorter)) = longest.split_last() else { return };
                longest = shorter;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(rng: &mut fastrand::Rng) -> WatchedRange {
        let key = key(rng, 1);
        let end = match rng.u8(..6) {
            0 => vec![0],
            1 => vec![],
            2 => [&key[..], &[0]].concat(),
            _ => {
                let mut end = key.clone();
                let last = end.last_mut().unwrap();
                *last = last.checked_add(1).unwrap_or(255);
                end
            }
        };
        WatchedRange::new(&key, &end)
    }

    /// Short keys with few letters, so that many have common prefixes. The last letter has no
    /// successor.
    fn key(rng: &mut fastrand::Rng, least: usize) -> Vec<u8> {
        (0..rng.usize(least..5)).map(|_| [b'a', b'b', 255][rng.usize(..3)]).collect()
    }

    #[test]
    fn finds_the_same_as_a_full_scan() {
        let mut rng = fastrand::Rng::with_seed(4);
        let mut groups = WatcherGroups::default();
        let mut all = Vec::new();
        let mut most = [0; 3];
        for _ in 0..6000 {
            let options = EventOptions { prev_kv: rng.bool(), no_put: false, no_delete: false };
            if rng.u8(..5) < 2 && !all.is_empty() {
                let (_, _, group) = all.swap_remove(rng.usize(..all.len()));
                groups.remove_watcher(group);
            } else {
                let range = range(&mut rng);
                let group = groups.add_watcher(range.clone(), options);
                let known = all.iter().find(|(other, of, _)| (other, of) == (&range, &options));
                assert!(known.is_none_or(|(_, _, known)| *known == group));
                all.push((range, options, group));
            }
            let key = key(&mut rng, 0);
            let mut found = Vec::new();
            groups.find_all(&key, &mut found);
            found.sort_unstable();
            let matching = all.iter().filter(|(range, _, _)| range.contains(&key));
            let mut expected: Vec<u32> = matching.map(|(_, _, group)| *group).collect();
            expected.sort_unstable();
            expected.dedup();
            assert_eq!(found, expected, "{key:?}");
            let sizes = [groups.by_key.len(), groups.by_prefix.len(), groups.by_other_range.len()];
            most = [0, 1, 2].map(|table| most[table].max(sizes[table]));
        }
        assert!(most.iter().all(|most| *most > 9), "{most:?}");
        all.into_iter().for_each(|(_, _, group)| groups.remove_watcher(group));
        assert!(
            groups.by_prefix.is_empty()
                && groups.by_other_range.is_empty()
                && groups.by_key.is_empty()
        );
    }

    #[test]
    fn a_prefix_is_found_from_its_range_end() {
        let range = WatchedRange::new(b"ab", b"ac");
        assert_eq!((&range.end, &*range.range_end()), (&WatchedRangeEnd::Prefix, &b"ac"[..]));
        assert!(range.contains(b"ab") && range.contains(b"ab\xff") && !range.contains(b"ac"));
        let range = WatchedRange::new(b"a\xff", b"b");
        assert_eq!(&*range.range_end(), b"b");
        assert!(range.contains(b"a\xff\xff") && !range.contains(b"b"));
    }
}
