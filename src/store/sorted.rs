//! The keys of a range that is sorted by something other than the key.
//!
//! The keys go into a heap as the scan comes to them. They leave it one by one until a slice can
//! afford to sort the rest at once. With a limit, only so many are kept. A sort by value keeps their
//! values until the walk has ended.

use std::cmp::{Ordering, Reverse};
use std::collections::binary_heap::{BinaryHeap, PeekMut};

use urd_engine::{Checked, EngineReader};
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::encoding::{KeyValueFields, KeyValueShape};
use super::record::{DetachedKeyValue, LiveKeyValue};
use super::walk::WalkProgress;
use super::work::spend;

/// Memory of each key besides its bytes: a [`SortedKey`], a pointer to it, and allocator padding.
const KEY_OVERHEAD_BYTES: usize = size_of::<SortedKey>() + size_of::<usize>() + PADDING_BYTES;
/// Further memory of each key until the heap is freed, besides the bytes of its value. While the
/// heap grows, it has an old buffer and a new one of twice the size.
const HEAP_OVERHEAD_BYTES: usize = 3 * size_of::<Candidate>() + PADDING_BYTES / 2;
const PADDING_BYTES: usize = 16;
// The figure in `docs/reference/limits.md`.
const _: () = assert!(KEY_OVERHEAD_BYTES + HEAP_OVERHEAD_BYTES <= 232);
/// The values of this many keys are prefetched together.
const PREFETCHED_KEYS: usize = 32;
/// The [work](super::work) of inserting or sorting one key, besides its bytes.
const KEY_WORK: usize = 128;
/// The work of passing on one sorted key, besides the cost of its visit.
const DRAIN_WORK: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    Value(Box<[u8]>),
    ValueDescending(Reverse<Box<[u8]>>),
}

impl SortKey {
    fn value_bytes(&self) -> usize {
        match self {
            Self::Number(_) => 0,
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

/// An element of the heap. It is small, because the heap moves it many times.
#[derive(Clone, Debug)]
struct Candidate {
    sort_key: SortKey,
    /// Keeps keys with equal sort keys in the order of the scan.
    sequence: u64,
    key: Box<SortedKey>,
}

impl Ord for Candidate {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        (&self.sort_key, self.sequence).cmp(&(&other.sort_key, other.sequence))
    }
}

impl PartialOrd for Candidate {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate {}

#[derive(Clone, Debug, Default)]
pub(super) struct Sorted {
    target: SortTarget,
    order: SortOrder,
    /// The keys collected so far. The one that sorts last is on top.
    heap: BinaryHeap<Candidate>,
    insertion_count: u64,
    /// The keys in the reverse of their final order, without the values by which they were sorted.
    #[expect(clippy::vec_box, reason = "the keys keep the boxes that they had in the heap")]
    reversed: Vec<Box<SortedKey>>,
    /// How many keys at the end of `reversed` have had their values prefetched.
    prefetched_count: usize,
    /// Encoded size in the response of the key-values that the sort holds.
    encoded_bytes: u64,
    /// Estimated memory of the keys that the sort holds.
    key_bytes: usize,
    /// The length of the values in the heap.
    value_bytes: usize,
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
        let (sort_key, sequence) = (self.sort_key(live)?, self.insertion_count);
        let value_bytes = sort_key.value_bytes();
        self.insertion_count += 1;
        if limit.is_some_and(|limit| self.heap.len() as u64 >= limit) {
            self.has_dropped_keys = true;
            // Drop the key that sorts last, which among equals is the new one.
            let Some(last) = self.heap.peek_mut().filter(|last| sort_key < last.sort_key) else {
                return Ok(value_bytes);
            };
            let Candidate { sort_key, key: dropped, .. } = PeekMut::pop(last);
            self.encoded_bytes -= dropped.encoded_bytes;
            self.key_bytes -= KEY_OVERHEAD_BYTES + HEAP_OVERHEAD_BYTES + dropped.key.key_bytes();
            self.value_bytes -= sort_key.value_bytes();
        }
        let encoded_bytes = KeyValueFields::of(live, shape).field_len() as u64;
        self.encoded_bytes += encoded_bytes;
        self.key_bytes += KEY_OVERHEAD_BYTES + HEAP_OVERHEAD_BYTES + live.key.len();
        self.value_bytes += value_bytes;
        let key = Box::new(SortedKey { key: live.detach(), encoded_bytes });
        self.heap.push(Candidate { sort_key, sequence, key });
        Ok(KEY_WORK + live.key.len() + value_bytes)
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
        Ok(SortKey::Number(if self.order == SortOrder::Descend { !number } else { number }))
    }

    /// Moves the keys to `reversed`, and frees the values by which they were sorted. Call it after
    /// the last insertion, until it returns `Done`.
    pub(super) fn finish_sorting(&mut self, budget: &mut usize) -> WalkProgress {
        if self.heap.is_empty() {
            return WalkProgress::Done;
        }
        self.reversed.reserve_exact(self.heap.len());
        while self.heap.len() > 1 && self.work_left() > *budget {
            let Candidate { sort_key, key, .. } = self.heap.pop().expect("it is not empty");
            self.value_bytes -= sort_key.value_bytes();
            self.reversed.push(key);
            spend(budget, KEY_WORK + sort_key.value_bytes());
            if *budget == 0 {
                return WalkProgress::More;
            }
        }
        spend(budget, self.work_left());
        let mut rest = std::mem::take(&mut self.heap).into_vec();
        rest.sort_unstable();
        self.reversed.extend(rest.into_iter().rev().map(|candidate| candidate.key));
        self.key_bytes -= HEAP_OVERHEAD_BYTES * self.reversed.len();
        self.value_bytes = 0;
        WalkProgress::Done
    }

    fn work_left(&self) -> usize {
        KEY_WORK * self.heap.len() + self.value_bytes
    }

    /// Passes the next key-values in sort order to `visit`, which returns its cost, until the work
    /// `budget` is spent. Call [`Sorted::finish_sorting`] first.
    pub(super) fn drain_in_order(
        &mut self,
        reader: &EngineReader,
        shape: KeyValueShape,
        budget: &mut usize,
        mut visit: impl FnMut(&LiveKeyValue<'_>) -> Checked<usize>,
    ) -> Checked<WalkProgress> {
        // A sort by value has just read the values.
        let prefetches = shape == KeyValueShape::Whole && self.target != SortTarget::Value;
        while let Some(next) = self.reversed.pop() {
            if self.prefetched_count > 0 {
                self.prefetched_count -= 1;
            } else if prefetches {
                let following = self.reversed.iter().rev().take(PREFETCHED_KEYS - 1);
                self.prefetched_count = following.len();
                let keys = std::iter::once(&next).chain(following);
                reader.prefetch_changes(keys.map(|it| it.key.attach(reader).id), drop)?;
            }
            self.encoded_bytes -= next.encoded_bytes;
            self.key_bytes -= KEY_OVERHEAD_BYTES + next.key.key_bytes();
            spend(budget, visit(&next.key.attach(reader))?.saturating_add(DRAIN_WORK));
            if *budget == 0 && !self.reversed.is_empty() {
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
        self.key_bytes + self.value_bytes
    }
}
