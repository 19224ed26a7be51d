//! The state of the background work.
//!
//! Merges of different runs, one rewrite and one checkpoint may run at the same time. A compaction changes the marks of any
//! segment, so it runs beside neither a rewrite nor a checkpoint.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::blob::{Blob, FileId};
use crate::job::{EngineJob, JobKind, JobWork};
use crate::output::{FileRole, FileSource, OutputFile};
use crate::reader::EngineReader;
use crate::run::Run;
use crate::sizes::EngineSizes;

/// A background job of the engine, such as a merge or a checkpoint, that has begun and not finished.
pub(crate) struct RunningJob {
    pub(crate) number: u64,
    pub(crate) kind: JobKind,
    /// The input runs, if the job is a merge.
    pub(crate) runs: Vec<Arc<Run>>,
    pub(crate) role: FileRole,
    pub(crate) is_canceled: Arc<AtomicBool>,
    /// Whether `Engine::clear_keys` was called during this job. History or key index files that the job writes are discarded.
    pub(crate) is_stale: bool,
}

/// The steps of a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defragmentation {
    /// Step 1: write the data in memory to files. Ends with the first checkpoint that began after job number `after`.
    Flush { after: u64 },
    /// Defragmentation, step 2: copy the kept data of the old files, those with numbers below `before`, to new files.
    Copy { before: u64 },
    /// Step 3: delete the old files. Ends with the first checkpoint that began after job number `after`.
    Commit { after: u64 },
}

/// The engine's running background jobs, and the files that the next checkpoints write or delete.
#[derive(Default)]
pub(crate) struct JobPlan {
    pub(crate) running: Vec<RunningJob>,
    /// Count of the background jobs begun so far, which is also the newest job's number.
    pub(crate) jobs: u64,
    pub(crate) next_file: u64,
    /// The number of the newest durable checkpoint.
    pub(crate) checkpoint: u64,
    /// The manifest's file name, if it is not [`CHECKPOINT_FILE`](crate::CHECKPOINT_FILE).
    pub(crate) manifest: Option<&'static str>,
    /// Files that are not used any more. The checkpoint under way deletes the first `deleting` of them.
    pub(crate) obsolete: Vec<(FileRole, FileId)>,
    pub(crate) deleting: usize,
    pub(crate) defragmentation: Option<Defragmentation>,
    /// Whether the last search for files to merge or rewrite found none, and no job has finished since. Saves a new search.
    pub(crate) is_idle: bool,
    /// Whether a compaction goes before a due checkpoint. The two alternate, so that neither starves.
    pub(crate) is_compaction_next: bool,
    pub(crate) unwritten_bytes: u64,
    pub(crate) flushing_bytes: u64,
    pub(crate) files: u64,
    pub(crate) file_bytes: u64,
}

impl JobPlan {
    pub(crate) fn obsolete_bytes(&self) -> u64 {
        self.obsolete.iter().map(|(_, file)| file.bytes).sum()
    }

    pub(crate) fn is_running(&self, kind: JobKind) -> bool {
        self.running.iter().any(|job| job.kind == kind)
    }

    /// Whether a defragmentation is copying files now, and `blob` is one of the old files that it may have to copy.
    pub(crate) fn is_defragmenting_file(&self, blob: &Blob) -> bool {
        let Some(Defragmentation::Copy { before }) = self.defragmentation else {
            return false;
        };
        blob.file().is_some_and(|file| file.number < before)
    }

    pub(crate) fn retire(&mut self, role: FileRole, blob: &Blob) {
        if let Some(file) = blob.file() {
            self.obsolete.push((role, file));
        }
    }

    /// Schedules the history and key index files of `data` for deletion. Such files from jobs still running are discarded, too.
    pub(crate) fn abandon(&mut self, data: &EngineReader) {
        for run in &data.keys.runs {
            self.retire(FileRole::Keys, &run.blob);
        }
        for part in data.history.parts() {
            self.retire(FileRole::History, &part.segment.blob);
        }
        for job in &mut self.running {
            job.is_stale = true;
        }
    }

    /// Registers a background job as running, and returns it for the caller to run. Panics if a job that conflicts with it runs.
    pub(crate) fn begin(&mut self, kind: JobKind, work: JobWork, sizes: EngineSizes) -> EngineJob {
        let (role, runs) = match &work {
            JobWork::Output(OutputFile { role, source: FileSource::Merge(merge), .. }) => {
                (*role, merge.inputs.clone())
            }
            // Only a merge occupies runs of an index. Other jobs get `History`, which matches neither index.
            _ => (FileRole::History, Vec::new()),
        };
        let excluded: &[JobKind] = match kind {
            JobKind::Checkpoint => &[JobKind::Checkpoint, JobKind::Compaction],
            JobKind::Compaction => &[JobKind::Checkpoint, JobKind::Compaction, JobKind::Rewrite],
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
                .flat_map(|job| &job.runs)
                .all(|busy| !runs.iter().any(|run| Arc::ptr_eq(run, busy))),
            "invariant: a run is in one merge at most"
        );
        debug_assert!(
            runs.iter().all(|run| run.blob.file().is_some()),
            "invariant: runs in memory are left to the writer and to checkpoints"
        );
        self.jobs += 1;
        let number = self.jobs;
        let is_canceled = Arc::<AtomicBool>::default();
        let job = EngineJob { kind, number, work, sizes, is_canceled: Arc::clone(&is_canceled) };
        self.running.push(RunningJob { number, kind, runs, role, is_canceled, is_stale: false });
        job
    }

    pub(crate) fn file_number(&mut self) -> u64 {
        self.next_file += 1;
        self.next_file - 1
    }
}
