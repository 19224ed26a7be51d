//! Starts the next job, and installs the results of finished ones.

use std::sync::atomic::Ordering::Relaxed;

use urd_base::coverage::RarePath;
use urd_base::ids::Revision;
use urd_wal::disk::Disk;

use crate::blob::Blob;
use crate::choice::{AllowedJobs, NextJob, choose, runs_to_merge};
use crate::damage::Checked;
use crate::directory::{CHECKPOINT_FILE, EngineError};
use crate::engine::Engine;
use crate::history::{Compaction, HistoryPart, Rewrite, Segment};
use crate::index::{Index, MemoryMerges};
use crate::job::{CheckpointWork, EngineJob, JobKind, JobResult, JobWork, MergedInMemory};
use crate::manifest::Manifest;
use crate::output::{FileRole, FileSource, OutputFile};
use crate::plan::Defragmentation;
use crate::reader::EngineReader;
use crate::run::{Merge, Run, RunFormat, total_bytes, total_entries};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobStatistics {
    /// The number of changes that a compaction has removed.
    pub removed: u64,
}

impl EngineReader {
    /// Plans the files for all data that is only in memory: as many as the segments need, and one
    /// for each index.
    pub(crate) fn plan_flush(
        &self,
        mut allocate_file_number: impl FnMut() -> u64,
    ) -> Vec<OutputFile> {
        let in_memory: Vec<HistoryPart> =
            self.history.parts().skip(self.history.segments_in_files()).cloned().collect();
        let mut outputs = Vec::new();
        let mut rest = &in_memory[..];
        while !rest.is_empty() {
            let (for_one_file, later) =
                rest.split_at(Rewrite::count_fitting_one_file(rest, &self.sizes));
            outputs.push(OutputFile::from_segments(
                allocate_file_number(),
                for_one_file,
                self.format,
            ));
            RarePath::SplitFlush.mark_test_coverage_if(!later.is_empty());
            rest = later;
        }
        for role in [FileRole::Keys, FileRole::Tables] {
            let (index, _compacted_before) = self.index(role);
            if index.runs_in_files() < index.runs.len() {
                outputs.push(self.plan_merge(
                    role,
                    index.runs_in_files()..index.runs.len(),
                    allocate_file_number(),
                ));
            }
        }
        outputs
    }

    fn plan_merge(
        &self,
        role: FileRole,
        positions: std::ops::Range<usize>,
        file_number: u64,
    ) -> OutputFile {
        let (index, compacted_before) = self.index(role);
        let inputs = index.runs[positions.clone()].to_vec();
        let input_bytes = total_bytes(&inputs);
        let input_entries = total_entries(&inputs);
        // Estimate the merged file's size optimistically: assume that this merge drops every
        // obsolete entry of the whole index.
        let obsolete_entries =
            total_entries(&index.runs).saturating_sub(self.entries_after_full_merge(role));
        let estimated_bytes =
            input_bytes / input_entries.max(1) * input_entries.saturating_sub(obsolete_entries);
        let has_filter = positions.start > 0;
        let format = RunFormat::of_file(self.format.salt_for(file_number));
        let merge = Merge::new(inputs, compacted_before, has_filter, format);
        OutputFile::new(role, file_number, FileSource::Merge(Box::new(merge)), estimated_bytes)
    }

    fn entries_after_full_merge(&self, role: FileRole) -> u64 {
        if role == FileRole::Keys { self.history.kept_records } else { self.tables.live_keys }
    }
}

