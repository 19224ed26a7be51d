//! Begins the next job, and takes over the results of finished ones.

use std::sync::atomic::Ordering::Relaxed;

use urd_base::coverage::RarePath;
use urd_wal::disk::Disk;

use crate::blob::Blob;
use crate::choice::{AllowedJobs, NextJob, choose};
use crate::damage::Checked;
use crate::directory::{CHECKPOINT_FILE, EngineError};
use crate::engine::Engine;
use crate::history::{Compaction, HistoryPart, Rewrite, Segment};
use crate::job::{EngineJob, JobKind, JobResult, JobWork};
use crate::manifest::Manifest;
use crate::output::{FileRole, FileSource, OutputFile};
use crate::plan::Defragmentation;
use crate::reader::EngineReader;
use crate::run::{Merge, Run, total_bytes, total_entries};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobStatistics {
    /// The number of changes that a compaction has removed.
    pub removed: u64,
}

impl EngineReader {
    /// Plans the files for all segments and runs that are only in memory. `number` allocates a file number.
    pub(crate) fn flush(&self, mut number: impl FnMut() -> u64) -> Vec<OutputFile> {
        let parts: Vec<HistoryPart> =
            self.history.parts().skip(self.history.files()).cloned().collect();
        let mut outputs = Vec::new();
        let mut rest = &parts[..];
        while !rest.is_empty() {
            let (fitting, later) = rest.split_at(Rewrite::fitting(rest, &self.sizes));
            outputs.push(OutputFile::of_parts(number(), fitting));
            RarePath::SplitFlush.mark_if(!later.is_empty());
            rest = later;
        }
        for role in [FileRole::Keys, FileRole::Tables] {
            let (index, _) = self.index(role);
            if index.files() < index.runs.len() {
                outputs.push(self.merge(role, index.files()..index.runs.len(), number()));
            }
        }
        outputs
    }

    /// Plans the file `number` that merges the runs at the positions `runs` in the index of `role`. Writes nothing yet.
    fn merge(&self, role: FileRole, runs: std::ops::Range<usize>, number: u64) -> OutputFile {
        let (index, compacted_before) = self.index(role);
        let inputs = index.runs[runs.clone()].to_vec();
        let bytes = total_bytes(&inputs);
        let entries = total_entries(&inputs);
        // Estimate the merged file's size optimistically: assume that this merge drops every obsolete entry of the whole index.
        let garbage = total_entries(&index.runs).saturating_sub(self.kept(role));
        let estimate = bytes / entries.max(1) * entries.saturating_sub(garbage);
        // The oldest run gets no Bloom filter: nearly all look-ups that reach it find their key.
        let merge = Merge::new(inputs, compacted_before, runs.start > 0);
        OutputFile::new(role, number, FileSource::Merge(Box::new(merge)), estimate)
    }

    /// The number of entries that the index of `role` would have after a merge of all its runs.
    fn kept(&self, role: FileRole) -> u64 {
        if role == FileRole::Keys { self.history.kept } else { self.tables.live }
    }
}

impl Engine {
    /// The next job that can begin now. A checkpoint includes all changes so far, so do not call this between changes that must
    /// become durable together, such as those of one raft entry.
    pub fn next_job(&mut self, allowed: AllowedJobs) -> Option<EngineJob> {
        match choose(&self.plan, &self.data, allowed) {
            NextJob::Compaction { until } => Some(self.begin_compaction(until)),
            NextJob::Checkpoint => Some(self.begin_checkpoint()),
            NextJob::Merge { role, runs } => {
                RarePath::MergeOfFiles.mark();
                let output = self.data.merge(role, runs, self.plan.file_number());
                Some(self.plan.begin(JobKind::Merge, JobWork::Output(output), self.data.sizes))
            }
            NextJob::Rewrite { segments } => {
                RarePath::Rewrite.mark();
                let parts = &self.data.history.sealed[segments];
                let output = OutputFile::of_parts(self.plan.file_number(), parts);
                Some(self.plan.begin(JobKind::Rewrite, JobWork::Output(output), self.data.sizes))
            }
            NextJob::CommitDefragmentation => {
                RarePath::DefragmentationCommit.mark();
                self.plan.is_idle = true;
                self.plan.defragmentation = Some(Defragmentation::Commit { after: self.plan.jobs });
                Some(self.begin_checkpoint())
            }
            NextJob::Wait => None,
            NextJob::Idle => {
                self.plan.is_idle = true;
                None
            }
        }
    }

