//! Restores to a time, and expiry, while the member's clock jumps.

use std::ops::ControlFlow;

use futures_lite::future::block_on;
use urd_archive_settings::{RestoreTarget, UtcTime};
use urd_base::ids::Revision;
use urd_wal::disk::memory::MemoryDisk;

use super::rig::Rig;
use crate::archive::catalogue::{Moment, NotArchived};
use crate::archive::changes::{ChangeWindow, for_each_change};

const HOUR: i64 = 3600;
const DECADE: i64 = 3650 * 24 * HOUR;

fn set_clock(rig: &mut Rig, error: i64, at_start: bool) {
    rig.clock_error = error;
    if at_start {
        rig.restart();
    }
}

#[track_caller]
fn assert_restored(rig: &Rig, puts: &[(UtcTime, i64)], case: &str) {
    for (time, revision) in puts {
        assert_eq!(rig.restore(RestoreTarget::Time(*time)), Ok(*revision), "{case}");
    }
}

/// The time must be refused, and the right revision must be among the candidates.
#[track_caller]
fn assert_ambiguous(rig: &Rig, (time, revision): (UtcTime, i64), case: &str) {
    let result = rig.restore(RestoreTarget::Time(time));
    let Err(NotArchived::AmbiguousTime { candidates, .. }) = &result else {
        panic!("{case}: {result:?}");
    };
    let has_it = |(first, last): &(Moment, Moment)| {
        (first.revision..=last.revision).contains(&Revision(revision))
    };
    assert!(candidates.iter().any(has_it), "{case}: {revision} is not in {candidates:?}");
    assert_eq!(rig.restore(RestoreTarget::Revision(Revision(revision))), Ok(revision), "{case}");
}

#[test]
fn times_before_and_after_a_wrong_clock_are_restored() {
    for error in [DECADE, HOUR, -HOUR, -DECADE] {
        for (begins_at_start, ends_at_start) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let case = format!("{error} s, at a start: {begins_at_start} {ends_at_start}");
            let mut rig = Rig::new(0);
            let before = rig.write_for(20);
            // A running member knows when its clock has jumped, and a starting one does not.
            let dated = if begins_at_start { &before[..3] } else { &before[..] };
            set_clock(&mut rig, error, begins_at_start);
            let during = rig.write_for(20);
            set_clock(&mut rig, 0, ends_at_start);
            let after = rig.write_for(20);
            rig.wait(10);
            // An hour forward between two processes may be downtime, unless it leads to the future.
            let check = |rig: &Rig, puts: &[(UtcTime, i64)], may_be_downtime| match may_be_downtime
            {
                true => puts.iter().for_each(|put| assert_ambiguous(rig, *put, &case)),
                false => assert_restored(rig, puts, &case),
            };
            check(&rig, dated, error == -HOUR && ends_at_start);
            assert_restored(&rig, &after, &case);
            assert_ambiguous(&rig, during[1], &case);
            rig.wait(2 * 3600);
            check(&rig, &after[..3], error == HOUR && begins_at_start);
            let later = rig.write_for(20);
            rig.wait(10);
            assert_restored(&rig, &later, &case);
        }
    }
}

#[test]
fn a_time_under_a_clock_that_is_still_wrong_is_refused() {
    for error in [DECADE, -DECADE] {
        for at_start in [false, true] {
            let mut rig = Rig::new(0);
            let before = rig.write_for(20);
            set_clock(&mut rig, error, at_start);
            let during = rig.write_for(30);
            rig.wait(10);
            let case = format!("{error} s, at a start: {at_start}");
            assert_restored(&rig, &before[..3], &case);
            assert_ambiguous(&rig, during[2], &case);
        }
    }
}

#[test]
fn a_time_that_the_clock_has_shown_twice_is_refused() {
    let mut rig = Rig::new(0);
    let before = rig.write_for(100);
    set_clock(&mut rig, -30, false);
    rig.write_for(100);
    assert_restored(&rig, &before[..10], "before");
    assert_ambiguous(&rig, before[17], "twice");
}

#[test]
fn an_idle_hour_is_not_taken_for_a_jump_that_a_step_back_undoes() {
    let mut rig = Rig::new(0);
    let (time, revision) = rig.put();
    rig.wait(3600);
    rig.put();
    set_clock(&mut rig, -HOUR, true);
    rig.write_for(100);
    assert_ambiguous(&rig, (UtcTime(time.0 + 60_000), revision), "idle");
}

#[test]
fn a_step_of_the_clock_does_not_spoil_the_idle_time_before_it() {
    for (step, at_start) in [(-8, false), (-8, true), (8, false), (8, true), (-HOUR, false)] {
        let mut rig = Rig::new(0);
        let (time, revision) = rig.put();
        rig.wait(3 * 3600);
        set_clock(&mut rig, step, at_start);
        rig.write_for(30);
        let case = format!("{step} s, at a start: {at_start}");
        assert_restored(&rig, &[(UtcTime(time.0 + 1_800_000), revision)], &case);
    }
}

