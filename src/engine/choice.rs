//! Chooses the next background job. It only reads the engine's state;
//! [`Engine::next_job`](crate::Engine::next_job) acts.

use std::ops::Range;
use std::sync::Arc;

use urd_base::ids::Revision;

use crate::blob::Blob;
use crate::blocks::{FileFormat, Salt};
use crate::history::range_worth_rewriting;
use crate::index::run_count_to_merge;
use crate::job::JobKind;
use crate::output::FileRole;
use crate::plan::{Defragmentation, JobPlan};
use crate::reader::EngineReader;
use crate::run::{Run, total_bytes, total_entries};

#[derive(Clone, Copy, Debug, Default)]
pub struct AllowedJobs {
    /// A checkpoint is due.
    pub checkpoint: bool,
    /// The revision up to which a compaction job may remove superseded changes. `None` allows no
    /// compaction.
    pub compact_until: Option<Revision>,
    /// Whether merges of runs and rewrites of history segments may begin. Both need free disk
    /// space.
    pub merges: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextJob {
    Compaction {
        until: Revision,
    },
    Checkpoint,
    /// Merge the runs at these positions of the index of `role`.
    Merge {
        role: FileRole,
        runs: Range<usize>,
    },
    /// The same for a merge that reads have paid for.
    MergeForReads {
        role: FileRole,
        runs: Range<usize>,
    },
    /// The same for the newest runs in memory.
    MergeInMemory {
        role: FileRole,
        runs: Range<usize>,
    },
    /// Write the runs in memory to a file, because they may delete keys of the next merge.
    Spill,
    /// Rewrite the history segments at these positions.
    Rewrite {
        segments: Range<usize>,
    },
    /// Copy the file of format 4 at this position.
    Convert {
        role: FileRole,
        position: usize,
    },
    /// A defragmentation has copied all that it must. Begin the checkpoint that deletes the old
    /// files.
    CommitDefragmentation,
    /// No job is allowed, or can begin, now.
    Wait,
    /// No file is worth a merge or a rewrite. That holds until a job finishes.
    NothingWorthCopying,
}

/// Checkpoints and compactions go first, then merges, then rewrites.
pub(crate) fn choose(plan: &JobPlan, data: &EngineReader, allowed: AllowedJobs) -> NextJob {
    let compact_until =
        allowed.compact_until.filter(|until| *until >= data.history.compacted_before);
    if let Some(next) = checkpoint_or_compaction(plan, allowed.checkpoint, compact_until) {
        return next;
    }
    if allowed.merges
        && let Some(next) = merge_for_reads(plan, data)
    {
        return next;
    }
    if !allowed.merges || plan.found_no_merge_or_rewrite {
        return NextJob::Wait;
    }
    // Postpone rewrites and merges that free space until the compaction is complete, when they free
    // more.
    let is_compaction_complete = compact_until.is_none() && !plan.is_running(JobKind::Compaction);
    for role in [FileRole::Keys, FileRole::Tables] {
        if let Some(runs) = runs_to_merge(plan, data, role, is_compaction_complete) {
            return NextJob::Merge { role, runs };
        }
    }
    if !is_compaction_complete {
        return NextJob::Wait;
    }
    if let Some(segments) = segments_to_rewrite(plan, data) {
        return NextJob::Rewrite { segments };
    }
    match plan.defragmentation {
        // A defragmentation copies the old files by merges and rewrites. None is left, so a
        // checkpoint can delete those files.
        Some(Defragmentation::Copy { .. }) if plan.running.is_empty() => {
            NextJob::CommitDefragmentation
        }
        None if plan.running.is_empty() => {
            conversion(plan, data).unwrap_or(NextJob::NothingWorthCopying)
        }
        _ => NextJob::NothingWorthCopying,
    }
}

/// The newest file of format 4 that has not been tried. A conversion frees no space, so it comes last.
fn conversion(plan: &JobPlan, data: &EngineReader) -> Option<NextJob> {
    let is_old = |blob: &Blob, salt: Option<Salt>| {
        data.format == FileFormat::BlockChecksums
            && salt.is_none()
            && blob.file_id().is_some_and(|file| !plan.tried_conversions.contains(&file.number))
    };
    [FileRole::Tables, FileRole::Keys, FileRole::History].into_iter().find_map(|role| {
        let position = match role {
            FileRole::History => {
                data.history.frozen.iter().rposition(|it| is_old(&it.segment.blob, it.segment.salt))
            }
            _ => data.index(role).0.runs.iter().rposition(|run| is_old(&run.blob, run.salt)),
        };
        Some(NextJob::Convert { role, position: position? })
    })
}

/// Checkpoints and compactions alternate, so that neither starves. A defragmentation's checkpoints
/// wait until the compaction is complete.
fn checkpoint_or_compaction(
    plan: &JobPlan,
    is_checkpoint_due: bool,
    compact_until: Option<Revision>,
) -> Option<NextJob> {
    if plan.is_reading_memory() {
        return None;
    }
    if let Some(until) = compact_until
        && !plan.is_running(JobKind::Rewrite)
        && (plan.is_compaction_next || !is_checkpoint_due)
    {
        return Some(NextJob::Compaction { until });
    }
    let defragmentation_needs_checkpoint = matches!(
        plan.defragmentation,
        Some(Defragmentation::Flush { .. } | Defragmentation::Commit { .. })
    );
    if is_checkpoint_due || defragmentation_needs_checkpoint && compact_until.is_none() {
        return Some(NextJob::Checkpoint);
    }
    None
}

/// A merge that range reads have paid for, or the spill that precedes it.
fn merge_for_reads(plan: &JobPlan, data: &EngineReader) -> Option<NextJob> {
    if plan.is_reading_memory() || plan.defragmentation.is_some() {
        return None;
    }
    [FileRole::Keys, FileRole::Tables].into_iter().find_map(|role| {
        let (index, _) = data.index(role);
        if let Some(runs) = index.wasteful_runs_in_memory(&data.sizes) {
            return Some(NextJob::MergeInMemory { role, runs });
        }
        let runs = index.wasteful_runs_in_files(&data.sizes)?;
        if plan.is_running(JobKind::Merge) {
            return None;
        }
        Some(if plan.has_spilled_for_merge {
            NextJob::MergeForReads { role, runs }
        } else {
            NextJob::Spill
        })
    })
}

/// Prefers a defragmentation, then a merge that drops many compacted entries, then a merge of the
/// newest runs of similar size.
pub(crate) fn runs_to_merge(
    plan: &JobPlan,
    data: &EngineReader,
    role: FileRole,
    is_compaction_complete: bool,
) -> Option<Range<usize>> {
    let (index, compacted_before) = data.index(role);
    let file_runs = &index.runs[..index.runs_in_files()];
    // The position of the newest run of this index that a running merge reads.
    let last_claimed =
        plan.running.iter().filter_map(|job| index.position_of_run(job.input_runs.last()?)).max();
    // A merge that frees space begins at the oldest run, so it waits for the other merges of its
    // index.
    if last_claimed.is_none() {
        if let Some(runs) = runs_to_defragment(plan, file_runs, compacted_before) {
            return Some(runs);
        }
        if is_compaction_complete && let Some(runs) = runs_with_garbage(data, role, file_runs) {
            return Some(runs);
        }
    }
    let unclaimed = &file_runs[last_claimed.map_or(0, |last| last + 1)..];
    match run_count_to_merge(unclaimed.iter().map(|run| run.blob.stored_bytes())) {
        0 => None,
        count => Some(file_runs.len() - count..file_runs.len()),
    }
}

/// All runs up to the last one that a defragmentation has to copy, if merging them gains anything.
fn runs_to_defragment(
    plan: &JobPlan,
    files: &[Arc<Run>],
    compacted_before: Revision,
) -> Option<Range<usize>> {
    let last_to_copy = files.iter().rposition(|run| plan.is_defragmenting_file(&run.blob))?;
    can_shrink(&files[..=last_to_copy], compacted_before).then_some(0..last_to_copy + 1)
}

/// The oldest runs, if merging them frees at least about a third of their size, or half for tables.
fn runs_with_garbage(
    data: &EngineReader,
    role: FileRole,
    files: &[Arc<Run>],
) -> Option<Range<usize>> {
    let (index, compacted_before) = data.index(role);
    // Only runs with changes before the compacted revision can have obsolete entries. For tables,
    // that is every run.
    let old_runs =
        &files[..files.partition_point(|run| run.footer.oldest_revision < compacted_before)];
    let is_worth_merging = if role == FileRole::Keys {
        // The index needs an entry for each record that the history keeps. The rest is obsolete,
        // and so lies in `old_runs`.
        3 * total_entries(&index.runs).saturating_sub(data.history.kept_records)
            >= total_entries(old_runs)
    } else {
        // Table records vary widely in size, so measure their garbage in bytes. The runs must be
        // twice the size of the live records, plus 2 KiB, because a merge copies their values too.
        total_bytes(old_runs) >= 2 * data.table_bytes + 2048
    };
    // The estimate may also hold for a single run that was merged after the last compaction.
    // Merging it again would gain nothing.
    (is_worth_merging && can_shrink(old_runs, compacted_before)).then_some(0..old_runs.len())
}

/// Whether merging `runs` can gain anything.
fn can_shrink(runs: &[Arc<Run>], compacted_before: Revision) -> bool {
    match runs {
        [run] => {
            // A compaction has happened since the run was written, and the run had changes that
            // were not compacted then.
            run.footer.compacted_before < compacted_before
                && run.footer.compacted_before <= run.footer.newest_revision
        }
        _ => !runs.is_empty(),
    }
}

/// A segment qualifies if at least half of it is dead, or during a defragmentation if any of it is.
/// Small segments are joined, too.
fn segments_to_rewrite(plan: &JobPlan, data: &EngineReader) -> Option<Range<usize>> {
    if plan.is_running(JobKind::Rewrite) {
        return None;
    }
    let files = &data.history.frozen[..data.history.segments_in_files()];
    range_worth_rewriting(files, &data.sizes, |part| {
        part.dead_bytes() >= part.bytes_without_dead()
            || part.dead_bytes() > 0 && plan.is_defragmenting_file(&part.segment.blob)
    })
}
