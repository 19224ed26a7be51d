//! Findings about what clients experience: elections, latency, failed calls and connections.

use urd_base::ids::MemberId;
use urd_documents::diagnosis::{Check, Finding};

use super::facts::Facts;
use crate::member_report::ConnectionsReport;
use crate::symptoms::SymptomKind;

/// As in the bundled alert.
const DESCRIPTORS_PERCENT_MAX: u64 = 80;

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let findings = [
        Check::Elections
            .finds("The leader changes often")
            .because(symptoms(facts, SymptomKind::LeaderChanges))
            .advise("Unless members were restarted on purpose, resolve any findings about disks or the network")
            .run(
                "Look for a leader that was overloaded or paused, and give it more CPU time; with systemd",
                "journalctl -u urd --since=-15min | grep -E 'heartbeat on time|leader'",
            )
            .advise("If you cannot avoid such pauses, raise --leader-silence-timeout on all members")
            .advise("The finding remains until the changes are 15 minutes old"),
        Check::SlowWrites
            .finds("Writes are slow")
            .because(symptoms(facts, SymptomKind::SlowWrites))
            .advise("For the stage log, check that member's disk; for replicate, the other disks and the network")
            .run("For the other stages, look for a load that you can reduce", "urdctl top"),
        Check::SlowNetwork
            .finds("The network between some members is slow")
            .because(symptoms(facts, SymptomKind::SlowRoundTrips))
            .advise("Run ping between the hosts. If that is slow too, look for packet loss or a saturated link")
            .advise("Otherwise, check the CPU load of both members")
            .advise("For a member that is far away on purpose, pass --ignore=slow-network to urdctl doctor"),
        Check::Requests
            .finds("Requests fail or time out")
            .because(symptoms(facts, SymptomKind::FailedCalls))
            .run("Resolve any other findings, and see which clients are affected", "urdctl top --sort-by=errors"),
        Check::Connections
            .finds("A member is running out of room for connections")
            .because(facts.health().filter_map(|(id, it)| crowding(&facts.name(id), it.connections?)))
            .run("On that host, look for a client that leaks connections", "ss -tnp")
            .advise("Otherwise, raise its open file limit (LimitNOFILE in systemd) or --memory-limit, and restart it"),
        Check::Audit
            .finds("The audit log has lost lines")
            .because(symptoms(facts, SymptomKind::LostAuditLines))
            .run("On that host, see whether the volume of --audit-log is full or slow", "df -h; iostat -x 1 5")
            .advise("The finding remains for 10 minutes after the last loss"),
    ];
    findings.into_iter().filter(|it| !it.evidence.is_empty()).collect()
}

/// A line of evidence for each symptom of `kind`.
pub(super) fn symptoms(facts: &Facts, kind: SymptomKind) -> Vec<String> {
    let all =
        facts.health().flat_map(|(id, health)| health.symptoms.iter().map(move |it| (id, it)));
    let lines = all.filter(|(_, it)| it.kind == i32::from(kind)).map(|(id, symptom)| {
        let (name, subject, count) = (facts.name(id), &symptom.subject, symptom.bad_events);
        let share = format!("{:.0} %", 100.0 * count / symptom.events);
        let slow = format!("took longer than {} ms", kind.slow_after().as_millis());
        match kind {
            SymptomKind::LeaderChanges => {
                format!("{name} has seen {count} leader changes in the last 15 minutes")
            }
            SymptomKind::LostAuditLines => {
                format!("lines that {name} has lost in the last 10 minutes: {count}")
            }
            SymptomKind::FailedCalls => {
                format!("{share} of the recent {subject} calls on {name} have failed")
            }
            SymptomKind::SlowWrites => {
                format!("{share} of the recent writes on {name} {slow} in the stage {subject}")
            }
            SymptomKind::SlowLogWrites => {
                format!("{share} of the recent log writes of {name} {slow}")
            }
            SymptomKind::SlowRoundTrips => {
                let peer = facts.name(MemberId(u64::from_str_radix(subject, 16).unwrap_or(0)));
                format!("{share} of the recent round trips from {name} to {peer} {slow}")
            }
        }
    });
    lines.collect()
}

fn crowding(name: &str, report: ConnectionsReport) -> Option<String> {
    let ConnectionsReport {
        clients,
        descriptors,
        descriptors_max,
        lacks_descriptors,
        lacks_memory,
    } = report;
    let usage = format!("{descriptors} of its {descriptors_max} file descriptors");
    let percent = descriptors.saturating_mul(100).checked_div(descriptors_max);
    let problem = if lacks_descriptors {
        format!("accepts no new connections, because it uses {usage}")
    } else if lacks_memory {
        "accepts no new connections, because the open ones use up their memory".to_owned()
    } else if percent >= Some(DESCRIPTORS_PERCENT_MAX) {
        format!("uses {usage}")
    } else {
        return None;
    };
    Some(format!("{name} {problem}; it has {clients} client connections"))
}
