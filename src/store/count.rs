//! Counts the keys of a range whose scan stops before the end.
//!
//! The engine counts at any revision without a walk. At an old one, it reads the leaves in which keys were created or deleted
//! since then, and a client that lists a range in pages asks for the count of the rest with each page. So the latest counts are
//! remembered ([`RecentCounts`]), and the next page only subtracts the keys between its range and the remembered one.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use urd_engine::{Count, Reader};

use super::change_id::ChangeId;
use super::walk::Bounds;

/// The most range counts in the cache. Each paginated list in progress needs one.
const RECENT_MAX: usize = 512;
/// The count of a range is not cached if its bounds have more bytes than this.
const BOUNDS_BYTES_MAX: usize = 8 * 1024;
/// Cost of reading one index cell while keys are counted, in bytes of a scan step's budget.
const CELL_COST_BYTES: usize = 8;

/// The number of keys that a range had after a change.
#[derive(Debug)]
struct RangeCount {
    bounds: Bounds,
    until: ChangeId,
    keys: u64,
}

/// A cache of the latest counts at older revisions, the oldest first. All views of a store share it, since the pages of a list
/// may arrive at any shard. It saves work, and changes no result.
#[derive(Debug, Default)]
pub(super) struct RecentCounts(Mutex<VecDeque<Arc<RangeCount>>>);

impl RecentCounts {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<RangeCount>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cached count at `until` with the fewest keys whose range contains `bounds` and has the same end.
    fn find(&self, bounds: &Bounds, until: ChangeId) -> Option<Arc<RangeCount>> {
        let contains = |counted: &&Arc<RangeCount>| {
            let Bounds { from, to, .. } = &counted.bounds;
            counted.until == until && *from <= bounds.from && bounds.to == *to
        };
        self.lock().iter().filter(contains).min_by_key(|counted| counted.keys).cloned()
    }

    /// Caches a count in place of the one that it was derived from, so that the pages of one list do not evict other lists.
    fn remember(&self, counted: RangeCount, replaced: Option<&Arc<RangeCount>>) {
        let mut recent = self.lock();
        recent.retain(|other| !replaced.is_some_and(|replaced| Arc::ptr_eq(replaced, other)));
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(Arc::new(counted));
    }
}

/// Counts the keys of one scan.
#[derive(Clone, Debug)]
pub(super) struct Counter {
    keys: u64,
    /// Whether the scan counts the keys as it walks, and therefore continues to the end.
    is_walked: bool,
    old: Option<Box<OldCount>>,
}

/// An unfinished count of the keys that a range had at an older revision.
#[derive(Clone, Debug)]
struct OldCount {
    recent: Arc<RecentCounts>,
    bounds: Bounds,
    until: ChangeId,
    /// A cached count of a range that begins earlier. If set, only its keys before `bounds` are counted, and subtracted.
    larger: Option<Arc<RangeCount>>,
    count: Count,
}

impl Counter {
    pub(super) fn known(keys: u64) -> Self {
        Self { keys, is_walked: false, old: None }
    }

    pub(super) fn walked() -> Self {
        Self { keys: 0, is_walked: true, old: None }
    }

    /// A counter for a range as it was after the change `until`.
    pub(super) fn old(recent: &Arc<RecentCounts>, bounds: &Bounds, until: ChangeId) -> Self {
        let (larger, recent) = (recent.find(bounds, until), Arc::clone(recent));
        let old =
            OldCount { recent, bounds: bounds.clone(), until, larger, count: Count::default() };
        Self { old: Some(Box::new(old)), ..Self::known(0) }
    }

    /// Whether the scan has to walk to the end of its range.
    pub(super) fn is_walked(&self) -> bool {
        self.is_walked
    }

    /// Counts a live key that the scan has visited, if this counter counts by walking.
    pub(super) fn add_walked(&mut self) {
        self.keys += u64::from(self.is_walked);
    }

    /// Returns the number of keys in the range, after the scan has stopped. `None` if `budget` ran out first: call it again.
    pub(super) fn finish(&mut self, reader: &Reader, budget: &mut usize) -> Option<u64> {
        let Some(old) = &mut self.old else { return Some(self.keys) };
        let OldCount { recent, bounds, until, larger, count } = &mut **old;
        let range = match larger {
            Some(larger) => (&larger.bounds.from[..], Some(&bounds.from[..])),
            None => bounds.range(),
        };
        let mut cells = (*budget / CELL_COST_BYTES).max(1);
        let counted = reader.count_at(count, range, (*until).into(), &mut cells);
        *budget = (cells * CELL_COST_BYTES).min(*budget);
        let counted = counted?;
        self.keys = larger.as_ref().map_or(counted, |larger| larger.keys - counted);
        if bounds.from.len() + bounds.to.as_ref().map_or(0, Vec::len) <= BOUNDS_BYTES_MAX {
            let counted = RangeCount { bounds: bounds.clone(), until: *until, keys: self.keys };
            recent.remember(counted, larger.as_ref());
        }
        self.old = None;
        Some(self.keys)
    }
}
