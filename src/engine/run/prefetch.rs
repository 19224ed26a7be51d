//! Looks up many keys at the same time.
//!
//! One look-up misses the cache at a filter, and twice at each of the lower nodes, and each miss
//! waits for the one before. Here all keys take each step together, so their misses overlap.

use std::cell::Cell;
use std::sync::Arc;

use urd_wal::disk::ring;

use super::build::leaf_end;
use super::filter::{BLOCK_BYTES, KeyHash};
use super::node::BRANCH_BYTES;
use super::{IndexEntry, Run, RunNode, find_newest};
use crate::blob::PAGE_BYTES;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::map::{CACHE_LINE_BYTES, DirectRead, prefetch_lines};

/// Bloom filters of runs below this size are not prefetched: they are in the CPU's cache anyway.
const PREFETCHED_RUN_BYTES_MIN: usize = 256 << 10;
/// One in this many uncached leaves is read through the page cache, so that frequently used leaves
/// become cached.
const CACHE_ONE_LEAF_IN: u32 = 32;

thread_local! {
    static UNCACHED_LEAF_COUNT: Cell<u32> = const { Cell::new(0) };
}

/// Whether a batch of look-ups expects the index nodes in memory or on the disk, which decides how
/// it prefetches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residence {
    Memory,
    /// The index may be on disk: a batch of look-ups prefetches the leaves of all its keys before
    /// it reads the first leaf.
    Disk,
    /// Reads most uncached index leaves with `O_DIRECT`, past the page cache. For keys that are not
    /// read again soon.
    DiskUncached,
}

impl Residence {
    /// [`Residence::DiskUncached`] if the calling thread has a ring for direct reads, or else
    /// [`Residence::Disk`].
    pub fn uncached_if_possible() -> Self {
        if ring::is_available() { Self::DiskUncached } else { Self::Disk }
    }
}

/// One key's descent from the root of a run to a leaf.
pub(crate) struct Descent<'r, 'k> {
    pub(crate) key: &'k [u8],
    pub(crate) hash: KeyHash,
    /// The index runs, oldest first, up to the newest one that may have the key by its Bloom
    /// filter. That one is searched first.
    candidate_runs: &'r [Arc<Run>],
    node_offset: usize,
    levels_left: u64,
}

