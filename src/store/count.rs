//! Counts the keys of a range whose scan stops before the end.
//!
//! The tree counts the keys of the newest revision only. At an older one they have to be walked, and a client that lists a range
//! in pages asks for the count of the rest with each page. So the latest counts are remembered ([`RecentCounts`]). The next page
//! subtracts the keys that lie between its range and the remembered one, and a list walks its keys about twice in all.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::keys::ChangeId;
use super::walk::{Bounds, Direction, Progress, Walk};
use crate::tree::Read;

/// Counts that are remembered. Each list under way needs one.
const RECENT_MAX: usize = 512;
/// A range whose bounds have more bytes is not remembered.
const BOUNDS_BYTES_MAX: usize = 8 * 1024;

/// The number of keys that a range had after a change.
#[derive(Debug)]
struct Counted {
    bounds: Bounds,
    until: ChangeId,
    keys: u64,
}

/// The latest counts at older revisions, the oldest first. All views of a store share them, since the pages of a list may arrive
/// at any shard. They save work, and change no result.
#[derive(Debug, Default)]
pub(super) struct RecentCounts(Mutex<VecDeque<Arc<Counted>>>);

impl RecentCounts {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<Counted>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The smallest range that contains `bounds`.
    fn find(&self, bounds: &Bounds, until: ChangeId) -> Option<Arc<Counted>> {
        let contains = |counted: &&Arc<Counted>| {
            let Bounds { from, to, .. } = &counted.bounds;
            counted.until == until && *from <= bounds.from && bounds.to <= *to
        };
        self.lock().iter().filter(contains).min_by_key(|counted| counted.keys).cloned()
    }

    /// Adds a count in place of the one that it was derived from, so that a long list does not displace others.
    fn remember(&self, counted: Counted, replaced: Option<&Arc<Counted>>) {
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

/// A count at an older revision that is not finished.
#[derive(Clone, Debug)]
struct OldCount {
    recent: Arc<RecentCounts>,
    bounds: Bounds,
    until: ChangeId,
    /// The count of a larger range, and the walks of its keys before and after `bounds`.
    larger: Option<(Arc<Counted>, [Walk; 2])>,
}

impl Counter {
    pub(super) fn known(keys: u64) -> Self {
        Self { keys, is_walked: false, old: None }
    }

    pub(super) fn walked() -> Self {
        Self { keys: 0, is_walked: true, old: None }
    }

    /// For a range as it was after the change `until`, which is not the last one of `reader`.
    pub(super) fn old<R: Read>(
        reader: &R,
        recent: &Arc<RecentCounts>,
        bounds: &Bounds,
        until: ChangeId,
    ) -> Self {
        // The newest counts are a guess at which walk is shorter.
        let guess = |bounds: &Bounds| reader.count(&bounds.from, Some(&bounds.to));
        let larger = recent.find(bounds, until);
        let larger = larger.filter(|larger| guess(&larger.bounds) <= 2 * guess(bounds) + 1);
        let counter = larger.as_ref().map_or(Self::walked(), |larger| Self::known(larger.keys));
        let walk = |from: &[u8], to: &[u8]| {
            let bounds = Bounds { from: from.to_vec(), to: to.to_vec(), is_one_key: false };
            Walk::until(bounds, until, Direction::Ascending)
        };
        let larger = larger.map(|larger| {
            let Bounds { from, to, .. } = &larger.bounds;
            let outside = [walk(from, &bounds.from), walk(&bounds.to, to)];
            (larger, outside)
        });
        let old = OldCount { recent: Arc::clone(recent), bounds: bounds.clone(), until, larger };
        Self { old: Some(Box::new(old)), ..counter }
    }

    /// Whether the scan has to walk to the end of its range.
    pub(super) fn is_walked(&self) -> bool {
        self.is_walked
    }

    /// The scan has come to a live key.
    pub(super) fn add_walked(&mut self) {
        self.keys += u64::from(self.is_walked);
    }

    /// Completes the count after the walk of the scan, until `budget` is spent.
    pub(super) fn finish<R: Read>(&mut self, reader: &R, budget: &mut usize) -> Option<u64> {
        let larger = self.old.as_mut().and_then(|old| old.larger.as_mut());
        for walk in larger.into_iter().flat_map(|(_, outside)| outside) {
            let progress = walk.run(reader, budget, |_| {
                self.keys -= 1;
                ControlFlow::Continue(0)
            });
            if progress == Progress::More {
                return None;
            }
        }
        if let Some(old) = self.old.take()
            && old.bounds.from.len() + old.bounds.to.len() <= BOUNDS_BYTES_MAX
        {
            let OldCount { recent, bounds, until, larger } = *old;
            let replaced = larger.as_ref().map(|(larger, _)| larger);
            recent.remember(Counted { bounds, until, keys: self.keys }, replaced);
        }
        Some(self.keys)
    }
}
