//! Copies the records of adjacent segments that are not dead into one segment. They keep their ids, so the index does not change.

use std::ops::Range;

use super::HistoryPart;
use super::segment::{SPAN_MAX, Slots};
use crate::damage::Checked;
use crate::sizes::EngineSizes;

pub(crate) struct Rewrite {
    pub(crate) inputs: Vec<HistoryPart>,
    /// The position in `inputs` of the segment that is being copied.
    input: usize,
    /// The index in that segment of the next record to copy.
    record: usize,
    /// The end offset of the last record copied from the current input segment. Read-ahead continues from there.
    read: usize,
    slots: Slots,
}

impl Rewrite {
    pub(crate) fn new(inputs: &[HistoryPart]) -> Self {
        Self { inputs: inputs.to_vec(), input: 0, record: 0, read: 0, slots: Slots::default() }
    }

    /// How many leading segments of `parts` fit into one history file. At least one, unless `parts` is empty.
    pub(crate) fn fitting(parts: &[HistoryPart], sizes: &EngineSizes) -> usize {
        let mut bytes = 0;
        let fit = parts.iter().take_while(|part| {
            bytes += part.live_bytes();
            bytes <= sizes.file_segment_bytes
                && part.segment.last.revision - parts[0].first.revision <= SPAN_MAX
        });
        fit.count().max(1).min(parts.len())
    }

    /// Appends about `bytes` more bytes of the rewritten history segment to `out`. True once that segment is complete.
    pub(crate) fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> Checked<bool> {
        let end = out.len().saturating_add(bytes);
        while let Some(part) = self.inputs.get(self.input) {
            let records = part.segment.records();
            for index in (self.record..records.len()).filter(|index| !part.is_dead(*index)) {
                if out.len() >= end {
                    self.record = index;
                    return Ok(false);
                }
                // Read ahead even across dead records, which are not copied: a sequential read is faster than a seek.
                let until = records.range(index)?.end;
                part.segment.blob.read_ahead(self.read, until);
                self.read = until;
                let (change, record) = records.read(index)?;
                out.extend_from_slice(record);
                self.slots.push(change.id, record.len());
            }
            self.input += 1;
            self.record = 0;
            self.read = 0;
        }
        self.slots.finish(out);
        Ok(true)
    }
}

/// Finds the first range of history segments that is worth rewriting as one: segments with many dead records (`is_sparse`) and
/// their small neighbours, or at least four small ones of a similar size. So each rewrite either frees space or doubles a
/// segment's size, which bounds write amplification.
pub(crate) fn worth_rewriting(
    parts: &[HistoryPart],
    sizes: &EngineSizes,
    is_sparse: impl Fn(&HistoryPart) -> bool,
) -> Option<Range<usize>> {
    let is_small = |part: &HistoryPart| part.live_bytes() <= sizes.file_segment_bytes / 8;
    for first in 0..parts.len() {
        let rest = &parts[first..first + Rewrite::fitting(&parts[first..], sizes)];
        let count = rest.iter().take_while(|part| is_sparse(part) || is_small(part)).count();
        let mut sum = 0;
        let mut largest = 0;
        let begins_sparse = is_sparse(&parts[first]);
        let mut most = 0;
        for (before, part) in rest[..count].iter().enumerate() {
            sum += part.live_bytes();
            largest = largest.max(part.live_bytes());
            if begins_sparse && is_sparse(part) || before >= 3 && largest * 2 <= sum {
                most = before + 1;
            }
        }
        if most > 0 {
            return Some(first..first + most);
        }
    }
    None
}