impl<'r> Descent<'r, '_> {
    /// The run that `node_offset` points into. `None` if no Bloom filter matches the key.
    #[inline]
    fn current_run(&self) -> Option<&'r Arc<Run>> {
        self.candidate_runs.last()
    }

    #[inline]
    fn prefetch_cells(&self) -> Checked<()> {
        if let Some(run) = self.current_run() {
            let (node, _) = run.node(self.node_offset)?;
            node.prefetch_near(self.key);
        }
        Ok(())
    }

    /// Moves one level down, and prefetches the child.
    #[inline]
    fn step_down(&mut self, residence: Residence) -> Checked<()> {
        let run = self.current_run().expect("invariant: a descent with levels left is in a run");
        let offset = run.child_offset(self.node_offset, self.key, ChangeId::MAX)?;
        self.node_offset = offset;
        self.levels_left -= 1;
        match residence {
            Residence::Disk if self.levels_left == 0 => {
                run.blob.prefetch_from_disk(offset..leaf_end(offset))
            }
            // `newest_entries` reads such a leaf later, with `O_DIRECT`.
            Residence::DiskUncached if self.levels_left == 0 => {}
            // Prefetch a B-tree branch node from disk only before its first read: frequent reads
            // then keep it in memory.
            Residence::Disk | Residence::DiskUncached if !run.blob.was_page_read(offset) => {
                run.blob.prefetch_from_disk(offset..offset + BRANCH_BYTES);
            }
            _ => run.prefetch_slots(offset),
        }
        Ok(())
    }

    /// Prepares an `O_DIRECT` read of the key's index leaf. `None` if the leaf is in the page
    /// cache. Also `None` for one in `CACHE_ONE_LEAF_IN` uncached leaves, which is read into the
    /// page cache instead, so that frequently used leaves become cached.
    fn direct_read_if_uncached(&self) -> Option<DirectRead<'r>> {
        let blob = &self.current_run()?.blob;
        let leaf_range = self.node_offset..leaf_end(self.node_offset);
        let read = blob.direct_read_if_uncached(&leaf_range)?;
        UNCACHED_LEAF_COUNT.set((UNCACHED_LEAF_COUNT.get() + 1) % CACHE_ONE_LEAF_IN);
        if UNCACHED_LEAF_COUNT.get() == 0 {
            blob.prefetch_from_disk(leaf_range);
            return None;
        }
        Some(read)
    }

    /// Parses an index leaf from a copy of its pages. `None` if that is short or damaged: then the
    /// mapped file is read.
    fn parse_leaf_copy<'c>(&self, copy: &'c [u8]) -> Option<RunNode<'c>> {
        let blob = &self.current_run()?.blob;
        let offset_in_page = self.node_offset % PAGE_BYTES;
        let mut pages =
            (self.node_offset - offset_in_page..).step_by(PAGE_BYTES).zip(copy.chunks(PAGE_BYTES));
        if !pages.all(|(page_offset, page)| blob.is_page_intact(page_offset, page)) {
            return None;
        }
        let leaf = copy.get(offset_in_page..)?;
        // A verified copy cannot change, so the node needs no file to name in a report of damage.
        RunNode::parse(None, leaf.get(..RunNode::length(leaf))?)
    }

    /// The looked-up key's newest index entry, if it has one. `copy` has the pages of its leaf, if
    /// `O_DIRECT` has read them.
    #[inline]
    fn newest_entry<'c>(&self, copy: Option<&'c [u8]>) -> Checked<Option<IndexEntry<'c>>>
    where
        'r: 'c,
    {
        let Some(run) = self.current_run() else { return Ok(None) };
        let leaf = match copy.and_then(|it| self.parse_leaf_copy(it)) {
            Some(leaf) => leaf,
            None => run.node(self.node_offset)?.0,
        };
        let index = leaf.count_before(self.key, ChangeId::MAX)?;
        let runs = match leaf.get(index)? {
            Some(entry) if entry.key == self.key => return Ok(Some(entry)),
            // The Bloom filter gave a false positive: only older runs can have the key.
            Some(_) => &self.candidate_runs[..self.candidate_runs.len() - 1],
            // The key may begin the next leaf of this run.
            None => self.candidate_runs,
        };
        find_newest(runs.iter().rev(), self.key, self.hash, ChangeId::MAX)
    }
}

/// Finds each key's leaf in the newest run that may have the key. `runs` lists the oldest run
/// first.
pub(crate) fn descend<'r, 'k>(
    runs: &'r [Arc<Run>],
    keys: impl Iterator<Item = &'k [u8]>,
    residence: Residence,
) -> Checked<Vec<Descent<'r, 'k>>> {
    let new_descent = |key| Descent {
        key,
        hash: KeyHash::of(key),
        candidate_runs: &[],
        node_offset: 0,
        levels_left: 0,
    };
    let mut descents = Vec::with_capacity(32);
    descents.extend(keys.map(new_descent));
    let mut unmatched: Vec<&mut Descent<'r, 'k>> = descents.iter_mut().collect();
    // Test the Bloom filters from the newest run to the oldest, and stop for each key at its first
    // match.
    for (run_index, run) in runs.iter().enumerate().rev() {
        if run.blob.len() >= PREFETCHED_RUN_BYTES_MIN {
            for descent in &unmatched {
                run.prefetch_filter_block(descent.hash);
            }
        }
        for descent in &mut unmatched {
            if run.may_have(descent.hash)? {
                descent.candidate_runs = &runs[..=run_index];
                descent.node_offset = run.footer.root_offset as usize;
                descent.levels_left = run.footer.height;
            }
        }
        unmatched.retain(|it| it.candidate_runs.is_empty());
    }
    // All keys descend one level at a time, so that their cache misses overlap.
    while descents.iter().any(|it| it.levels_left > 0) {
        for descent in descents.iter().filter(|it| it.levels_left > 0) {
            descent.prefetch_cells()?;
        }
        for descent in descents.iter_mut().filter(|it| it.levels_left > 0) {
            descent.step_down(residence)?;
        }
    }
    // Prefetch within the leaves only if they are in memory: this reads each leaf, and so could
    // wait for the disk.
    if residence == Residence::Memory {
        for descent in &descents {
            descent.prefetch_cells()?;
        }
    }
    Ok(descents)
}

