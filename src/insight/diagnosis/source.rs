//! Findings about the cluster that a standby or a live migration follows.

use std::time::Duration;

use urd_documents::diagnosis::{Check, Finding};

use super::facts::{Facts, in_words, seconds_since, uptime_seconds};
use crate::member_report::MemberReport;
use urd_api::migration::SourceFault;

const LAG_SECONDS_MAX: i64 = 60;

/// Only the leader follows the source.
pub(super) fn check(facts: &Facts) -> Option<Finding> {
    if facts.refusal.is_some() {
        return None;
    }
    let (_, leader) = facts.reports().find(|(id, it)| it.leader == id.0)?;
    let fault = leader.health.as_ref().and_then(|it| it.source_fault?.try_into().ok());
    // A fault that was seen just before the migration ended no longer applies.
    let applies = |fault: &SourceFault| facts.is_migrating || *fault == SourceFault::Writable;
    match fault.filter(applies) {
        // Writes that fail or lag are more urgent.
        Some(SourceFault::V2Data) => {
            check_progress(facts, leader).or_else(|| Some(describe(SourceFault::V2Data)))
        }
        Some(fault) => Some(describe(fault)),
        None => check_progress(facts, leader),
    }
}

fn check_progress(facts: &Facts, leader: &MemberReport) -> Option<Finding> {
    let is_cut_off = |fault| fault == Some(SourceFault::Unavailable as i32);
    let names =
        facts.names(facts.health().filter(|(_, it)| is_cut_off(it.source_fault)).map(|(id, _)| id));
    if facts.is_migrating && !names.is_empty() {
        return Some(
            Check::Source
                .finds(format!("Writes fail at {names}, which cannot reach the source"))
                .because(["each member forwards its clients' writes itself"])
                .advise("Check --migrate-from and the network on that host"),
        );
    }
    let caught_up = facts.reports().filter_map(|(_, it)| Some(it.upkeep?.caught_up)).max()?;
    let seconds = seconds_since(leader, caught_up.cast_signed()).min(uptime_seconds(leader));
    (facts.is_migrating && seconds > LAG_SECONDS_MAX).then(|| {
        let time = in_words(Duration::from_secs(seconds.unsigned_abs()));
        Check::Source
            .finds("This cluster lags behind the one that it follows")
            .because([format!("it has not caught up for {time}")])
            .advise(
                "Resolve any other findings, and run `urdctl migrate status` against the leader",
            )
    })
}

fn describe(fault: SourceFault) -> Finding {
    match fault {
        SourceFault::Unavailable => Check::Source
            .finds("Writes fail, because the cluster that this one follows is unavailable")
            .down()
            .because(["the leader's last request to it has failed"])
            .run("See why, and repair the source or the link to it", "urdctl migrate status")
            .advise("If other members can reach it, make one of them the leader with `urdctl move-leader`, at the leader's endpoint")
            .advise("If the source is permanently gone, follow the runbook"),
        SourceFault::Alarm => Check::Source
            .finds("Writes fail, because the cluster that this one follows has an alarm")
            .down()
            .because(["all writes are forwarded to it"])
            .run("See which alarm it is, and follow its runbook at the source", "urdctl alarm list"),
        SourceFault::Switched => Check::Source
            .finds("Writes fail, because the source has switched to another cluster")
            .down()
            .because(["the source has the alarms of a `migrate finish` that this cluster has no record of"])
            .advise("Do not disarm them or promote this cluster, or two clusters will accept writes")
            .advise("Move the clients to the cluster that has taken over, and start a new standby of it. If there is none, follow the runbook"),
        SourceFault::Diverged => Check::Source
            .finds("Writes fail, because the source was restored or replaced")
            .down()
            .because(["it was found without changes that this cluster had copied from it"])
            .advise("Delete nothing, because each side may have changes that the other lacks")
            .advise("Stop the clients, choose the data to keep, and follow the runbook"),
        SourceFault::NoRoomToCopy => Check::Source
            .finds("Writes time out, because this cluster lacks the disk space to copy its source again")
            .down()
            .because(["the source has compacted changes that were not copied yet", "the source still applies the writes that time out here"])
            .advise("Run `urdctl migrate status` against the leader to see how much is needed")
            .advise("Enlarge the disk of every member. Do not delete keys here, because that deletes them at the source"),
        SourceFault::V2Data => Check::Source
            .finds("The source has v2 keys or users that this cluster lacks")
            .because(["only v3 data are copied, so they would be lost with the source"])
            .advise("Move their clients to the v3 API, or back up the source by other means"),
        SourceFault::Writable => Check::Source
            .finds("The former source accepts writes that this cluster does not receive")
            .because(["the alarms that `migrate finish` raised there have been disarmed"])
            .advise("Stop the clients of the source. Delete nothing: each side may have writes that the other lacks")
            .advise("Save a snapshot of each cluster, and follow the runbook"),
    }
}
