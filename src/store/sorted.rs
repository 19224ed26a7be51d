//! The keys of a range that is sorted by something other than the key.
//!
//! Each key is inserted at its place as the scan comes to it, so no slice has to sort everything.
//! With a limit, only so many are kept. A sort by value keeps their values until the walk has
//! ended.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use urd_engine::{Checked, EngineReader};
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::encoding::{KeyValueFields, KeyValueShape};
use super::record::{DetachedKeyValue, LiveKeyValue};
use super::walk::WalkProgress;
use super::work::spend;

/// Estimated memory overhead of each key in the map that sorts a range, in addition to the bytes of
/// the key and its value.
const MAP_ENTRY_BYTES: usize = 232;
/// Estimated memory overhead of each key in the finished result of a sorted range, in addition to
/// the key's bytes.
const QUEUE_ENTRY_BYTES: usize = 104;
/// The [work](super::work) of inserting or removing one key.
const KEY_WORK: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    NumberDescending(Reverse<i64>),
    Value(Box<[u8]>),
    ValueDescending(Reverse<Box<[u8]>>),
}

impl SortKey {
    fn value_bytes(&self) -> usize {
        match self {
            Self::Number(_) | Self::NumberDescending(_) => 0,
            Self::Value(value) | Self::ValueDescending(Reverse(value)) => value.len(),
        }
    }
}

#[derive(Clone, Debug)]
struct SortedKey {
    key: DetachedKeyValue,
    /// Size of the key-value in the response.
    encoded_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sorted {
    target: SortTarget,
    order: SortOrder,
    /// The keys collected so far, ordered by the sort target, and by key among equals.
    sort_map: BTreeMap<(SortKey, u64), SortedKey>,
    insertion_count: u64,
    /// The keys in their final order, without the values by which they were sorted.
    sorted_queue: VecDeque<SortedKey>,
    /// Encoded size in the response of the key-values that the sort holds.
    encoded_bytes: u64,
    /// Estimated memory of the keys and values that the sort holds.
    held_bytes: usize,
    has_dropped_keys: bool,
}

impl Sorted {
    pub(super) fn new(target: SortTarget, order: SortOrder) -> Self {
        Self { target, order, ..Self::default() }
    }

    /// Inserts a key, keeps only the first `limit` keys, and returns the work spent.
    pub(super) fn insert(
        &mut self,
        live: &LiveKeyValue<'_>,
        limit: Option<u64>,
        shape: KeyValueShape,
    ) -> Checked<usize> {
        // The insertion count keeps keys with equal sort keys in the order of the scan.
        let map_key = (self.sort_key(live)?, self.insertion_count);
        let value_bytes = map_key.0.value_bytes();
        self.insertion_count += 1;
        if limit.is_some_and(|limit| self.sort_map.len() as u64 >= limit) {
            self.has_dropped_keys = true;
            // The map is full: drop the key that sorts last, which may be the new one.
            let Some(last_entry) =
                self.sort_map.last_entry().filter(|last_entry| map_key < *last_entry.key())
            else {
                return Ok(value_bytes);
            };
            let ((sort_key, _), SortedKey { key, encoded_bytes }) = last_entry.remove_entry();
            self.encoded_bytes -= encoded_bytes;
            self.held_bytes -= MAP_ENTRY_BYTES + key.key_bytes() + sort_key.value_bytes();
        }
        let key = live.detach();
        let encoded_bytes = KeyValueFields::of(live, shape).field_len() as u64;
        self.encoded_bytes += encoded_bytes;
        self.held_bytes += MAP_ENTRY_BYTES + key.key_bytes() + value_bytes;
        let work = KEY_WORK + key.key_bytes() + value_bytes;
        self.sort_map.insert(map_key, SortedKey { key, encoded_bytes });
        Ok(work)
    }

    fn sort_key(&self, live: &LiveKeyValue<'_>) -> Checked<SortKey> {
        let number = match self.target {
            SortTarget::Version => live.record.version,
            SortTarget::Create => live.record.create_revision.0,
            // `SortTarget::Key` does not occur: ranges in key order need no sort.
            SortTarget::Mod | SortTarget::Key => live.mod_revision().0,
            SortTarget::Value => {
                let value = live.record.value.read()?.with(|value| Box::from(value));
                return Ok(match self.order {
                    SortOrder::Descend => SortKey::ValueDescending(Reverse(value)),
                    _ => SortKey::Value(value),
                });
            }
        };
        Ok(match self.order {
            SortOrder::Descend => SortKey::NumberDescending(Reverse(number)),
            _ => SortKey::Number(number),
        })
    }

    /// Moves the keys to `sorted_queue`, and frees the values by which they were sorted. Call it
    /// after the last insertion, until it returns `Done`.
    pub(super) fn finish_sorting(&mut self, budget: &mut usize) -> WalkProgress {
        while let Some(((sort_key, _), key)) = self.sort_map.pop_first() {
            self.held_bytes -= MAP_ENTRY_BYTES - QUEUE_ENTRY_BYTES + sort_key.value_bytes();
            self.sorted_queue.push_back(key);
            spend(budget, KEY_WORK);
            if *budget == 0 && !self.sort_map.is_empty() {
                return WalkProgress::More;
            }
        }
        WalkProgress::Done
    }

    /// Passes the next key-values in sort order to `visit`, which returns its cost, until the work
    /// `budget` is spent. Call [`Sorted::finish_sorting`] first.
    pub(super) fn drain_in_order(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        mut visit: impl FnMut(&LiveKeyValue<'_>) -> Checked<usize>,
    ) -> Checked<WalkProgress> {
        while let Some(SortedKey { key, encoded_bytes }) = self.sorted_queue.pop_front() {
            self.encoded_bytes -= encoded_bytes;
            self.held_bytes -= QUEUE_ENTRY_BYTES + key.key_bytes();
            spend(budget, visit(&key.attach(reader))?.saturating_add(KEY_WORK));
            if *budget == 0 && !self.sorted_queue.is_empty() {
                return Ok(WalkProgress::More);
            }
        }
        Ok(WalkProgress::Done)
    }

    /// Encoded size in the response of the key-values that [`Sorted::drain_in_order`] has still to
    /// visit.
    pub(super) fn encoded_bytes(&self) -> u64 {
        self.encoded_bytes
    }

    /// Whether the request's `limit` has cut off a key, which sets `more` in the response.
    pub(super) fn has_dropped_keys(&self) -> bool {
        self.has_dropped_keys
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}
