//! Findings about the quorum, the members and the links between them.

use urd_base::ids::MemberId;
use urd_base::link::{LinkCause, LinkFailure};
use urd_documents::diagnosis::{Check, Finding};
use urd_proto::etcdserverpb::Member;
use urd_store::members::has_run;

use super::facts::Facts;

const LAG_ENTRIES_MAX: u64 = 1000;
const EMPTY_MEMBERS: &str =
    "Remove and re-add a member that has lost its data once there is a quorum";

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(histories(facts));
    findings.extend(leader(facts));
    findings.extend(facts.refusal.map(|reason| {
        Check::Refusal
            .finds(format!("{} refuses requests", facts.name(facts.own)))
            .down()
            .because([reason])
            .run("See what the migration is waiting for", "urdctl migrate status")
    }));
    if facts.serving.is_starting() {
        findings.push(startup(&facts.name(facts.own), &facts.serving.to_string()));
    }
    for member in &facts.details.members {
        findings.extend(reachability(facts, member));
        findings.extend(progress(facts, MemberId(member.id)));
    }
    findings
}

pub(crate) fn startup(name: &str, reason: &str) -> Finding {
    Check::Startup
        .finds(format!("{name} is still starting, and serves no clients yet"))
        .because([reason])
        .run(
            "Restarting it will not help. Follow its log on its host; with systemd",
            "journalctl -u urd -f",
        )
}

/// Names no peers, because a member without data cannot tell a guest from a user.
pub(crate) fn first_startup(is_restored: bool) -> Finding {
    let finding = if is_restored {
        Check::Startup
            .finds("The member was restored from a backup, and is waiting for the other members")
            .advise("If the cluster works, and only this member was lost, replace it instead of restoring it")
            .advise("To roll the whole cluster back, stop the others, and move their data directories aside")
            .advise("Then restore each of them from the same backup before you start it")
    } else {
        Check::Startup
            .finds("The member has no data, and is waiting for the other members")
            .advise("If it should have data, stop it, and check --data-dir and its mount")
            .advise(EMPTY_MEMBERS)
            .advise("Only if the cluster has never run, start the others with the same --initial-cluster")
    };
    finding.run(
        "If they are running, its log says why it cannot join them; with systemd",
        "journalctl -u urd -n 50",
    )
}

pub(crate) fn repair(name: &str) -> Finding {
    Check::Damage
        .finds(format!("{name} is repairing its files, and serves no clients meanwhile"))
        .because(["it has found damaged or missing files"])
        .advise("Wait for the repair, and then check its disk. If that takes long, read its log")
}

fn histories(facts: &Facts) -> Option<Finding> {
    let mut evidence: Vec<_> = facts
        .all_conflicts()
        .map(|(id, peer, _)| format!("{} refuses {}", facts.name(id), facts.name(peer)))
        .collect();
    evidence.extend(
        facts
            .all_conflicts()
            .next()
            .map(|(id, _, text)| format!("{} says: {text}", facts.name(id))),
    );
    evidence.extend(facts.serving.has_yielded().then(|| facts.serving.to_string()));
    (!evidence.is_empty()).then(|| {
        Check::History.finds("Members refuse each other, because their data has different histories")
            .down_if(facts.serving.has_yielded() || !facts.has_leader)
            .because(evidence)
            .advise("Stop the clients. Delete nothing: each side may have writes that the other lacks")
            .run(
                "Compare the sides, because the serving one may be empty or old. For a stopped member (add its --wal-dir, if any)",
                "urdutl tree dump --data-dir DIR --replay",
            )
            .run(
                "After a crash, revisions and dumps can lack the last writes. Look for entries after the applied index",
                "urdutl wal dump --data-dir DIR",
            )
            .advise("Choose the data to keep, and follow the runbook for that side")
    })
}

fn leader(facts: &Facts) -> Option<Finding> {
    let Facts { voters, connected_voters, .. } = *facts;
    // A member that joins knows no voters until it has its first entries.
    if facts.has_leader || voters == 0 || facts.serving.has_yielded() {
        return None;
    }
    let evidence = [format!(
        "{} reaches {connected_voters} of {voters} voting members, and a quorum is {}",
        facts.name(facts.own),
        facts.quorum()
    )];
    Some(if connected_voters < facts.quorum() {
        let finding = Check::Quorum.finds("There is no leader, because the quorum is lost");
        let finding = finding
            .down()
            .because(evidence)
            .advise(
                "If the cluster was ever rebuilt from one survivor, leave its former members stopped, \
                 because they would form a second cluster",
            )
            .advise(
                "Start the missing members that still have their data, without --force-new-cluster, \
                 or repair the network. The cluster then recovers by itself",
            )
            .advise(EMPTY_MEMBERS);
        // A guest cannot ask the other members, and those with another history are running.
        if facts.details.members.is_empty() || !facts.conflicts.is_empty() {
            return Some(finding);
        }
        let text = "Only if too few members can return with their data, rebuild the cluster from a \
            survivor with --force-new-cluster. That can lose writes, so follow the runbook";
        finding.last_resort(text, None)
    } else {
        let finding = Check::Leader.finds("There is no leader, although a quorum is connected");
        finding.down().because(evidence).run(
            "An election takes a second or two, so check again. If it lasts, look for stalled \
             disks or CPUs",
            "urdctl doctor",
        )
    })
}

