//! Findings about versions, settings, certificates, clocks and backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use urd_base::ids::MemberId;
use urd_documents::diagnosis::{Check, Finding};

use super::facts::{DAY_SECONDS, Facts, SAVE_SNAPSHOT, in_words, seconds_since, uptime_seconds};
use crate::member_report::{CLOCK_OFFSET_MAX, MemberReport};

/// This limit and the next are those of the bundled alerts.
const CERTIFICATE_WARNING_SECONDS: i64 = 14 * DAY_SECONDS;
const ARCHIVE_DELAY_SECONDS_MAX: u64 = 900;
/// A daily job may be late.
const BACKUP_AGE_SECONDS_MAX: i64 = 2 * DAY_SECONDS;

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let checks = [
        forced_cluster,
        versions,
        tokens,
        certificates,
        clocks,
        archives,
        shared_archive,
        snapshots,
    ];
    checks.iter().filter_map(|check| check(facts)).chain(settings(facts)).collect()
}

/// One line for each value, if there are several.
fn differences<'a>(
    facts: &Facts,
    values: impl Iterator<Item = (MemberId, &'a String)>,
) -> Option<Vec<String>> {
    let mut members = BTreeMap::<_, Vec<_>>::new();
    values.for_each(|(id, value)| members.entry(value).or_default().push(id));
    let line = |(value, ids)| format!("{value} on {}", facts.names(ids));
    (members.len() > 1).then(|| members.into_iter().map(line).collect())
}

fn forced_cluster(facts: &Facts) -> Option<Finding> {
    let (id, _) = facts.health().find(|(_, it)| it.forces_new_cluster)?;
    Some(
        Check::Settings
            .finds(format!("{} is running with --force-new-cluster", facts.name(id)))
            .because(["the flag acts only once, so it would not work in another emergency"])
            .advise("Remove the flag from its configuration")
            .advise(facts.restart_advice()),
    )
}

fn versions(facts: &Facts) -> Option<Finding> {
    Some(
        Check::Version
            .finds("The members run different versions of Urd")
            .because(differences(facts, facts.reports().map(|(id, it)| (id, &it.version)))?)
            .advise(
                "Check whether a member is held back on purpose: upgrading the last one is final",
            )
            .advise(
                "Remove --force-new-cluster from any member that has it, because a restart with it \
                 can split the cluster",
            )
            .advise("Install the same version on all members")
            .advise(facts.restart_advice()),
    )
}

fn tokens(facts: &Facts) -> Option<Finding> {
    let signers =
        Some(facts.names(facts.details.foreign_signers.clone())).filter(|it| !it.is_empty())?;
    Some(
        Check::Settings
            .finds("Members refuse each other's tokens, so a login works only at some of them")
            .because([format!("{} cannot verify the JWTs of {signers}", facts.name(facts.own))])
            .advise("Give all members the same keys and sign-method in --auth-token")
            .advise(facts.restart_advice()),
    )
}

fn settings(facts: &Facts) -> impl Iterator<Item = Finding> {
    let flags: BTreeSet<_> = facts.health().flat_map(|(_, it)| it.settings.keys()).collect();
    let has_source = facts.is_migrating || facts.details.holds_leases;
    flags.into_iter().filter(move |flag| has_source || *flag != "migrate-from").filter_map(|flag| {
        let hint = match flag.as_str() {
            "archive-url" => "Copy it and its credentials, and remove any --archive-dir, which cannot be combined with it",
"migrate-from" => {
                "Copy it and its related settings to the members that lack it"
            }
            "auto-compaction-retention" => {
                "Use the same --auto-compaction-mode too, and keep the longest history; 0 keeps all"
            }
            _ => "For a limit, choose the most generous value, which may be one that turns it off",
        };
        let values = facts.health().filter_map(|(id, it)| Some((id, it.settings.get(flag)?)));
        Some(
            Check::Settings
                .finds(format!("The members have different values of --{flag}"))
                .because(differences(facts, values)?)
                .advise(format!("Give all members the same --{flag}. {hint}"))
                .advise(facts.restart_advice()),
        )
    })
}

fn certificates(facts: &Facts) -> Option<Finding> {
    let mut evidence = Vec::new();
    for (id, report) in facts.reports() {
        for (file, expiry) in report.health.iter().flat_map(|it| &it.certificates) {
            let overdue = seconds_since(report, *expiry);
            let time = in_words(Duration::from_secs(overdue.unsigned_abs()));
            if overdue > 0 {
                evidence.push(format!("{file} on {} expired {time} ago", facts.name(id)));
            } else if overdue > -CERTIFICATE_WARNING_SECONDS {
                evidence.push(format!("{file} on {} expires in {time}", facts.name(id)));
            }
        }
    }
    (!evidence.is_empty()).then(|| {
        Check::Certificate
            .finds("A certificate has expired, or will within two weeks")
            .because(evidence)
            .advise("First correct any wrong clocks, because a host that is behind rejects new certificates")
            .advise(
                "If the file is a trusted CA, do not overwrite it, because that locks out members \
                 and clients. Append the new CA everywhere, reissue the certificates of all \
                 members and clients, and only then remove the old CA",
            )
            .advise(
                "Otherwise, replace the certificate, its key and any intermediates, keeping the root CA, \
                 the names and the key usages. The member reloads them without a restart",
            )
            .advise("If the finding remains after a few seconds, the member's log says why")
    })
}

