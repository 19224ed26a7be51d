//! Merges adjacent runs into one, in steps.
//!
//! Of a key's changes below the revision `compacted_before`, only the newest can still be read. It replaces all of them, with
//! the sum of their weights. If the key was live neither before nor after them, nothing stays.

use std::sync::Arc;

use super::build::RunBuilder;
use super::queue::{Direction, RunQueue, enqueue};
use super::{IndexEntry, Run, RunNode, filter, total_bytes, total_entries};
use crate::blob::Blob;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::numbers::NUMBER_LIMIT;

pub(crate) struct Merge {
    /// The runs to merge, the oldest first.
    pub(crate) inputs: Vec<Arc<Run>>,
    /// Where the merge resumes in each input run: the byte offset of a node, and the index of the next entry in that node.
    places: Vec<(usize, usize)>,
    builder: RunBuilder,
    compacted_before: u64,
}

/// A sequential reader of the index entries of one input run of a merge. It checks the run for damage as it reads.
struct Scan<'a> {
    /// The run that is read. `None` if the input is a single leaf of new index entries that are in no run yet.
    run: Option<&'a Run>,
    node: RunNode<'a>,
    offset: usize,
    next: usize,
    index: usize,
    /// This input run's next index entry to merge, decoded and as encoded bytes. `None` at the end of the run.
    cell: Option<(IndexEntry<'a>, &'a [u8])>,
}

impl<'a> Scan<'a> {
    /// Begins at entry `index` of the first leaf at or after the byte `offset`.
    fn at(run: &'a Run, offset: usize, index: usize) -> Checked<Self> {
        let node = RunNode::default();
        let mut scan = Self { run: Some(run), node, offset, next: offset, index, cell: None };
        scan.next_leaf(index)?;
        scan.load()?;
        Ok(scan)
    }

    fn next_leaf(&mut self, index: usize) -> Checked<()> {
        self.node = RunNode::default();
        self.offset = self.next;
        self.index = index;
        let Some(run) = self.run else { return Ok(()) };
        while self.offset < run.end() {
            let (node, next) = run.try_node(self.offset, Blob::verified)?;
            run.blob.read_ahead(self.offset, next);
            self.next = next;
            if !node.is_branch() {
                self.node = node;
                break;
            }
            self.offset = next;
        }
        Ok(())
    }

    #[inline(always)]
    fn load(&mut self) -> Checked<()> {
        if self.index >= self.node.len() {
            self.next_leaf(0)?;
            if self.node.len() == 0 {
                self.cell = None;
                return Ok(());
            }
        }
        self.cell = self.node.try_cell(self.index);
        match (&self.cell, self.run) {
            (None, Some(run)) => Err(run.blob.damage(self.offset, "an invalid cell")),
            _ => Ok(()),
        }
    }

    #[inline(always)]
    fn step(&mut self) -> Checked<()> {
        self.index += 1;
        self.load()
    }
}

impl Merge {
    /// Begins a merge of `inputs`. `has_filter` gives the new run a Bloom filter. The index's oldest run needs none, since nearly
    /// all look-ups that reach it find their key.
    pub(crate) fn new(inputs: Vec<Arc<Run>>, compacted_before: u64, has_filter: bool) -> Self {
        let filter_bytes = if has_filter { filter::bytes_for(total_entries(&inputs)) } else { 0 };
        let builder = RunBuilder::new(filter_bytes, compacted_before);
        Self { places: vec![(0, 0); inputs.len()], inputs, builder, compacted_before }
    }

    /// Merges about `bytes` of input entries, and appends the new run's next bytes to `out`. True once the merge is complete.
    pub(crate) fn step(&mut self, bytes: usize, out: &mut Vec<u8>) -> Checked<bool> {
        let inputs = self.inputs.iter().zip(&self.places);
        let scans = inputs.map(|(run, &(offset, index))| Scan::at(run, offset, index));
        let mut scans = scans.collect::<Checked<Vec<_>>>()?;
        let is_complete = merge(&mut scans, self.compacted_before, bytes, &mut self.builder, out)?;
        self.places = scans.iter().map(|scan| (scan.offset, scan.index)).collect();
        Ok(is_complete)
    }

