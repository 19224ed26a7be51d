//! An operator who follows `docs/operating/histories.md`.

use urd_member::admission::NewcomerRole;

use super::checks::{Check, Violation};
use super::directory::MachineDirectory;
use super::faults::exchange;
use super::site::{DisasterSite, MachineState, TICK};
use super::steps;
use crate::operator_calls::OperatorCall;

/// Steps within which a cluster must recover, by itself or after each help of the operator.
const PATIENCE: u64 = 400 * TICK;

/// Now and then removes a member whose start was refused, or adds one that the cluster lacks.
pub(super) fn act(site: &mut DisasterSite) {
    if site.manifest.rejoins && !site.needs_operator || site.rng.u64(..5 * TICK) > 0 {
        return;
    }
    let leaders: Vec<usize> = leaders(site).collect();
    let Some(leader) = site.rng.choice(leaders) else { return };
    let machine = site.rng.usize(..site.machines.len());
    let peer_urls = site.manifest.bootstrap_peers[machine].peer_urls.clone();
    let Some(view) = site.machines[leader].process().map(|process| process.view.clone()) else {
        return;
    };
    let change = match view.members().iter().find(|member| member.peer_urls == peer_urls) {
        Some(member) if site.machines[machine].refused_as.is_some_and(|id| id.0 == member.id) => {
            OperatorCall::remove_member(member.id)
        }
        None if !site.machines[machine].directory.has_data() => {
            if site.machines[machine].role != NewcomerRole::Joiner {
                site.machines[machine].role = NewcomerRole::Joiner;
                site.kill(machine, TICK);
            }
            let is_learner = site.rng.bool();
            OperatorCall::add_member(peer_urls, is_learner, is_learner)
        }
        _ => return,
    };
    if let Some(process) = site.machines[leader].process_mut() {
        process.shards.operate(change);
    }
}

/// Ends the faults, and runs until all machines are ready.
pub(super) fn recover(site: &mut DisasterSite) -> Result<(), Violation> {
    site.is_calm = true;
    site.links.heal();
    if is_ready_within(site, PATIENCE)? {
        site.count("recoveries without help");
        return Ok(());
    }
    if site.manifest.rejoins && !site.needs_operator {
        return site
            .checks
            .fail(Check::Recovery, format!("it needs an operator: {}", describe(site)));
    }
    site.needs_operator = true;
    // The first way out: the members without a leader join again.
    if let Some(leader) = leaders(site).last() {
        let log = |site: &DisasterSite, machine: usize| {
            site.machines[machine].directory.record.as_ref()?.log
        };
        for machine in 0..site.machines.len() {
            if log(site, machine) != log(site, leader) || !is_ready(site, machine) {
                exchange(site, machine, MachineDirectory::empty());
            }
        }
        if is_ready_within(site, PATIENCE)? {
            site.count("recoveries by a rejoin of odd members");
            return Ok(());
        }
    }
    // The second way out: one member is forced, and the others are added. Without any data, all
    // begin anew.
    let newest = |machine: &usize| Some(site.machines[*machine].process()?.view.applied());
    let survivor =
        (0..site.machines.len()).filter(|machine| newest(machine) > Some(Default::default()));
    let survivor = survivor.max_by_key(newest);
    for machine in 0..site.machines.len() {
        site.machines[machine].role =
            if survivor.is_some() { NewcomerRole::Joiner } else { NewcomerRole::BootstrapPeer };
        if Some(machine) == survivor {
            site.kill(machine, TICK);
            site.machines[machine].forces = true;
        } else {
            exchange(site, machine, MachineDirectory::empty());
        }
    }
    if is_ready_within(site, 3 * PATIENCE)? {
        site.count("recoveries by --force-new-cluster");
        return Ok(());
    }
    site.checks.fail(Check::Recovery, format!("the operator cannot help: {}", describe(site)))
}

fn leaders(site: &DisasterSite) -> impl Iterator<Item = usize> {
    (0..site.machines.len())
        .filter(|machine| site.machines[*machine].process().is_some_and(|it| it.leads()))
}

fn is_ready(site: &DisasterSite, machine: usize) -> bool {
    let MachineState::Running(running) = &site.machines[machine].state else { return false };
    running.read_at.is_some_and(|at| site.now < at + 50 * TICK)
        && running.process.leader().is_some()
}

/// Whether all machines become ready voters of one cluster.
fn is_ready_within(site: &mut DisasterSite, steps: u64) -> Result<bool, Violation> {
    let count = site.machines.len();
    for _ in 0..steps {
        steps::step(site)?;
        act(site);
        let has_all = |machine: usize| {
            site.machines[machine]
                .process()
                .is_some_and(|it| it.view.members().voters().count() == count)
        };
        if leaders(site).count() == 1
            && (0..count).all(|machine| is_ready(site, machine) && has_all(machine))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn describe(site: &DisasterSite) -> String {
    site.machines.iter().map(|machine| format!("\n  {}", machine.describe())).collect()
}
