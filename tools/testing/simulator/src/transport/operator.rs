//! The operator, who bootstraps the cluster, changes its membership, and repairs the network.
//!
//! Admission is skipped here: a new directory is simply given its outcome. The
//! [disasters](crate::disasters) simulate admission.

use std::time::Duration;

use urd_base::history::{DirectoryId, LogId, Origin, Timeline};
use urd_base::identity::MemberIdentity;
use urd_base::ids::{ClusterId, MemberId};
use urd_member::admission::DirectoryIdentity;
use urd_member::admission::bootstrap::BootstrapDecision;
use urd_proto::etcdserverpb::MemberUpdateRequest;
use urd_rpc::Method;
use urd_store::members::{Member, Members};

use super::address::HostAddress;
use super::checks::{Checked, NetworkCheck};
use super::progress::{can_dial, expect_progress, has_quorum, is_whole, patience};
use super::site::NetworkSite;
use crate::disasters::directory::{MachineDirectory, Membership};
use crate::operator_calls::OperatorCall;

/// How long the operator tries a change that the cluster may refuse. The leader counts a peer only
/// after five seconds.
const ATTEMPT: Duration = Duration::from_secs(7);
const RETRY: Duration = Duration::from_secs(1);
const MEMBERS_MAX: usize = 6;

pub(super) fn bootstrap_cluster(site: &mut NetworkSite, size: usize) -> Checked {
    let log = LogId { origin: Origin(1), timeline: Timeline(1), assigned_by_upgrade: false };
    let mut members = Vec::new();
    for _ in 0..size {
        let machine = site.add_machine(MachineDirectory::empty());
        let peer_urls = vec![site.address(machine).peer_url()];
        members.push(Member { id: site.rng.u64(1..), peer_urls, ..Member::default() });
    }
    let directory_ids = members.iter().map(|it| (MemberId(it.id), DirectoryId(!it.id))).collect();
    let bootstrap =
        BootstrapDecision { log, restored_from: None, first_revision: None, directory_ids };
    for (machine, member) in members.iter().enumerate() {
        let record = DirectoryIdentity {
            log: Some(log),
            directory_ids: bootstrap.directory_ids.clone(),
            bootstrap: Some(bootstrap.clone()),
            ..DirectoryIdentity::new(DirectoryId(!member.id))
        };
        admit(site, machine, member, record, members.clone())?;
    }
    site.run_until(RETRY, |site| !site.members().is_empty()).map(drop)
}

/// `bootstrap_peers` is empty for a member that joins.
fn admit(
    site: &mut NetworkSite,
    machine: usize,
    member: &Member,
    record: DirectoryIdentity,
    bootstrap_peers: Vec<Member>,
) -> Checked {
    let identity = MemberIdentity { cluster: ClusterId(1), member: MemberId(member.id) };
    let directory = &mut site.machines[machine].directory;
    directory.record = Some(record);
    directory.membership = Some(Membership {
        identity,
        is_bootstrap_peer: !bootstrap_peers.is_empty(),
        members: bootstrap_peers,
    });
    site.start(machine, false)
}

fn member_at(members: &Members, address: HostAddress) -> Option<&Member> {
    members.iter().find(|it| it.peer_urls == [address.peer_url()])
}

/// Starts the machines that were added to the cluster, and have no data yet.
fn start_joiners(site: &mut NetworkSite) -> Checked {
    let members = site.ledger.members.clone();
    for machine in 0..site.machines.len() {
        if let Some(member) = member_at(&members, site.address(machine))
            && !site.machines[machine].directory.has_data()
        {
            let directory_ids = members.recorded().directory_ids.clone();
            let record = DirectoryIdentity {
                log: members.log(),
                directory_ids,
                ..DirectoryIdentity::new(DirectoryId(!member.id))
            };
            site.note("added members", machine);
            admit(site, machine, member, record, Vec::new())?;
        }
    }
    Ok(())
}

