//! Corrects one member's diagnosis with what the other endpoints have answered.

use serde_json::Value;
use urd_base::link::LinkCause;
use urd_documents::diagnosis::{Check, DiagnosedMember, Diagnosis, Finding};

#[derive(Clone, Default)]
pub(super) struct Answer {
    /// Empty if no member has given a diagnosis.
    pub(super) endpoint: String,
    pub(super) diagnosis: Diagnosis,
    /// The whole response, for a bundle.
    pub(super) document: Value,
}

impl Answer {
    /// The member has not opened its data, and so does not know its cluster.
    pub(super) fn is_starting(&self) -> bool {
        self.diagnosis.cluster.is_empty()
    }
}

pub(super) fn reconcile(best: &mut Answer, answers: Vec<Answer>) {
    if best.is_starting() {
        // They are added again below, with their endpoint.
        best.diagnosis.findings.clear();
    }
    let best = &mut best.diagnosis;
    let (starting, mut answers): (Vec<_>, _) = answers.into_iter().partition(Answer::is_starting);
    best.findings.extend(other_clusters(&answers));
    answers.retain(|it| it.diagnosis.cluster == best.cluster);
    add_starting_members(best, starting);
    correct_for_partition(best, &answers);
    add_certificates(best, &answers);
    describe_sides(best, &answers);
}

fn other_clusters(answers: &[Answer]) -> Option<Finding> {
    let first = &answers.first()?.diagnosis.cluster;
    answers.iter().any(|it| it.diagnosis.cluster != *first).then(|| {
        Check::Endpoint
            .finds("The endpoints belong to different clusters")
            .because(
                answers
                    .iter()
                    .map(|it| format!("{} is in cluster {}", it.endpoint, it.diagnosis.cluster)),
            )
            .advise("Correct --endpoints. If they should be one cluster, stop all writes first")
    })
}

/// To its peers, a member that is opening its data looks dead.
fn add_starting_members(best: &mut Diagnosis, mut starting: Vec<Answer>) {
    let address = |url: &str| url.rsplit("://").next().map(str::to_owned);
    starting.sort_by_key(|it| address(&it.endpoint));
    starting.dedup_by_key(|it| address(&it.endpoint));
    let Diagnosis { members, findings, .. } = best;
    for Answer { endpoint, diagnosis, .. } in starting {
        let mut evidence = vec![format!("it responds at {endpoint}")];
        let is_there = |it: &&DiagnosedMember| {
            it.client_urls.iter().any(|url| address(url) == address(&endpoint))
        };
        if let Some(member) = members.iter().find(is_there) {
            evidence[0] += &format!(", the client URL of {}", member.name);
            let refuted =
                findings.extract_if(.., |it| it.absent_member.as_ref() == Some(&member.id));
            evidence.extend(refuted.flat_map(|it| it.evidence));
        }
        for finding in findings.iter_mut().filter(|it| it.check == Check::Quorum.name()) {
            for step in finding.steps.iter_mut().filter(|it| it.is_last_resort) {
                step.is_last_resort = false;
                step.text =
                    "Wait for members that are opening their data. Those that have lost it \
                    cannot restore the quorum, so in that case follow the runbook"
                        .to_owned();
            }
        }
        findings.extend(diagnosis.findings.into_iter().map(|it| it.because(&evidence)));
    }
}

/// Members cannot tell a partition from a crash, but this client may reach both sides.
fn correct_for_partition(best: &mut Diagnosis, answers: &[Answer]) {
    let voters = || best.members.iter().filter(|it| !it.is_learner);
    let running = voters().filter(|voter| answers.iter().any(|it| it.diagnosis.member == voter.id));
    if !best.has_leader && running.count() <= voters().count() / 2 || best.finds(Check::History) {
        return;
    }
    for Answer { endpoint, diagnosis, .. } in answers {
        let name = member_name(&best.members, &diagnosis.member);
        let is_refuted = |it: &Finding| it.absent_member.as_ref() == Some(&diagnosis.member);
        let problem = if diagnosis.finds(Check::Quorum) {
            "is cut off from a quorum"
        } else if best.findings.iter().any(is_refuted) {
            "did not respond to its peers in time"
        } else {
            continue;
        };
        let finding = Check::Network
            .finds(format!("{name} is running, but {problem}"))
            .because([format!("it responds at {endpoint}")])
            .because(best.findings.extract_if(.., |it| is_refuted(it)).flat_map(|it| it.evidence))
            .advise("Check the firewalls, DNS, clocks and peer certificates between the members");
        withdraw_last_resorts(best);
        best.findings.insert(0, finding);
    }
}

