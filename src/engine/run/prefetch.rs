//! Looks up many keys at the same time.
//!
//! One look-up misses the cache at a filter, and twice at each of the lower nodes, and each miss waits for the one before. Here
//! all keys take each step together, so their misses overlap.

use std::cell::Cell;
use std::sync::Arc;

use urd_wal::disk::ring;

use super::build::leaf_end;
use super::filter::{BLOCK_BYTES, KeyHash};
use super::node::BRANCH_BYTES;
use super::{Child, IndexEntry, Run, RunNode, find_newest};
use crate::blob::PAGE_BYTES;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::map::{CACHE_LINE_BYTES, DirectRead, prefetch_lines};

/// Bloom filters of runs below this size are not prefetched: they are in the CPU's cache anyway.
const RUN_BYTES_MIN: usize = 256 << 10;
/// One in this many uncached leaves is read through the page cache, so that frequently used leaves become cached.
const ADMITTED_ONE_OF: u32 = 32;

thread_local! {
    static MISSING_LEAVES: Cell<u32> = const { Cell::new(0) };
}

/// Whether a batch of look-ups expects the index nodes in memory or on the disk, which decides how it prefetches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residence {
    Memory,
    /// The index may be on disk: a batch of look-ups prefetches the leaves of all its keys before it reads the first leaf.
    Disk,
    /// Reads most uncached index leaves with `O_DIRECT`, past the page cache. For keys that are not read again soon.
    DiskUncached,
}

impl Residence {
    /// [`Residence::DiskUncached`] if the calling thread has a ring for direct reads, or else [`Residence::Disk`].
    pub fn uncached_if_possible() -> Self {
        if ring::is_available() { Self::DiskUncached } else { Self::Disk }
    }
}

/// One key's descent from the root of a run to a leaf.
pub(crate) struct Descent<'r, 'k> {
    pub(crate) key: &'k [u8],
    pub(crate) hash: KeyHash,
    /// The index runs, oldest first, up to the newest one that may have the key by its Bloom filter. That one is searched first.
    runs: &'r [Arc<Run>],
    offset: usize,
    height: u64,
}

impl<'r> Descent<'r, '_> {
    /// Prefetches into the CPU's cache the entries of the current B-tree node at which the search for the key probably ends.
    #[inline]
    fn prefetch_cells(&self) -> Checked<()> {
        if let Some(run) = self.runs.last() {
            let (node, _) = run.node(self.offset)?;
            node.prefetch_near(self.key);
        }
        Ok(())
    }

    /// Moves the look-up one level down the B-tree, and prefetches the child from memory or from the disk, as `from` says.
    #[inline]
    fn step(&mut self, from: Residence) -> Checked<()> {
        let run = self.runs.last().expect("invariant: a way with a height is in a run");
        let (branch, _) = run.node(self.offset)?;
        let offset = Child::of(&branch, branch.covering(self.key, ChangeId::MAX)?)?.offset as usize;
        self.offset = offset;
        self.height -= 1;
        match from {
            Residence::Disk if self.height == 0 => run.blob.request(offset..leaf_end(offset)),
            // `newest_entries` reads such a leaf later, with `O_DIRECT`.
            Residence::DiskUncached if self.height == 0 => {}
            // Prefetch a B-tree branch node from disk only before its first read: frequent reads then keep it in memory.
            Residence::Disk | Residence::DiskUncached if !run.blob.was_read(offset) => {
                run.blob.request(offset..offset + BRANCH_BYTES);
            }
            _ => run.prefetch_slots(offset),
        }
        Ok(())
    }

    /// Prepares an `O_DIRECT` read of the key's index leaf. `None` if the leaf is in the page cache. Also `None` for one in
    /// `ADMITTED_ONE_OF` uncached leaves, which is read into the page cache instead.
    fn read_if_missing(&self) -> Option<DirectRead<'r>> {
        let blob = &self.runs.last()?.blob;
        let leaf = self.offset..leaf_end(self.offset);
        let read = blob.read_if_missing(&leaf)?;
        MISSING_LEAVES.set((MISSING_LEAVES.get() + 1) % ADMITTED_ONE_OF);
        if MISSING_LEAVES.get() == 0 {
            blob.request(leaf);
            return None;
        }
        Some(read)
    }

    /// Parses an index leaf from a copy of its pages. `None` if that is short or damaged: then the mapped file is read.
    fn leaf_in<'c>(&self, copy: &'c [u8]) -> Option<RunNode<'c>> {
        let blob = &self.runs.last()?.blob;
        let skipped = self.offset % PAGE_BYTES;
        let mut pages = (self.offset - skipped..).step_by(PAGE_BYTES).zip(copy.chunks(PAGE_BYTES));
        if !pages.all(|(begin, page)| blob.is_intact(begin, page)) {
            return None;
        }
        let leaf = &copy[skipped..];
        RunNode::parse(None, leaf.get(..RunNode::length(leaf))?)
    }

    /// The looked-up key's newest index entry, if it has one. `copy` has the pages of its leaf, if `O_DIRECT` has read them.
    #[inline]
    fn entry<'c>(&self, copy: Option<&'c [u8]>) -> Checked<Option<IndexEntry<'c>>>
    where
        'r: 'c,
    {
        let Some(run) = self.runs.last() else { return Ok(None) };
        let leaf = match copy.and_then(|it| self.leaf_in(it)) {
            Some(leaf) => leaf,
            None => run.node(self.offset)?.0,
        };
        let index = leaf.before(self.key, ChangeId::MAX)?;
        let runs = match leaf.get(index)? {
            Some(entry) if entry.key == self.key => return Ok(Some(entry)),
            // The Bloom filter gave a false positive: only older runs can have the key.
            Some(_) => &self.runs[..self.runs.len() - 1],
            // The key may begin the next leaf of this run.
            None => self.runs,
        };
        find_newest(runs.iter().rev(), self.key, self.hash, ChangeId::MAX)
    }
}