/// Sends `call` to one member after another until `is_applied`. A whole cluster must accept it.
fn change(
    site: &mut NetworkSite,
    call: &OperatorCall,
    is_applied: impl Fn(&Members) -> bool,
) -> Checked<bool> {
    let must_succeed = is_whole(site);
    let deadline = site.elapsed() + if must_succeed { patience(site) } else { ATTEMPT };
    let running = site.running();
    for machine in running.iter().cycle().skip(site.rng.usize(..MEMBERS_MAX)) {
        if site.elapsed() >= deadline || !has_quorum(site) {
            break;
        }
        if let Some(server) = site.machines[*machine].server.as_mut().filter(|it| it.serves()) {
            server.for_call().shards.operate(call.clone());
        }
        if site.run_until(RETRY, |site| is_applied(&site.ledger.members))? {
            return Ok(true);
        }
    }
    if must_succeed && is_whole(site) && has_quorum(site) {
        return NetworkCheck::Progress
            .fail(format!("all members can talk, but {:?} fails", call.method));
    }
    Ok(false)
}

/// Adds a voter, a learner, or a learner that promotes itself.
pub(super) fn add_member(site: &mut NetworkSite) -> Checked {
    let choice = site.rng.u32(..3);
    add(site, choice < 2, choice == 0)
}

pub(super) fn add_voter(site: &mut NetworkSite) -> Checked {
    add(site, false, false)
}

fn add(site: &mut NetworkSite, is_learner: bool, auto_promotes: bool) -> Checked {
    if site.ledger.members.len() >= MEMBERS_MAX {
        return Ok(());
    }
    let machine = site.add_machine(MachineDirectory::empty());
    let address = site.address(machine);
    let call = OperatorCall::add_member(vec![address.peer_url()], is_learner, auto_promotes);
    change(site, &call, |members| member_at(members, address).is_some())?;
    start_joiners(site)
}

pub(super) fn remove_member(site: &mut NetworkSite, machine: usize) -> Checked {
    let id = site.id(machine);
    if site.ledger.members.voter_ids().any(|voter| voter != id)
        && change(site, &OperatorCall::remove_member(id.0), |members| members.is_removed(id))?
    {
        site.note("removed members", machine);
    }
    Ok(())
}

/// `member update`.
pub(super) fn record_address(
    site: &mut NetworkSite,
    machine: usize,
    address: HostAddress,
) -> Checked {
    let request =
        MemberUpdateRequest { id: site.id(machine).0, peer_urls: vec![address.peer_url()] };
    let call = OperatorCall::new(Method::MemberUpdate, &request);
    let is_applied = |members: &Members| {
        member_at(members, address).is_some() || members.is_removed(MemberId(request.id))
    };
    if !is_applied(&site.ledger.members) && change(site, &call, is_applied)? {
        site.note("updated addresses", machine);
    }
    Ok(())
}

pub(super) fn move_leader(site: &mut NetworkSite, to: usize) -> Checked {
    let call = OperatorCall::move_leader(site.id(to).0);
    if let Some(server) = site.leader().and_then(|it| site.machines[it].server.as_mut()) {
        server.for_call().shards.operate(call);
    }
    site.run_until(RETRY, |site| site.leader() == Some(to)).map(drop)
}

/// Removes the firewalls, starts all members, and records their addresses. Links stay narrow, and
/// names slow. Returns whether all members serve now, and can dial each other.
pub(super) fn mend(site: &mut NetworkSite) -> Checked<bool> {
    let firewalls = site.network.firewalls.take();
    site.note("mended networks", firewalls);
    start_joiners(site)?;
    for machine in site.members() {
        site.start(machine, false)?;
    }
    for machine in site.members() {
        record_address(site, machine, site.address(machine))?;
    }
    expect_progress(site)?;
    let all = site.members();
    let dials_all = |from: &usize| all.iter().all(|to| can_dial(site, *from, *to));
    Ok(is_whole(site) && has_quorum(site) && all.iter().all(|it| site.serves(*it) && dials_all(it)))
}