impl Engine {
    /// The next job that can begin now. A checkpoint includes all changes so far, so do not call
    /// this between changes that must become durable together, such as those of one raft entry.
    pub fn next_job(&mut self, allowed: AllowedJobs) -> Option<EngineJob> {
        match choose(&self.plan, &self.data, allowed) {
            NextJob::Compaction { until } => Some(self.begin_compaction(until)),
            NextJob::Checkpoint => Some(self.begin_checkpoint()),
            NextJob::Merge { role, runs } => Some(self.begin_merge(role, runs)),
            NextJob::MergeInMemory { role, runs } => {
                RarePath::MergeForReads.mark_test_coverage();
                let (index, compacted_before) = self.data.index(role);
                let has_filter = true;
                let merge = Merge::new(
                    index.runs[runs].to_vec(),
                    compacted_before,
                    has_filter,
                    RunFormat::Memory,
                );
                let (index, merges) = self.index_mut(role);
                merges.freeze(index);
                let work = JobWork::MergeInMemory(role, Box::new(merge));
                Some(self.plan.register_job(JobKind::MergeInMemory, work, self.data.sizes))
            }
            NextJob::Spill => {
                RarePath::SpillForReads.mark_test_coverage();
                self.plan.has_spilled_for_merge = true;
                Some(self.begin_spill())
            }
            NextJob::MergeForReads { role, runs } => {
                for run in &self.data.index(role).0.runs[runs.clone()] {
                    run.wasted_steps.store(0, Relaxed);
                }
                Some(self.begin_optional(|engine| engine.begin_merge(role, runs)))
            }
            NextJob::Rewrite { segments } => Some(self.begin_rewrite(segments)),
            NextJob::Convert { role, position } => {
                let blob = match role {
                    FileRole::History => &self.data.history.frozen[position].segment.blob,
                    _ => &self.data.index(role).0.runs[position].blob,
                };
                self.plan.tried_conversions.extend(blob.file_id().map(|file| file.number));
                Some(self.begin_optional(|engine| match role {
                    FileRole::History => engine.begin_rewrite(position..position + 1),
                    _ => engine.begin_merge(role, position..position + 1),
                }))
            }
            NextJob::CommitDefragmentation => {
                RarePath::DefragmentationCommit.mark_test_coverage();
                // All old files are copied, so there is nothing left to merge or rewrite.
                self.plan.found_no_merge_or_rewrite = true;
                self.plan.defragmentation =
                    Some(Defragmentation::Commit { last_earlier_job: self.plan.last_job_number });
                Some(self.begin_checkpoint())
            }
            NextJob::Wait => None,
            NextJob::NothingWorthCopying => {
                self.plan.found_no_merge_or_rewrite = true;
                None
            }
        }
    }

    /// The next job that may begin in the middle of a write: a spill once `spill_bytes` are
    /// unwritten, or a merge if an index has more than `runs_max` files.
    pub fn next_job_within_write(&mut self, spill_bytes: u64, runs_max: u64) -> Option<EngineJob> {
        if self.plan.unwritten_bytes >= spill_bytes.max(1) && !self.plan.is_reading_memory() {
            RarePath::Spill.mark_test_coverage();
            return Some(self.begin_spill());
        }
        // The inputs of a merge stay on disk until the next checkpoint, so merge only if it is urgent.
        if self.plan.runs_in_files <= runs_max {
            return None;
        }
        let (role, runs) = [FileRole::Keys, FileRole::Tables]
            .into_iter()
            .find_map(|role| Some((role, runs_to_merge(&self.plan, &self.data, role, false)?)))?;
        Some(self.begin_merge(role, runs))
    }

    fn begin_optional(&mut self, begin: impl FnOnce(&mut Self) -> EngineJob) -> EngineJob {
        let job = begin(self);
        self.plan.optional_jobs.insert(job.number);
        job
    }

    fn begin_rewrite(&mut self, segments: std::ops::Range<usize>) -> EngineJob {
        RarePath::Rewrite.mark_test_coverage();
        let parts = &self.data.history.frozen[segments];
        let output =
            OutputFile::from_segments(self.plan.allocate_file_number(), parts, self.data.format);
        self.plan.register_job(JobKind::Rewrite, JobWork::MergeOrRewrite(output), self.data.sizes)
    }

    fn begin_spill(&mut self) -> EngineJob {
        let work = JobWork::Spill(self.begin_flush());
        self.plan.register_job(JobKind::Spill, work, self.data.sizes)
    }

    fn index_mut(&mut self, role: FileRole) -> (&mut Index, &mut MemoryMerges) {
        if role == FileRole::Keys {
            (&mut self.data.keys, &mut self.key_merges)
        } else {
            (&mut self.data.tables, &mut self.table_merges)
        }
    }

    fn begin_merge(&mut self, role: FileRole, runs: std::ops::Range<usize>) -> EngineJob {
        self.plan.has_spilled_for_merge = false;
        RarePath::MergeOfFiles.mark_test_coverage();
        let output = self.data.plan_merge(role, runs, self.plan.allocate_file_number());
        self.plan.register_job(JobKind::Merge, JobWork::MergeOrRewrite(output), self.data.sizes)
    }

    fn begin_compaction(&mut self, until_revision: Revision) -> EngineJob {
        self.seal_buffers();
        self.plan.is_compaction_next = false;
        let compaction = Compaction::new(&mut self.data.history, until_revision, &self.data.sizes);
        self.plan.register_job(
            JobKind::Compaction,
            JobWork::Compaction(compaction),
            self.data.sizes,
        )
    }

