//! Decides when a replaced page may be used again, and when a page that has left the heap for the file is dropped.
//!
//! The versions that see a page are those from the one that wrote it up to the last one before it was replaced. So a
//! replaced page is listed with the newest version that sees it. When that version's last snapshot is dropped, each page on
//! its list moves to the next older held version if that one sees the page too, and is free otherwise. A snapshot that is
//! held for long keeps only the pages it sees, not those that are written and replaced after it.
//!
//! A page that a checkpoint has written may still be read in the heap by snapshots of that time. It is listed in the same way
//! until they are dropped, or [rest](super::snapshot::Resting). The snapshots of the newest durable checkpoint and of the one
//! that is being written do not count here. They keep the ids of their pages, but nobody reads a written page through them.
//!
//! Each publication checks a bounded number of versions, the newest first, because most snapshots live for one read. It
//! also moves a bounded number of pages: the list of a checkpoint's version may have a million.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{Ordering, fence};

use super::snapshot::{Root, Snapshot};
use crate::ids::PageId;

/// Held versions that one publication checks.
const SWEEP_MAX: usize = 64;
/// A long list of pages is kept in parts of about this length, so that it is never copied as a whole.
const PART_PAGES: usize = 4096;
/// Parts of ended versions' lists that one publication moves, by their pages.
const MOVED_PAGES_MAX: usize = 2 * PART_PAGES;

#[derive(Clone, Copy, Debug)]
pub(super) struct Retired {
    pub(super) page: PageId,
    /// How many pages it takes. Kept here, because reading an evicted page would wait for the disk.
    pub(super) pages: u32,
    /// The version that wrote it.
    pub(super) born: u64,
}

impl Retired {
    pub(super) fn ids(&self) -> impl Iterator<Item = PageId> + use<> {
        (self.page.0..self.page.0 + u64::from(self.pages)).map(PageId)
    }
}

/// A page that is in the file by now, and still in the heap. `P` owns its memory.
struct Unloaded<P> {
    page: P,
    /// The version that wrote it.
    born: u64,
}

/// A published version.
struct Held<P> {
    root: Weak<Root>,
    /// The pages that no newer version sees, in parts.
    last_seen: Vec<Vec<Retired>>,
    /// Pages that readers of newer versions find in the file.
    unloaded: Vec<Unloaded<P>>,
}

impl<P> Held<P> {
    fn list(&mut self, page: Retired) {
        match self.last_seen.last_mut() {
            Some(part) if part.len() < PART_PAGES => part.push(page),
            _ => self.last_seen.push(vec![page]),
        }
    }
}

/// The published versions, the newest included.
pub(super) struct Versions<P> {
    held: BTreeMap<u64, Held<P>>,
    /// Parts of the lists of versions that are not held any more, each with its version.
    ended: Vec<(u64, Vec<Retired>)>,
    /// The next check continues below this version.
    next_below: u64,
    /// The version of the newest durable checkpoint, of which the tree holds a snapshot; 0: none.
    durable: u64,
    /// The same for the checkpoint that is being written.
    writing: u64,
}

impl<P> Default for Versions<P> {
    fn default() -> Versions<P> {
        Versions { held: BTreeMap::new(), ended: Vec::new(), next_below: 0, durable: 0, writing: 0 }
    }
}

impl<P> Versions<P> {
    /// Adds the newest version. `replaced` are the pages that the version before it sees, and it does not.
    pub(super) fn push(&mut self, version: u64, root: Weak<Root>, replaced: Vec<Retired>) {
        if let Some(mut last) = self.held.last_entry() {
            assert!(*last.key() < version, "invariant: versions grow");
            debug_assert!(last.get().last_seen.is_empty());
            last.get_mut().last_seen.extend(Some(replaced).filter(|pages| !pages.is_empty()));
        } else {
            debug_assert!(replaced.is_empty(), "no version sees a page before the first");
        }
        self.held.insert(version, Held { root, last_seen: Vec::new(), unloaded: Vec::new() });
    }

    /// Notes which version is in the newest durable checkpoint. The tree holds exactly one snapshot of it for that.
    pub(super) fn set_durable(&mut self, version: u64) {
        self.durable = version;
    }

    pub(super) fn set_writing(&mut self, version: u64) {
        self.writing = version;
    }

    /// Keeps a page that has just left the directory, as long as a snapshot of today may read it.
    pub(super) fn unload(&mut self, page: P, born: u64) {
        let mut newest = self.held.last_entry().expect("invariant: a written page was published");
        newest.get_mut().unloaded.push(Unloaded { page, born });
    }

