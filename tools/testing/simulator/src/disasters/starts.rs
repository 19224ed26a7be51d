//! A machine's startup: runs its [`Newcomer`], persists the same state in the same order as the
//! server, and opens the directory.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use urd_base::history::DirectoryId;
use urd_base::identity::BootstrapWith;
use urd_base::version::SUPPORTED_VERSIONS;
use urd_member::admission::{
    AdmissionRequest, Admitted, DirectoryIdentity, Newcomer, NewcomerPlan, NewcomerRole,
    NewcomerStep, RunningMember, TermNonces, Wait,
};
use urd_member::repair::RestartFacts;

use super::checks::{Bug, Check, Violation};
use super::directory::{MachineDirectory, Membership};
use super::flags::{self, MachineFlags};
use super::requests;
use super::site::{self, DisasterSite, MachineState, StartingMachine, TICK};
use super::timelines::Beginning;
use crate::member::drive;
use crate::process::{Process, ProcessStart};
use crate::restarter::SimulatedRestarter;

/// The process is killed at one in this many startup steps.
const KILL_ODDS: u32 = 60;

pub(super) fn begin(site: &mut DisasterSite, machine: usize) -> Result<(), Violation> {
    let own = &site.machines[machine];
    let directory = &own.directory;
    let is_spent = directory.has_force_marker && site.bug != Some(Bug::ForceAgain);
    let forces = own.flags.force.is_some() && !is_spent && directory.has_store();
    if directory.has_data() && (forces || !directory.is_restored()) {
        return open(site, machine, forces);
    }
    let role = match &own.flags {
        _ if directory.is_restored() => NewcomerRole::BootstrapPeer,
        MachineFlags { joins: true, .. } => NewcomerRole::Joiner,
        MachineFlags { restore_from: Some(_), .. } => NewcomerRole::Restorer,
        _ => NewcomerRole::BootstrapPeer,
    };
    become_newcomer(site, machine, role);
    Ok(())
}

fn become_newcomer(site: &mut DisasterSite, machine: usize, role: NewcomerRole) {
    let directory_id = DirectoryId::from_random(site.rng.u64(..));
    let own = &site.machines[machine];
    let mut flags = own.flags.clone();
    let record = match (own.directory.record.clone(), &own.directory.membership) {
        (Some(restored), Some(membership)) => {
            let urls = membership.members.iter().map(|member| &member.peer_urls);
            flags.initial_cluster = urls.map(|urls| flags::machine_at(urls)).collect();
            restored
        }
        _ if role == NewcomerRole::Restorer => DirectoryIdentity::new(directory_id),
        (stored, _) => DirectoryIdentity::of_first_start(stored, directory_id),
    };
    let has_skipped_restore =
        flags.restore_from.is_some() && role != NewcomerRole::Restorer && !own.directory.has_data();
    let accepts_majority =
        site.manifest.bootstraps_with_majority || site.bug == Some(Bug::TrustSilence);
    let plan = NewcomerPlan {
        identity: flags.identity(machine),
        bootstrap_peers: flags.initial_members(),
        role,
        bootstrap_with: if accepts_majority { BootstrapWith::Majority } else { BootstrapWith::All },
        rejoins: site.manifest.rejoins,
        expects_data: has_skipped_restore,
        patience: Duration::from_micros(3 * site.manifest.settings.tick),
    };
    let mut newcomer = Newcomer::new(plan, record, site.rng.u64(..));
    let starting = StartingMachine {
        step: newcomer.begin(),
        newcomer,
        replies: BTreeMap::new(),
        announcements: BTreeMap::new(),
        initial_cluster: flags.initial_cluster,
        since: site.now,
        asks_to_stop: None,
        proposal: None,
    };
    site.machines[machine].state = MachineState::Starting(Box::new(starting));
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
    requests::announce(site, machine, &mut starting);
    match starting.step.clone() {
        NewcomerStep::Ask { peers, request } => {
            if request != AdmissionRequest::Status {
                site.machines[machine].directory.record = Some(starting.newcomer.record().clone());
            }
            requests::ask(site, machine, &mut starting, &peers, &request);
            if let NewcomerStep::Ask {
                request: AdmissionRequest::Accept { bootstrap, .. }, ..
            } = &starting.step
            {
                let beginning = judge_bootstrap(site, &starting);
                site.checks.timelines.begin(bootstrap.log.timeline, beginning, site.now);
            }
        }
        NewcomerStep::Rejoin { peers, request } => {
            site.machines[machine].directory.record = Some(starting.newcomer.record().clone());
            requests::rejoin(site, machine, &mut starting, &peers, &request);
        }
        NewcomerStep::Wait(_) if site.rng.u32(..3) > 0 => {}
        NewcomerStep::Wait(wait) => {
            starting.asks_to_stop = match wait {
                Wait::OtherLog(peers) | Wait::RepeatedRestore(peers) => {
                    Some(peers.iter().map(|peer| flags::machine_at(&peer.urls)).collect())
                }
                _ => None,
            };
            starting.step = starting.newcomer.begin();
        }
        NewcomerStep::Admitted(admitted) => return admit(site, machine, &starting, admitted),
        NewcomerStep::KnownWithOtherDirectory(member) => {
            site.count("starts that were refused for their disk");
            site.machines[machine].refused_as = Some(member);
            return Ok(());
        }
        NewcomerStep::Restore => return restore(site, machine, &starting),
        NewcomerStep::SkipRestore => {
            become_newcomer(site, machine, NewcomerRole::BootstrapPeer);
            return Ok(());
        }
        NewcomerStep::NothingToJoin | NewcomerStep::NotInCluster(_) => return Ok(()),
    }
    site.machines[machine].state = MachineState::Starting(starting);
    Ok(())
}