/// For each key, finds its B-tree leaf in the newest run that may have the key. `runs` lists the oldest run first.
pub(crate) fn descend<'r, 'k>(
    runs: &'r [Arc<Run>],
    keys: impl Iterator<Item = &'k [u8]>,
    from: Residence,
) -> Checked<Vec<Descent<'r, 'k>>> {
    let begin = |key| Descent { key, hash: KeyHash::of(key), runs: &[], offset: 0, height: 0 };
    let mut descents = Vec::with_capacity(32);
    descents.extend(keys.map(begin));
    let mut open: Vec<&mut Descent<'r, 'k>> = descents.iter_mut().collect();
    // Test the Bloom filters from the newest run to the oldest, and stop for each key at its first match.
    for (number, run) in runs.iter().enumerate().rev() {
        if run.blob.len() >= RUN_BYTES_MIN {
            for descent in &open {
                run.prefetch_filter_block(descent.hash);
            }
        }
        for descent in &mut open {
            if run.may_have(descent.hash)? {
                descent.runs = &runs[..=number];
                descent.offset = run.footer.root as usize;
                descent.height = run.footer.height;
            }
        }
        open.retain(|it| it.runs.is_empty());
    }
    // All keys descend one level at a time, so that their cache misses overlap.
    while descents.iter().any(|it| it.height > 0) {
        for descent in descents.iter().filter(|it| it.height > 0) {
            descent.prefetch_cells()?;
        }
        for descent in descents.iter_mut().filter(|it| it.height > 0) {
            descent.step(from)?;
        }
    }
    if from == Residence::Memory {
        for descent in &descents {
            descent.prefetch_cells()?;
        }
    }
    Ok(descents)
}

/// Finishes a batch of look-ups: calls `take` with each key and its newest index entry, if it has one.
#[inline]
pub(crate) fn newest_entries(
    descents: &[Descent<'_, '_>],
    from: Residence,
    mut take: impl FnMut(&[u8], Option<IndexEntry<'_>>),
) -> Checked<()> {
    if from != Residence::DiskUncached {
        for descent in descents {
            take(descent.key, descent.entry(None)?);
        }
        return Ok(());
    }
    let reads: Vec<_> = descents.iter().map(Descent::read_if_missing).collect();
    ring::read_all(&reads, |copies| {
        for (descent, copy) in descents.iter().zip(copies) {
            take(descent.key, descent.entry(*copy)?);
        }
        Ok(())
    })
}

impl Run {
    /// Starts to read this index run's Bloom filter and page checksums into the page cache.
    pub(crate) fn request_filter(&self) {
        self.blob.request(self.end()..self.blob.all().len());
    }

    /// Prefetches into the CPU's cache the block of the run's Bloom filter that [`Run::may_have`] reads for `hash`.
    #[inline]
    pub(crate) fn prefetch_filter_block(&self, hash: KeyHash) {
        let from_block = self.blob.all().get(self.filter_block(hash)..).unwrap_or_default();
        prefetch_lines(from_block, BLOCK_BYTES.div_ceil(CACHE_LINE_BYTES));
    }
}
