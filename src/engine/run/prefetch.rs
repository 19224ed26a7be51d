//! Loads what the look-ups of many keys read into the CPU's cache.
//!
//! One look-up misses the cache at a filter, and twice at each of the lower nodes, and each miss waits for the one before. Here
//! all keys take each step together, so their misses overlap.

use std::sync::Arc;

use super::filter::Hash;
use super::{Child, Run};
use crate::change::ChangeId;

/// Smaller runs are in the cache anyway.
const RUN_BYTES_MIN: usize = if cfg!(test) { 100 } else { 1 << 20 };
/// Cache lines with the header and the slots of a usual node.
const SLOT_LINES: usize = 6;

/// `runs` has the oldest one first.
pub(crate) fn prefetch<'a>(runs: &[Arc<Run>], keys: impl Iterator<Item = &'a [u8]>) {
    let large = runs.iter().rposition(|run| run.blob.len() >= RUN_BYTES_MIN);
    let Some(runs) = large.map(|last| &runs[..=last]) else { return };
    let keys: Vec<_> = keys.map(|key| (key, Hash::of(key))).collect();
    let mut sum = 0;
    for run in runs {
        sum ^= keys.iter().fold(0, |sum, (_, hash)| sum ^ run.touch(run.filter_block(*hash), 1));
    }
    let descents = keys.iter().filter_map(|(key, hash)| {
        let run = runs.iter().rev().find(|run| run.may_have(*hash))?;
        Some((*key, &**run, run.footer.root as usize))
    });
    let mut descents: Vec<_> = descents.collect();
    while !descents.is_empty() {
        sum ^=
            descents.iter().fold(0, |sum, (_, run, offset)| sum ^ run.touch(*offset, SLOT_LINES));
        sum ^= descents
            .iter()
            .fold(0, |sum, (key, run, offset)| sum ^ run.node(*offset).0.touch_near(key));
        descents.retain_mut(|(key, run, offset)| {
            let (node, _) = run.node(*offset);
            if node.is_branch() {
                *offset = Child::of(&node, node.covering(key, ChangeId::MAX)).offset as usize;
            }
            node.is_branch()
        });
    }
    std::hint::black_box(sum);
}

impl Run {
    /// Reads a byte of each of some cache lines.
    #[inline]
    fn touch(&self, offset: usize, lines: usize) -> u8 {
        let bytes = self.blob.unverified(offset..self.blob.len()).unwrap_or_default();
        bytes.iter().step_by(64).take(lines).fold(0, |sum, byte| sum ^ byte)
    }
}
