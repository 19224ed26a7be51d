//! Counts all keys of a range, even if its scan stops at the request's limit.
//!
//! The engine counts at any revision without a walk. At an old one, it reads the leaves in which
//! keys were created or deleted since then, and a client that lists a range in pages asks for the
//! count of the rest with each page. So the latest counts are remembered ([`RangeCountCache`]), and
//! the next page only subtracts the keys between its range and the remembered one.

use std::collections::VecDeque;
use std::sync::Arc;

use urd_base::coverage::RarePath;
use urd_base::mutex::Mutex;
use urd_engine::{ChangeId, Checked, CountProgress, EngineReader};

use super::walk::UserKeyBounds;

/// The most range counts in the cache. Each paginated list in progress needs one.
const CACHED_COUNTS_MAX: usize = 512;
/// An unfinished count and the cache copy the bounds of a range. If they have more bytes than this,
/// the scan counts the keys by visiting them.
const COPIED_BOUNDS_BYTES_MAX: usize = 8 * 1024;
/// The [work](super::work) of counting one index entry.
const INDEX_ENTRY_COST_BYTES: usize = 8;

/// A cached result: the number of keys that the range `bounds` had just after `as_of_change`.
#[derive(Debug)]
struct RangeCount {
    bounds: UserKeyBounds,
    as_of_change: ChangeId,
    key_count: u64,
}

/// A cache of the key counts of ranges at older revisions, in the order of insertion. All views of
/// a store share it, since the pages of a paginated list may be requested at any shard. It saves
/// work, and changes no result.
#[derive(Debug, Default)]
pub(super) struct RangeCountCache(Mutex<VecDeque<Arc<RangeCount>>>);

impl RangeCountCache {
    /// The smallest cached key count at `as_of_change`, among the ranges that contain `bounds` and
    /// have the same end.
    fn find(&self, bounds: &UserKeyBounds, as_of_change: ChangeId) -> Option<Arc<RangeCount>> {
        let contains = |cached: &&Arc<RangeCount>| {
            let UserKeyBounds { from, to, .. } = &cached.bounds;
            cached.as_of_change == as_of_change && *from <= bounds.from && bounds.to == *to
        };
        self.0.lock().iter().filter(contains).min_by_key(|cached| cached.key_count).cloned()
    }

    /// Caches a range's key count, and drops `replaced`, the count for the previous page of the
    /// same paginated list. So each list takes one cache slot, and does not evict the counts of
    /// other lists.
    fn remember(&self, range_count: RangeCount, replaced: Option<&Arc<RangeCount>>) {
        let mut cache = self.0.lock();
        cache.retain(|other| !replaced.is_some_and(|replaced| Arc::ptr_eq(replaced, other)));
        if cache.len() == CACHED_COUNTS_MAX {
            cache.pop_front();
        }
        cache.push_back(Arc::new(range_count));
    }
}

/// Computes the `count` of a range response: all keys in the range, including those beyond the
/// request's limit.
#[derive(Clone, Debug)]
pub(super) enum Counter {
    Known(u64),
    /// The keys that the range scan has visited so far. The scan cannot stop at the request's
    /// limit.
    Visited(u64),
    Past(Box<PastCount>),
}

/// An unfinished count of the keys that a range had at an older revision.
#[derive(Clone, Debug)]
pub(super) struct PastCount {
    cache: Arc<RangeCountCache>,
    bounds: UserKeyBounds,
    as_of_change: ChangeId,
    /// The cached key count of a range with the same end as `bounds` and an earlier start. If set,
    /// the result is this count minus the keys between the two starts.
    enclosing: Option<Arc<RangeCount>>,
    progress: CountProgress,
}

impl Counter {
    pub(super) fn at_past_revision(
        cache: &Arc<RangeCountCache>,
        bounds: &UserKeyBounds,
        as_of_change: ChangeId,
    ) -> Self {
        if bounds.from.len() + bounds.to.as_ref().map_or(0, Vec::len) > COPIED_BOUNDS_BYTES_MAX {
            return Self::Visited(0);
        }
        let enclosing = cache.find(bounds, as_of_change);
        RarePath::CountFromCache.mark_test_coverage_if(enclosing.is_some());
        Self::Past(Box::new(PastCount {
            cache: Arc::clone(cache),
            bounds: bounds.clone(),
            as_of_change,
            enclosing,
            progress: CountProgress::default(),
        }))
    }

    pub(super) fn needs_all_keys(&self) -> bool {
        matches!(self, Self::Visited(_))
    }

    pub(super) fn count_visited_key(&mut self) {
        if let Self::Visited(key_count) = self {
            *key_count += 1;
        }
    }

    /// Returns a range response's `count`, once its key-values are read. `None` if `budget_bytes`
    /// ran out first: call it again.
    pub(super) fn finish(
        &mut self,
        reader: &EngineReader,
        budget_bytes: &mut usize,
    ) -> Checked<Option<u64>> {
        let PastCount { cache, bounds, as_of_change, enclosing, progress } = match self {
            Self::Known(key_count) | Self::Visited(key_count) => return Ok(Some(*key_count)),
            Self::Past(past_count) => &mut **past_count,
        };
        let (from, to) = match enclosing {
            Some(enclosing) => (&enclosing.bounds.from[..], Some(&bounds.from[..])),
            None => bounds.range(),
        };
        // The engine's budget is in index entries. Convert to that unit and back, and allow one so
        // that each call makes progress.
        let mut index_entries_left = (*budget_bytes / INDEX_ENTRY_COST_BYTES).max(1);
        let counted_keys =
            reader.count_at(progress, from, to, *as_of_change, &mut index_entries_left)?;
        *budget_bytes = (index_entries_left * INDEX_ENTRY_COST_BYTES).min(*budget_bytes);
        let Some(counted_keys) = counted_keys else { return Ok(None) };
        let key_count =
            enclosing.as_ref().map_or(counted_keys, |enclosing| enclosing.key_count - counted_keys);
        let result = RangeCount { bounds: bounds.clone(), as_of_change: *as_of_change, key_count };
        cache.remember(result, enclosing.as_ref());
        *self = Self::Known(key_count);
        Ok(Some(key_count))
    }
}
