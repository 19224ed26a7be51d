//! Background work. A job has all that it reads, so the writer goes on while it runs.
//!
//! # A checkpoint
//!
//! 1. Write the segments and runs that are in memory as files, and flush them.
//! 2. Write the manifest under another name, flush it, and sync the directory.
//! 3. Rename it over the one before, and sync the directory.
//! 4. Delete the files that only earlier manifests list.
//!
//! A failure in step 1 or 2 removes the new files. A crash leaves one of the two manifests, with all its files. The results of
//! all other jobs become durable with the next checkpoint, because they may depend on changes that only the log has until then.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use urd_base::coverage::RarePath;
use urd_wal::disk::Disk;

use crate::blob::{Blob, FileId};
use crate::directory::{self, EngineError};
use crate::history::{Compaction, CompactionResult};
use crate::manifest::Manifest;
use crate::output::{FileRole, OutputFile};
use crate::sizes::EngineSizes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Writes the changes that are only in memory to durable files, and frees that memory.
    Checkpoint,
    /// Marks the changes that are superseded at the compacted revision as dead. Writes no file.
    Compaction,
    /// Merges several index files into one.
    Merge,
    /// Copies the live records of history files into a new file, to free the space of compacted records.
    Rewrite,
}

pub(crate) enum JobWork {
    Checkpoint {
        outputs: Vec<OutputFile>,
        manifest: Manifest,
        name: &'static str,
        obsolete: Vec<(FileRole, FileId)>,
    },
    Compaction(Compaction),
    Output(OutputFile),
}

/// Background work of the engine. Run it, and pass the result to [`Engine::finish`](crate::Engine::finish).
#[must_use]
pub struct EngineJob {
    pub(crate) kind: JobKind,
    pub(crate) number: u64,
    pub(crate) work: JobWork,
    pub(crate) sizes: EngineSizes,
    pub(crate) is_canceled: Arc<AtomicBool>,
}

/// The result of a background job of the engine, to be passed to `Engine::finish`.
#[must_use]
pub struct JobResult {
    pub(crate) kind: JobKind,
    pub(crate) number: u64,
    /// The files that the job has completed, even if it failed afterwards.
    pub(crate) files: Vec<(OutputFile, Blob)>,
    pub(crate) compaction: Option<CompactionResult>,
    pub(crate) result: Result<(), EngineError>,
}

impl EngineJob {
    pub fn kind(&self) -> JobKind {
        self.kind
    }

    /// Runs the job in the engine's directory. Long computations run on the disk's threads.
    pub async fn run<D: Disk>(self, disk: &D) -> JobResult {
        let Self { kind, number, work, sizes, is_canceled } = self;
        let mut job_result =
            JobResult { kind, number, files: Vec::new(), compaction: None, result: Ok(()) };
        let do_work = async {
            match work {
                JobWork::Compaction(compaction) => {
                    job_result.compaction = Some(disk.compute(move || compaction.run()).await?)
                }
                JobWork::Output(output) => job_result
                    .files
                    .push(directory::write(disk, output, &sizes, &is_canceled).await?),
                JobWork::Checkpoint { outputs, manifest, name, obsolete } => {
                    let temporary_name = format!("{name}.new");
                    let files = &mut job_result.files;
                    let written = write_checkpoint_files(
                        disk,
                        outputs,
                        manifest,
                        &temporary_name,
                        &sizes,
                        &is_canceled,
                        files,
                    );
                    if let Err(failure) = written.await {
                        remove_failed_checkpoint(disk, &temporary_name, files).await?;
                        return Err(failure);
                    }
                    // Only once the new manifest is durable may the files of earlier checkpoints be deleted.
                    directory::commit_manifest(disk, &temporary_name, name).await?;
                    for (role, id) in obsolete {
                        directory::remove_gradually(disk, &role.file_name(id.number)).await?;
                    }
                }
            }
            Ok(())
        };
        job_result.result = do_work.await;
        job_result
    }

    /// Runs a compaction on this thread, for an engine without a directory.
    ///
    /// # Panics
    /// If the job is of another kind.
    pub fn compact(self) -> JobResult {
        let Self { kind, number, work: JobWork::Compaction(compaction), .. } = self else {
            panic!("not a compaction")
        };
        let (compaction_result, result) = match compaction.run() {
            Ok(compaction_result) => (Some(compaction_result), Ok(())),
            Err(damage) => (None, Err(damage.into())),
        };
        JobResult { kind, number, files: Vec::new(), compaction: compaction_result, result }
    }
}

/// Writes the files of a checkpoint, and its manifest under the name `temporary_name`. Adds each complete file to `files`.
async fn write_checkpoint_files<D: Disk>(
    disk: &D,
    outputs: Vec<OutputFile>,
    mut manifest: Manifest,
    temporary_name: &str,
    sizes: &EngineSizes,
    is_canceled: &AtomicBool,
    files: &mut Vec<(OutputFile, Blob)>,
) -> Result<(), EngineError> {
    for output in outputs {
        let (output, blob) = directory::write(disk, output, sizes, is_canceled).await?;
        manifest.add(output.role, blob.file_id().expect("invariant: it is a file"));
        files.push((output, blob));
    }
    directory::write_temporary_manifest(disk, temporary_name, manifest).await
}

/// Removes the files of a checkpoint that has failed before its rename. Otherwise each retry on a full disk would take more of
/// the space that the next one needs.
async fn remove_failed_checkpoint<D: Disk>(
    disk: &D,
    temporary_manifest: &str,
    files: &mut Vec<(OutputFile, Blob)>,
) -> Result<(), EngineError> {
    RarePath::FilesOfFailedJob.mark_if(!files.is_empty());
    directory::remove(disk, temporary_manifest).await?;
    while let Some((output, blob)) = files.pop() {
        // Drop the mapping first: a removed file keeps its blocks while it is mapped.
        drop(blob);
        directory::remove(disk, &output.role.file_name(output.number)).await?;
    }
    Ok(())
}

impl JobResult {
    pub fn has_found_no_space(&self) -> bool {
        matches!(self.result, Err(EngineError::Full { .. }))
    }

    pub fn kind(&self) -> JobKind {
        self.kind
    }
}
