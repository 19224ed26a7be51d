//! The state of the background work.
//!
//! Merges of different runs, one rewrite and one checkpoint may run at the same time. A compaction
//! can change the bitmap of any segment, so it excludes rewrites and checkpoints. A spill or a
//! merge in memory takes the place of a checkpoint.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::blob::{Blob, FileId};
use crate::job::{EngineJob, JobKind, JobWork};
use crate::output::{FileRole, FileSource, OutputFile};
use crate::reader::EngineReader;
use crate::run::Run;
use crate::sizes::EngineSizes;

/// The jobs that read the segments or runs in memory, of which only one runs at a time.
const READERS_OF_MEMORY: [JobKind; 4] =
    [JobKind::Checkpoint, JobKind::Spill, JobKind::Compaction, JobKind::MergeInMemory];

pub(crate) struct RunningJob {
    pub(crate) number: u64,
    pub(crate) kind: JobKind,
    /// The input runs, if the job is a merge.
    pub(crate) input_runs: Vec<Arc<Run>>,
    pub(crate) is_canceled: Arc<AtomicBool>,
    /// Whether `Engine::clear_keys` was called during this job. History or key index files that the
    /// job writes are discarded.
    pub(crate) were_keys_cleared: bool,
}

/// The steps of a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defragmentation {
    /// Step 1: write the data in memory to files. Ends with the first checkpoint whose job number
    /// is above `last_earlier_job`.
    Flush { last_earlier_job: u64 },
    /// Step 2: copy the kept data of the files with numbers below `first_new_file`.
    Copy { first_new_file: u64 },
    /// Step 3: delete the old files. Ends with the first checkpoint whose job number is above
    /// `last_earlier_job`.
    Commit { last_earlier_job: u64 },
}

/// The engine's running background jobs, and the files that the next checkpoints write or delete.
#[derive(Default)]
pub(crate) struct JobPlan {
    pub(crate) running: Vec<RunningJob>,
    pub(crate) last_job_number: u64,
    pub(crate) next_file_number: u64,
    /// The number of the newest durable checkpoint.
    pub(crate) checkpoint_number: u64,
    /// The manifest's file name, if it is not [`CHECKPOINT_FILE`](crate::CHECKPOINT_FILE).
    pub(crate) manifest_name: Option<&'static str>,
    /// Files that are not used any more. The checkpoint under way deletes the first
    /// `deleting_count` of them.
    pub(crate) obsolete_files: Vec<(FileRole, FileId)>,
    pub(crate) deleting_count: usize,
    pub(crate) defragmentation: Option<Defragmentation>,
    /// Whether the last search for files to merge or rewrite found none, and no job has finished
    /// since. Saves a new search.
    pub(crate) found_no_merge_or_rewrite: bool,
    /// Whether a compaction goes before a due checkpoint.
    pub(crate) is_compaction_next: bool,
    /// Whether the spill before a merge for range reads has begun, and no merge since.
    pub(crate) has_spilled_for_merge: bool,
    /// The running jobs that only make reads faster. One that finds no space or meets damage is simply
    /// dropped. Reads and scrubs report damage, and a single member must be able to serve the rest.
    pub(crate) optional_jobs: BTreeSet<u64>,
    /// The numbers of the files whose conversion has begun. One that fails waits for the next start.
    pub(crate) tried_conversions: BTreeSet<u64>,
    pub(crate) unwritten_bytes: u64,
    pub(crate) flushing_bytes: u64,
    pub(crate) spilled_bytes: u64,
    pub(crate) file_count: u64,
    /// Of the index that has more.
    pub(crate) runs_in_files: u64,
    pub(crate) file_bytes: u64,
}

impl JobPlan {
    pub(crate) fn obsolete_bytes(&self) -> u64 {
        self.obsolete_files.iter().map(|(_, file)| file.bytes).sum()
    }

    pub(crate) fn is_running(&self, kind: JobKind) -> bool {
        self.running.iter().any(|job| job.kind == kind)
    }

    pub(crate) fn is_reading_memory(&self) -> bool {
        self.running.iter().any(|job| READERS_OF_MEMORY.contains(&job.kind))
    }

    /// Whether a defragmentation is copying files now, and `blob` is one of the old files that it
    /// may have to copy.
    pub(crate) fn is_defragmenting_file(&self, blob: &Blob) -> bool {
        let Some(Defragmentation::Copy { first_new_file }) = self.defragmentation else {
            return false;
        };
        blob.file_id().is_some_and(|file| file.number < first_new_file)
    }

    /// Lets the next checkpoint delete the file of `blob`. Does nothing for a blob that is only in
    /// memory.
    pub(crate) fn schedule_deletion(&mut self, role: FileRole, blob: &Blob) {
        if let Some(file) = blob.file_id() {
            self.obsolete_files.push((role, file));
        }
    }

    /// Schedules the history and key index files of `data` for deletion. Such files from jobs still
    /// running are discarded, too.
    pub(crate) fn schedule_deletion_of_key_files(&mut self, data: &EngineReader) {
        for run in &data.keys.runs {
            self.schedule_deletion(FileRole::Keys, &run.blob);
        }
        for part in data.history.parts() {
            self.schedule_deletion(FileRole::History, &part.segment.blob);
        }
        for job in &mut self.running {
            job.were_keys_cleared = true;
        }
    }

    /// Panics if a conflicting job is running.
    pub(crate) fn register_job(
        &mut self,
        kind: JobKind,
        work: JobWork,
        sizes: EngineSizes,
    ) -> EngineJob {
        let input_runs = match &work {
            JobWork::MergeOrRewrite(OutputFile { source: FileSource::Merge(merge), .. }) => {
                merge.inputs.clone()
            }
            _ => Vec::new(),
        };
        let excluded: &[JobKind] = match kind {
            JobKind::Checkpoint | JobKind::Spill | JobKind::MergeInMemory => &READERS_OF_MEMORY,
            JobKind::Compaction => &[READERS_OF_MEMORY.as_slice(), &[JobKind::Rewrite]].concat(),
            JobKind::Rewrite => &[JobKind::Compaction, JobKind::Rewrite],
            JobKind::Merge => &[],
        };
        assert!(
            !excluded.iter().any(|other| self.is_running(*other)),
            "invariant: a {kind:?} runs beside none of {excluded:?}"
        );
        debug_assert!(
            self.running
                .iter()
                .flat_map(|job| &job.input_runs)
                .all(|busy_run| !input_runs.iter().any(|run| Arc::ptr_eq(run, busy_run))),
            "invariant: a run is in one merge at most"
        );
        debug_assert!(
            input_runs.iter().all(|run| run.blob.file_id().is_some()),
            "invariant: runs in memory are left to the writer and to checkpoints"
        );
        self.last_job_number += 1;
        let number = self.last_job_number;
        let is_canceled = Arc::<AtomicBool>::default();
        let job = EngineJob { kind, number, work, sizes, is_canceled: Arc::clone(&is_canceled) };
        self.running.push(RunningJob {
            number,
            kind,
            input_runs,
            is_canceled,
            were_keys_cleared: false,
        });
        job
    }

    pub(crate) fn allocate_file_number(&mut self) -> u64 {
        self.next_file_number += 1;
        self.next_file_number - 1
    }
}