fn clocks(facts: &Facts) -> Option<Finding> {
    let evidence = facts.details.reports.iter().filter_map(|it| {
        let offset = Duration::from_nanos(it.clock_offset.unsigned_abs());
        let direction = if it.clock_offset > 0 { "ahead of" } else { "behind" };
        (offset > CLOCK_OFFSET_MAX).then(|| {
            format!(
                "{} is {} {direction} {}",
                facts.name(it.member),
                in_words(offset),
                facts.name(facts.own)
            )
        })
    });
    let finding = Check::Clock
        .finds("The members' clocks differ, which affects certificates, JWTs, v2 TTLs and archives")
        .because(evidence)
        .run("Turn on time synchronization on each host; with systemd", "timedatectl set-ntp true");
    (!finding.evidence.is_empty()).then_some(finding)
}

fn archives(facts: &Facts) -> Option<Finding> {
    let evidence = facts.reports().filter_map(|(id, report)| {
        let upkeep = report.upkeep.filter(|it| it.has_archive)?;
        if upkeep.is_archive_failing {
            return Some(format!(
                "{} cannot write its archive, which ends at revision {}",
                facts.name(id),
                upkeep.archived_revision
            ));
        }
        let delay =
            upkeep.archive_age.saturating_sub(report.health.as_ref()?.archive_interval_seconds);
        let age = in_words(Duration::from_secs(upkeep.archive_age));
        (delay > ARCHIVE_DELAY_SECONDS_MAX)
            .then(|| format!("the archive of {} lacks the last {age}", facts.name(id)))
    });
    let finding = Check::Backup.finds("The backup archive is not up to date").because(evidence)
        .advise("Read that member's log, and repair the directory or the bucket. Archiving resumes by itself")
        .run("Meanwhile, save a snapshot", SAVE_SNAPSHOT);
    (!finding.evidence.is_empty()).then_some(finding)
}

fn shared_archive(facts: &Facts) -> Option<Finding> {
    let (id, _) = facts.health().find(|(_, it)| it.archive_needs_name)?;
    Some(
        Check::Backup
            .finds("A restore from the archive would not choose this cluster's data")
            .because([format!("the archive of {} also holds another timeline", facts.name(id))])
            .advise("Delete nothing: see whose it is with `urdutl archive list`, and follow the runbook"),
    )
}

fn has_backup(facts: &Facts) -> bool {
    facts.reports().any(|(_, report)| {
        report.upkeep.is_some_and(|it| it.has_archive)
            || report
                .health
                .as_ref()
                .is_some_and(|it| seconds_since(report, it.backed_up_at) < BACKUP_AGE_SECONDS_MAX)
    })
}

/// A member forgets its clients' snapshots when it restarts.
fn would_know_of_backup(facts: &Facts) -> bool {
    let remembers = |it: &MemberReport| uptime_seconds(it) >= BACKUP_AGE_SECONDS_MAX;
    let reports = &facts.details.reports;
    !reports.is_empty() && reports.iter().all(|it| it.report.as_ref().is_ok_and(remembers))
}

fn snapshots(facts: &Facts) -> Option<Finding> {
    (!has_backup(facts) && would_know_of_backup(facts)).then(|| {
        Check::Backup.finds("The cluster has no recent backup")
            .because(["no member has an archive, and no client has saved a snapshot for two days"])
            .run(
                "Save a snapshot now, and then set --archive-url or schedule regular snapshots", SAVE_SNAPSHOT,
            )
            .advise("If you back up in another way, such as volume snapshots, pass --ignore=backup to urdctl doctor")
    })
}

/// Cautions, and what could not be checked.
pub(super) fn notes(facts: &Facts) -> Vec<String> {
    let is_old = |it: &MemberReport| {
        it.upkeep.is_some_and(|it| it.has_archive && it.archive_age > ARCHIVE_DELAY_SECONDS_MAX)
    };
    let notes = [
        (
            facts.reports().any(|(_, it)| is_old(it)) && archives(facts).is_none(),
            "An archive is over 15 minutes behind because of its --archive-interval, so raise the \
             threshold of UrdArchiveOld",
        ),
        (
            facts.connected_voters == facts.quorum()
                && facts.connected_voters < facts.voters
                && facts.all_conflicts().next().is_none(),
            "The quorum needs every voting member that is still connected, so do not restart one",
        ),
        (facts.is_migrating, "This cluster follows another one; see `urdctl migrate status`"),
        (
            facts.details.holds_leases,
            "Leases that were copied from etcd may not expire until you stop etcd and run `urdctl \
             migrate release`",
        ),
        (
            !has_backup(facts) && !would_know_of_backup(facts),
            "No backup is known: there is no archive, and members forget saved snapshots when \
             they restart",
        ),
    ];
    let notes = notes.into_iter().filter(|(applies, _)| *applies).map(|(_, it)| it.to_owned());
    notes.chain(super::storage::growth_note(facts)).collect()
}