/// Judges a new cluster by what the initial members' machines have had since this process started.
fn judge_bootstrap(site: &DisasterSite, starting: &StartingMachine) -> Beginning {
    let initial = || starting.initial_cluster.iter().map(|machine| &site.machines[*machine]);
    let without_log = initial().filter(|it| it.without_log_at >= starting.since).count();
    let restored = initial().filter(|it| it.restored_at >= Some(starting.since)).count();
    let all = starting.initial_cluster.len();
    let needed = if site.manifest.bootstraps_with_majority { all / 2 + 1 } else { all };
    if without_log >= needed || restored > all / 2 || !site.checks.timelines.has_writes() {
        Beginning::Justified
    } else {
        Beginning::BesideData
    }
}

/// Carries out `--restore-from`.
fn restore(
    site: &mut DisasterSite,
    machine: usize,
    starting: &StartingMachine,
) -> Result<(), Violation> {
    // With `--bootstrap-with=majority` any member may restore, but it cannot serve alone.
    if !site.manifest.bootstraps_with_majority
        && judge_bootstrap(site, starting) != Beginning::Justified
    {
        let text = format!("machine {machine} restores a backup, although others have data");
        site.checks.fail(Check::Bootstrap, text)?;
    }
    site.count("restores by --restore-from");
    let own = &mut site.machines[machine];
    let flags =
        MachineFlags { initial_cluster: starting.initial_cluster.clone(), ..own.flags.clone() };
    let backup = flags.restore_from.as_ref().expect("a restorer has a backup");
    own.directory = MachineDirectory::restored(backup, &flags, machine, site.rng.u64(..));
    become_newcomer(site, machine, NewcomerRole::BootstrapPeer);
    Ok(())
}

fn admit(
    site: &mut DisasterSite,
    machine: usize,
    starting: &StartingMachine,
    admitted: Admitted,
) -> Result<(), Violation> {
    let record = starting.newcomer.record().clone();
    let own = admitted.identity.member;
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
    let membership = match admitted.snapshot_sources {
        Some(members) => {
            Membership { identity: admitted.identity, members, is_bootstrap_peer: false }
        }
        None => {
            let initial_cluster = starting.initial_cluster.clone();
            Membership::initial(&MachineFlags { initial_cluster, ..Default::default() }, machine)
        }
    };
    site.machines[machine].directory.membership.get_or_insert(membership);
    if is_killed(site, machine) {
        return Ok(());
    }
    open(site, machine, /* forces */ false)
}

/// Whether the server would refuse `--force-new-cluster` on `machine`, because its cluster runs.
fn reaches_majority(site: &DisasterSite, machine: usize) -> bool {
    let reached =
        (0..site.machines.len()).filter(|peer| !site.links.is_cut(machine, *peer, site.now));
    let running: Vec<_> = reached.filter_map(|peer| requests::status(site, peer)).collect();
    let log = site.machines[machine].directory.record.as_ref().and_then(|record| record.log);
    log.is_some_and(|log| RunningMember::have_majority(&running, log))
}

fn open(site: &mut DisasterSite, machine: usize, forces: bool) -> Result<(), Violation> {
    if forces && reaches_majority(site, machine) {
        site.count("forced starts that were refused");
        site.kill(machine, 10 * TICK);
        return Ok(());
    }
    update_joiner(site, machine);
    let random = site.rng.u64(..);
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
    let (mut driver, entries) = opened;
    if forces && driver.publish().gaps().confirmed().is_some() {
        site.count("forced starts with unconfirmed writes");
    }
    let log = driver.members().log();
    if forces && let Some(log) = log {
        let own = &mut site.machines[machine];
        let is_leftover = own.directory.ran_with == own.flags.force;
        let beginning = if is_leftover { Beginning::LeftoverForce } else { Beginning::Justified };
        site.checks.timelines.begin(log.timeline, beginning, site.now);
        // A forced copy has a new timeline, of which it is the original.
        own.directory.outdated_since = None;
    }
    if forces && is_killed(site, machine) {
        return Ok(());
    }
    let Some(own) = site.machines[machine].id() else { return Ok(()) };
    let clock = site.clock();
    let epoch = site.epoch(machine);
    let site::Machine { directory, flags, .. } = &mut site.machines[machine];
    directory.has_force_marker = flags.force.is_some();
    directory.ran_with = flags.force;
    flags.force.take_if(|request| !request.is_left);
    let recorded = driver.members().recorded();
    let record = DirectoryIdentity::of_running(directory.record.take(), own, recorded);
    if let Some(log) = record.log {
        let timelines = &mut site.checks.timelines;
        let former = timelines.get_mut(log.timeline).directories.insert(own, record.directory_id);
        directory.has_started_over |= former.is_some_and(|it| record.directory_id.succeeds(it));
        if let Some(since) = directory.outdated_since.take() {
            timelines.set_back(log.timeline, since);
            site.has_old_copies = true;
        }
    }
    site.links.machines.insert(own, machine);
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
        epoch,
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