/// The clock is wrong for a while, by more than the pauses between the writes. Every true time must
/// give the true state or be refused, however the error begins and ends.
#[test]
fn no_time_is_restored_wrongly_around_a_wrong_clock() {
    for error in [30, 240, HOUR, DECADE].into_iter().flat_map(|error| [error, -error]) {
        for (shape, write_count) in (0..16).flat_map(|shape| [(shape, 1), (shape, 3)]) {
            let [begins_at_start, ends_at_start, pauses_before_end, pauses_after_end] =
                [1, 2, 4, 8].map(|bit| shape & bit != 0);
            let mut rig = Rig::new(0);
            let mut states = rig.write_for(10);
            let pause = |rig: &mut Rig, states: &mut Vec<(UtcTime, i64)>| {
                states.push((UtcTime(rig.true_time().0 + 2000), states[states.len() - 1].1));
                rig.wait(5);
            };
            set_clock(&mut rig, error, begins_at_start);
            states.extend(rig.write_for(5 * write_count));
            if pauses_before_end {
                pause(&mut rig, &mut states);
            }
            set_clock(&mut rig, 0, ends_at_start);
            if pauses_after_end {
                pause(&mut rig, &mut states);
            }
            states.extend(rig.write_for(10));
            rig.wait(10);
            for (time, revision) in states {
                let case = format!("{error} s, shape {shape}, {write_count} writes, at {time}");
                match rig.restore(RestoreTarget::Time(time)) {
                    Ok(restored) => assert_eq!(restored, revision, "{case}"),
                    Err(_) => assert_ambiguous(&rig, (time, revision), &case),
                }
            }
        }
    }
}

#[test]
fn a_time_that_a_corrected_clock_has_skipped_is_refused() {
    let mut rig = Rig::new(0);
    rig.write_for(20);
    let skipped = UtcTime(rig.true_time().0 + 30_000);
    set_clock(&mut rig, 60, false);
    rig.write_for(200);
    let result = rig.restore(RestoreTarget::Time(skipped));
    assert!(matches!(result, Err(NotArchived::AmbiguousTime { .. })), "{result:?}");
}

#[test]
fn a_restore_does_not_omit_a_write_that_was_archived_after_a_crash() {
    let mut rig = Rig::new(0);
    let before = rig.write_for(20);
    rig.wait(10);
    let in_between = rig.put_and_crash();
    let after = rig.write_for(20);
    rig.wait(10);
    assert_restored(&rig, &before[..3], "before");
    assert_ambiguous(&rig, in_between, "in between");
    assert_restored(&rig, &after, "after");
}

#[test]
fn the_times_of_a_long_catch_up_are_refused() {
    let mut rig = Rig::new(0);
    rig.write_for(20);
    let during = rig.catch_up(21);
    let after = rig.write_for(20);
    rig.wait(10);
    for time in &during[..20] {
        let result = rig.restore(RestoreTarget::Time(*time));
        assert!(matches!(result, Err(NotArchived::AmbiguousTime { .. })), "{time}: {result:?}");
    }
    assert_restored(&rig, &after, "after");
}

/// Releases up to 0.5.0 repeat the highest time that they have seen.
#[test]
fn an_archive_that_is_stuck_in_a_wrong_year_recovers() {
    let mut rig = Rig::new(100);
    let before = rig.write_for(20);
    let mut stuck = Vec::new();
    for nth in 0..4 {
        set_clock(&mut rig, DECADE - 5 * nth, true);
        stuck.push(rig.put());
    }
    assert_ambiguous(&rig, stuck[1], "stuck");
    set_clock(&mut rig, 0, true);
    let after = rig.write_for(20);
    rig.wait(10);
    assert_restored(&rig, &before[..3], "before");
    assert_restored(&rig, &after, "after");
    rig.write_for(400);
    assert!(rig.files().iter().all(|file| file.end.time <= rig.true_time()));
}

#[test]
fn changes_are_found_by_their_times_after_a_jump() {
    let mut rig = Rig::new(0);
    set_clock(&mut rig, DECADE, false);
    rig.write_for(20);
    set_clock(&mut rig, 0, false);
    let from = rig.true_time();
    let after: Vec<i64> = rig.write_for(20).iter().map(|(_, revision)| *revision).collect();
    let times = from..=rig.true_time();
    set_clock(&mut rig, -DECADE, false);
    rig.write_for(20);
    let window = ChangeWindow { revisions: Revision(1)..=Revision(i64::MAX), times };
    let source = rig.source();
    let span = source.newest_span().unwrap();
    let mut found = Vec::new();
    block_on(for_each_change(&source, &span, &window, MemoryDisk::new(512), |_, change| {
        found.push(change.mod_revision.0);
        ControlFlow::<()>::Continue(())
    }))
    .unwrap();
    assert_eq!(found, after);
}

/// Writes in rounds of 25 seconds, with a retention of 200. `between` runs before each round. The
/// archive must always have the retention, and never more than `retentions_max` of them.
fn check_retention(retentions_max: usize, mut between: impl FnMut(&mut Rig, i64)) {
    let mut rig = Rig::new(200);
    let mut puts = vec![(rig.true_time(), 2)];
    for round in 0..80 {
        between(&mut rig, round);
        puts.extend(rig.write_for(25));
        let oldest = rig.source().newest_span().unwrap().begin().revision.0;
        let revision_ago = |puts_ago: usize| puts[puts.len().saturating_sub(puts_ago)].1;
        assert!(oldest <= revision_ago(40), "round {round} has lost revisions up to {oldest}");
        assert!(oldest >= revision_ago(40 * retentions_max), "round {round} still has {oldest}");
    }
}

#[test]
fn the_retention_holds_whatever_the_clock_does() {
    for at_start in [false, true] {
        check_retention(3, |rig, round| set_clock(rig, round * DECADE / 10, at_start));
        check_retention(3, |rig, round| set_clock(rig, -round * 24 * HOUR, at_start));
        check_retention(3, |rig, round| set_clock(rig, round % 2 * DECADE, at_start));
        check_retention(3, |rig, round| set_clock(rig, (round / 20).min(1) * DECADE, at_start));
    }
}

#[test]
fn files_expire_although_members_are_replaced_often() {
    check_retention(5, |rig, _| rig.replace());
    check_retention(10, |rig, round| {
        rig.clock_error = round / 10 * DECADE;
        rig.replace();
    });
}
