//! Which job the engine chooses in which state.

use std::sync::Arc;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_wal::disk::memory::MemoryDisk;

use self::Given::{
    CheckpointDue, CompactUntil, CompactionIsNext, Defragmenting, FoundIdle, MergesAllowed,
    MergingKeys, Runs,
};
use super::small_engine;
use crate::choice::NextJob::{self, Checkpoint, CommitDefragmentation, NothingWorthCopying, Wait};
use crate::choice::choose;
use crate::output::FileRole;
use crate::plan::{Defragmentation, JobPlan, RunningJob};
use crate::{AllowedJobs, ChangeId, Engine, EngineReader, JobKind};

/// One fact about the engine's jobs, or about what its caller allows.
#[derive(Clone, Copy, Debug)]
enum Given {
    CheckpointDue,
    CompactUntil(i64),
    MergesAllowed,
    CompactionIsNext,
    FoundIdle,
    Defragmenting(Defragmentation),
    Runs(JobKind),
    /// A merge of this many of the oldest runs of keys is under way.
    MergingKeys(usize),
}

const FLUSH: Given = Defragmenting(Defragmentation::Flush { last_earlier_job: 0 });
const COPY: Given = Defragmenting(Defragmentation::Copy { first_new_file: u64::MAX });
const COMMIT: Given = Defragmenting(Defragmentation::Commit { last_earlier_job: 0 });

fn running(kind: JobKind) -> RunningJob {
    let is_canceled = Arc::default();
    RunningJob { number: 0, kind, input_runs: Vec::new(), is_canceled, were_keys_cleared: false }
}

fn check(data: &EngineReader, table: &[(&[Given], NextJob)]) {
    for (facts, expected) in table {
        let mut plan = JobPlan::default();
        let mut allowed = AllowedJobs::default();
        for fact in *facts {
            match *fact {
                CheckpointDue => allowed.checkpoint = true,
                CompactUntil(revision) => allowed.compact_until = Some(Revision(revision)),
                MergesAllowed => allowed.merges = true,
                CompactionIsNext => plan.is_compaction_next = true,
                FoundIdle => plan.found_no_merge_or_rewrite = true,
                Defragmenting(step) => plan.defragmentation = Some(step),
                Runs(kind) => plan.running.push(running(kind)),
                MergingKeys(count) => {
                    let runs = data.keys.runs[..count].to_vec();
                    plan.running.push(RunningJob { input_runs: runs, ..running(JobKind::Merge) });
                }
            }
        }
        assert_eq!(choose(&plan, data, allowed), *expected, "{facts:?}");
    }
}

/// An engine with a run and a segment on the disk for each of `files`, which has a put of each of
/// its letters.
fn engine_with(files: &[&str], compacted: Option<i64>) -> Engine {
    let disk = MemoryDisk::new(512);
    let mut engine = small_engine();
    let mut revision = 0;
    for keys in files {
        for key in keys.as_bytes().chunks(1) {
            revision += 1;
            let (point, _) = engine.look_up_for_write(key).unwrap();
            engine.put(point, ChangeId::first_of(Revision(revision)), key, b"", b"value");
        }
        block_on(
            engine.run_all_jobs(&disk, AllowedJobs { checkpoint: true, ..AllowedJobs::default() }),
        )
        .unwrap();
    }
    block_on(engine.run_all_jobs(
        &disk,
        AllowedJobs { compact_until: compacted.map(Revision), ..AllowedJobs::default() },
    ))
    .unwrap();
    engine
}

fn compact(until: i64) -> NextJob {
    NextJob::Compaction { until: Revision(until) }
}

fn merge_keys(runs: std::ops::Range<usize>) -> NextJob {
    NextJob::Merge { role: FileRole::Keys, runs }
}