fn reachability(facts: &Facts, member: &Member) -> Option<Finding> {
    let id = MemberId(member.id);
    let report = &facts.details.reports.iter().find(|it| it.member == id)?.report;
    if facts.all_conflicts().any(|(_, peer, _)| peer == id) {
        return None;
    }
    let name = facts.name(id);
    let urls = member.peer_urls.join(", ");
    let describe = |(from, failure): &(MemberId, LinkFailure)| {
        // The error begins with the address, with or without its scheme.
        let error = failure.text.as_str();
        let error =
            error.split_once(": ").filter(|it| urls.ends_with(it.0)).map_or(error, |it| it.1);
        format!("{} cannot reach it at {urls}: {error}", facts.name(*from))
    };
    let mut failures: Vec<_> =
        facts.links_to(id).filter_map(|(from, link)| Some((from, link.failure()?))).collect();
    if let Err(failure) = report {
        if failure.cause == LinkCause::Repairing {
            return Some(repair(&name));
        }
        if failures.is_empty() {
            failures.push((facts.own, failure.clone()));
        }
        if facts.links_to(id).all(|(from, link)| from == facts.own || !link.is_up) {
            let link_causes = failures.iter().map(|(_, it)| it.cause).collect();
            let finding = Finding { link_causes, ..absence(facts, member) };
            return Some(finding.because(failures.iter().map(describe)));
        }
    }
    let summary = match facts.links_to(id).all(|(_, link)| link.is_up) {
        true if report.is_ok() => format!(
            "{name} cannot be reached at its peer URL, and depends on existing or outgoing connections"
        ),
        _ if report.is_err() => format!("{name} does not respond to some members"),
        _ => format!("{name} is running, but some members cannot reach it"),
    };
    (!failures.is_empty()).then(|| {
        let mut finding = Check::Network.finds(summary).because(failures.iter().map(describe));
        if facts.health().any(|(member, it)| member == id && it.starting.is_some()) {
            finding = finding.advise("It is starting, so first check again in a few seconds");
        }
        finding
            .advise(format!("Check the firewalls, DNS and peer certificates on the way to {urls}"))
            .run(
                "If it has moved, record its new address",
                format!("urdctl member update {id} --peer-urls=URL"),
            )
    })
}

fn absence(facts: &Facts, member: &Member) -> Finding {
    let id = MemberId(member.id);
    let name = facts.name(id);
    let finding = if has_run(member) {
        let finding = Check::Member.finds(format!("{name} is down or cut off"));
        let finding = if leader(facts).is_some_and(|it| it.check == Check::Quorum.name()) {
            finding.run(
                "Follow the steps of [quorum]. Its log says why it has stopped; with systemd",
                "journalctl -u urd -n 50",
            )
        } else {
            finding.run(
                "On its host, read its log, and start it if it still has its data; with systemd",
                "journalctl -u urd -n 50; systemctl start urd",
            )
        };
        finding.advise(
            "If it is already running, check the network, its clock and its peer certificate",
        )
    } else {
        Check::Member
            .finds(format!("{name} is in the member list, but has never started in this cluster"))
            .advise("Start it with --initial-cluster-state=existing, and run urdctl doctor again")
            .advise("Do not delete any data that it has: the others may have lost theirs, and started afresh")
    };
    let finding = Finding { absent_member: Some(id.to_string()), ..finding };
    if !facts.has_leader || facts.connected_voters < facts.quorum() {
        return finding;
    }
    let text = if has_run(member) {
        "Only if it will not come back, remove it, and then add a replacement"
    } else {
        "If it was added by mistake, remove it"
    };
    finding.last_resort(text, Some(format!("urdctl member remove {id}")))
}

fn progress(facts: &Facts, id: MemberId) -> Option<Finding> {
    // A full disk has its own finding, and waiting would not help.
    let report = facts.report(id).filter(|it| !it.is_disk_full)?;
    let name = facts.name(id);
    if report.operations.iter().any(|it| it.kind == "snapshot_receive") {
        return Some(
            Check::Lag
                .finds(format!("{name} is out of date until it has received a snapshot"))
                .because([format!("it is at revision {}", report.revision)])
                .run("Leave all members running, and follow the transfer", "urdctl progress"),
        );
    }
    if let Some(reason) = report.health.as_ref().and_then(|it| it.starting.as_ref()) {
        return (id != facts.own).then(|| startup(&name, reason));
    }
    // The commit index is always the earlier reading, so that a slow response does not look like lag.
    let references = facts.reports().filter(|(other, _)| id == facts.own || *other == facts.own);
    let committed = references.map(|(_, it)| it.committed).max()?;
    let entries = committed.saturating_sub(if id == facts.own {
        facts.details.applied
    } else {
        report.applied
    });
    (entries > LAG_ENTRIES_MAX).then(|| {
        Check::Lag
            .finds(format!("{name} lags behind the cluster"))
            .because([format!(
                "it has not applied the last {entries} of {committed} committed entries"
            )])
            .advise(
                "If the lag does not shrink, check its disk, its CPUs and its link to the leader",
            )
            .run("Look for a write load that you can reduce", "urdctl top")
    })
}