/// Finishes a batch of look-ups: calls `on_entry` with each key and its newest index entry, if it
/// has one.
#[inline]
pub(crate) fn newest_entries(
    descents: &[Descent<'_, '_>],
    residence: Residence,
    mut on_entry: impl FnMut(&[u8], Option<IndexEntry<'_>>),
) -> Checked<()> {
    if residence != Residence::DiskUncached {
        for descent in descents {
            on_entry(descent.key, descent.newest_entry(None)?);
        }
        return Ok(());
    }
    // Read the leaves that are not in the page cache with `O_DIRECT`, all at once. The others are
    // read from the mapping.
    let reads: Vec<_> = descents.iter().map(Descent::direct_read_if_uncached).collect();
    ring::read_all(&reads, |leaf_copies| {
        for (descent, leaf_copy) in descents.iter().zip(leaf_copies) {
            on_entry(descent.key, descent.newest_entry(*leaf_copy)?);
        }
        Ok(())
    })
}

impl Run {
    /// Starts to read this index run's Bloom filter and page checksums into the page cache.
    pub(crate) fn request_filter(&self) {
        self.blob.prefetch_from_disk(self.nodes_end()..self.blob.raw_bytes().len());
    }

    #[inline]
    pub(crate) fn prefetch_filter_block(&self, hash: KeyHash) {
        let from_block =
            self.blob.raw_bytes().get(self.filter_block_offset(hash)..).unwrap_or_default();
        prefetch_lines(from_block, BLOCK_BYTES.div_ceil(CACHE_LINE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use urd_base::ids::Revision;

    use super::*;
    use crate::blob::{Blob, BlobStorage, FileChecksummer};
    use crate::map::MappedFile;
    use crate::run::build::RunBuilder;

    /// The file of a run with the keys 0 to 1999, in about 60 leaves.
    fn run_file() -> Vec<u8> {
        let mut builder = RunBuilder::new(0, Revision(0));
        let mut body = Vec::new();
        for number in 0..2000_u32 {
            let entry = IndexEntry {
                key: &number.to_be_bytes(),
                id: ChangeId::default(),
                is_live: true,
                was_live: false,
                payload: &[7; 100],
            };
            builder.push(&entry, None, &mut body);
        }
        builder.finish(&mut body);
        FileChecksummer::default().finish(body)
    }

    #[test]
    fn a_descent_for_direct_reads_keeps_its_leaf_out_of_the_page_cache() {
        // A hole replaces the first leaves. It is not cached, and a prefetch would cache it without
        // waiting for the disk.
        let hole_bytes = 64 << 10;
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().write_all_at(&run_file()[hole_bytes..], hole_bytes as u64).unwrap();
        let map = || MappedFile::open(file.path()).unwrap();
        let blob = Blob::of_file("run".to_owned(), 1, BlobStorage::Mapped(map())).unwrap();
        blob.expect_scattered_reads(true);
        let runs = [Arc::new(Run::open(blob).unwrap())];

        let first_key: &[u8] = &[0; 4];
        let descents = descend(&runs, [first_key].into_iter(), Residence::DiskUncached).unwrap();
        assert!(descents[0].current_run().is_some());
        assert_eq!(descents[0].node_offset, 0);
        assert!(!map().is_cached(0));
    }
}
