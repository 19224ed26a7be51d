//! Chooses the next background job. It only reads the engine's state; [`Engine::next_job`](crate::Engine::next_job) acts.

use std::ops::Range;
use std::sync::Arc;

use crate::history::worth_rewriting;
use crate::index::tier;
use crate::job::JobKind;
use crate::output::FileRole;
use crate::plan::{Defragmentation, JobPlan};
use crate::reader::EngineReader;
use crate::run::{Run, total_bytes, total_entries};

/// The background jobs that the engine's caller allows now.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllowedJobs {
    /// A checkpoint is due.
    pub checkpoint: bool,
    /// The revision up to which a compaction job may remove superseded changes. `None` allows no compaction.
    pub compacted: Option<u64>,
    /// Whether merges of runs and rewrites of history segments may begin. Both need free disk space.
    pub merges: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextJob {
    /// Compact the history up to the revision `until`.
    Compaction {
        until: u64,
    },
    Checkpoint,
    /// Merge the runs at these positions of the index of `role`.
    Merge {
        role: FileRole,
        runs: Range<usize>,
    },
    /// Rewrite the history segments at these positions.
    Rewrite {
        segments: Range<usize>,
    },
    /// A defragmentation has copied all that it must. Begin the checkpoint that deletes the old files.
    CommitDefragmentation,
    /// No job is allowed, or can begin, now.
    Wait,
    /// No file is worth a merge or a rewrite. That holds until a job finishes.
    Idle,
}

/// The job to begin now. Checkpoints and compactions go before merges, and merges before rewrites.
pub(crate) fn choose(plan: &JobPlan, data: &EngineReader, allowed: AllowedJobs) -> NextJob {
    let compaction = allowed.compacted.filter(|until| *until >= data.history.compacted_before);
    if let Some(next) = checkpoint_or_compaction(plan, allowed.checkpoint, compaction) {
        return next;
    }
    if !allowed.merges || plan.is_idle {
        return NextJob::Wait;
    }
    // Postpone rewrites and merges that free space until the compaction is complete, when they free more.
    let is_compacted = compaction.is_none() && !plan.is_running(JobKind::Compaction);
    for role in [FileRole::Keys, FileRole::Tables] {
        if let Some(runs) = runs_to_merge(plan, data, role, is_compacted) {
            return NextJob::Merge { role, runs };
        }
    }
    if !is_compacted {
        return NextJob::Wait;
    }
    if let Some(segments) = segments_to_rewrite(plan, data) {
        return NextJob::Rewrite { segments };
    }
    match plan.defragmentation {
        Some(Defragmentation::Copy { .. }) if plan.running.is_empty() => {
            NextJob::CommitDefragmentation
        }
        _ => NextJob::Idle,
    }
}

/// Chooses between a checkpoint and a compaction up to the revision `compaction`. They alternate, so that neither starves.
fn checkpoint_or_compaction(
    plan: &JobPlan,
    is_checkpoint_due: bool,
    compaction: Option<u64>,
) -> Option<NextJob> {
    if plan.is_running(JobKind::Checkpoint) || plan.is_running(JobKind::Compaction) {
        return None;
    }
    if let Some(until) = compaction
        && !plan.is_running(JobKind::Rewrite)
        && (plan.is_compaction_next || !is_checkpoint_due)
    {
        return Some(NextJob::Compaction { until });
    }
    let defragmentation_needs_checkpoint = matches!(
        plan.defragmentation,
        Some(Defragmentation::Flush { .. } | Defragmentation::Commit { .. })
    );
    if is_checkpoint_due || defragmentation_needs_checkpoint && compaction.is_none() {
        return Some(NextJob::Checkpoint);
    }
    None
}

/// The positions of the run files to merge in the index of `role`.
fn runs_to_merge(
    plan: &JobPlan,
    data: &EngineReader,
    role: FileRole,
    is_compacted: bool,
) -> Option<Range<usize>> {
    let (index, compacted_before) = data.index(role);
    let files = &index.runs[..index.files()];
    let jobs = plan.running.iter().filter(|job| job.role == role);
    let last_busy = jobs.filter_map(|job| index.position(job.runs.last()?)).max();
    // A merge that frees space begins at the oldest run, so it waits for the other merges of its index.
    if last_busy.is_none() {
        if let Some(runs) = runs_to_defragment(plan, files, compacted_before) {
            return Some(runs);
        }
        if is_compacted && let Some(runs) = runs_with_garbage(data, role, files) {
            return Some(runs);
        }
    }
    let free = &files[last_busy.map_or(0, |last| last + 1)..];
    match tier(free.iter().map(|run| run.blob.size())) {
        0 => None,
        count => Some(files.len() - count..files.len()),
    }
}

/// The positions of an index's run files up to the last one that a defragmentation has to copy.
fn runs_to_defragment(
    plan: &JobPlan,
    files: &[Arc<Run>],
    compacted_before: u64,
) -> Option<Range<usize>> {
    let last = files.iter().rposition(|run| plan.is_defragmenting_file(&run.blob))?;
    if can_shrink(&files[..=last], compacted_before) { Some(0..last + 1) } else { None }
}

/// The positions of an index's oldest run files that are worth merging. `None` if that frees less than about a third of them.
fn runs_with_garbage(
    data: &EngineReader,
    role: FileRole,
    files: &[Arc<Run>],
) -> Option<Range<usize>> {
    let (index, compacted_before) = data.index(role);
    let old = &files[..files.partition_point(|run| run.footer.oldest < compacted_before)];
    let is_worth = if role == FileRole::Keys {
        3 * total_entries(&index.runs).saturating_sub(data.history.kept) >= total_entries(old)
    } else {
        // For tables (leases, users, v2), measure garbage in bytes rather than entries: their records vary widely in size.
        2 * total_bytes(old) >= 3 * data.table_bytes + 4096
    };
    if is_worth && can_shrink(old, compacted_before) { Some(0..old.len()) } else { None }
}

/// Whether a merge of `runs` can gain anything: there are several, or the only one has changes that were compacted since.
fn can_shrink(runs: &[Arc<Run>], compacted_before: u64) -> bool {
    match runs {
        [run] => {
            run.footer.compacted_before < compacted_before
                && run.footer.compacted_before <= run.footer.newest
        }
        _ => !runs.is_empty(),
    }
}

/// The positions of the history files to rewrite as one.
fn segments_to_rewrite(plan: &JobPlan, data: &EngineReader) -> Option<Range<usize>> {
    if plan.is_running(JobKind::Rewrite) {
        return None;
    }
    let files = &data.history.sealed[..data.history.files()];
    worth_rewriting(files, &data.sizes, |part| {
        part.dead_bytes() >= part.live_bytes()
            || part.dead_bytes() > 0 && plan.is_defragmenting_file(&part.segment.blob)
    })
}
