//! A machine's startup: runs its [`Newcomer`], persists the same state in the same order as the
//! server, and opens the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use urd_base::history::DirectoryId;
use urd_base::ids::MemberId;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_member::admission::rejoin::{RejoinChange, RejoinLeader, RejoinRequest};
use urd_member::admission::{
    AdmissionRequest, AdmissionResponse, Admitted, BootstrapWith, DirectoryIdentity, Newcomer,
    NewcomerPlan, NewcomerRole, NewcomerStep, RunningMember, TermNonces,
};
use urd_member::repair::RestartFacts;
use urd_start::admission_io::wire;
use urd_start::bootstrap;
use urd_store::command::Command;

use super::checks::{Bug, Check, Violation};
use super::directory::Membership;
use super::links;
use super::site::{self, DisasterSite, MachineState, StartingMachine, TICK};
use crate::member::drive;
use crate::process::{Process, ProcessStart};
use crate::restarter::SimulatedRestarter;

/// The process is killed at one in this many startup steps.
const KILL_ODDS: u32 = 60;

pub(super) fn begin(site: &mut DisasterSite, machine: usize) -> Result<(), Violation> {
    let random = site.rng.u64(..);
    let own = &site.machines[machine];
    let stored = own.directory.record.clone();
    let (record, role) = match stored {
        Some(restored) if restored.restored_from.is_some() && !own.forces => {
            (restored, NewcomerRole::BootstrapPeer)
        }
        _ if own.directory.has_data() => return open(site, machine),
        stored => {
            (DirectoryIdentity::of_first_start(stored, DirectoryId::from_random(random)), own.role)
        }
    };
    let plan = NewcomerPlan {
        identity: site.manifest.identity(machine),
        bootstrap_peers: site.manifest.bootstrap_peers.clone(),
        role,
        bootstrap_with: match site.bug {
            Some(Bug::TrustSilence) => BootstrapWith::Majority,
            _ => BootstrapWith::All,
        },
        rejoins: site.manifest.rejoins,
        expects_data: false,
        patience: Duration::from_micros(3 * site.manifest.settings.tick),
    };
    let mut newcomer = Newcomer::new(plan, record, site.rng.u64(..));
    let step = newcomer.begin();
    let starting =
        StartingMachine { newcomer, step, replies: BTreeMap::new(), met: BTreeSet::new() };
    site.machines[machine].state = MachineState::Starting(Box::new(starting));
    site.machines[machine].forces = false;
    Ok(())
}

/// Kills the process now and then.
fn is_killed(site: &mut DisasterSite, machine: usize) -> bool {
    let is_killed = !site.is_calm && site.rng.u32(..KILL_ODDS) == 0;
    if is_killed {
        site.count("kills during a start");
        let steps = site.rng.u64(1..10 * TICK);
        site.kill(machine, steps);
    }
    is_killed
}

pub(super) fn advance(site: &mut DisasterSite, machine: usize) -> Result<(), Violation> {
    if is_killed(site, machine) {
        return Ok(());
    }
    let pause = MachineState::Down(site.now + 5 * TICK);
    let MachineState::Starting(mut starting) =
        std::mem::replace(&mut site.machines[machine].state, pause)
    else {
        return Ok(());
    };
    match starting.step.clone() {
        NewcomerStep::Ask { peers, request } => {
            if request != AdmissionRequest::Status {
                site.machines[machine].directory.record = Some(starting.newcomer.record().clone());
            }
            ask(site, machine, &mut starting, &peers, &request);
        }
        NewcomerStep::Rejoin { peers, request } => {
            site.machines[machine].directory.record = Some(starting.newcomer.record().clone());
            for urls in peers {
                let peer = site.manifest.machine_at(&urls);
                if let Some(peer) = peer {
                    ask_leader(site, machine, peer, &request);
                }
            }
            starting.step = starting.newcomer.begin();
        }
        NewcomerStep::Wait(_) if site.rng.u32(..3) > 0 => {}
        NewcomerStep::Wait(_) => starting.step = starting.newcomer.begin(),
        NewcomerStep::Admitted(admitted) => return admit(site, machine, &starting, admitted),
        NewcomerStep::KnownWithOtherDirectory(member) => {
            site.count("starts that were refused for their disk");
            site.machines[machine].refused_as = Some(member);
            return Ok(());
        }
        NewcomerStep::NothingToJoin
        | NewcomerStep::NotInCluster(_)
        | NewcomerStep::Restore
        | NewcomerStep::SkipRestore => return Ok(()),
    }
    site.machines[machine].state = MachineState::Starting(starting);
    Ok(())
}