    fn begin_compaction(&mut self, until: u64) -> EngineJob {
        self.seal();
        self.plan.is_compaction_next = false;
        let compaction = Compaction::new(&mut self.data.history, until, &self.data.sizes);
        self.plan.begin(JobKind::Compaction, JobWork::Compaction(compaction), self.data.sizes)
    }

    /// Begins a checkpoint of all changes so far.
    ///
    /// # Panics
    /// If a checkpoint or a compaction is under way.
    pub fn begin_checkpoint(&mut self) -> EngineJob {
        assert!(
            !self.plan.is_running(JobKind::Checkpoint)
                && !self.plan.is_running(JobKind::Compaction),
            "invariant: a checkpoint begins after the last checkpoint or compaction has finished"
        );
        debug_assert_eq!(self.plan.flushing_bytes, 0, "invariant: the last checkpoint has ended");
        self.seal();
        self.check_files();
        self.data.keys.check_count();
        self.data.tables.check_count();
        self.data.history.check_count();
        self.data.history.freeze();
        self.key_merges.freeze(&self.data.keys);
        self.table_merges.freeze(&self.data.tables);
        let plan = &mut self.plan;
        let outputs = self.data.flush(|| plan.file_number());
        plan.flushing_bytes = std::mem::take(&mut plan.unwritten_bytes);
        plan.deleting = plan.obsolete.len();
        plan.is_compaction_next = true;
        let mut manifest = Manifest::of(&self.data);
        let obsolete = plan.obsolete.clone();
        manifest.number = plan.checkpoint + 1;
        let name = plan.manifest.unwrap_or(CHECKPOINT_FILE);
        let work = JobWork::Checkpoint { outputs, manifest, name, obsolete };
        plan.begin(JobKind::Checkpoint, work, self.data.sizes)
    }

    /// Installs the result of a job. Readers see it after the next [`Engine::publish`].
    ///
    /// # Errors
    /// After [`EngineError::Full`] and [`EngineError::Canceled`] the engine goes on. After any other error it must not be used.
    pub fn finish(&mut self, done: JobResult) -> Result<JobStatistics, EngineError> {
        let JobResult { kind, number, files, compacted, result } = done;
        let position = self.plan.running.iter().position(|job| job.number == number);
        let job = self.plan.running.remove(position.expect("invariant: the job is of this engine"));
        assert_eq!(job.kind, kind, "invariant: job {number} ends as what it began");
        let mut finished = JobStatistics::default();
        self.plan.is_idle = false;
        for (output, blob) in files {
            // Schedule the file for deletion if its job has failed, or if `clear_keys` has dropped its data meanwhile (stale).
            if result.is_err() || job.is_stale && output.role != FileRole::Tables {
                self.plan.retire(output.role, &blob);
            } else {
                self.install(&output, blob)?;
            }
        }
        if let Some(compacted) = compacted
            && !job.is_stale
        {
            finished.removed = compacted.changes;
            // Drop the cached key look-ups. Merges may now remove a key's deletion, and a look-up from before that deletion would
            // then show the key as live.
            self.data.keys.found = None;
            for part in compacted.install(&mut self.data.history) {
                self.plan.retire(FileRole::History, &part.segment.blob);
            }
        }
        if kind == JobKind::Checkpoint {
            self.end_checkpoint(number, result.is_ok());
        }
        self.count_files();
        self.check_files();
        result.map(|()| finished)
    }

    /// Asserts, in debug builds, that data in files precede data in memory, and that no file number is used again.
    fn check_files(&self) {
        let EngineReader { keys, tables, history, .. } = &self.data;
        debug_assert!(
            history.parts().is_sorted_by_key(|part| part.segment.blob.file().is_none()),
            "invariant: the segments in files come first"
        );
        debug_assert!(
            [keys, tables]
                .iter()
                .all(|index| index.runs.is_sorted_by_key(|run| run.blob.file().is_none())),
            "invariant: the runs in files come first"
        );
        debug_assert!(
            self.data.blobs().filter_map(Blob::file).all(|file| file.number < self.plan.next_file),
            "invariant: a new file overwrites none that is in use"
        );
    }