    /// Whether pages wait for the next publication to leave the heap.
    pub(super) fn has_unloaded(&self) -> bool {
        self.held.last_key_value().is_some_and(|(_, newest)| !newest.unloaded.is_empty())
    }

    /// Moves the pages that no version sees any more to `free`, and unloaded pages that nobody reads to `unread`.
    pub(super) fn collect(&mut self, free: &mut Vec<Retired>, unread: &mut Vec<P>) {
        let Some((&newest, _)) = self.held.last_key_value() else { return };
        // Pairs with the fence of a reader that begins: see `Snapshot::from_root`.
        fence(Ordering::SeqCst);
        let superseded = self.held.range(..newest).next_back().map(|(&version, _)| version);
        let mut unheld: Vec<u64> = superseded.into_iter().filter(|&v| !self.is_read(v)).collect();
        let mut below = if self.next_below == 0 { newest } else { self.next_below };
        for (&version, _) in self.held.range(..below.min(newest)).rev().take(SWEEP_MAX) {
            below = version;
            if !self.is_read(version) && !unheld.contains(&version) {
                unheld.push(version);
            }
        }
        let is_through = self.held.range(..below).next().is_none();
        self.next_below = if is_through { 0 } else { below };
        // Pairs with the decrement by the last reader: its reads of the pages happen before their reuse.
        fence(Ordering::Acquire);
        for version in unheld {
            self.release_unloaded(version, unread);
            if !self.is_kept(version) && !self.is_held(version) {
                let held = self.held.remove(&version).expect("invariant: a dead version is listed");
                self.ended.extend(held.last_seen.into_iter().map(|part| (version, part)));
            }
        }
        self.move_ended(free);
    }

    /// Whether [`Versions::collect`] has pages left to move.
    pub(super) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    /// All listed pages, for the checker.
    pub(super) fn iter(&self) -> impl Iterator<Item = Retired> + '_ {
        let held = self.held.values().flat_map(|held| &held.last_seen);
        held.chain(self.ended.iter().map(|(_, part)| part)).flatten().copied()
    }

    /// How many pages are only in memory because a snapshot may read them there.
    #[cfg(test)]
    pub(super) fn unloaded(&self) -> usize {
        self.held.values().map(|held| held.unloaded.len()).sum()
    }

    /// All held snapshots, for the checker.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = Snapshot> + '_ {
        self.held.values().filter_map(|held| held.root.upgrade()).map(Snapshot::from_root)
    }

    /// Whether somebody has a snapshot of `version`, resting or not.
    fn is_held(&self, version: u64) -> bool {
        self.held.get(&version).is_some_and(|held| held.root.strong_count() > 0)
    }

    /// Whether somebody reads a snapshot of `version`, apart from checkpoints.
    fn is_read(&self, version: u64) -> bool {
        let root = self.held.get(&version).and_then(|held| held.root.upgrade());
        let snapshots = root.map_or(0, |root| root.readers());
        snapshots > usize::from(version == self.durable) + usize::from(version == self.writing)
    }

    /// Whether a checkpoint has a snapshot of `version`.
    fn is_kept(&self, version: u64) -> bool {
        version == self.durable || version == self.writing
    }

    /// Moves the unloaded pages of a version without readers to the next older one that has some.
    fn release_unloaded(&mut self, version: u64, unread: &mut Vec<P>) {
        let unloaded = self.held.get_mut(&version).map(|held| std::mem::take(&mut held.unloaded));
        let Some(unloaded) = unloaded.filter(|unloaded| !unloaded.is_empty()) else { return };
        let older = self.held.range(..version).rev().map(|(&older, _)| older);
        let older = older.into_iter().find(|&older| self.is_read(older)).unwrap_or_default();
        let (read, gone): (Vec<_>, Vec<_>) =
            unloaded.into_iter().partition(|unloaded| unloaded.born <= older);
        unread.extend(gone.into_iter().map(|unloaded| unloaded.page));
        if let Some(held) = self.held.get_mut(&older) {
            held.unloaded.extend(read);
        }
    }

    /// Moves pages of ended versions to the next older one that sees them, or to `free`. Stops when that is long.
    fn move_ended(&mut self, free: &mut Vec<Retired>) {
        let mut moved = free.len();
        while moved < MOVED_PAGES_MAX
            && let Some((version, part)) = self.ended.pop()
        {
            moved += part.len();
            let mut older = self.held.range_mut(..version).next_back();
            for page in part {
                match &mut older {
                    Some((older, held)) if page.born <= **older => held.list(page),
                    _ => free.push(page),
                }
            }
        }
    }
}
