//! Runs some seeds, all scenarios, and every planted bug.

use urd_base::coverage::RarePath;

use super::settings::SECOND;
use super::{Canary, Fault, Scale, Settings, planted, run, scenarios};

/// Seeds that may be needed to find a planted bug.
const SEEDS: u64 = 200;

/// The settings of a seed are drawn from it alone, so these are the same in every build.
fn seeds(from: u64, to: u64) {
    let mut v2_changes = 0;
    for seed in from..to {
        match run(Settings::of(seed, None)) {
            Ok(report) => v2_changes += report.v2_changes,
            Err(violation) => panic!("seed {seed}: {violation}"),
        }
    }
    assert!(v2_changes > 50, "v2's keys were changed {v2_changes} times only");
}

#[test]
fn nothing_is_violated_by_the_first_seeds() {
    seeds(0, 12);
}

/// The end of the damaged log was never committed, and begins after the end of all other logs.
#[test]
fn a_repair_ends_in_an_idle_cluster() {
    if let Err(violation) = run(Settings { scale: Scale::default(), ..Settings::of(626, None) }) {
        panic!("{violation}");
    }
}

#[test]
fn nothing_is_violated_by_some_more_seeds() {
    seeds(12, 24);
}

#[test]
fn entries_that_are_applied_ahead_of_the_disk_stay_until_raft_delivers_them() {
    seeds(152, 153);
}

#[test]
fn nothing_is_violated_by_what_once_went_wrong_in_etcd() {
    for scenario in scenarios::ALL {
        let mut settings = scenario.settings(0);
        settings.duration = settings.duration.min(SECOND);
        if let Err(failure) = run(settings) {
            panic!("{}: {failure}", scenario.name);
        }
    }
}

/// In a single seed the cluster may have no leader while the quota is used up.
#[test]
fn a_quota_is_used_up_and_space_is_freed() {
    let scenario = scenarios::Scenario::find("the-quota-is-used-up").expect("it is there");
    let mut space = [0; 3];
    for seed in 0..4 {
        let report = run(scenario.settings(seed)).expect("nothing is violated");
        space.iter_mut().zip(report.space).for_each(|(sum, count)| *sum += count);
    }
    assert!(space.iter().all(|count| *count > 0), "{space:?}");
}

/// Another leader would have to wait for the same disk, so an election would not help. All requests
/// succeed in the end.
#[test]
fn a_stall_of_a_shared_disk_changes_no_leader_and_fails_no_request() {
    let scenario = scenarios::Scenario::find("a-disk-that-all-share-stalls").expect("it is there");
    let report = run(scenario.settings(0)).expect("nothing is violated");
    assert!(report.faults[&Fault::Stall] > 3, "{report:?}");
    assert!(report.operations > 100, "{report:?}");
    assert_eq!((report.leaders, report.unanswered), (1, 0), "{report:?}");
}

/// The cluster checks itself that another member leads in time.
#[test]
fn a_leader_whose_disk_stalls_hands_over() {
    let scenario = scenarios::Scenario::find("the-leaders-disk-stalls").expect("it is there");
    let report = run(scenario.settings(2)).expect("nothing is violated");
    let stalls = report.faults[&Fault::StallLeader];
    assert!(stalls > 1, "{report:?}");
    // One leads before the first stall. Leadership does not go round.
    assert!(report.leaders <= stalls + 2, "{report:?}");
}

/// The cluster checks itself that the pauses are short.
#[test]
fn members_have_another_leader_soon_after_an_outage() {
    for scenario in scenarios::ALL.iter().filter(|it| it.name.starts_with("the-leader-is-")) {
        let name = scenario.name;
        for seed in 0..2 {
            let report = run(scenario.settings(seed)).unwrap_or_else(|it| panic!("{name}: {it}"));
            let outages = report.faults[&Fault::Outage];
            assert!(outages > 1 && report.leaders <= outages + 2, "{name}: {report:?}");
        }
    }
}

#[test]
fn small_sizes_and_a_load_reach_the_paths_of_large_stores() {
    let scenario = scenarios::Scenario::find("a-store-outgrows-small-sizes").expect("it is there");
    let mut sum = super::SimulationReport::default();
    (0..2).for_each(|seed| sum += &run(scenario.settings(seed)).expect("nothing is violated"));
    for path in [
        RarePath::MergeInSteps,
        RarePath::TallRun,
        RarePath::CompactionCutShort,
        RarePath::SplitFlush,
        RarePath::Rewrite,
    ] {
        assert!(sum.paths.count(path).runs > 0, "no {path:?} in {:?}", sum.paths);
    }
}

/// The cluster checks itself that all clients who read finish, and that the grants add up.
#[test]
fn clients_that_compete_for_memory_wait_spill_and_are_reaped() {
    let scenario = scenarios::Scenario::find("clients-compete-for-memory").expect("it is there");
    let run = |seed| run(scenario.settings(seed)).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
    let mut sum = super::SimulationReport::default();
    (0..8).for_each(|seed| sum += &run(seed));
    for path in [
        RarePath::WaitForMemory,
        RarePath::TurnOfFavoredWaiter,
        RarePath::WorkStartedAgain,
        RarePath::StalledClientEnded,
        RarePath::ViewPinned,
        RarePath::ResponseSpilled,
    ] {
        assert!(sum.paths.count(path).runs > 0, "no {path:?} in {:?}", sum.paths);
    }
    assert_eq!(run(0), run(0));
}

#[test]
fn a_seed_gives_the_same_run_every_time() {
    let run = || run(Settings::of(7, None)).expect("nothing is violated");
    assert_eq!(run(), run());
}

