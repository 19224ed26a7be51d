//! The requests between a [`Newcomer`](urd_member::admission::Newcomer) and the other machines.

use urd_base::ids::MemberId;
use urd_member::admission::rejoin::{RejoinChange, RejoinLeader, RejoinRequest};
use urd_member::admission::{
    AdmissionReply, AdmissionRequest, AdmissionResponse, NewcomerStep, RunningMember,
};
use urd_rpc::Status;
use urd_start::admission_io::wire;
use urd_store::command::Command;

use super::checks::Bug;
use super::site::{DisasterSite, MachineState, StartingMachine, TICK};
use super::{flags, links};
use crate::connection::{CallStatus, ClientEnd};

/// Steps for which a newcomer waits for the leader's reply.
const REJOIN_TIMEOUT: u64 = 20 * TICK;

/// The response of the member on `machine` to any request of a newcomer.
pub(super) fn status(site: &DisasterSite, machine: usize) -> Option<RunningMember> {
    let machine = &site.machines[machine];
    let process = machine.process()?;
    let identity = machine.directory.membership.as_ref()?.identity;
    let record = machine.directory.record.as_ref()?;
    let mut running = RunningMember::new(identity, record, &process.published());
    if site.bug == Some(Bug::ForgetDisks) {
        running.handshake_identity.directory_ids.clear();
        running.members.iter_mut().for_each(|member| member.client_urls.clear());
    }
    if site.bug == Some(Bug::SkipProof) {
        for member in &mut running.members {
            let state = &site.machines[flags::machine_at(&member.peer_urls)].state;
            member.is_learner |= matches!(state, MachineState::Down(_));
        }
    }
    Some(running)
}

/// Running members that list the address of `machine` dial it now and then, and announce
/// themselves to the newcomer that they find there.
pub(super) fn announce(site: &mut DisasterSite, machine: usize, starting: &mut StartingMachine) {
    let urls = flags::peer_urls(machine);
    for peer in 0..site.machines.len() {
        if site.rng.u32(..4) == 0
            && !site.links.is_cut(machine, peer, site.now)
            && let Some(running) = status(site, peer)
            && running.members.iter().any(|member| member.peer_urls == urls)
            && starting.newcomer.cluster().is_none_or(|cluster| cluster == running.cluster)
            && let Ok(AdmissionResponse::Running(running)) =
                over_the_wire(&AdmissionResponse::Running(running))
        {
            starting.newcomer.hear_from(&running);
            starting.announcements.insert(peer, running);
        }
    }
}

/// Sends `request` to some of the `peers` that have not got it yet. After the last one, the newcomer
/// takes its next step.
pub(super) fn ask(
    site: &mut DisasterSite,
    machine: usize,
    starting: &mut StartingMachine,
    peers: &[Vec<String>],
    request: &AdmissionRequest,
) {
    for (nth, urls) in peers.iter().enumerate() {
        if starting.replies.contains_key(&nth) || site.rng.u32(..4) == 0 {
            continue;
        }
        let peer = flags::machine_at(urls);
        let is_cut = site.links.is_cut(machine, peer, site.now);
        let response = if is_cut { None } else { respond(site, peer, request) };
        let reply = match response {
            Some(response) if !is_lost(site) => over_the_wire(&response),
            _ => Err("no answer".to_owned()),
        };
        starting.replies.insert(nth, reply);
    }
    if starting.replies.len() < peers.len() {
        return;
    }
    let mut announcements = std::mem::take(&mut starting.announcements);
    let replies = std::mem::take(&mut starting.replies).into_values().zip(peers);
    let replies = replies.map(|(reply, urls)| {
        let announced = announcements.remove(&flags::machine_at(urls));
        reply.or_else(|reason| announced.map(AdmissionResponse::Running).ok_or(reason))
    });
    let urls = flags::peer_urls(machine);
    let find_own = |running: &RunningMember| {
        let own = running.members.iter().find(|member| member.peer_urls == urls);
        own.map(|member| MemberId(member.id))
    };
    starting.step = starting.newcomer.receive(replies.collect(), site.elapsed(), find_own);
}

fn over_the_wire(response: &AdmissionResponse) -> AdmissionReply {
    wire::decode_response(&wire::encode_response(response))
}

fn respond(
    site: &mut DisasterSite,
    peer: usize,
    request: &AdmissionRequest,
) -> Option<AdmissionResponse> {
    let machine = &mut site.machines[peer];
    let MachineState::Starting(starting) = &mut machine.state else {
        return status(site, peer).map(AdmissionResponse::Running);
    };
    // The server stops responding when it has decided.
    if let NewcomerStep::Admitted(_) | NewcomerStep::Restore | NewcomerStep::SkipRestore =
        starting.step
    {
        return None;
    }
    let response = starting.newcomer.respond(request);
    if let AdmissionResponse::BootstrapPeer(_) = response {
        machine.directory.record = Some(starting.newcomer.record().clone());
    }
    Some(response)
}

/// Sends `request` to the leader among `peers`, and waits until that has applied the change. Then
/// the newcomer begins its next attempt, as it does after a refusal or a timeout.
pub(super) fn rejoin(
    site: &mut DisasterSite,
    machine: usize,
    starting: &mut StartingMachine,
    peers: &[Vec<String>],
    request: &RejoinRequest,
) {
    if starting.proposal.is_none() {
        let deadline = site.now + REJOIN_TIMEOUT;
        let mut peers = peers.iter().map(|urls| flags::machine_at(urls));
        let proposal = peers.find_map(|peer| ask_leader(site, machine, peer, request));
        starting.proposal = proposal.map(|proposal| (proposal, deadline));
    }
    if let Some((proposal, deadline)) = &starting.proposal {
        match proposal.status() {
            None if site.now < *deadline => return,
            Some(CallStatus::Sent(status, _)) if status == Status::OK && !is_lost(site) => {
                starting.newcomer.granted(request);
            }
            _ => {}
        }
    }
    starting.proposal = None;
    starting.step = starting.newcomer.begin();
}

/// Returns the proposal, if `peer` makes one.
fn ask_leader(
    site: &mut DisasterSite,
    from: usize,
    peer: usize,
    request: &RejoinRequest,
) -> Option<ClientEnd> {
    if site.links.is_cut(from, peer, site.now) {
        return None;
    }
    let machine = &site.machines[peer];
    let process = machine.process()?;
    let handshake_identity = links::handshake_identity(machine, site.bug)?;
    let leader = RejoinLeader {
        own: machine.id()?,
        leads: process.leads(),
        rejoins: site.manifest.rejoins,
        members: process.view.members(),
        handshake_identity: &handshake_identity,
        connected: &process.connected(),
        unix_seconds: site.elapsed().as_secs(),
    };
    // A simulated member publishes a name that follows from its id.
    let request = RejoinRequest { name: format!("m{}", request.member), ..request.clone() };
    let command = match leader.plan_change(&request).ok()? {
        RejoinChange::Replace(add) => Command::MemberAdd(add),
        RejoinChange::Record(disk) => Command::Identify(disk),
        RejoinChange::Nothing => return None,
    };
    Some(site.machines[peer].process_mut()?.shards.propose_rejoin(&command))
}

fn is_lost(site: &mut DisasterSite) -> bool {
    !site.is_calm && site.rng.u32(..30) == 0
}