fn ask(
    site: &mut DisasterSite,
    machine: usize,
    starting: &mut StartingMachine,
    peers: &[Vec<String>],
    request: &AdmissionRequest,
) {
    if starting.replies.is_empty() && *request == AdmissionRequest::Status {
        starting.met.clear();
    }
    for (nth, urls) in peers.iter().enumerate() {
        if starting.replies.contains_key(&nth) || site.rng.u32(..4) == 0 {
            continue;
        }
        let peer = site
            .manifest
            .machine_at(urls)
            .filter(|peer| !site.links.is_cut(machine, *peer, site.now));
        let response = peer.and_then(|peer| respond(site, peer, request));
        let is_lost = !site.is_calm && site.rng.u32(..30) == 0;
        let reply = match response {
            Some(response) if !is_lost => wire::decode_response(&wire::encode_response(&response)),
            _ => Err("no answer".to_owned()),
        };
        if let (Some(peer), Ok(AdmissionResponse::Running(_))) = (peer, &reply) {
            starting.met.extend(&site.machines[peer].directory.met);
        }
        starting.replies.insert(nth, reply);
    }
    if starting.replies.len() == peers.len() {
        let replies = std::mem::take(&mut starting.replies).into_values().collect();
        let urls = &site.manifest.bootstrap_peers[machine].peer_urls;
        let find_own = |running: &RunningMember| {
            let own = running.members.iter().find(|member| member.peer_urls == *urls);
            own.map(|member| MemberId(member.id))
        };
        starting.step = starting.newcomer.receive(replies, site.elapsed(), find_own);
    }
}

fn respond(
    site: &mut DisasterSite,
    peer: usize,
    request: &AdmissionRequest,
) -> Option<AdmissionResponse> {
    let machine = &mut site.machines[peer];
    if let MachineState::Starting(starting) = &mut machine.state {
        // The server closes its port when it is admitted.
        if matches!(starting.step, NewcomerStep::Admitted(_)) {
            return None;
        }
        let response = starting.newcomer.respond(request);
        if let AdmissionResponse::BootstrapPeer(_) = response {
            machine.directory.record = Some(starting.newcomer.record().clone());
        }
        return Some(response);
    }
    let process = machine.process()?;
    let identity = machine.directory.membership.as_ref()?.identity;
    let record = machine.directory.record.as_ref()?;
    let mut running = RunningMember::new(identity, record, &process.published());
    if site.bug == Some(Bug::ForgetDisks) {
        running.handshake_identity.directory_ids.clear();
        running.members.iter_mut().for_each(|member| member.client_urls.clear());
    }
    Some(AdmissionResponse::Running(running))
}

fn ask_leader(site: &mut DisasterSite, from: usize, peer: usize, request: &RejoinRequest) {
    let machine = &site.machines[peer];
    let (Some(process), Some(own)) = (machine.process(), machine.id()) else { return };
    let Some(handshake_identity) = links::handshake_identity(machine, site.bug) else { return };
    if site.links.is_cut(from, peer, site.now) {
        return;
    }
    let leader = RejoinLeader {
        own,
        leads: process.leads(),
        rejoins: site.manifest.rejoins,
        members: process.view.members(),
        handshake_identity: &handshake_identity,
        connected: &process.connected(),
        unix_seconds: site.elapsed().as_secs(),
    };
    // A simulated member publishes a name that follows from its id.
    let request = RejoinRequest { name: format!("m{}", request.member), ..request.clone() };
    let change = leader.plan_change(&request);
    let Some(process) = site.machines[peer].process_mut() else { return };
    match change {
        Ok(RejoinChange::Replace(add)) => process.shards.replace_member(add),
        Ok(RejoinChange::Record(disk)) => process.shards.propose(&Command::Identify(disk)),
        Ok(RejoinChange::Nothing) | Err(_) => {}
    }
}

