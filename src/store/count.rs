//! Counts all keys of a range, even if its scan stops at the request's limit.
//!
//! The engine counts at any revision without a walk. At an old one, it reads the leaves in which keys were created or deleted
//! since then, and a client that lists a range in pages asks for the count of the rest with each page. So the latest counts are
//! remembered ([`RecentCounts`]), and the next page only subtracts the keys between its range and the remembered one.

use std::collections::VecDeque;
use std::sync::Arc;

use urd_base::coverage::RarePath;
use urd_base::mutex::Mutex;
use urd_engine::{Checked, CountProgress, EngineReader};

use super::change_id::ChangeId;
use super::walk::KeyBounds;

/// The most range counts in the cache. Each paginated list in progress needs one.
const RECENT_MAX: usize = 512;
/// The count of a range is not cached if its bounds have more bytes than this.
const BOUNDS_BYTES_MAX: usize = 8 * 1024;
/// The work of reading one index entry while keys are counted, in units of about one copied byte.
const CELL_COST_BYTES: usize = 8;

/// A cached result: the number of keys that the range `bounds` had just after the change `until`.
#[derive(Debug)]
struct RangeCount {
    bounds: KeyBounds,
    until: ChangeId,
    keys: u64,
}

/// A cache of the key counts of ranges at older revisions, in the order of insertion. All views of a store share it, since the
/// pages of a paginated list may be requested at any shard. It saves work, and changes no result.
#[derive(Debug, Default)]
pub(super) struct RecentCounts(Mutex<VecDeque<Arc<RangeCount>>>);

impl RecentCounts {
    /// The smallest cached key count as of `until`, among the ranges that contain `bounds` and have the same end.
    fn find(&self, bounds: &KeyBounds, until: ChangeId) -> Option<Arc<RangeCount>> {
        let contains = |counted: &&Arc<RangeCount>| {
            let KeyBounds { from, to, .. } = &counted.bounds;
            counted.until == until && *from <= bounds.from && bounds.to == *to
        };
        self.0.lock().iter().filter(contains).min_by_key(|counted| counted.keys).cloned()
    }

    /// Caches a range's key count, and drops `replaced`, the count for the previous page of the same paginated list. So each list
    /// takes one cache slot, and does not evict the counts of other lists.
    fn remember(&self, counted: RangeCount, replaced: Option<&Arc<RangeCount>>) {
        let mut recent = self.0.lock();
        recent.retain(|other| !replaced.is_some_and(|replaced| Arc::ptr_eq(replaced, other)));
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(Arc::new(counted));
    }
}

/// Computes the `count` of a range response: all keys in the range, including those beyond the request's limit.
#[derive(Clone, Debug)]
pub(super) struct Counter {
    keys: u64,
    /// Whether the keys are counted by visiting each one, so that the range scan cannot stop at the request's limit.
    needs_all_keys: bool,
    old: Option<Box<OldCount>>,
}

/// An unfinished count of the keys that a range had at an older revision.
#[derive(Clone, Debug)]
struct OldCount {
    recent: Arc<RecentCounts>,
    bounds: KeyBounds,
    until: ChangeId,
    /// The cached key count of a range with the same end as `bounds` and an earlier start. If set, the result is this count minus
    /// the keys between the two starts.
    larger: Option<Arc<RangeCount>>,
    count: CountProgress,
}

impl Counter {
    pub(super) fn known(keys: u64) -> Self {
        Self { keys, needs_all_keys: false, old: None }
    }

    pub(super) fn walked() -> Self {
        Self { keys: 0, needs_all_keys: true, old: None }
    }

    /// Prepares to count the keys that the range `bounds` had at an older revision, just after the change `until`.
    pub(super) fn old(recent: &Arc<RecentCounts>, bounds: &KeyBounds, until: ChangeId) -> Self {
        let larger = recent.find(bounds, until);
        RarePath::CountFromCache.mark_if(larger.is_some());
        let recent = Arc::clone(recent);
        let old = OldCount {
            recent,
            bounds: bounds.clone(),
            until,
            larger,
            count: CountProgress::default(),
        };
        Self { old: Some(Box::new(old)), ..Self::known(0) }
    }

    /// Whether the range scan must visit all keys to count them, even those beyond the request's limit.
    pub(super) fn needs_all_keys(&self) -> bool {
        self.needs_all_keys
    }

    /// Adds one to the count for a key that the range scan has visited. Does nothing if the count is computed without the scan.
    pub(super) fn add_walked(&mut self) {
        if self.needs_all_keys {
            self.keys += 1;
        }
    }

    /// Returns a range response's `count`, once its key-values are read. `None` if `budget` ran out first: call it again.
    pub(super) fn finish(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
    ) -> Checked<Option<u64>> {
        let Some(old) = &mut self.old else { return Ok(Some(self.keys)) };
        let OldCount { recent, bounds, until, larger, count } = &mut **old;
        // If the count of a larger range with the same end is cached, count only its keys before this range, and subtract them.
        let (from, to) = match larger {
            Some(larger) => (&larger.bounds.from[..], Some(&bounds.from[..])),
            None => bounds.range(),
        };
        let mut cells = (*budget / CELL_COST_BYTES).max(1);
        let counted = reader.count_at(count, from, to, (*until).into(), &mut cells)?;
        *budget = (cells * CELL_COST_BYTES).min(*budget);
        let Some(counted) = counted else { return Ok(None) };
        self.keys = larger.as_ref().map_or(counted, |larger| larger.keys - counted);
        if bounds.from.len() + bounds.to.as_ref().map_or(0, Vec::len) <= BOUNDS_BYTES_MAX {
            let counted = RangeCount { bounds: bounds.clone(), until: *until, keys: self.keys };
            recent.remember(counted, larger.as_ref());
        }
        self.old = None;
        Ok(Some(self.keys))
    }
}