    /// Puts `blob`, the file that a job has written for `output`, in the place of the segments or runs that it was made from.
    /// Schedules their files for deletion by the next checkpoint, and the new one too if it is an empty run.
    fn install(&mut self, output: &OutputFile, blob: Blob) -> Checked<()> {
        let data = &mut self.data;
        let plan = &mut self.plan;
        let role = output.role;
        if data.expects_scattered_reads() {
            blob.expect_scattered_reads(true);
        }
        match &output.source {
            FileSource::Rewrite(Rewrite { inputs, .. }) => {
                data.history.replace(inputs, Segment::open(blob)?);
                for part in inputs {
                    plan.retire(role, &part.segment.blob);
                }
            }
            FileSource::Merge(merge) => {
                let run = Run::open(blob)?;
                if run.is_empty() {
                    RarePath::EmptyMerge.mark();
                    plan.retire(role, &run.blob);
                }
                let index = if role == FileRole::Keys { &mut data.keys } else { &mut data.tables };
                index.replace(&merge.inputs, run);
                for run in &merge.inputs {
                    plan.retire(role, &run.blob);
                }
            }
            FileSource::Copy(..) => unreachable!("invariant: only exports copy files"),
        }
        Ok(())
    }

    /// Records the end of the checkpoint with the job number `number`. If it has failed, its data count as unwritten again. If it
    /// is durable, forgets the files that it has deleted, and advances a defragmentation that has waited for it.
    fn end_checkpoint(&mut self, number: u64, is_durable: bool) {
        self.key_merges.thaw();
        self.table_merges.thaw();
        let plan = &mut self.plan;
        let flushing = std::mem::take(&mut plan.flushing_bytes);
        if !is_durable {
            plan.unwritten_bytes += flushing;
            return;
        }
        plan.checkpoint += 1;
        plan.obsolete.drain(..plan.deleting);
        plan.defragmentation = match plan.defragmentation {
            Some(Defragmentation::Flush { after }) if number > after => {
                Some(Defragmentation::Copy { before: plan.next_file })
            }
            Some(Defragmentation::Commit { after }) if number > after => None,
            other => other,
        };
    }

    /// Lets the next jobs free all space that dead changes and removed records take. `false` cancels the defragmentation.
    pub fn set_defragmenting(&mut self, enabled: bool) {
        let first_step = Defragmentation::Flush { after: self.plan.jobs };
        self.plan.defragmentation = if enabled { Some(first_step) } else { None };
    }

    pub fn is_defragmenting(&self) -> bool {
        self.plan.defragmentation.is_some()
    }

    /// Whether a job of this kind is under way.
    pub fn is_job_running(&self, kind: JobKind) -> bool {
        self.plan.is_running(kind)
    }

    pub fn has_jobs(&self) -> bool {
        !self.plan.running.is_empty()
    }

    /// Cancels the running jobs that `is_canceled` selects. Those that still have data to write end with
    /// [`EngineError::Canceled`].
    pub fn cancel(&self, is_canceled: impl Fn(JobKind) -> bool) {
        for job in &self.plan.running {
            if is_canceled(job.kind) {
                job.is_canceled.store(true, Relaxed);
            }
        }
    }

    /// Whether so many changes are in memory that a bulk load should write a checkpoint with [`Engine::checkpoint_if_full`].
    pub fn is_full(&self) -> bool {
        self.plan.unwritten_bytes >= self.data.sizes.load_bytes
    }

    /// Writes a checkpoint if many changes are in memory. For bulk loads into a directory that is not used before it is complete.
    pub async fn checkpoint_if_full<D: Disk>(&mut self, disk: &D) -> Result<(), EngineError> {
        let checkpoint = self.is_full();
        self.run_all_jobs(disk, AllowedJobs { checkpoint, compacted: None, merges: checkpoint })
            .await
    }

    /// Runs jobs one after the other until none is left, for callers without background tasks, such as offline tools.
    pub async fn run_all_jobs<D: Disk>(
        &mut self,
        disk: &D,
        mut wanted: AllowedJobs,
    ) -> Result<(), EngineError> {
        while let Some(job) = self.next_job(wanted) {
            if job.kind() == JobKind::Checkpoint {
                wanted.checkpoint = false;
            }
            let done = job.run(disk).await;
            self.finish(done)?;
        }
        Ok(())
    }
}