    /// Plans the files of a checkpoint or a spill.
    fn begin_flush(&mut self) -> Vec<OutputFile> {
        assert!(
            !self.plan.is_reading_memory(),
            "invariant: a checkpoint begins after the last checkpoint or compaction has finished"
        );
        debug_assert_eq!(self.plan.flushing_bytes, 0, "invariant: the last checkpoint has ended");
        self.seal_buffers();
        self.debug_check_files();
        self.data.keys.debug_check_count();
        self.data.tables.debug_check_count();
        self.data.history.debug_check_count();
        // The segments and runs that the checkpoint writes must not be merged in memory while it
        // runs.
        self.data.history.freeze();
        self.key_merges.freeze(&self.data.keys);
        self.table_merges.freeze(&self.data.tables);
        let plan = &mut self.plan;
        let outputs = self.data.plan_flush(|| plan.allocate_file_number());
        plan.flushing_bytes = std::mem::take(&mut plan.unwritten_bytes);
        outputs
    }

    /// Begins a checkpoint of all changes so far.
    ///
    /// # Panics
    /// If a checkpoint, a spill or a compaction is under way.
    pub fn begin_checkpoint(&mut self) -> EngineJob {
        let outputs = self.begin_flush();
        let plan = &mut self.plan;
        // This checkpoint deletes the files that are obsolete now. Those that become obsolete later
        // wait for the next one.
        plan.deleting_count = plan.obsolete_files.len();
        plan.is_compaction_next = true;
        let mut manifest = Manifest::of(&self.data);
        let obsolete = plan.obsolete_files.clone();
        manifest.checkpoint_number = plan.checkpoint_number + 1;
        let name = plan.manifest_name.unwrap_or(CHECKPOINT_FILE);
        let work = JobWork::Checkpoint(CheckpointWork { outputs, manifest, name, obsolete });
        plan.register_job(JobKind::Checkpoint, work, self.data.sizes)
    }

    /// Installs the result of a job. Readers see it after the next [`Engine::publish`].
    ///
    /// # Errors
    /// After [`EngineError::Full`] and [`EngineError::Canceled`] the engine goes on. After any
    /// other error it must not be used.
    pub fn finish(&mut self, job_result: JobResult) -> Result<JobStatistics, EngineError> {
        let JobResult { kind, number, files, compaction, merged, result } = job_result;
        let position = self.plan.running.iter().position(|job| job.number == number);
        let job = self.plan.running.remove(position.expect("invariant: the job is of this engine"));
        assert_eq!(job.kind, kind, "invariant: job {number} ends as what it began");
        let mut statistics = JobStatistics::default();
        // The job's result may make another merge or rewrite worthwhile.
        self.plan.found_no_merge_or_rewrite = false;
        for (output, blob) in files {
            // `clear_keys` leaves the tables alone.
            if result.is_err() || job.were_keys_cleared && output.role != FileRole::Tables {
                self.plan.schedule_deletion(output.role, &blob);
            } else {
                self.install_file(&output, blob)?;
            }
        }
        if let Some(MergedInMemory { role, inputs, run }) = merged
            && !(job.were_keys_cleared && role == FileRole::Keys)
        {
            let (index, merges) = self.index_mut(role);
            index.replace_runs(&inputs, run);
            merges.unfreeze();
        }
        if let Some(compaction) = compaction
            && !job.were_keys_cleared
        {
            statistics.removed = compaction.removed_records;
            // Drop the cached key look-ups. Merges may now remove a key's deletion, and a look-up
            // from before that deletion would then show the key as live.
            self.data.keys.cached_look_ups = None;
            let compacted_from = self.data.history.compacted_before;
            for part in compaction.install(&mut self.data.history) {
                self.plan.schedule_deletion(FileRole::History, &part.segment.blob);
            }
            self.data.keys.charge_deletions(compacted_from..self.data.history.compacted_before);
            // Deleted keys leave tombstones in the table of their leases too, all at revision 0.
            self.data.tables.charge_deletions(Revision(0)..Revision(1));
            self.data.bound_live_key_bytes();
        }
        if matches!(kind, JobKind::Checkpoint | JobKind::Spill) {
            self.end_flush(result.is_ok());
        }
        if kind == JobKind::Checkpoint && result.is_ok() {
            self.end_checkpoint(number);
        }
        self.update_file_totals();
        self.debug_check_files();
        let is_optional = self.plan.optional_jobs.remove(&number);
        match result {
            Err(EngineError::Full { .. } | EngineError::Damaged(_)) if is_optional => {
                Ok(statistics)
            }
            result => result.map(|()| statistics),
        }
    }

    fn debug_check_files(&self) {
        let EngineReader { keys, tables, history, .. } = &self.data;
        debug_assert!(
            history.parts().is_sorted_by_key(|part| part.segment.blob.file_id().is_none()),
            "invariant: the segments in files come first"
        );
        debug_assert!(
            [keys, tables]
                .iter()
                .all(|index| index.runs.is_sorted_by_key(|run| run.blob.file_id().is_none())),
            "invariant: the runs in files come first"
        );
        debug_assert!(
            self.data.file_ids().all(|file| file.number < self.plan.next_file_number),
            "invariant: a new file overwrites none that is in use"
        );
    }

