//! Findings about disks, alarms and the quota.

use std::time::Duration;

use urd_base::ids::{MemberId, Revision};
use urd_base::size::show_size;
use urd_documents::diagnosis::{Check, Finding};
use urd_proto::etcdserverpb::AlarmType;

use super::facts::{DAY_SECONDS, Facts, SAVE_SNAPSHOT, in_words, seconds_since, uptime_seconds};
use super::load;
use crate::member_report::{MemberReport, Reported};
use crate::symptoms::{Symptom, SymptomKind};
use urd_api::v3::migration::alarms::is_raised_by_switch;

const QUOTA_WARNING_PERCENT: u64 = 80;
/// Old versions are worth a finding from this number on, or from this share of the quota.
const OLD_VERSIONS_MAX: u64 = 100_000;
const UNCOMPACTED_PERCENT: u64 = 25;
const NOTED_OLD_VERSIONS_MIN: u64 = 100;
const FORECAST_MAX: Duration = Duration::from_secs(365 * DAY_SECONDS as u64);
const COMPACT_AUTOMATICALLY: &str = "Unless a client such as Kubernetes will compact, set --auto-compaction-retention=1h on all members";
/// A compaction cannot be undone, so it is advised only if it frees this share of the space in use.
const FREED_PERCENT_MIN: u64 = 5;
/// As in the bundled alert.
const REPAIR_NOTICE_SECONDS: i64 = 3600;
const FOR_KEYS: &str = "If live keys take the space, delete some and compact, or raise --quota-backend-bytes on \
    all members";
const FORWARDS_DELETIONS: &str =
    "Do not delete keys or compact here, because this cluster forwards both to its source";

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![full_disks(facts), slow_disks(facts), damage(facts), repairs(facts)];
    // A member's own id can look like that of a switch.
    let is_member = |id| facts.details.members.iter().any(|it| it.id == id);
    if facts.alarms.iter().any(|it| is_raised_by_switch(it) && !is_member(it.member_id)) {
        findings.push(Some(switched()));
    } else {
        findings.extend([corruption(facts), quota(facts), compaction(facts)]);
    }
    findings.into_iter().flatten().collect()
}

/// The alarms are all that keeps the source of a migration from accepting writes.
fn switched() -> Finding {
    Check::Corruption
        .finds("This cluster refuses writes, because a migration has switched to another cluster")
        .down()
        .because(["the alarms were raised by `urdctl migrate finish`"])
        .advise("Leave the alarms raised, or both clusters will accept writes")
        .advise("Run `urdctl migrate status` against the new cluster, and move the clients there once it accepts writes")
.advise("If the switch has failed, and that cluster will not return, follow the runbook")
}

/// The names of the members with a fault, if there are any. A guest learns only of this member's.
fn affected(
    facts: &Facts,
    is_own_affected: bool,
    is_affected: fn(&MemberReport) -> bool,
) -> Option<String> {
    let reported = facts.reports().filter(|(_, it)| is_affected(it)).map(|(id, _)| id);
    Some(facts.names(reported.chain(is_own_affected.then_some(facts.own))))
        .filter(|it| !it.is_empty())
}

fn full_disks(facts: &Facts) -> Option<Finding> {
    let names = affected(facts, facts.is_disk_full, |it| it.is_disk_full)?;
    let is_down = facts.details.refuses_growth;
    let shortages =
        facts.health().filter(|(_, it)| it.missing_snapshot_bytes > 0).map(|(id, it)| {
            let missing = show_size(it.missing_snapshot_bytes);
            format!(
                "{} cannot catch up, because it needs {missing} more space for a snapshot",
                facts.name(id)
            )
        });
    let mut reasons: Vec<_> = shortages.collect();
    let without_inodes: Vec<_> = facts.health().filter(|(_, it)| it.lacks_inodes).collect();
    for (id, _) in &without_inodes {
        reasons.push(format!("the volume of {} has no inodes left for new files", facts.name(*id)));
    }
    let full_count = facts.reports().filter(|(_, it)| it.is_disk_full).count().max(1);
    if reasons.len() < full_count {
        reasons.push("there is no space for the log, the next checkpoint or a snapshot".to_owned());
    }
    let show_usage = if without_inodes.is_empty() { "df -h" } else { "df -i; df -h" };
    let finding = Check::FullDisk
        .finds(format!("The disk of {names} is full"))
        .down_if(is_down)
        .because(reasons)
        .because(is_down.then_some("no majority has space, so requests that add data fail"))
        .run("On that host, find the volume of --data-dir or --wal-dir", show_usage)
        .advise("Enlarge it, or delete other files on it, but none of Urd's. No restart is needed");
    Some(if facts.is_migrating {
        finding.advise(FORWARDS_DELETIONS)
    } else if without_inodes.len() >= full_count {
        finding
    } else {
        finding.run("If Urd's own data fills it, see what you can delete or compact", "urdctl du")
    })
}

