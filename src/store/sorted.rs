//! The keys of a range that is sorted by something other than the key.
//!
//! Each key is inserted at its place as the scan comes to it, so no slice has to sort everything. With a limit, only so many are
//! kept. A sort by value keeps their values until the walk has ended.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use urd_engine::{Checked, EngineReader};
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::change_id::ChangeId;
use super::encoding::{KeyValueFields, KeyValueShape};
use super::record::Live;
use super::walk::{WalkProgress, find};
use super::work::spend;

/// Estimated memory overhead of each key in the map that sorts a range, in addition to the bytes of the key and its value.
const SORTING_BYTES: usize = 168;
/// Estimated memory overhead of each key in the finished result of a sorted range, in addition to the key's bytes.
const SORTED_BYTES: usize = 64;
/// The work to insert, remove or look up one key of a sorted range, in units of about one copied byte.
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
    key: Box<[u8]>,
    id: ChangeId,
    /// Size of the key-value in the response.
    bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sorted {
    target: SortTarget,
    order: SortOrder,
    /// The keys collected so far, ordered by the sort target, and by key among equals.
    sorting: BTreeMap<(SortKey, u64), SortedKey>,
    inserted: u64,
    /// The keys in their final order, without the values by which they were sorted.
    sorted: VecDeque<SortedKey>,
    /// Encoded size in the response of the key-values that the sort holds.
    bytes: u64,
    held_bytes: usize,
    has_dropped: bool,
}

impl Sorted {
    pub(super) fn new(target: SortTarget, order: SortOrder) -> Self {
        Self { target, order, ..Self::default() }
    }

    /// Inserts a key in sort order, and keeps only the first `limit` keys. Returns the work, in units of about one copied byte.
    pub(super) fn insert(
        &mut self,
        live: &Live<'_>,
        limit: Option<u64>,
        shape: KeyValueShape,
    ) -> Checked<usize> {
        let place = (self.sort_key(live)?, self.inserted);
        let value_bytes = place.0.value_bytes();
        self.inserted += 1;
        if limit.is_some_and(|limit| self.sorting.len() as u64 >= limit) {
            self.has_dropped = true;
            let Some(last) = self.sorting.last_entry().filter(|last| place < *last.key()) else {
                return Ok(value_bytes);
            };
            let ((sort_key, _), SortedKey { key, bytes, .. }) = last.remove_entry();
            self.bytes -= bytes;
            self.held_bytes -= SORTING_BYTES + key.len() + sort_key.value_bytes();
        }
        let key = Box::<[u8]>::from(live.key);
        let bytes = KeyValueFields::of(live, shape).field_len() as u64;
        self.bytes += bytes;
        self.held_bytes += SORTING_BYTES + key.len() + value_bytes;
        let work = KEY_WORK + key.len() + value_bytes;
        self.sorting.insert(place, SortedKey { key, id: live.id, bytes });
        Ok(work)
    }

    fn sort_key(&self, live: &Live<'_>) -> Checked<SortKey> {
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

    /// Prepares the sorted keys for `Sorted::visit`, and frees the values by which they were sorted. Call it after the last
    /// insertion, and again while it returns `More`, which means that the work `budget` is spent.
    pub(super) fn settle(&mut self, budget: &mut usize) -> WalkProgress {
        while let Some(((sort_key, _), key)) = self.sorting.pop_first() {
            self.held_bytes -= SORTING_BYTES - SORTED_BYTES + sort_key.value_bytes();
            self.sorted.push_back(key);
            spend(budget, KEY_WORK);
            if *budget == 0 && !self.sorting.is_empty() {
                return WalkProgress::More;
            }
        }
        WalkProgress::Done
    }

    /// Passes the next key-values in sort order to `visit`, which returns its cost, until the work `budget` is spent. Call
    /// [`Sorted::settle`] first.
    pub(super) fn visit(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        mut visit: impl FnMut(&Live<'_>) -> Checked<usize>,
    ) -> Checked<WalkProgress> {
        while let Some(SortedKey { key, id, bytes }) = self.sorted.pop_front() {
            self.bytes -= bytes;
            self.held_bytes -= SORTED_BYTES + key.len();
            let live = find(reader, &key, id)?.expect("invariant: a snapshot keeps its versions");
            spend(budget, visit(&live)?.saturating_add(KEY_WORK));
            if *budget == 0 && !self.sorted.is_empty() {
                return Ok(WalkProgress::More);
            }
        }
        Ok(WalkProgress::Done)
    }

    /// Encoded size in the response of the key-values that [`Sorted::visit`] has still to visit.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the request's `limit` has cut off a key, which sets `more` in the response.
    pub(super) fn has_dropped(&self) -> bool {
        self.has_dropped
    }

    /// Estimated memory of the keys and values that the sort holds.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}
