//! The merges that range reads pay for.

use std::sync::atomic::Ordering::Relaxed;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_wal::disk::memory::MemoryDisk;

use super::edge_cases::{key, write};
use super::small_engine;
use crate::{AllowedJobs, ChangeId, Engine, JobKind};

const CHECKPOINT: AllowedJobs =
    AllowedJobs { checkpoint: true, compact_until: None, merges: false };

/// Repeats `list` with the jobs that it causes, and returns those.
fn jobs_after_lists(
    engine: &mut Engine,
    disk: &MemoryDisk,
    list: impl Fn(&Engine),
) -> Vec<JobKind> {
    let mut kinds = Vec::new();
    for _ in 0..150 {
        list(engine);
        while let Some(job) =
            engine.next_job(AllowedJobs { merges: true, ..AllowedJobs::default() })
        {
            kinds.push(job.kind());
            engine.finish(block_on(job.run(disk))).unwrap();
        }
    }
    kinds
}

#[test]
fn lists_of_keys_that_change_often_come_to_read_each_key_once() {
    let (mut engine, disk, mut revision) = (Engine::new(), MemoryDisk::new(512), 0);
    for number in 0..60_000 {
        write(&mut engine, &mut revision, &key(number % 1000), Some(b""));
    }
    engine.publish();
    let list = |engine: &Engine| {
        assert_eq!(engine.keys_from(&[], ChangeId::MAX).unwrap().count(), 1000);
        assert_eq!(engine.keys_before(None, ChangeId::MAX).unwrap().count(), 1000);
    };
    let jobs = jobs_after_lists(&mut engine, &disk, list);
    assert!(jobs.iter().all(|kind| *kind == JobKind::MergeInMemory) && jobs.len() <= 2, "{jobs:?}");
    assert_eq!(engine.keys.runs.len(), 1);

    // Changes in memory hide those in a file again and again, so they cause no merge of files.
    block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
    (0..1000).for_each(|number| write(&mut engine, &mut revision, &key(number), Some(b"")));
    engine.publish();
    jobs_after_lists(&mut engine, &disk, list);
    assert_eq!(engine.keys.runs[0].wasted_steps.load(Relaxed), 0);
}

#[test]
fn lists_of_the_past_pay_for_no_merge_that_cannot_help_them() {
    let (mut engine, disk, mut revision) = (small_engine(), MemoryDisk::new(512), 0);
    for number in 0..2000 {
        write(&mut engine, &mut revision, &key(number % 100), Some(b""));
    }
    block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
    let jobs = jobs_after_lists(&mut engine, &disk, |engine| {
        // At this revision, half of the keys have their newest version already.
        let until = ChangeId::last_of(Revision(1950));
        assert_eq!(engine.keys_from(&[], until).unwrap().count(), 100);
        assert_eq!(engine.keys_before(None, until).unwrap().count(), 100);
    });
    assert_eq!(jobs, []);
}

#[test]
fn lists_among_compacted_deletions_come_to_read_only_live_keys() {
    for is_in_files in [false, true] {
        let (mut engine, disk, mut revision) = (Engine::new(), MemoryDisk::new(512), 0);
        for number in 0..80_000 {
            write(&mut engine, &mut revision, &key(number), Some(b""));
            engine.insert(&key(number), b"").unwrap();
        }
        if is_in_files {
            block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
        }
        for number in (0..10_000).filter(|number| number % 100 > 0) {
            write(&mut engine, &mut revision, &key(number), None);
            engine.remove(&key(number)).unwrap();
        }
        engine.publish();
        let compact_until = Some(Revision(revision as i64));
        block_on(
            engine.run_all_jobs(&disk, AllowedJobs { compact_until, ..AllowedJobs::default() }),
        )
        .unwrap();
        // The reads must pay for the merge themselves.
        engine.keys.runs[0].wasted_steps.store(0, Relaxed);
        let end = key(10_000);
        let steps = |engine: &Engine| {
            let mut records = engine.cursor_in(&[], end.clone()).unwrap();
            assert_eq!(records.by_ref().count(), 100);
            let mut keys = engine.keys_from(&[], ChangeId::MAX).unwrap();
            std::iter::from_fn(|| keys.try_next(Some(&end)).unwrap()).count()
        };
        assert!(steps(&engine) > 9000);
        let jobs = jobs_after_lists(&mut engine, &disk, |engine| _ = steps(engine));
        assert!(jobs.len() <= 8, "{jobs:?}");
        assert_eq!(steps(&engine), 100);
        assert_eq!(crate::run::total_entries(&engine.tables.runs), 70_100);
        engine.publish().check().unwrap();
    }
}

