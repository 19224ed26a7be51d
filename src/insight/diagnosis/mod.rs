//! Finds what is wrong with the cluster, for `urdctl doctor` and the console.
//!
//! This file collects the [`Facts`]. The checks are pure functions of them, and a guest's facts
//! have only what is public anyway.

mod availability;
mod facts;
mod load;
mod setup;
mod source;
mod storage;
#[cfg(test)]
mod tests;

use urd_base::ids::MemberId;
use urd_documents::diagnosis::{Check, DiagnosedMember, Diagnosis, Finding, Step};
use urd_proto::etcdserverpb::AlarmType;
use urd_store::View;

pub(crate) use self::availability::{first_startup, repair, startup};
use self::facts::{Details, Facts};
pub(crate) use self::storage::is_worth_measuring;
use crate::member_report::{Reported, member_name};
use urd_api::auth::Tokens;
use urd_api::node::{HostUpkeep, MaintenanceAccess};
use urd_api::required_auth;
use urd_api::v3::diagnostics::SpaceUse;
use urd_api::v3::migration;

/// `reports` is `None` for a guest.
pub(crate) fn diagnose<N: MaintenanceAccess>(
    node: &N,
    reports: Option<&[Reported]>,
    space: Option<SpaceUse>,
) -> Diagnosis {
    let published = node.published();
    let view = &published.view;
    let identity = node.state().identity;
    let details = reports.map(|reports| Details {
        members: view.members().to_vec(),
        reports: reports.to_vec(),
        applied: view.applied().0,
        refuses_growth: published.refuses_growth,
        holds_leases: view.lease_hold().is_some(),
        revision: view.revision(),
        compacted: view.compacted(),
        start_of_newest_tenth: view.start_of_newest_tenth(),
        live_keys: view.live_keys(),
        old_versions: view.snapshot().kept_changes().saturating_sub(view.live_keys()),
        space,
        foreign_signers: foreign_signers(&node.state().authenticator.tokens, reports),
    });
    let lacks_auth = required_auth::is_unmet(node) && !published.serving.is_starting();
    let facts = Facts {
        own: identity.member,
        has_leader: published.leader.is_some(),
        serving: published.serving,
        voters: view.members().voter_ids().count(),
        connected_voters: connected_voters(node, view, reports.unwrap_or_default()),
        conflicts: node.upkeep().conflicts(),
        alarms: view.alarms(AlarmType::None),
        refusal: migration::why_incomplete(node).or(lacks_auth.then_some(required_auth::REASON)),
        is_disk_full: published.is_disk_full,
        is_damaged: node.state().scrubs.get().damage.is_some(),
        is_migrating: node.state().migration.is_on(),
        details: details.unwrap_or_default(),
    };
    let members = facts.details.members.iter().map(|member| DiagnosedMember {
        id: MemberId(member.id).to_string(),
        name: member_name(member),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
        is_leader: published.leader == Some(MemberId(member.id)),
    });
    Diagnosis {
        cluster: identity.cluster.to_string(),
        member: identity.member.to_string(),
        has_leader: facts.has_leader,
        is_complete: reports.is_some(),
        keys: facts.details.live_keys,
        revision: facts.details.revision.0,
        members: members.collect(),
        findings: findings(&facts),
        notes: if reports.is_some() { setup::notes(&facts) } else { Vec::new() },
    }
}

fn foreign_signers(tokens: &Tokens, reports: &[Reported]) -> Vec<MemberId> {
    let Tokens::Jwt(jwt) = tokens else { return Vec::new() };
    let is_foreign = |it: &Reported| {
        Some(!jwt.accepts_probe(it.report.as_ref().ok()?.health.as_ref()?.token_probe.as_ref()?))
    };
    reports.iter().filter(|it| is_foreign(it) == Some(true)).map(|it| it.member).collect()
}

/// Whether this member may have missed that authentication was enabled, because it lags.
pub(crate) fn may_lack_users<N: MaintenanceAccess>(node: &N, reports: &[Reported]) -> bool {
    let mut reports = reports.iter().filter_map(|it| it.report.as_ref().ok());
    !node.is_auth_enabled()
        && reports.any(|it| it.health.as_ref().map_or(node.is_starting(), |it| it.is_auth_enabled))
}

fn findings(facts: &Facts) -> Vec<Finding> {
    let mut findings = [
        availability::check(facts),
        storage::check(facts),
        setup::check(facts),
        load::check(facts),
    ]
    .concat();
    findings.extend(source::check(facts));
    findings.sort_by_key(|finding| finding.severity);
    add_precautions(&mut findings);
    findings
}

/// A remedy that restarts members or compacts can turn another fault into an outage.
fn add_precautions(findings: &mut [Finding]) {
    use Check::{
        Certificate, Compaction, Corruption, Damage, FullDisk, History, Lag, Member, Network,
        Quota, Settings, SlowDisk, Startup, Version,
    };
    let is_one_of =
        |finding: &Finding, checks: &[Check]| checks.iter().any(|it| it.name() == finding.check);
    let faults =
        [History, Corruption, Member, Network, Startup, Lag, SlowDisk, FullDisk, Certificate];
    let text = if findings.iter().any(|it| is_one_of(it, &[Damage])) {
        "Resolve [damage] first, because a compaction or a restart can stop a damaged member permanently".to_owned()
    } else if let Some(fault) = findings.iter().find(|it| is_one_of(it, &faults)) {
        format!(
            "Restart no member for this until you have resolved [{}] and checked again",
            fault.check
        )
    } else {
        return;
    };
    for finding in
        findings.iter_mut().filter(|it| is_one_of(it, &[Quota, Compaction, Settings, Version]))
    {
        finding.steps.insert(0, Step { text: text.clone(), command: None, is_last_resort: false });
    }
}

/// Includes this member. A missing report shows the loss of a voter sooner than its connection does.
pub(crate) fn connected_voters<N: MaintenanceAccess>(
    node: &N,
    view: &View,
    reports: &[Reported],
) -> usize {
    let traffic = node.upkeep().peer_traffic();
    let is_connected = |id: &MemberId| match reports.iter().find(|it| it.member == *id) {
        Some(reported) => reported.report.is_ok(),
        None => {
            *id == node.state().identity.member
                || traffic.iter().any(|peer| peer.member == *id && peer.is_active)
        }
    };
    view.members().voter_ids().filter(is_connected).count()
}
