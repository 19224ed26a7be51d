//! Copies the kept records of adjacent segments into one segment. Their ids stay the same, so the
//! index does not change.

use std::collections::BTreeMap;
use std::ops::Range;

use super::HistoryPart;
use super::segment::{REVISION_SPAN_MAX, SlotTable};
use crate::blocks::Salt;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::sizes::EngineSizes;

/// Fewest small segments that are rewritten only to join them.
const JOINED_SEGMENTS_MIN: usize = 4;

/// Intact copies of damaged records from other members, as
/// [`EngineReader::record`](crate::EngineReader::record) returns them.
pub type Replacements = BTreeMap<ChangeId, Vec<u8>>;

#[derive(Default)]
pub(crate) struct Rewrite {
    pub(crate) inputs: Vec<HistoryPart>,
    /// Records that are written in the place of damaged ones.
    replacements: Replacements,
    input_index: usize,
    next_record_index: usize,
    /// The end offset of the last record copied from the current input segment. Read-ahead
    /// continues from there.
    read_ahead_offset: usize,
    slot_table: SlotTable,
    salt: Option<Salt>,
}

impl Rewrite {
    pub(crate) fn new(inputs: &[HistoryPart], salt: Option<Salt>) -> Self {
        Self { inputs: inputs.to_vec(), salt, ..Self::default() }
    }

    pub(crate) fn replacing(self, replacements: Replacements) -> Self {
        Self { replacements, ..self }
    }

    /// How many leading segments of `parts` fit into one file. At least one, unless `parts` is
    /// empty.
    pub(crate) fn count_fitting_one_file(parts: &[HistoryPart], sizes: &EngineSizes) -> usize {
        let mut total_bytes = 0;
        let fitting = parts.iter().take_while(|part| {
            total_bytes += part.bytes_without_dead();
            total_bytes <= sizes.file_segment_bytes
                && part.segment.last_id.revision.0 - parts[0].first_id.revision.0
                    <= REVISION_SPAN_MAX
        });
        fitting.count().max(1).min(parts.len())
    }

    /// Appends about `bytes` of the new segment to `out`, and returns whether it is complete.
    pub(crate) fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> Checked<bool> {
        let out_bytes_max = out.len().saturating_add(bytes);
        while let Some(part) = self.inputs.get(self.input_index) {
            let records = part.records();
            for index in
                (self.next_record_index..records.len()).filter(|index| !records.is_dead(*index))
            {
                if out.len() >= out_bytes_max {
                    self.next_record_index = index;
                    return Ok(false);
                }
                // Read ahead even across dead records, which are not copied: a sequential read is
                // faster than a seek.
                let (id, range) = records.id_and_range(index)?;
                part.segment.blob.read_ahead(self.read_ahead_offset, range.end);
                self.read_ahead_offset = range.end;
                let record = match records.bytes_to_copy(id, range) {
                    Ok(record) => record,
                    Err(damage) => self.replacements.get(&id).ok_or(damage)?,
                };
                out.extend_from_slice(record);
                self.slot_table.push(id, record.len());
            }
            self.input_index += 1;
            self.next_record_index = 0;
            self.read_ahead_offset = 0;
        }
        self.slot_table.finish(self.salt, out);
        Ok(true)
    }
}

/// Finds the first range of history segments that is worth rewriting as one: segments with many
/// compacted records (`is_sparse`) and the small ones between them, or at least four small ones of
/// a similar size. So each rewrite either frees space or doubles a segment's size, which bounds
/// write amplification.
pub(crate) fn range_worth_rewriting(
    parts: &[HistoryPart],
    sizes: &EngineSizes,
    is_sparse: impl Fn(&HistoryPart) -> bool,
) -> Option<Range<usize>> {
    let is_small = |part: &HistoryPart| part.bytes_without_dead() <= sizes.file_segment_bytes / 8;
    for first in 0..parts.len() {
        let fitting =
            &parts[first..first + Rewrite::count_fitting_one_file(&parts[first..], sizes)];
        let candidates = fitting.iter().take_while(|part| is_sparse(part) || is_small(part));
        let mut total_bytes = 0;
        let mut largest_bytes = 0;
        let mut chosen_count = 0;
        for (count, part) in (1..).zip(candidates) {
            total_bytes += part.bytes_without_dead();
            largest_bytes = largest_bytes.max(part.bytes_without_dead());
            // A dense segment at either end would be copied for little gain.
            let frees_space = is_sparse(&parts[first]) && is_sparse(part);
            let doubles_size = count >= JOINED_SEGMENTS_MIN && largest_bytes * 2 <= total_bytes;
            if frees_space || doubles_size {
                chosen_count = count;
            }
        }
        if chosen_count > 0 {
            return Some(first..first + chosen_count);
        }
    }
    None
}