#[test]
fn a_compaction_is_followed_by_a_merge_only_if_it_covers_many_deletions() {
    for (keys, deleted, is_merged) in
        [(100_000, 12_000, true), (400_000, 8000, false), (300, 20, false)]
    {
        let (mut engine, disk, mut revision) = (Engine::new(), MemoryDisk::new(512), 0);
        (0..keys).for_each(|number| write(&mut engine, &mut revision, &key(number), Some(b"")));
        block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
        (0..deleted).for_each(|number| write(&mut engine, &mut revision, &key(number), None));
        // The later compactions must not pay for the same deletions again.
        for round in 0..4 {
            let compact_until = Some(Revision(revision as i64));
            let allowed = AllowedJobs { compact_until, ..AllowedJobs::default() };
            block_on(engine.run_all_jobs(&disk, allowed)).unwrap();
            write(&mut engine, &mut revision, b"other", Some(b""));
            let expected: &[_] =
                if is_merged && round == 0 { &[JobKind::Spill, JobKind::Merge] } else { &[] };
            let mut jobs = jobs_after_lists(&mut engine, &disk, |_| {});
            jobs.retain(|kind| *kind != JobKind::Rewrite);
            assert_eq!(jobs, expected, "{keys} {round}");
        }
        let first = engine.keys_from(&[], ChangeId::MAX).unwrap().next().unwrap().0;
        assert_eq!(first, key(if is_merged { deleted } else { 0 }));
    }
}

#[test]
fn a_compaction_is_followed_by_a_merge_of_tables_with_many_removals() {
    let (mut engine, disk, mut revision) = (Engine::new(), MemoryDisk::new(512), 0);
    (0..40_000).for_each(|number| engine.insert(&key(number), b"").unwrap());
    block_on(engine.run_all_jobs(&disk, CHECKPOINT)).unwrap();
    (0..15_000).for_each(|number| assert!(engine.remove(&key(number)).unwrap()));
    for expected in [&[JobKind::Spill, JobKind::Merge][..], &[]] {
        write(&mut engine, &mut revision, b"other", Some(b""));
        let compact_until = Some(Revision(revision as i64));
        let allowed = AllowedJobs { compact_until, ..AllowedJobs::default() };
        block_on(engine.run_all_jobs(&disk, allowed)).unwrap();
        assert_eq!(jobs_after_lists(&mut engine, &disk, |_| {}), expected);
        assert_eq!(crate::run::total_entries(&engine.tables.runs), 25_000);
    }
}

#[test]
fn lists_of_directories_come_to_skip_the_contents_of_each_once() {
    let (mut engine, disk) = (Engine::new(), MemoryDisk::new(512));
    let path = |directory: u32, name: &str| format!("{directory:04}{name}").into_bytes();
    for number in 0..20_000 {
        engine.insert(&path(number % 500, &format!("/{number}")), b"").unwrap();
    }
    engine.publish();
    assert!(engine.tables.runs.len() > 3);
    jobs_after_lists(&mut engine, &disk, |engine| {
        let mut records = engine.cursor_in(b"0", b"1".to_vec()).unwrap();
        for directory in 0..500 {
            assert!(records.try_next().unwrap().unwrap().0.starts_with(&path(directory, "/")));
            records.skip_to(&path(directory, "0")).unwrap();
        }
    });
    assert!(engine.tables.runs.len() <= 2, "{}", engine.tables.runs.len());
}