fn admit(
    site: &mut DisasterSite,
    machine: usize,
    starting: &StartingMachine,
    admitted: Admitted,
) -> Result<(), Violation> {
    let record = starting.newcomer.record().clone();
    let own = admitted.identity.member;
    let timeline = record.log.map(|log| log.timeline);
    // `--auto-rejoin` asks every voter, which helps unless all disks that were in use are gone.
    let has_witness = site.machines.iter().any(|it| !it.directory.met.is_empty());
    if let Some(timeline) = timeline
        && site.links.used.contains(&(timeline, own))
        && !(site.manifest.rejoins && has_witness)
        && !starting.met.contains(&own)
        && site.bug.is_none()
    {
        site.count("disks that nobody could know");
        site.checks.excuse(timeline);
    }
    // The leader may count on entries of the abandoned directory, as with an old copy.
    site.has_old_copies |=
        record.directory_ids.get(&own).is_some_and(|it| record.directory_id.succeeds(*it));
    if record.bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.restored_from.is_some()) {
        site.count("restored clusters");
    }
    let listed = admitted.snapshot_sources.iter().flatten().find(|member| member.id == own.0);
    if listed.is_some_and(|member| member.is_learner) && site.manifest.rejoins {
        site.count("replaced members");
    }
    site.machines[machine].directory.record = Some(record);
    if is_killed(site, machine) {
        return Ok(());
    }
    let is_bootstrap_peer = admitted.snapshot_sources.is_none();
    let first = || site.manifest.bootstrap_peers.iter().map(bootstrap::to_member_message).collect();
    let members = admitted.snapshot_sources.unwrap_or_else(first);
    let membership = Membership { identity: admitted.identity, members, is_bootstrap_peer };
    site.machines[machine].directory.membership.get_or_insert(membership);
    if is_killed(site, machine) {
        return Ok(());
    }
    open(site, machine)
}

fn open(site: &mut DisasterSite, machine: usize) -> Result<(), Violation> {
    update_joiner(site, machine);
    let random = site.rng.u64(..);
    let forces = std::mem::take(&mut site.machines[machine].forces);
    let directory = &site.machines[machine].directory;
    let opened = drive(&directory.disk, directory.open(&site.manifest.settings, forces, random));
    let opened = match opened {
        Some(Ok(opened)) => opened,
        failed => {
            site.kill(machine, 10 * TICK);
            let reason = failed.and_then(Result::err);
            return site
                .checks
                .fail(Check::Recovery, format!("machine {machine} does not start: {reason:?}"));
        }
    };
    if forces && is_killed(site, machine) {
        return Ok(());
    }
    let Some(own) = site.machines[machine].id() else { return Ok(()) };
    let clock = site.clock();
    let directory = &mut site.machines[machine].directory;
    let (driver, entries) = opened;
    let recorded = driver.members().recorded();
    let record = DirectoryIdentity::of_running(directory.record.take(), own, recorded);
    // A forced copy has a new timeline, of which it is the original.
    if std::mem::take(&mut directory.is_copy) && !forces {
        if let Some(log) = record.log {
            site.checks.excuse(log.timeline);
        }
        site.has_old_copies = true;
    }
    site.links.machines.insert(own, machine);
    site.links.used.extend(record.log.map(|log| (log.timeline, own)));
    let directory_ids = record.handshake_identity(own, TermNonces::default()).directory_ids;
    directory.record = Some(record);
    let facts = RestartFacts::default();
    let start = ProcessStart {
        id: own.0,
        settings: &site.manifest.settings,
        sites: &site.manifest.sites,
        disk: directory.disk.clone(),
        restarter: Rc::new(SimulatedRestarter::new(directory.disk.clone(), facts)),
        understands: SUPPORTED_VERSIONS.highest,
        learners_max: 5,
        source: None,
        now: clock,
    };
    match Process::new(start, driver, entries, &mut site.rng) {
        Ok(mut process) => {
            process.set_directory_ids(directory_ids);
            let running = site::RunningMachine {
                process,
                jobs: Vec::new(),
                calls: BTreeMap::new(),
                read_at: None,
            };
            site.machines[machine].state = MachineState::Running(Box::new(running));
            site.machines[machine].refused_as = None;
            Ok(())
        }
        Err(end) => {
            site.checks.fail(Check::Recovery, format!("machine {machine} does not start: {end:?}"))
        }
    }
}

/// A member that has joined asks for the list of members at each start, for the case that it has no
/// snapshot yet.
fn update_joiner(site: &mut DisasterSite, machine: usize) {
    let own = site.machines[machine].id();
    let views = site.machines.iter().filter_map(|other| Some(&other.process()?.view));
    let listing = views.filter(|view| own.is_some_and(|own| view.members().get(own).is_some()));
    let list = listing.max_by_key(|view| view.applied()).map(|view| view.members().to_vec());
    if let (Some(membership), Some(list)) = (&mut site.machines[machine].directory.membership, list)
        && !membership.is_bootstrap_peer
    {
        membership.members = list;
    }
}
