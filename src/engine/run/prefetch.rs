//! Loads what the look-ups of many keys read, into the CPU's cache or from the disk.
//!
//! One look-up misses the cache at a filter, and twice at each of the lower nodes, and each miss waits for the one before. Here
//! all keys take each step together, so their misses overlap.

use std::sync::Arc;

use super::build::leaf_end;
use super::filter::Hash;
use super::node::BRANCH_BYTES;
use super::{Child, Run};
use crate::change::ChangeId;
use crate::map::load_ahead;

/// Smaller runs are in the cache anyway.
const RUN_BYTES_MIN: usize = if cfg!(test) { 100 } else { 256 << 10 };
/// Cache lines with the header and the slots of a usual node.
const SLOT_LINES: usize = 6;

/// Where the nodes are expected to be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Medium {
    Memory,
    /// The leaves are requested, and not waited for.
    Disk,
}

/// `runs` has the oldest one first.
pub(crate) fn prefetch<'a>(runs: &[Arc<Run>], keys: impl Iterator<Item = &'a [u8]>, from: Medium) {
    let large = runs.iter().rposition(|run| run.blob.len() >= RUN_BYTES_MIN);
    let Some(runs) = large.map(|last| &runs[..=last]) else { return };
    let keys: Vec<_> = keys.map(|key| (key, Hash::of(key))).collect();
    for (_, hash) in &keys {
        runs.iter().for_each(|run| run.load_filter(*hash));
    }
    let descents = keys.iter().filter_map(|(key, hash)| {
        let run = runs.iter().rev().find(|run| run.may_have(*hash))?;
        Some((*key, &**run, run.footer.root as usize, run.footer.height))
    });
    let mut descents: Vec<_> = descents.collect();
    while !descents.is_empty() {
        descents.iter().for_each(|(key, run, offset, _)| run.node(*offset).0.load_near(key));
        descents.retain_mut(|(key, run, offset, height)| {
            let Some(below) = height.checked_sub(1) else { return false };
            let (branch, _) = run.node(*offset);
            *offset = Child::of(&branch, branch.covering(key, ChangeId::MAX)).offset as usize;
            *height = below;
            if from == Medium::Disk && below == 0 {
                run.blob.request(*offset..leaf_end(*offset));
                return false;
            }
            // Branches are read so often that they stay in memory.
            if from == Medium::Disk && !run.blob.was_read(*offset) {
                run.blob.request(*offset..*offset + BRANCH_BYTES);
            }
            run.load_slots(*offset);
            true
        });
    }
}

impl Run {
    /// Requests the filter and the checksums of the pages from the disk.
    pub(crate) fn request_filter(&self) {
        self.blob.request(self.end()..self.blob.all().len());
    }

    #[inline]
    pub(crate) fn load_filter(&self, hash: Hash) {
        load_ahead(self.blob.all().get(self.filter_block(hash)..).unwrap_or_default(), 1);
    }

    #[inline]
    pub(super) fn load_slots(&self, node: usize) {
        load_ahead(self.blob.all().get(node..).unwrap_or_default(), SLOT_LINES);
    }
}