fn slow_disks(facts: &Facts) -> Option<Finding> {
    let stalled = facts.health().filter(|(_, it)| it.is_disk_stalled());
    let slow = facts.health().flat_map(|(_, it)| &it.slow_disks).map(|id| MemberId(*id));
    // To the leader, a member that is down or has a full disk can look slow.
    let slow = slow.filter(|id| facts.report(*id).is_some_and(|it| !it.is_disk_full));
    let is_log_slow = |it: &Symptom| it.kind == i32::from(SymptomKind::SlowLogWrites);
    let often_slow = facts.health().filter(|(_, it)| it.symptoms.iter().any(is_log_slow));
    let names =
        facts.names(stalled.clone().chain(often_slow).map(|(id, _)| id).chain(slow.clone()));
    if names.is_empty() {
        return None;
    }
    let stalled_voters = stalled.clone().filter(|(id, _)| facts.is_voter(*id)).count();
    let slow = Some(facts.names(slow)).filter(|it| !it.is_empty());
    Some(
        Check::SlowDisk
            .finds(format!("The disk of {names} is slow or stalled"))
            .down_if(stalled_voters > 0 && facts.connected_voters < facts.quorum() + stalled_voters)
            .because(stalled.map(|(id, it)| {
                if it.awaits_checkpoint {
                    return format!("{} rejects writes, because no checkpoint completes in its --data-dir", facts.name(id));
                }
                format!(
                    "{} has been waiting {} for a write",
                    facts.name(id),
                    in_words(Duration::from_millis(it.pending_write_ms))
                )
            }))
            .because(slow.map(|names| {
                format!("most writes of {names} take longer than --heartbeat-interval")
            }))
            .because(load::symptoms(facts, SymptomKind::SlowLogWrites))
            .run(
                "On that host, look for a saturated or failing device",
                "iostat -x 1 5; dmesg | tail",
            )
            .advise(
                "Stop other users of the disk, or thaw it with `fsfreeze -u`. To move to a faster SSD, \
                 follow the runbook",
            )
            .advise("If the device is fine, check its link to the leader, which can cause the same delay")
            .advise(
                "Check again after 30 seconds, because an idle member is slow to notice a recovery",
            ),
    )
}

fn damage(facts: &Facts) -> Option<Finding> {
    let names = affected(facts, facts.is_damaged, |it| !it.damage.is_empty())?;
    let finding = Check::Damage
        .finds(format!("The files of {names} are damaged"))
        .because(["a scrub or a read has found damage; the member's log names the file"]);
    let is_voter_damaged =
        facts.reports().any(|(id, it)| facts.is_voter(id) && !it.damage.is_empty());
    let is_needed = is_voter_damaged || facts.details.members.is_empty();
    let finding = if is_needed && facts.voters == 1 {
        finding
            .advise(
                "Stop the clients, and copy its data directory. A restart, a compaction or any read \
                 of the damaged data, including the next steps, can stop it permanently",
            )
            .run("Export the current keys", "urdctl get '' --prefix -w json > keys-$(date +%s).json")
            .run("Try a snapshot, which also reads the history", SAVE_SNAPSHOT)
            .advise(
                "Restore it into a new data directory. If it has failed, follow the runbook: an \
                 older backup lacks the later writes",
            )
    } else if is_needed && facts.voters == 2 {
        finding
            .advise(
                "Restart neither member, and run `urdctl snapshot save` against the undamaged one",
            )
            .advise("Add a third voting member. The damaged one then repairs itself")
    } else {
        finding.advise(
            "Keep all other members running. It repairs itself once the cluster can do without it",
        )
    };
    Some(finding.run(
        "Afterwards, verify all members, and check that host's disk and memory",
        "urdctl scrub --cluster",
    ))
}

fn repairs(facts: &Facts) -> Option<Finding> {
    let is_recent = |it: &MemberReport| {
        it.upkeep.is_some_and(|upkeep| {
            upkeep.repaired > 0
                && seconds_since(it, upkeep.repaired.cast_signed()) < REPAIR_NOTICE_SECONDS
        })
    };
    let names = affected(facts, false, is_recent)?;
    Some(
        Check::Repaired
            .finds(format!("The files of {names} have needed a repair in the last hour"))
            .because(["no data was lost, but damage may indicate failing hardware"])
            .run("On that host, check the disk and the memory", "dmesg | tail"),
    )
}