/// A member with an expired certificate looks dead, but only a running process fails a handshake.
pub(super) fn correct_for_tls_errors(diagnosis: &mut Diagnosis, is_client_rejected: bool) {
    let mut absences = diagnosis.findings.iter().filter(|it| it.absent_member.is_some());
    if absences.any(|it| is_client_rejected || it.link_causes.contains(&LinkCause::Tls)) {
        withdraw_last_resorts(diagnosis);
        let note = "A member that seems to be down may be running. Fix the TLS errors, and check \
            again before you give up on it";
        diagnosis.notes.push(note.to_owned());
    }
}

fn withdraw_last_resorts(diagnosis: &mut Diagnosis) {
    diagnosis.findings.iter_mut().for_each(|it| it.steps.retain(|step| !step.is_last_resort));
}

/// A member whose peer certificate has expired can tell that to a client, but not to its peers.
fn add_certificates(best: &mut Diagnosis, answers: &[Answer]) {
    let is_certificate = |it: &Finding| it.check == Check::Certificate.name();
    let file = |line: &str| line.rsplit_once(" expire").map(|(file, _)| file.to_owned());
    for finding in
        answers.iter().flat_map(|it| &it.diagnosis.findings).filter(|it| is_certificate(it))
    {
        let Some(known) = best.findings.iter_mut().find(|it| is_certificate(it)) else {
            best.findings.push(finding.clone());
            continue;
        };
        known.evidence.extend_from_slice(&finding.evidence);
        known.evidence.sort();
        known.evidence.dedup_by_key(|line| file(line));
    }
}

/// Members with different histories exchange no reports, so only a client can compare their data.
fn describe_sides(best: &mut Diagnosis, answers: &[Answer]) {
    let sides = answers.iter().map(|it| &it.diagnosis).filter(|it| it.is_complete);
    let unseen = best.members.iter().filter(|it| sides.clone().all(|side| side.member != it.id));
    let unseen =
        unseen.map(|it| format!("{} was not compared: add its client URL to --endpoints", it.name));
    let lines = sides.clone().map(|Diagnosis { member, keys, revision, has_leader, .. }| {
        let name = member_name(&best.members, member);
        let state = if *has_leader { "serving" } else { "not serving" };
        format!("{name} is {state}; keys: {keys}; revision: {revision}")
    });
    if let Some(finding) = best.findings.iter_mut().find(|it| it.check == Check::History.name()) {
        finding.evidence.splice(..0, lines.chain(unseen));
    }
}

fn member_name<'a>(members: &'a [DiagnosedMember], id: &'a str) -> &'a str {
    members.iter().find(|it| it.id == id).map_or(id, |it| &it.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 0 takes member 1 for dead, and `other` answers at 1's address.
    fn reconciled(has_leader: bool, other: Diagnosis) -> Diagnosis {
        let member = |id: u8| DiagnosedMember {
            id: id.to_string(),
            name: format!("m{id}"),
            client_urls: vec![format!("http://m{id}:2379")],
            is_leader: false,
            is_learner: false,
        };
        let absence = Check::Member.finds("down").last_resort("remove it", None);
        let mut findings = vec![Finding { absent_member: Some("1".into()), ..absence }];
        findings
            .extend((!has_leader).then(|| Check::Quorum.finds("lost").last_resort("force", None)));
        let members = (0..3).map(member).collect();
        let diagnosis = Diagnosis { has_leader, members, findings, ..running("0") };
        let mut best = Answer { diagnosis, ..Answer::default() };
        let other = Answer { endpoint: "m1:2379".into(), diagnosis: other, ..Answer::default() };
        let answers = vec![best.clone(), other];
        reconcile(&mut best, answers);
        best.diagnosis
    }

    fn running(member: &str) -> Diagnosis {
        Diagnosis { cluster: "c".into(), member: member.into(), ..Diagnosis::default() }
    }

    #[test]
    fn a_peer_that_fails_a_handshake_is_running() {
        for (cause, error, last_resorts) in [
            (LinkCause::Tls, "reworded", 0),
            (LinkCause::Other, "no route to certificate-store", 1),
        ] {
            let mut diagnosis = reconciled(true, running("2"));
            diagnosis.findings[0].evidence.push(error.into());
            diagnosis.findings[0].link_causes.push(cause);
            correct_for_tls_errors(&mut diagnosis, false);
            assert_eq!(diagnosis.findings[0].steps.len(), last_resorts);
        }
    }

    #[test]
    fn no_advice_gives_up_on_a_member_that_responds() {
        let starting =
            Diagnosis { findings: vec![Check::Startup.finds("")], ..Diagnosis::default() };
        for (other, check) in [(starting, Check::Startup), (running("1"), Check::Network)] {
            for has_leader in [false, true] {
                let result = reconciled(has_leader, other.clone());
                assert!(result.finds(check) && !result.finds(Check::Member), "{result:?}");
                assert!(
                    result.findings.iter().flat_map(|it| &it.steps).all(|it| !it.is_last_resort)
                );
            }
        }
    }
}
