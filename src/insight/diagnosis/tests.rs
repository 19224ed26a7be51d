//! Findings that take days or an unusual load to stage. The `doctor` cases stage the others.

use urd_base::ids::{MemberId, Revision};
use urd_base::link::{LinkCause, LinkFailure};
use urd_documents::diagnosis::Severity;
use urd_member::serving::ServingState;
use urd_proto::etcdserverpb::{AlarmMember, AlarmType, Member};
use urd_store::usage::HistorySize;

use super::facts::{DAY_SECONDS, Details, Facts};
use super::findings;
use crate::member_report::{HealthReport, LinkReport, MemberReport, Reported};
use urd_api::v3::diagnostics::SpaceUse;

const NOW: i64 = 100 * DAY_SECONDS;

/// Three members that have run for long, with a recent backup.
fn healthy() -> Facts {
    let health = Some(HealthReport {
        backed_up_at: NOW,
        settings: [("auto-compaction-retention".into(), "0".into())].into(),
        ..Default::default()
    });
    let report = MemberReport {
        time: NOW * 1_000_000_000,
        committed: 9000,
        applied: 9000,
        health,
        ..Default::default()
    };
    let details = Details {
        applied: 9000,
        members: (0..3)
            .map(|id| Member { id, name: format!("m{id}"), ..Default::default() })
            .collect(),
        reports: (0..3).map(|id| Reported::own(MemberId(id), report.clone())).collect(),
        ..Default::default()
    };
    Facts {
        has_leader: true,
        serving: ServingState::Serving,
        voters: 3,
        connected_voters: 3,
        details,
        ..Default::default()
    }
}

fn report(facts: &mut Facts, nth: usize) -> &mut MemberReport {
    facts.details.reports[nth].report.as_mut().unwrap()
}

fn health(facts: &mut Facts, nth: usize) -> &mut HealthReport {
    report(facts, nth).health.as_mut().unwrap()
}