fn alarm(facts: &Facts, kind: AlarmType) -> Option<String> {
    let members = facts.alarms.iter().filter(|it| it.alarm() == kind);
    let names = facts.names(members.map(|it| MemberId(it.member_id)));
    (!names.is_empty()).then(|| format!("the {} alarm is raised for {names}", kind.as_str_name()))
}

fn corruption(facts: &Facts) -> Option<Finding> {
    Some(
        Check::Corruption
            .finds("The cluster refuses writes, because the members' data may differ")
            .down()
            .because([alarm(facts, AlarmType::Corrupt)?])
            .advise("Save a snapshot of each member, because the alarm does not show whose data is wrong")
            .run("Start any missing members, and compare them all", "urdctl scrub --cluster")
            .advise("After a migration from etcd, do not go by the majority: the members' logs show which of them only have a copy")
            .advise("If they differ, choose the data to keep, and follow the runbook")
            .run("Once they all agree, accept writes again", "urdctl alarm disarm"),
    )
}

fn quota_percent(report: &MemberReport) -> Option<u64> {
    report.bytes_in_use.saturating_mul(100).checked_div(report.quota_bytes.try_into().ok()?)
}

/// Whether a finding may depend on what takes the space.
pub(crate) fn is_worth_measuring(reports: &[Reported]) -> bool {
    let mut reports = reports.iter().filter_map(|it| it.report.as_ref().ok());
    reports.any(|it| quota_percent(it) >= Some(UNCOMPACTED_PERCENT))
}

fn is_worth_freeing(facts: &Facts, bytes: u64) -> bool {
    facts.report(facts.own).is_some_and(|it| bytes * 100 >= it.bytes_in_use * FREED_PERCENT_MIN)
}

/// Whether a compaction would free much space. `None` if that is unknown.
fn is_history_large(facts: &Facts) -> Option<bool> {
    let space = facts.details.space.as_ref()?;
    let is_large = is_worth_freeing(facts, space.history.bytes);
    (is_large || space.usage.is_some()).then_some(is_large)
}

/// What takes the space, and the remedy for its largest part.
fn shares(facts: &Facts) -> Option<(String, &'static str)> {
    const FOR_V2: &str = "Raise --quota-backend-bytes on all members. The events of v2 keep old and deleted values \
        until --v2-history later ones have replaced them, so deleting a key frees nothing at first";
    const FOR_LEASES: &str =
        "Revoke the leases that you do not need, or raise --quota-backend-bytes on all members";
    let usage = facts.details.space.as_ref()?.usage.as_ref()?;
    let (keys, rest) = usage.total.as_ref().zip(usage.quota.as_ref())?;
    let parts = [
        ("current keys", keys.live_bytes, FOR_KEYS),
        ("their history", keys.history_bytes, FOR_KEYS),
        ("v2 keys", rest.v2_key_bytes, FOR_V2),
        ("v2 events", rest.v2_history_bytes, FOR_V2),
        ("leases, users and members", rest.other_bytes, FOR_LEASES),
    ];
    let texts =
        parts.iter().filter(|it| it.1 > 0).map(|it| format!("{}: {}", it.0, show_size(it.1)));
    Some((texts.collect::<Vec<_>>().join("; "), parts.iter().max_by_key(|it| it.1)?.2))
}

fn quota(facts: &Facts) -> Option<Finding> {
    // `alarm disarm` would clear that alarm too.
    let is_corrupt = alarm(facts, AlarmType::Corrupt).is_some();
    let alarm = alarm(facts, AlarmType::Nospace);
    let is_full = alarm.is_some();
    let fullest = facts
        .reports()
        .filter_map(|(id, it)| Some((quota_percent(it)?, id, it)))
        .max_by_key(|it| it.0);
    if !is_full && fullest?.0 < QUOTA_WARNING_PERCENT {
        return None;
    }
    let summary = if is_full {
        "The cluster refuses writes, because the space quota was exceeded"
    } else {
        "The space quota is nearly used up"
    };
    let (shares, remedy) = shares(facts).unzip();
    let finding = Check::Quota
        .finds(summary)
        .down_if(is_full)
        .because(alarm)
        .because(fullest.map(|(percent, id, it)| {
            format!(
                "{} uses {} of {} ({percent} %)",
                facts.name(id),
                show_size(it.bytes_in_use),
                show_size(it.quota_bytes.unsigned_abs())
            )
        }))
        .because(shares)
        .run("See which keys take the space", "urdctl du")
        .run("See who writes them, and stop that client if it misbehaves", "urdctl top");
    if facts.is_migrating {
        return Some(
            finding
                .advise("Raise --quota-backend-bytes on all members")
                .advise(facts.restart_advice())
                .advise(FORWARDS_DELETIONS),
        );
    }
    let remedy = remedy.unwrap_or(FOR_KEYS);
    let finding = advise_compaction(facts, finding).advise(remedy).advise(facts.restart_advice());
    Some(if is_full && !is_corrupt {
        finding.run("Accept writes again", "urdctl alarm disarm")
    } else {
        finding
    })
}

