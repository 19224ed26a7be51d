//! The thresholds of the engine's writer and jobs.

use std::time::Duration;

use crate::blob::PAGE_BYTES;

/// Upper bound of the sizes of segments and writes. Offsets in a segment have 32 bits, and a
/// segment in memory can reach a few times its threshold.
const BYTES_MAX: usize = 256 << 20;
/// A checkpoint, a rewrite, and in each index one merge for each of five sizes of runs.
const JOBS_EXPECTED: u64 = 12;

/// The thresholds at which the engine seals, merges, cuts and pauses. Tests make them small, to
/// reach with little data the code that only large stores reach in production. Pass them to
/// [`Engine::set_sizes`](crate::Engine::set_sizes).
///
/// They are not stored, and no read depends on them: any engine reads the files and snapshots of
/// any other.
///
/// The sizes of a run's nodes are not among them. `FORMAT.md` fixes those, and
/// [`EngineReader::check`](crate::EngineReader::check) relies on that. Long keys give a tall run
/// instead: with a common prefix of 1,000 bytes a branch is full at four children, and 100 entries
/// make three levels of branches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineSizes {
    /// The write buffer of the keys becomes a run at this many entries. It is small because it uses
    /// insertion sort. At least 1.
    pub buffer_entries: usize,
    /// The same for the tables. Their large changes, such as an expiry or the deletion of a directory,
    /// come in order, which makes insertions cheaper than the merges that they save.
    pub table_buffer_entries: usize,
    /// Runs in memory up to this total size are merged in one step. Larger merges proceed
    /// incrementally.
    pub merge_at_once_bytes: u64,
    /// A step of an incremental merge reads at least this much.
    pub merge_step_bytes: usize,
    /// The fixed cost of a merge in memory that range reads pay for, in steps of their cursors. A
    /// cursor reports its wasted steps in portions of a 256th of this.
    pub merge_start_steps: u64,
    /// The size of the history's write buffer. Segments in memory are joined until they have half
    /// of it. From 1 byte to 256 MiB.
    pub memory_segment_bytes: usize,
    /// Size limit of a history file that is made from several segments. From 1 byte to 256 MiB.
    pub file_segment_bytes: u64,
    /// A compaction job ends after about this many changes, at the end of a revision, so that it
    /// does not delay checkpoints long. From 1 to `u32::MAX`.
    pub compaction_changes: usize,
    /// A compaction job also ends this long after its first wait for the I/O budget. Urgent jobs do
    /// not wait, so checkpoints cannot starve a compaction.
    pub compaction_wait: Duration,
    /// Bytes of a new file that are written at a time. Each running job buffers up to twice as much.
    /// A multiple of 4096, from 4096 bytes to 256 MiB.
    pub write_bytes: usize,
    /// A new file is flushed once this much is unflushed, so that a raft log write does not queue
    /// long at the disk.
    pub sync_bytes: usize,
    /// Steps of writing a file between two checks whether its job was canceled. A step reads about
    /// 64 KiB at most. At least 1.
    pub steps_per_cancel_check: usize,
    /// Bytes of changes in memory at which a bulk load, such as a salvage, writes a checkpoint. Each
    /// page of that memory costs a page fault once, and the files should be too large to be joined. At
    /// least 1.
    pub load_bytes: u64,
}

impl EngineSizes {
    /// The default sizes.
    pub const PRODUCTION: Self = Self {
        buffer_entries: 256,
        table_buffer_entries: 4096,
        merge_at_once_bytes: 128 << 10,
        merge_step_bytes: 1024,
        merge_start_steps: 1 << 16,
        memory_segment_bytes: 128 << 10,
        file_segment_bytes: 64 << 20,
        compaction_changes: 1 << 19,
        compaction_wait: Duration::from_secs(1),
        // A huge page: the page cache can keep each write as one, which reduces TLB misses when the
        // file is read.
        write_bytes: 2 << 20,
        sync_bytes: 1 << 20,
        steps_per_cancel_check: 512,
        load_bytes: 24 << 20,
    };

    /// Sizes for tests, which some hundred changes exceed.
    pub const SMALL: Self = Self {
        buffer_entries: 16,
        table_buffer_entries: 16,
        merge_at_once_bytes: 2 << 10,
        merge_step_bytes: 64,
        merge_start_steps: 16,
        memory_segment_bytes: 512,
        file_segment_bytes: 16 << 10,
        compaction_changes: 40,
        write_bytes: PAGE_BYTES,
        sync_bytes: PAGE_BYTES / 2,
        steps_per_cancel_check: 2,
        ..Self::PRODUCTION
    };

    /// The default sizes, with buffers that let all jobs together fit into `job_bytes`.
    pub fn for_job_memory(job_bytes: u64) -> Self {
        let buffer_bytes = (job_bytes / JOBS_EXPECTED / 2).max(PAGE_BYTES as u64);
        let write_bytes = Self::PRODUCTION.write_bytes.min(1 << buffer_bytes.ilog2());
        Self { write_bytes, ..Self::PRODUCTION }
    }

    /// Panics if a size is outside the bounds that its field documents.
    pub(crate) fn assert_valid(&self) {
        assert!(
            self.buffer_entries.min(self.table_buffer_entries) >= 1,
            "invariant: a write buffer takes an entry: {self:?}"
        );
        assert!(
            (1..=BYTES_MAX).contains(&self.memory_segment_bytes)
                && (1..=BYTES_MAX as u64).contains(&self.file_segment_bytes),
            "invariant: a segment takes a record, and its offsets fit 32 bits: {self:?}"
        );
        assert!(
            (1..=u32::MAX as usize).contains(&self.compaction_changes),
            "invariant: a compaction job makes progress, and is bounded: {self:?}"
        );
        assert!(
            (PAGE_BYTES..=BYTES_MAX).contains(&self.write_bytes)
                && self.write_bytes.is_multiple_of(PAGE_BYTES),
            "invariant: a write has whole pages, and is bounded: {self:?}"
        );
        assert!(
            self.steps_per_cancel_check >= 1,
            "invariant: writing a file makes progress: {self:?}"
        );
        assert!(self.load_bytes >= 1, "invariant: a bulk load makes progress: {self:?}");
    }
}

impl Default for EngineSizes {
    fn default() -> Self {
        Self::PRODUCTION
    }
}