fn checks(facts: &Facts) -> String {
    findings(facts).into_iter().map(|it| it.check).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_backup_is_missing_only_if_every_member_would_remember_one() {
    let mut facts = healthy();
    for nth in 0..3 {
        assert_eq!(checks(&facts), "");
        health(&mut facts, nth).backed_up_at = NOW - 3 * DAY_SECONDS;
    }
    assert_eq!(checks(&facts), "backup");
    report(&mut facts, 1).started = (NOW - DAY_SECONDS) * 1_000_000_000;
    assert_eq!(checks(&facts), "");
}

#[test]
fn compactions_by_a_client_count_for_a_day() {
    let mut facts = healthy();
    facts.details.old_versions = 1_000_000;
    facts.details.compacted = Revision(5);
    assert_eq!(checks(&facts), "compaction");
    health(&mut facts, 0).compacted_at = NOW - 300;
    assert_eq!(checks(&facts), "");
}

#[test]
fn growth_without_compactions_is_noted_with_the_time_that_is_left() {
    let mut facts = healthy();
    let notes = |facts: &Facts| super::setup::notes(facts).join("");
    facts.details.old_versions = 5000;
    (report(&mut facts, 0).quota_bytes, report(&mut facts, 0).bytes_in_use) = (10_000, 1000);
    assert_eq!(notes(&facts), "");
    health(&mut facts, 0).growth_bytes_per_second = 0.5;
    assert!(notes(&facts).contains("the quota is full in 5 hours"), "{}", notes(&facts));
    assert_eq!(checks(&facts), "");
    health(&mut facts, 1).settings.insert("auto-compaction-retention".into(), "1h".into());
    assert_eq!(notes(&facts), "");
}

#[test]
fn lag_is_found_at_any_member() {
    for nth in 0..3 {
        let mut facts = healthy();
        report(&mut facts, nth).applied = 8500;
        assert_eq!(checks(&facts), "");
        report(&mut facts, nth).applied = 10;
        report(&mut facts, nth).committed = 10;
        facts.details.applied = report(&mut facts, 0).applied;
        assert_eq!(findings(&facts)[0].summary, format!("m{nth} lags behind the cluster"));
    }
}

#[test]
fn the_cluster_is_down_once_no_quorum_can_write() {
    let mut facts = healthy();
    for (nth, severity) in [Severity::Degraded, Severity::Down].into_iter().enumerate() {
        health(&mut facts, nth).pending_write_ms = 9000;
        assert_eq!(findings(&facts)[0].severity, severity);
    }
}

#[test]
fn the_remedy_for_a_full_quota_harms_nothing_else() {
    let alarm = |kind: AlarmType| AlarmMember { member_id: 0, alarm: kind.into() };
    let commands = |facts: &Facts| -> String {
        let quota = findings(facts).into_iter().find(|it| it.check == "quota").unwrap();
        quota.steps.into_iter().filter_map(|it| it.command).collect()
    };
    let mut facts = Facts { alarms: vec![alarm(AlarmType::Nospace)], ..healthy() };
    facts.details.revision = Revision(9);
    facts.details.old_versions = 5;
    report(&mut facts, 0).bytes_in_use = 1000;
    let scanned = |bytes| {
        Some(SpaceUse {
            history: HistorySize { bytes, ..HistorySize::default() },
            usage: Some(Default::default()),
        })
    };
    for space in [None, scanned(49)] {
        facts.details.space = space;
        assert!(!commands(&facts).contains("compaction"), "it may free next to nothing");
    }
    facts.details.space = scanned(50);
    assert!(commands(&facts).contains("compaction 9") && commands(&facts).contains("disarm"));
    facts.alarms.push(alarm(AlarmType::Corrupt));
    assert!(!commands(&facts).contains("disarm"));
    facts.is_migrating = true;
    assert!(!commands(&facts).contains("compaction"), "it would compact the source");
}

#[test]
fn a_standby_that_has_lost_its_source_lags() {
    let mut facts = Facts { is_migrating: true, ..healthy() };
    for (age, found) in [(5, ""), (600, "source")] {
        report(&mut facts, 0).upkeep.get_or_insert_default().caught_up = (NOW - age) as u64;
        assert_eq!(checks(&facts), found);
    }
}

#[test]
fn a_few_large_old_versions_need_a_compaction() {
    let mut facts = healthy();
    facts.details.live_keys = 1000;
    report(&mut facts, 0).quota_bytes = 100;
    report(&mut facts, 0).bytes_in_use = 60;
    assert_eq!(checks(&facts), "");
    facts.details.old_versions = 10;
    assert_eq!(checks(&facts), "compaction");
}

fn advice(facts: &Facts) -> String {
    format!("{:?}", findings(facts).into_iter().flat_map(|it| it.steps).collect::<Vec<_>>())
}

#[test]
fn the_alarms_of_a_migration_are_never_to_be_disarmed() {
    for kind in [AlarmType::Corrupt, AlarmType::Nospace] {
        for (member_id, may_disarm) in
            [(1, true), (0x7572_6400_0000_0001, false), (0x7377_0000_0100_0001, false)]
        {
            let facts =
                Facts { alarms: vec![AlarmMember { member_id, alarm: kind.into() }], ..healthy() };
            assert_eq!(advice(&facts).contains("alarm disarm"), may_disarm);
        }
    }
}

#[test]
fn a_member_that_cannot_be_repaired_is_backed_up_first() {
    for voters in 1..=3 {
        let mut facts = Facts { voters, connected_voters: voters, ..healthy() };
        report(&mut facts, 0).damage = "a segment".into();
        assert_eq!(advice(&facts).contains("snapshot save"), voters < 3);
    }
}

#[test]
fn a_disruptive_remedy_waits_for_other_faults() {
    let first_step = |facts: &Facts| {
        findings(facts).into_iter().find(|it| it.check == "version").unwrap().steps.remove(0).text
    };
    let mut facts = healthy();
    report(&mut facts, 0).version = "9.0.0".into();
    assert!(!first_step(&facts).contains('['));
    report(&mut facts, 1).is_disk_full = true;
    assert!(first_step(&facts).contains("[full-disk]"));
    report(&mut facts, 2).damage = "a segment".into();
    assert!(first_step(&facts).contains("[damage]"));
}

#[test]
fn the_quota_of_a_standby_does_not_wait_for_the_lag_that_it_causes() {
    let mut facts = Facts { is_migrating: true, ..healthy() };
    let leader = report(&mut facts, 0);
    leader.upkeep.get_or_insert_default().caught_up = 1;
    (leader.quota_bytes, leader.bytes_in_use) = (100, 100);
    assert_eq!(checks(&facts), "quota source");
    assert!(!advice(&facts).contains("[source]"));
}

#[test]
fn a_full_disk_is_not_also_reported_as_slow_or_lagging() {
    let mut facts = healthy();
    health(&mut facts, 0).slow_disks = vec![1];
    report(&mut facts, 1).operations.push(Default::default());
    report(&mut facts, 1).operations[0].kind = "snapshot_receive".into();
    assert_eq!(findings(&facts).len(), 2);
    report(&mut facts, 1).is_disk_full = true;
    assert_eq!(checks(&facts), "full-disk");
}

#[test]
fn a_standby_deletes_nothing_to_free_its_disk() {
    for is_migrating in [false, true] {
        let facts = Facts { is_migrating, is_disk_full: true, ..healthy() };
        assert_eq!(advice(&facts).contains("you can delete"), !is_migrating);
    }
}

#[test]
fn an_archive_that_would_restore_another_cluster_is_found() {
    let mut facts = healthy();
    health(&mut facts, 1).archive_needs_name = true;
    assert_eq!(checks(&facts), "backup");
}

#[test]
fn any_member_that_cannot_reach_the_source_is_found() {
    for (nth, severity) in [Severity::Down, Severity::Degraded].into_iter().enumerate() {
        let mut facts = Facts { is_migrating: true, ..healthy() };
        health(&mut facts, nth).source_fault =
            Some(urd_api::migration::SourceFault::Unavailable.into());
        assert_eq!(findings(&facts)[0].severity, severity);
    }
}

#[test]
fn the_cause_of_a_link_failure_counts_whatever_its_text() {
    let failure = |cause| LinkFailure { cause, text: "reworded".into() };
    let mut facts = healthy();
    facts.details.reports[2].report = Err(failure(LinkCause::Repairing));
    assert_eq!(checks(&facts), "damage");
    facts.details.reports[2].report = Err(failure(LinkCause::Other));
    let link = LinkReport::new(MemberId(2), false, Some(failure(LinkCause::Tls)));
    health(&mut facts, 1).links.push(link);
    assert!(findings(&facts).iter().any(|it| it.link_causes.contains(&LinkCause::Tls)));
}
