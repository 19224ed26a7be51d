//! Background work. A job owns everything that it reads, so the writer continues while it runs.
//!
//! # A checkpoint
//!
//! 1. Write the segments and runs that are in memory to files, and sync them.
//! 2. Write the manifest under a temporary name, and sync it and the directory.
//! 3. Rename it over the previous manifest, and sync the directory.
//! 4. Delete the files that only earlier manifests list.
//!
//! A failure in step 1 or 2 removes the new files. A crash leaves one of the two manifests with all
//! its files. The results of all other jobs become durable only with the next checkpoint, because
//! they may depend on changes that only the log has until then.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use urd_base::coverage::RarePath;
use urd_wal::disk::Disk;

use crate::blob::{Blob, FileId};
use crate::damage::Checked;
use crate::directory::{self, EngineError};
use crate::history::{Compaction, CompactionResult};
use crate::manifest::Manifest;
use crate::output::{FileRole, OutputFile};
use crate::run::{Merge, Run};
use crate::sizes::EngineSizes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Writes the changes that are only in memory to durable files, and frees that memory.
    Checkpoint,
    /// Writes the same files as a checkpoint, but no manifest. So it can free memory in the middle
    /// of a write, which a crash then undoes as a whole.
    Spill,
    /// Marks the changes that are superseded at the compacted revision as dead. Writes no file.
    Compaction,
    /// Merges several index files into one.
    Merge,
    /// Merges runs in memory that slow down range reads. Writes no file.
    MergeInMemory,
    /// Copies the live records of history files into a new file, to free the space of compacted
    /// records.
    Rewrite,
}

/// The files that a checkpoint writes and deletes.
pub(crate) struct CheckpointWork {
    pub(crate) outputs: Vec<OutputFile>,
    /// Lists the existing files. Each of `outputs` is added once it is written.
    pub(crate) manifest: Manifest,
    /// The manifest's file name.
    pub(crate) name: &'static str,
    pub(crate) obsolete: Vec<(FileRole, FileId)>,
}

pub(crate) enum JobWork {
    Checkpoint(CheckpointWork),
    Spill(Vec<OutputFile>),
    Compaction(Compaction),
    MergeOrRewrite(OutputFile),
    MergeInMemory(FileRole, Box<Merge>),
}

/// Background work of the engine. Run it, and pass the result to
/// [`Engine::finish`](crate::Engine::finish).
#[must_use]
pub struct EngineJob {
    pub(crate) kind: JobKind,
    pub(crate) number: u64,
    pub(crate) work: JobWork,
    pub(crate) sizes: EngineSizes,
    pub(crate) is_canceled: Arc<AtomicBool>,
}

#[must_use]
pub struct JobResult {
    pub(crate) kind: JobKind,
    pub(crate) number: u64,
    /// The files that the job has completed, even if it failed afterwards.
    pub(crate) files: Vec<(OutputFile, Blob)>,
    pub(crate) compaction: Option<CompactionResult>,
    pub(crate) merged: Option<MergedInMemory>,
    pub(crate) result: Result<(), EngineError>,
}

pub(crate) struct MergedInMemory {
    pub(crate) role: FileRole,
    pub(crate) inputs: Vec<Arc<Run>>,
    pub(crate) run: Run,
}

impl EngineJob {
    pub fn kind(&self) -> JobKind {
        self.kind
    }