#[test]
fn checkpoints_and_compactions_alternate_and_exclude_each_other() {
    let table: &[(&[Given], NextJob)] = &[
        (&[], Wait),
        (&[CheckpointDue], Checkpoint),
        (&[CompactUntil(3)], compact(3)),
        (&[CompactUntil(2)], Wait),
        (&[CheckpointDue, CompactUntil(3)], Checkpoint),
        (&[CheckpointDue, CompactUntil(3), CompactionIsNext], compact(3)),
        (&[CheckpointDue, CompactUntil(3), Runs(JobKind::Checkpoint)], Wait),
        (&[CheckpointDue, CompactUntil(3), Runs(JobKind::Compaction)], Wait),
        (&[CompactUntil(3), Runs(JobKind::Merge)], compact(3)),
        (&[CompactUntil(3), Runs(JobKind::Rewrite)], Wait),
        (&[CheckpointDue, CompactUntil(3), CompactionIsNext, Runs(JobKind::Rewrite)], Checkpoint),
        (&[CheckpointDue, FoundIdle], Checkpoint),
    ];
    check(&engine_with(&["abc"], Some(2)), table);
}

#[test]
fn a_defragmentation_begins_and_ends_with_a_checkpoint() {
    let table: &[(&[Given], NextJob)] = &[
        (&[MergesAllowed], NothingWorthCopying),
        (&[FLUSH], Checkpoint),
        (&[FLUSH, CompactUntil(1)], compact(1)),
        (&[FLUSH, CompactUntil(1), Runs(JobKind::Rewrite)], Wait),
        (&[COPY], Wait),
        (&[COPY, MergesAllowed], CommitDefragmentation),
        (&[COPY, MergesAllowed, Runs(JobKind::Merge)], NothingWorthCopying),
        (&[COPY, MergesAllowed, Runs(JobKind::Compaction)], Wait),
        (&[COMMIT], Checkpoint),
    ];
    check(&engine_with(&["abc"], None), table);
}

#[test]
fn four_similar_files_are_merged_and_then_rewritten() {
    let table: &[(&[Given], NextJob)] = &[
        (&[], Wait),
        (&[MergesAllowed], merge_keys(0..4)),
        (&[MergesAllowed, FoundIdle], Wait),
        (&[MergesAllowed, CheckpointDue], Checkpoint),
        (&[MergesAllowed, Runs(JobKind::Checkpoint)], merge_keys(0..4)),
        (&[MergesAllowed, Runs(JobKind::Compaction)], merge_keys(0..4)),
        (&[MergesAllowed, MergingKeys(1)], NextJob::Rewrite { segments: 0..4 }),
        (&[MergesAllowed, MergingKeys(4), Runs(JobKind::Rewrite)], NothingWorthCopying),
        (&[MergesAllowed, MergingKeys(4), Runs(JobKind::Compaction)], Wait),
    ];
    check(&engine_with(&["a", "b", "c", "d"], None), table);
}

#[test]
fn much_garbage_is_freed_once_the_compaction_is_complete() {
    let table: &[(&[Given], NextJob)] = &[
        (&[MergesAllowed], merge_keys(0..1)),
        (&[MergesAllowed, Runs(JobKind::Compaction)], Wait),
        (&[MergesAllowed, CompactUntil(9), Runs(JobKind::Checkpoint)], Wait),
        (&[MergesAllowed, MergingKeys(1)], NextJob::Rewrite { segments: 0..1 }),
    ];
    check(&engine_with(&["aaaaaaaa"], Some(8)), table);
}

#[test]
fn little_garbage_is_freed_only_by_a_defragmentation() {
    let old_files_are_copied = Defragmenting(Defragmentation::Copy { first_new_file: 0 });
    let table: &[(&[Given], NextJob)] = &[
        (&[MergesAllowed], NothingWorthCopying),
        (&[MergesAllowed, COPY], merge_keys(0..2)),
        (&[MergesAllowed, COPY, MergingKeys(2)], NextJob::Rewrite { segments: 0..1 }),
        (&[MergesAllowed, old_files_are_copied], CommitDefragmentation),
    ];
    check(&engine_with(&["abcdefg", "a"], Some(8)), table);
}