    /// Merges `runs` and the newer entries of `leaf` in one step. Returns the bytes of the new run.
    pub(crate) fn at_once(
        runs: &[Arc<Run>],
        leaf: RunNode<'_>,
        compacted_before: u64,
    ) -> Checked<Vec<u8>> {
        let mut scans = runs.iter().map(|run| Scan::at(run, 0, 0)).collect::<Checked<Vec<_>>>()?;
        let mut scan = Scan { run: None, node: leaf, offset: 0, next: 0, index: 0, cell: None };
        scan.load()?;
        scans.push(scan);
        let entries = total_entries(runs) + leaf.len() as u64;
        let mut builder = RunBuilder::new(filter::bytes_for(entries), compacted_before);
        let mut out = Vec::with_capacity(total_bytes(runs) as usize + 64 * leaf.len() + 256);
        merge(&mut scans, compacted_before, usize::MAX, &mut builder, &mut out)?;
        Ok(out)
    }
}

/// The unfinished inputs of a merge, by their positions among its scans.
struct Order<'a>(RunQueue<'a>);

impl<'a> Order<'a> {
    /// Puts input run `number` into the merge's priority queue, by its current key.
    #[inline(always)]
    fn insert(&mut self, scans: &[Scan<'a>], number: usize) {
        let Some((IndexEntry { key, .. }, _)) = scans[number].cell else { return };
        enqueue(&mut self.0, key, number, Direction::Ascending);
    }

    /// Takes the next entry in merge order from its input run: (entry, its encoded bytes). `None` once all inputs are read.
    #[inline(always)]
    fn take(&mut self, scans: &mut [Scan<'a>]) -> Checked<Option<(IndexEntry<'a>, &'a [u8])>> {
        let Some((_, number)) = self.0.pop() else { return Ok(None) };
        let cell = scans[number].cell;
        scans[number].step()?;
        self.insert(scans, number);
        Ok(cell)
    }
}

fn merge(
    scans: &mut [Scan<'_>],
    compacted_before: u64,
    mut bytes: usize,
    builder: &mut RunBuilder,
    out: &mut Vec<u8>,
) -> Checked<bool> {
    let mut order = Order(Vec::with_capacity(scans.len()));
    for number in 0..scans.len() {
        order.insert(scans, number);
    }
    while bytes > 0
        && let Some((mut entry, cell)) = order.take(scans)?
    {
        let was_live = entry.was_live;
        bytes = bytes.saturating_sub(cell.len());
        if entry.id.revision < compacted_before {
            while order.0.last().is_some_and(|(key, _)| *key == entry.key)
                && let Some((older, cell)) = order.take(scans)?
            {
                entry.was_live = older.was_live;
                bytes = bytes.saturating_sub(cell.len());
            }
            if !entry.is_live && !entry.was_live {
                continue;
            }
        }
        // An entry that has taken over the weight of older ones must be encoded again.
        let cell = if entry.was_live == was_live { Some(cell) } else { None };
        builder.push(&entry, cell, out);
    }
    if order.0.is_empty() {
        builder.finish(out);
    }
    Ok(order.0.is_empty())
}

impl Run {
    /// Verifies the whole run: its entries must be sorted, and encoding them again must give the same bytes.
    pub(crate) fn check(&self) -> Checked<()> {
        let mut builder =
            RunBuilder::new(self.footer.filter_bytes as usize, self.footer.compacted_before);
        let mut scan = Scan::at(self, 0, 0)?;
        let mut out = Vec::new();
        let mut offset = 0;
        let mut compare = |out: &mut Vec<u8>| {
            if self.blob.verified(offset..offset + out.len())? != &out[..] {
                return Err(self.blob.damage(offset, "the nodes do not match the entries"));
            }
            offset += out.len();
            out.clear();
            Ok(offset)
        };
        let mut last: Option<IndexEntry<'_>> = None;
        while let Some((entry, _)) = scan.cell {
            let is_next = last.is_none_or(|last| last.order(entry.key, entry.id).is_lt());
            if !is_next || entry.id >= ChangeId::first_of(NUMBER_LIMIT) {
                return Err(self.blob.damage(scan.offset, "an entry is out of order"));
            }
            builder.push(&entry, None, &mut out);
            if !out.is_empty() {
                compare(&mut out)?;
            }
            last = Some(entry);
            scan.step()?;
        }
        builder.finish(&mut out);
        if compare(&mut out)? != self.blob.len() {
            return Err(self.blob.damage(self.end(), "the run is longer than its entries"));
        }
        Ok(())
    }
}
