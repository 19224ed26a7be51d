//! Which job the engine chooses in which state.

use std::sync::Arc;

use futures_lite::future::block_on;
use urd_wal::disk::memory::MemoryDisk;

use self::Given::{
    CheckpointDue, CompactUntil, CompactionIsNext, Defragmenting, FoundIdle, MergesAllowed,
    MergingKeys, Runs,
};
use super::small_engine;
use crate::choice::NextJob::{self, Checkpoint, CommitDefragmentation, Idle, Wait};
use crate::choice::choose;
use crate::output::FileRole;
use crate::plan::{Defragmentation, JobPlan, RunningJob};
use crate::{ChangeId, Engine, Kind, Reader, Wanted};

/// One fact about the engine's jobs, or about what its caller allows.
#[derive(Clone, Copy, Debug)]
enum Given {
    CheckpointDue,
    CompactUntil(u64),
    MergesAllowed,
    CompactionIsNext,
    FoundIdle,
    Defragmenting(Defragmentation),
    Runs(Kind),
    /// A merge of this many of the oldest runs of keys is under way.
    MergingKeys(usize),
}

const FLUSH: Given = Defragmenting(Defragmentation::Flush { after: 0 });
const COPY: Given = Defragmenting(Defragmentation::Copy { before: u64::MAX });
const COMMIT: Given = Defragmenting(Defragmentation::Commit { after: 0 });

fn running(kind: Kind) -> RunningJob {
    let is_canceled = Arc::default();
    RunningJob {
        number: 0,
        kind,
        runs: Vec::new(),
        role: FileRole::History,
        is_canceled,
        is_stale: false,
    }
}

fn check(data: &Reader, table: &[(&[Given], NextJob)]) {
    for (facts, expected) in table {
        let mut plan = JobPlan::default();
        let mut allowed = Wanted::default();
        for fact in *facts {
            match *fact {
                CheckpointDue => allowed.checkpoint = true,
                CompactUntil(revision) => allowed.compacted = Some(revision),
                MergesAllowed => allowed.merges = true,
                CompactionIsNext => plan.is_compaction_next = true,
                FoundIdle => plan.is_idle = true,
                Defragmenting(step) => plan.defragmentation = Some(step),
                Runs(kind) => plan.running.push(running(kind)),
                MergingKeys(count) => {
                    let runs = data.keys.runs[..count].to_vec();
                    plan.running.push(RunningJob {
                        runs,
                        role: FileRole::Keys,
                        ..running(Kind::Merge)
                    });
                }
            }
        }
        assert_eq!(choose(&plan, data, allowed), *expected, "{facts:?}");
    }
}

/// An engine with a run and a segment on the disk for each of `files`, which has a put of each of its letters.
fn engine_with(files: &[&str], compacted: Option<u64>) -> Engine {
    let disk = MemoryDisk::new(512);
    let mut engine = small_engine();
    let mut revision = 0;
    for keys in files {
        for key in keys.as_bytes().chunks(1) {
            revision += 1;
            let (point, _) = engine.place(key);
            engine.put(point, ChangeId::first_of(revision), key, b"", b"value");
        }
        block_on(engine.settle(&disk, Wanted { checkpoint: true, ..Wanted::default() })).unwrap();
    }
    block_on(engine.settle(&disk, Wanted { compacted, ..Wanted::default() })).unwrap();
    engine
}

fn compact(until: u64) -> NextJob {
    NextJob::Compaction { until }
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
        (&[CheckpointDue, CompactUntil(3), Runs(Kind::Checkpoint)], Wait),
        (&[CheckpointDue, CompactUntil(3), Runs(Kind::Compaction)], Wait),
        (&[CompactUntil(3), Runs(Kind::Merge)], compact(3)),
        (&[CompactUntil(3), Runs(Kind::Rewrite)], Wait),
        (&[CheckpointDue, CompactUntil(3), CompactionIsNext, Runs(Kind::Rewrite)], Checkpoint),
        (&[CheckpointDue, FoundIdle], Checkpoint),
    ];
    check(&engine_with(&["abc"], Some(2)), table);
}

#[test]
fn a_defragmentation_begins_and_ends_with_a_checkpoint() {
    let table: &[(&[Given], NextJob)] = &[
        (&[MergesAllowed], Idle),
        (&[FLUSH], Checkpoint),
        (&[FLUSH, CompactUntil(1)], compact(1)),
        (&[FLUSH, CompactUntil(1), Runs(Kind::Rewrite)], Wait),
        (&[COPY], Wait),
        (&[COPY, MergesAllowed], CommitDefragmentation),
        (&[COPY, MergesAllowed, Runs(Kind::Merge)], Idle),
        (&[COPY, MergesAllowed, Runs(Kind::Compaction)], Wait),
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
        (&[MergesAllowed, Runs(Kind::Checkpoint)], merge_keys(0..4)),
        (&[MergesAllowed, Runs(Kind::Compaction)], merge_keys(0..4)),
        (&[MergesAllowed, MergingKeys(1)], NextJob::Rewrite { segments: 0..4 }),
        (&[MergesAllowed, MergingKeys(4), Runs(Kind::Rewrite)], Idle),
        (&[MergesAllowed, MergingKeys(4), Runs(Kind::Compaction)], Wait),
    ];
    check(&engine_with(&["a", "b", "c", "d"], None), table);
}

#[test]
fn much_garbage_is_freed_once_the_compaction_is_complete() {
    let table: &[(&[Given], NextJob)] = &[
        (&[MergesAllowed], merge_keys(0..1)),
        (&[MergesAllowed, Runs(Kind::Compaction)], Wait),
        (&[MergesAllowed, CompactUntil(9), Runs(Kind::Checkpoint)], Wait),
        (&[MergesAllowed, MergingKeys(1)], NextJob::Rewrite { segments: 0..1 }),
    ];
    check(&engine_with(&["aaaaaaaa"], Some(8)), table);
}

#[test]
fn little_garbage_is_freed_only_by_a_defragmentation() {
    let old_files_are_copied = Defragmenting(Defragmentation::Copy { before: 0 });
    let table: &[(&[Given], NextJob)] = &[
        (&[MergesAllowed], Idle),
        (&[MergesAllowed, COPY], merge_keys(0..2)),
        (&[MergesAllowed, COPY, MergingKeys(2)], NextJob::Rewrite { segments: 0..1 }),
        (&[MergesAllowed, old_files_are_copied], CommitDefragmentation),
    ];
    check(&engine_with(&["abcdefg", "a"], Some(8)), table);
}