fn advise_compaction(facts: &Facts, finding: Finding) -> Finding {
    let details = &facts.details;
    // The newest tenth of the history stays for watchers that lag, unless writes already fail, or it
    // has most of the bytes.
    let revision = match details.space.as_ref().map(|it| it.history) {
        _ if alarm(facts, AlarmType::Nospace).is_some() => details.revision,
        Some(history) if is_worth_freeing(facts, history.bytes_before_cut) => history.cut,
        Some(history) if is_worth_freeing(facts, history.bytes) => details.revision,
        _ => details.start_of_newest_tenth,
    };
    let is_helpful = is_history_large(facts).or(has_many_old_versions(facts).then_some(true));
    if revision <= details.compacted || details.old_versions == 0 || is_helpful == Some(false) {
        return finding;
    }
    let finding = finding.because([format!(
        "current keys: {}; old versions: {}",
        details.live_keys, details.old_versions
    )]);
    if is_helpful.is_none() {
        return finding.advise(
            "Only if `urdctl du` shows much HISTORY, compact it, as the runbook describes",
        );
    }
    finding.run(
        "Free the history. This permanently discards the versions before that revision",
        format!("urdctl compaction {revision} --physical --command-timeout=5m"),
    )
}

fn has_many_old_versions(facts: &Facts) -> bool {
    facts.details.old_versions >= OLD_VERSIONS_MAX.max(facts.details.live_keys)
}

/// This member's report, if nothing compacts. Clients such as Kubernetes compact by themselves, so
/// the flag alone proves nothing.
fn report_if_uncompacted(facts: &Facts) -> Option<&MemberReport> {
    let report = facts.report(facts.own)?;
    let is_off = |it: &MemberReport| {
        it.health
            .as_ref()
            .and_then(|it| it.settings.get("auto-compaction-retention"))
            .is_some_and(|it| it == "0")
    };
    let is_automatic = facts.is_migrating || !facts.reports().all(|(_, it)| is_off(it));
    let idle_seconds =
        seconds_since(report, report.health.as_ref()?.compacted_at).min(uptime_seconds(report));
    let is_recent = facts.details.compacted > Revision(0) && idle_seconds < DAY_SECONDS;
    (!is_automatic && !is_recent).then_some(report)
}

/// When the quota will be full, unless that is over a year away.
fn forecast(report: &MemberReport) -> Option<String> {
    let free_bytes = u64::try_from(report.quota_bytes).ok()?.checked_sub(report.bytes_in_use)?;
    let seconds = free_bytes as f64 / report.health.as_ref()?.growth_bytes_per_second;
    let time = Duration::try_from_secs_f64(seconds).ok().filter(|it| *it < FORECAST_MAX)?;
    Some(format!("at its average growth, the quota is full in {}", in_words(time)))
}

/// Warns long before the history is large enough for a finding.
pub(super) fn growth_note(facts: &Facts) -> Option<String> {
    let forecast = forecast(report_if_uncompacted(facts)?)?;
    let is_noted =
        facts.details.old_versions >= NOTED_OLD_VERSIONS_MIN && compaction(facts).is_none();
    is_noted
        .then(|| format!("Nothing compacts the history, and {forecast}. {COMPACT_AUTOMATICALLY}"))
}

fn compaction(facts: &Facts) -> Option<Finding> {
    let report = report_if_uncompacted(facts)?;
    // A few old versions can be most of the bytes.
    let is_much = has_many_old_versions(facts)
        || facts.details.old_versions > 0
            && quota_percent(report) >= Some(UNCOMPACTED_PERCENT)
            && is_history_large(facts) != Some(false);
    if !is_much {
        return None;
    }
    let finding = Check::Compaction
        .finds("Nothing compacts the history, so the data keeps growing")
        .because(["no member compacts automatically, and no client has compacted in the last day"])
        .because(forecast(report))
        .advise(COMPACT_AUTOMATICALLY);
    Some(if quota(facts).is_some() { finding } else { advise_compaction(facts, finding) })
}