    /// Replaces the inputs of `output` with the new file `blob`, and schedules their deletion.
    fn install_file(&mut self, output: &OutputFile, blob: Blob) -> Checked<()> {
        let Self { data, plan, .. } = self;
        let role = output.role;
        if data.expects_scattered_reads() {
            blob.expect_scattered_reads(true);
        }
        match &output.source {
            FileSource::Rewrite(Rewrite { inputs, .. }) => {
                data.history.replace_segments(inputs, Segment::open(blob)?);
                for part in inputs {
                    plan.schedule_deletion(role, &part.segment.blob);
                }
            }
            FileSource::Merge(merge) => {
                let run = Run::open(blob)?;
                if run.is_empty() {
                    RarePath::EmptyMerge.mark_test_coverage();
                    plan.schedule_deletion(role, &run.blob);
                }
                let index = if role == FileRole::Keys { &mut data.keys } else { &mut data.tables };
                index.replace_runs(&merge.inputs, run);
                for run in &merge.inputs {
                    plan.schedule_deletion(role, &run.blob);
                }
            }
            FileSource::Copy { .. } => unreachable!("invariant: only exports copy files"),
        }
        Ok(())
    }

    fn end_flush(&mut self, is_written: bool) {
        self.key_merges.unfreeze();
        self.table_merges.unfreeze();
        let plan = &mut self.plan;
        let flushing_bytes = std::mem::take(&mut plan.flushing_bytes);
        if is_written {
            plan.spilled_bytes += flushing_bytes;
        } else {
            plan.unwritten_bytes += flushing_bytes;
        }
    }

    fn end_checkpoint(&mut self, job_number: u64) {
        let plan = &mut self.plan;
        plan.spilled_bytes = 0;
        plan.checkpoint_number += 1;
        plan.obsolete_files.drain(..plan.deleting_count);
        plan.defragmentation = match plan.defragmentation {
            Some(Defragmentation::Flush { last_earlier_job }) if job_number > last_earlier_job => {
                Some(Defragmentation::Copy { first_new_file: plan.next_file_number })
            }
            Some(Defragmentation::Commit { last_earlier_job }) if job_number > last_earlier_job => {
                None
            }
            other => other,
        };
    }

    /// Lets the next jobs free all space that compacted changes and removed records take. `false`
    /// cancels that.
    pub fn set_defragmenting(&mut self, enabled: bool) {
        // A checkpoint that is already running may lack some data, so it does not count.
        let first_step = Defragmentation::Flush { last_earlier_job: self.plan.last_job_number };
        self.plan.defragmentation = enabled.then_some(first_step);
    }

    pub fn is_defragmenting(&self) -> bool {
        self.plan.defragmentation.is_some()
    }

    pub fn is_job_running(&self, kind: JobKind) -> bool {
        self.plan.is_running(kind)
    }

    pub fn has_jobs(&self) -> bool {
        !self.plan.running.is_empty()
    }

    /// Cancels the running jobs that `should_cancel` selects. Those that still have data to write
    /// end with [`EngineError::Canceled`].
    pub fn cancel(&self, should_cancel: impl Fn(JobKind) -> bool) {
        for job in &self.plan.running {
            if should_cancel(job.kind) {
                job.is_canceled.store(true, Relaxed);
            }
        }
    }

    /// Whether so many changes are in memory that a bulk load should write a checkpoint with
    /// [`Engine::checkpoint_if_full`].
    pub fn is_write_buffer_full(&self) -> bool {
        self.plan.unwritten_bytes >= self.data.sizes.load_bytes
    }

    /// Writes a checkpoint if many changes are in memory. For bulk loads into a directory that is
    /// not used before it is complete. After a checkpoint, also runs the merges and rewrites that
    /// are due.
    pub async fn checkpoint_if_full<D: Disk>(&mut self, disk: &D) -> Result<(), EngineError> {
        let is_memory_full = self.is_write_buffer_full();
        self.run_all_jobs(
            disk,
            AllowedJobs { checkpoint: is_memory_full, compact_until: None, merges: is_memory_full },
        )
        .await
    }

    /// Runs jobs one after the other until none is left, for callers without background tasks, such
    /// as offline tools.
    pub async fn run_all_jobs<D: Disk>(
        &mut self,
        disk: &D,
        mut allowed: AllowedJobs,
    ) -> Result<(), EngineError> {
        while let Some(job) = self.next_job(allowed) {
            if job.kind() == JobKind::Checkpoint {
                // Run only one checkpoint: as long as one is allowed, `next_job` begins another.
                allowed.checkpoint = false;
            }
            let job_result = job.run(disk).await;
            self.finish(job_result)?;
        }
        Ok(())
    }
}
