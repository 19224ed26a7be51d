//! Looks up many keys at the same time.
//!
//! One look-up misses the cache at a filter, and twice at each of the lower nodes, and each miss
//! waits for the one before. Here all keys take each step together, so their misses overlap. The
//! prefetches of a step follow each other closely, because one that also misses the TLB holds up
//! all but the next few hundred instructions.

use std::sync::Arc;

use super::build::leaf_end;
use super::filter::{BLOCK_BYTES, FilterProbe, KeyHash};
use super::node::BRANCH_BYTES;
use super::{IndexEntry, Run, RunNode, SLOT_LINES, find_newest};
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::map::{CACHE_LINE_BYTES, prefetch_lines};

/// Whether a batch of look-ups expects the index nodes in memory or on the disk, which decides how
/// it prefetches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Residence {
    Memory,
    /// The index may be on disk: a batch of look-ups prefetches the leaves of all its keys before
    /// it reads the first leaf.
    Disk,
}

/// One key's descent from the root of a run's newest tree to a leaf.
pub(crate) struct Descent<'r, 'k> {
    pub(crate) key: &'k [u8],
    pub(crate) probe: FilterProbe,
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

    #[inline(always)]
    fn prefetch_slot_line(&self, line: usize) {
        if let Some(run) = self.current_run().filter(|run| line < run.slot_lines()) {
            let offset = self.node_offset + line * CACHE_LINE_BYTES;
            prefetch_lines(run.blob.raw_bytes().get(offset..).unwrap_or_default(), 1);
        }
    }

    #[inline]
    fn prefetch_cells(&self) {
        if let Some(run) = self.current_run()
            && let Some(node) = RunNode::unverified(&run.blob, run.salt, self.node_offset)
        {
            node.prefetch_near(self.key);
        }
    }

    /// Moves one level down. A child on the disk is requested from it.
    #[inline]
    fn step_down(&mut self, residence: Residence) -> Checked<()> {
        let run = self.current_run().expect("invariant: a descent with levels left is in a run");
        let branch = run.node(self.node_offset)?;
        let offset = branch.child_offset(branch.child_index_for(self.key, ChangeId::MAX)?)?;
        self.node_offset = offset;
        self.levels_left -= 1;
        match residence {
            Residence::Disk if self.levels_left == 0 => {
                run.blob.prefetch_from_disk(offset..leaf_end(offset))
            }
            // Frequent reads keep the few higher branches in memory.
            Residence::Disk if self.levels_left == 1 => {
                run.blob.prefetch_from_disk(offset..offset + BRANCH_BYTES);
            }
            _ => {}
        }
        Ok(())
    }

    /// The key's newest index entry, if it has one.
    #[inline]
    pub(crate) fn newest_entry(&self) -> Checked<Option<IndexEntry<'r>>> {
        let Some(run) = self.current_run() else { return Ok(None) };
        let leaf = run.node(self.node_offset)?;
        let index = leaf.count_before(self.key, ChangeId::MAX)?;
        let runs = match leaf.get(index)? {
            Some(entry) if entry.key == self.key => return Ok(Some(entry)),
            // The Bloom filter gave a false positive: only older runs can have the key.
            Some(_) => &self.candidate_runs[..self.candidate_runs.len() - 1],
            // The key may begin the next leaf of this run.
            None => self.candidate_runs,
        };
        find_newest(runs.iter().rev(), self.key, &self.probe, ChangeId::MAX)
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
        probe: FilterProbe::new(KeyHash::of(key)),
        candidate_runs: &[],
        node_offset: 0,
        levels_left: 0,
    };
    let mut descents = Vec::with_capacity(32);
    descents.extend(keys.map(new_descent));
    let mut pending: Vec<&mut Descent<'r, 'k>> = descents.iter_mut().collect();
    // Test the Bloom filters from the newest run to the oldest, and stop for each key at its first
    // match.
    for (run_index, run) in runs.iter().enumerate().rev() {
        // The next run's blocks arrive while this one's are tested.
        if let Some(next_run) = runs[..run_index].last() {
            for descent in &pending {
                next_run.prefetch_filter_block(descent.probe.hash);
            }
        }
        let mut position = 0;
        while let Some(descent) = pending.get_mut(position) {
            if run.may_have(&descent.probe)? {
                descent.candidate_runs = &runs[..=run_index];
                descent.node_offset = run.footer.newest.root_offset as usize;
                descent.levels_left = run.footer.newest.height;
                pending.swap_remove(position);
            } else {
                position += 1;
            }
        }
    }
    // All keys descend one level at a time, so that their cache misses overlap.
    let mut pending: Vec<_> = descents.iter_mut().filter(|it| it.levels_left > 0).collect();
    while !pending.is_empty() {
        for descent in &pending {
            descent.prefetch_cells();
        }
        for descent in &mut pending {
            descent.step_down(residence)?;
        }
        for line in 0..SLOT_LINES[1] {
            for descent in &pending {
                descent.prefetch_slot_line(line);
            }
        }
        pending.retain(|it| it.levels_left > 0);
    }
    // Prefetch within the leaves only if they are in memory: this reads each leaf, and so could
    // wait for the disk.
    if residence == Residence::Memory {
        for descent in &descents {
            descent.prefetch_cells();
        }
    }
    Ok(descents)
}

impl Run {
    /// Starts to read this index run's Bloom filter and what follows it into the page cache.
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
