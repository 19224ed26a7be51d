//! An operator who follows `docs/operating/histories.md`.

use super::checks::{Check, Violation};
use super::directory::MachineDirectory;
use super::faults::{self, exchange};
use super::flags::{self, MachineFlags};
use super::site::{DisasterSite, MachineState, TICK};
use super::steps;
use crate::operator_calls::OperatorCall;

/// Steps within which a cluster must recover, by itself or after the operator's last resort.
const PATIENCE: u64 = 400 * TICK;
/// Steps after which the operator tries the next remedy.
const TRIAL: u64 = 80 * TICK;

/// Now and then removes a member that is retired or whose start was refused, or adds one that the
/// cluster lacks.
pub(super) fn act(site: &mut DisasterSite) {
    if site.manifest.rejoins && !site.needs_operator || site.rng.u64(..2 * TICK) > 0 {
        return;
    }
    let leaders: Vec<usize> = leaders(site).collect();
    let Some(leader) = site.rng.choice(leaders) else { return };
    let nth = site.rng.usize(..site.machines.len());
    let peer_urls = flags::peer_urls(nth);
    let Some(view) = site.machines[leader].process().map(|process| process.view.clone()) else {
        return;
    };
    let machine = &mut site.machines[nth];
    let change = match view.members().iter().find(|member| member.peer_urls == peer_urls) {
        Some(member)
            if !machine.is_wanted || machine.refused_as.is_some_and(|id| id.0 == member.id) =>
        {
            OperatorCall::remove_member(member.id)
        }
        None if machine.is_wanted && !machine.directory.has_data() => {
            // These are the flags that `member add` prints.
            let listed = view.members().iter().map(|member| flags::machine_at(&member.peer_urls));
            machine.flags.initial_cluster = listed.chain([nth]).collect();
            if !std::mem::replace(&mut machine.flags.joins, true) {
                site.kill(nth, TICK);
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

/// Ends the faults, and runs until all machines are ready and all watchers have caught up.
pub(super) fn recover(site: &mut DisasterSite) -> Result<(), Violation> {
    site.is_calm = true;
    site.has_writers = false;
    site.links.heal();
    faults::mount_volumes(site, u64::MAX);
    for machine in &mut site.machines {
        machine.flags.force = None;
        if let MachineState::Down(until) = &mut machine.state {
            *until = site.now.min(*until);
        }
    }
    make_ready(site)?;
    await_watchers(site)
}

fn make_ready(site: &mut DisasterSite) -> Result<(), Violation> {
    if is_ready_within(site, if site.needs_operator { TRIAL } else { PATIENCE })? {
        site.count("recoveries without help");
        return Ok(());
    }
    if site.manifest.rejoins && !site.needs_operator {
        return site
            .checks
            .fail(Check::Recovery, format!("it needs an operator: {}", describe(site)));
    }
    site.needs_operator = true;
    if repeat_restore(site) && is_ready_within(site, TRIAL)? {
        site.count("recoveries by stopping the members that a restored one names");
        return Ok(());
    }
    let wanted = site.wanted();
    let flags = MachineFlags { initial_cluster: wanted.clone(), joins: true, ..Default::default() };
    for retired in (0..site.machines.len()).filter(|machine| !wanted.contains(machine)) {
        site.kill(retired, 0);
    }
    // The first way out: the members without a leader join again.
    if let Some(leader) = leaders(site).last() {
        let log = |site: &DisasterSite, machine: usize| {
            site.machines[machine].directory.record.as_ref()?.log
        };
        for &machine in &wanted {
            if log(site, machine) != log(site, leader) || !is_ready(site, machine) {
                exchange(site, machine, MachineDirectory::empty());
                site.machines[machine].flags = flags.clone();
            }
        }
        if is_ready_within(site, 2 * TRIAL)? {
            site.count("recoveries by a rejoin of odd members");
            return Ok(());
        }
    }
    // The second way out: one member is forced, and the others are added. Without any data, all
    // begin anew.
    let newest = |machine: &usize| Some(site.machines[*machine].process()?.view.applied());
    let with_data = wanted.iter().copied().filter(|it| newest(it) > Some(Default::default()));
    let survivor = with_data.max_by_key(newest);
    for machine in wanted {
        site.machines[machine].flags = MachineFlags { joins: survivor.is_some(), ..flags.clone() };
        if Some(machine) == survivor {
            faults::force(site, machine);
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

/// Does what the log of a restored member asks for: stops the members that it names, and restores
/// the backup everywhere. Returns whether a member asks for that.
fn repeat_restore(site: &mut DisasterSite) -> bool {
    let named = site.machines.iter().find_map(|machine| match &machine.state {
        MachineState::Starting(starting) => starting.asks_to_stop.clone(),
        _ => None,
    });
    let (Some(named), Some(backup)) = (named, site.backup.clone()) else { return false };
    for machine in named {
        exchange(site, machine, MachineDirectory::empty());
    }
    for machine in site.manifest.initial_cluster.clone() {
        faults::restore_at(site, machine, &backup);
    }
    true
}

/// Each watcher must get the next write. One that waits for a revision of a lost history does not.
fn await_watchers(site: &mut DisasterSite) -> Result<(), Violation> {
    let wanted = site.wanted();
    for retired in (0..site.machines.len()).filter(|machine| !wanted.contains(machine)) {
        site.kill(retired, 0);
    }
    let place = leaders(site).find_map(|leader| site.machines[leader].directory.place());
    let Some((timeline, _)) = place else { return Ok(()) };
    let next = site.checks.timelines.get(timeline).writes.len();
    site.has_writers = true;
    for _ in 0..PATIENCE {
        steps::step(site)?;
        if let Some((_, key)) = site.checks.timelines.get(timeline).writes.get(next)
            && site.watchers.iter().all(|watcher| watcher.has(key))
        {
            return Ok(());
        }
    }
    site.checks.fail(Check::Watch, format!("a watcher gets no more writes: {}", describe(site)))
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

/// Whether the wanted machines become ready, and are the voters of one cluster.
fn is_ready_within(site: &mut DisasterSite, steps: u64) -> Result<bool, Violation> {
    let wanted = site.wanted();
    for _ in 0..steps {
        steps::step(site)?;
        act(site);
        let has_all = |machine: usize| {
            site.machines[machine].process().is_some_and(|process| {
                let members = process.view.members();
                members.iter().all(|member| !member.is_learner)
                    && wanted == members.iter().map(|it| flags::machine_at(&it.peer_urls)).collect()
            })
        };
        if leaders(site).filter(|leader| wanted.contains(leader)).count() == 1
            && wanted.iter().all(|machine| is_ready(site, *machine) && has_all(*machine))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn describe(site: &DisasterSite) -> String {
    site.machines.iter().map(|machine| format!("\n  {}", machine.describe())).collect()
}