/// Searches all seeds below [`SEEDS`]. To save time it starts with `first`, which found the bug
/// when it was last looked up with `simulate --canary`.
fn finds(canary: Canary, first: u64) {
    planted::assert_found(canary, (first..SEEDS).chain(0..first));
}

#[test]
fn finds_an_acknowledgement_before_its_write_is_durable() {
    finds(Canary::AckBeforeDurable, 1);
}

#[test]
fn finds_a_read_context_that_is_used_again() {
    finds(Canary::ReuseReadContext, 12);
}

#[test]
fn finds_a_vote_that_is_lost() {
    finds(Canary::LoseVote, 18);
}

#[test]
fn finds_a_repaired_member_that_votes_too_early() {
    finds(Canary::VoteTooEarly, 3);
}

#[test]
fn finds_a_vote_on_suspicion() {
    finds(Canary::VoteOnSuspicion, 19);
}

#[test]
fn finds_a_read_at_a_deposed_leader() {
    finds(Canary::ReadAtDeposedLeader, 2);
}

#[test]
fn damage_on_one_member_and_on_all_is_repaired() {
    for name in ["files-are-damaged", "all-members-are-damaged"] {
        let scenario = scenarios::Scenario::find(name).expect("it is there");
        let mut sum = super::SimulationReport::default();
        (0..4).for_each(|seed| sum += &run(scenario.settings(seed)).expect("nothing is violated"));
        assert!(sum.faults[&Fault::Repaired] > 5, "{sum:?}");
    }
}

#[test]
fn running_members_find_their_damage_and_repair_it() {
    let scenario = scenarios::Scenario::find("files-decay-while-members-run").expect("it is there");
    let mut sum = super::SimulationReport::default();
    // Few seeds damage a file just before a job reads it.
    for seed in 0..60 {
        sum += &run(scenario.settings(seed)).expect("nothing is violated");
        if seed >= 3 && sum.paths.count(RarePath::DamageInJob).runs > 0 {
            break;
        }
    }
    assert!(sum.faults[&Fault::RestartForRepair] > 5, "{sum:?}");
    for path in [RarePath::DamageInRead, RarePath::DamageInJob] {
        assert!(sum.paths.count(path).runs > 0, "no {path:?} in {:?}", sum.paths);
    }
}

#[test]
fn finds_an_entry_that_is_applied_twice() {
    finds(Canary::ApplyTwice, 3);
}

#[test]
fn finds_a_tail_that_is_not_checked() {
    finds(Canary::SkipTailCheck, 3);
}

#[test]
fn finds_a_read_of_what_is_old() {
    finds(Canary::StaleRead, 1);
}

#[test]
fn finds_clocks_that_are_too_fast() {
    finds(Canary::FastClocks, 4);
}

#[test]
fn finds_a_lease_whose_time_runs_while_nobody_can_renew_it() {
    finds(Canary::HiddenStartup, 81);
}

#[test]
fn finds_what_is_carried_out_though_it_was_refused() {
    finds(Canary::CarryOutRefused, 4);
}

#[test]
fn finds_a_response_before_its_data_are_published() {
    finds(Canary::RespondBeforePublish, 0);
}

#[test]
fn finds_reads_without_permission() {
    finds(Canary::ReadWithoutPermission, 2);
}

#[test]
fn users_and_roles_change_and_members_obey_them() {
    let scenario = scenarios::Scenario::find("14571-users-and-roles-change").expect("it is there");
    let mut access = [0; 4];
    for seed in 0..3 {
        match run(scenario.settings(seed)) {
            Ok(report) => access.iter_mut().zip(report.access).for_each(|(sum, it)| *sum += it),
            Err(violation) => panic!("seed {seed}: {violation}"),
        }
    }
    assert!(access.iter().all(|count| *count > 20), "{access:?}");
}

#[test]
fn a_lock_has_one_holder_while_clients_retry() {
    let scenario = scenarios::Scenario::find("clients-retry-for-a-lock").expect("it is there");
    let grants = |seed| match run(scenario.settings(seed)) {
        Ok(report) => report.lock_grants,
        Err(violation) => panic!("seed {seed}: {violation}"),
    };
    let grants: u64 = (0..6).map(grants).sum();
    assert!(grants > 50, "the lock was granted {grants} times only");
}

#[test]
fn finds_a_late_cleanup_that_deletes_the_key_of_a_holder() {
    finds(Canary::LateLockCleanup, 1);
}

#[test]
fn finds_a_revision_that_is_split() {
    finds(Canary::SplitRevision, 0);
}

#[test]
fn standbys_meet_every_event() {
    let scenario = scenarios::Scenario::find("a-standby-takes-over").expect("it is there");
    let mut events = std::collections::BTreeSet::new();
    for seed in 0..SEEDS {
        let report = run(scenario.settings(seed)).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
        events.extend(report.migrations.into_keys());
        if events.len() == 7 {
            return;
        }
    }
    panic!("only these have happened: {events:?}");
}

#[test]
fn finds_two_standbys_that_both_take_over() {
    finds(Canary::IgnoreOtherSwitch, 1);
}

#[test]
fn finds_a_standby_that_mixes_two_histories() {
    finds(Canary::SkipSamples, 1);
}

#[test]
fn finds_an_older_download_that_replaces_a_newer_copy() {
    finds(Canary::StaleDownload, 44);
}

#[test]
fn finds_a_lease_that_expires_at_a_stopped_source() {
    finds(Canary::ExpireDespiteAlarm, 1);
}

#[test]
fn finds_a_lock_with_a_holder_in_each_cluster() {
    finds(Canary::ReleaseHeldLeases, 17);
}