    /// Runs the job in the engine's directory. Long computations run on the disk's threads.
    pub async fn run<D: Disk>(self, disk: &D) -> JobResult {
        let Self { kind, number, work, sizes, is_canceled } = self;
        let mut files = Vec::new();
        let mut merged = None;
        let result = match work {
            JobWork::Compaction(compaction) => {
                return JobResult::of_compaction(
                    number,
                    disk.compute(move || compaction.run()).await,
                );
            }
            JobWork::MergeOrRewrite(output) => directory::write(disk, output, &sizes, &is_canceled)
                .await
                .map(|file| files.push(file)),
            JobWork::MergeInMemory(role, mut merge) => {
                let run_merge = move || {
                    let run = merge.run_in_memory();
                    MergedInMemory { role, inputs: merge.inputs, run }
                };
                merged = Some(disk.compute(run_merge).await);
                Ok(())
            }
            JobWork::Spill(outputs) => {
                write_all(disk, outputs, &sizes, &is_canceled, &mut files).await
            }
            JobWork::Checkpoint(checkpoint) => {
                checkpoint.run(disk, &sizes, &is_canceled, &mut files).await
            }
        };
        JobResult { kind, number, files, compaction: None, merged, result }
    }

    /// Runs a compaction on this thread, for an engine without a directory.
    ///
    /// # Panics
    /// If the job is of another kind.
    pub fn compact(self) -> JobResult {
        match self.work {
            JobWork::Compaction(compaction) => {
                JobResult::of_compaction(self.number, compaction.run())
            }
            _ => panic!("not a compaction"),
        }
    }
}

impl CheckpointWork {
    /// Adds each completed file to `files`.
    async fn run<D: Disk>(
        self,
        disk: &D,
        sizes: &EngineSizes,
        is_canceled: &AtomicBool,
        files: &mut Vec<(OutputFile, Blob)>,
    ) -> Result<(), EngineError> {
        let Self { outputs, mut manifest, name, obsolete } = self;
        let temporary_name = format!("{name}.new");
        write_all(disk, outputs, sizes, is_canceled, files).await?;
        for (output, blob) in &*files {
            manifest.add(output.role, blob.file_id().expect("invariant: it is a file"));
        }
        let written = directory::write_temporary_manifest(disk, &temporary_name, manifest).await;
        if let Err(failure) = written {
            directory::remove(disk, &temporary_name).await?;
            remove_all(disk, files).await?;
            return Err(failure);
        }
        // Only once the new manifest is durable may the files of earlier checkpoints be deleted.
        directory::commit_manifest(disk, &temporary_name, name).await?;
        for (role, id) in obsolete {
            directory::remove_gradually(disk, &role.file_name(id.number)).await?;
        }
        Ok(())
    }
}

/// Writes all `outputs` and adds them to `files`, or none.
async fn write_all<D: Disk>(
    disk: &D,
    outputs: Vec<OutputFile>,
    sizes: &EngineSizes,
    is_canceled: &AtomicBool,
    files: &mut Vec<(OutputFile, Blob)>,
) -> Result<(), EngineError> {
    for output in outputs {
        match directory::write(disk, output, sizes, is_canceled).await {
            Ok(file) => files.push(file),
            Err(failure) => return remove_all(disk, files).await.and(Err(failure)),
        }
    }
    Ok(())
}

/// Removes the files of a job that has failed before any manifest listed them. Otherwise each retry
/// on a full disk would take more of the space that the next one needs.
async fn remove_all<D: Disk>(
    disk: &D,
    files: &mut Vec<(OutputFile, Blob)>,
) -> Result<(), EngineError> {
    RarePath::FilesOfFailedJob.mark_test_coverage_if(!files.is_empty());
    while let Some((output, blob)) = files.pop() {
        // Drop the mapping first: a removed file keeps its blocks while it is mapped.
        drop(blob);
        directory::remove(disk, &output.role.file_name(output.number)).await?;
    }
    Ok(())
}

impl JobResult {
    fn of_compaction(number: u64, outcome: Checked<CompactionResult>) -> Self {
        let (compaction, result) = match outcome {
            Ok(compaction) => (Some(compaction), Ok(())),
            Err(damage) => (None, Err(damage.into())),
        };
        Self {
            kind: JobKind::Compaction,
            number,
            files: Vec::new(),
            compaction,
            merged: None,
            result,
        }
    }

    pub fn has_found_no_space(&self) -> bool {
        matches!(self.result, Err(EngineError::Full { .. }))
    }

    pub fn kind(&self) -> JobKind {
        self.kind
    }
}
