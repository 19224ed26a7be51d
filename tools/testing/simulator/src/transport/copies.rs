//! Mishaps with a second process or a second cluster: clones, restore drills, old copies and forced
//! recoveries.
//!
//! Each begins in a mended cluster. While its original cannot be reached, a copy looks exactly like
//! a member that has moved, and `docs/operating/histories.md` promises nothing.

use std::time::Duration;

use super::checks::{Checked, NetworkCheck};
use super::operator;
use super::progress::{can_dial, expect_progress, patience};
use super::site::NetworkSite;
use super::tcp::Firewall;
use crate::disasters::directory::MachineDirectory;

/// How long a process is watched that must not serve.
const WATCH: Duration = Duration::from_secs(3);

pub(super) fn save_copy(site: &mut NetworkSite, machine: usize) {
    if site.serves(machine) {
        site.note("saved copies", machine);
        site.copies.push((machine, site.copy_directory(machine)));
    }
}

fn take_copy(site: &mut NetworkSite) -> Option<(usize, MachineDirectory)> {
    let members = site.members();
    site.copies.retain(|(machine, _)| members.contains(machine));
    let nth = site.rng.choice(0..site.copies.len())?;
    Some(site.copies.swap_remove(nth))
}

/// A new or an old copy of a running member runs at another address for a while. A drill `forces` a
/// new cluster there.
pub(super) fn run_clone(site: &mut NetworkSite, machine: usize, forces: bool) -> Checked {
    let old = if site.rng.bool() { take_copy(site) } else { None };
    let (original, copy) = old.unwrap_or_else(|| (machine, site.copy_directory(machine)));
    let mut peers = site.members();
    peers.retain(|it| *it != original);
    let clone = site.add_machine(copy);
    site.note(if forces { "restore drills" } else { "clones" }, (original, clone));
    site.start(clone, forces)?;
    // A peer that restarts has to choose between the two processes without knowing either.
    if let Some(peer) = site.rng.choice(peers.clone())
        && site.rng.u32(..3) == 0
    {
        site.crash(peer);
        site.start(peer, false)?;
    }
    peers.retain(|it| can_dial(site, *it, original));
    let is_admitted = |site: &mut NetworkSite| {
        site.server(clone)
            .is_some_and(|it| peers.iter().any(|peer| it.transport.answers(site.id(*peer))))
    };
    let duration = Duration::from_millis(site.rng.u64(500..8000));
    if site.run_until(duration, is_admitted)? {
        return NetworkCheck::NoTrace
            .fail(format!("machine {clone}, a clone of {original}, is connected to the cluster"));
    }
    expect_progress(site)?;
    site.crash(clone);
    site.pause(4)?;
    let is_connected = |site: &mut NetworkSite| {
        let mut servers = peers.iter().filter_map(|peer| site.server(*peer));
        servers.all(|it| it.transport.connected_since(site.id(original)).is_some())
    };
    if !site.run_until(patience(site), is_connected)? {
        return NetworkCheck::NoTrace
            .fail(format!("machine {original} counts as disconnected after its clone has run"));
    }
    Ok(())
}

/// A machine is put back to an earlier copy while the others are a healthy majority. The copy may
/// catch up, wait or exit.
pub(super) fn start_old_copy(site: &mut NetworkSite) -> Checked {
    let Some((machine, copy)) = take_copy(site) else { return Ok(()) };
    for _ in site.ledger.members.voters().count()..3 {
        operator::add_voter(site)?;
        expect_progress(site)?;
    }
    let id = site.id(machine);
    if !site.ledger.members.has_majority(|voter| voter != id) || !operator::mend(site)? {
        return Ok(());
    }
    site.crash(machine);
    expect_progress(site)?;
    site.note("old copies", machine);
    site.machines[machine].directory = copy;
    site.machines[machine].is_sound = false;
    site.start(machine, false)?;
    if site.rng.u32(..3) == 0 {
        let links = site.members().into_iter().map(|to| ((machine, to), Firewall::Drops));
        site.network.firewalls.borrow_mut().extend(links);
    }
    let serves_apart = |site: &NetworkSite| {
        site.server(machine).is_some_and(|it| {
            it.serves()
                && it.process.leads()
                && it.process.view.members().conf() != site.ledger.members.conf()
        })
    };
    expect_end_of(site, &format!("the old copy on machine {machine} serves"), serves_apart)?;
    site.crash(machine);
    operator::remove_member(site, machine)
}

/// All members fail, and `survivor` is forced into a new cluster. Then the others come back with
/// their disks.
pub(super) fn force_recovery(site: &mut NetworkSite, survivor: usize) -> Checked {
    let mut former = site.members();
    former.retain(|it| *it != survivor);
    for machine in 0..site.machines.len() {
        site.crash(machine);
        site.machines[machine].is_sound = machine == survivor;
    }
    site.copies.clear();
    site.note("forced recoveries", survivor);
    site.start(survivor, true)?;
    expect_progress(site)?;
    if site.rng.bool() {
        operator::add_member(site)?;
    }
    let is_cut_off = site.rng.bool();
    for machine in &former {
        site.start(*machine, false)?;
        if is_cut_off {
            site.network.firewalls.borrow_mut().insert((*machine, survivor), Firewall::Drops);
        }
    }
    site.pause(5)?;
    site.network.firewalls.take();
    let any_serves = |site: &NetworkSite| {
        former.iter().any(|it| site.serves(*it) && can_dial(site, *it, survivor))
    };
    expect_end_of(site, "former members serve", any_serves)?;
    former.iter().for_each(|machine| site.crash(*machine));
    Ok(())
}

/// `is_split` must become false in time, and stay so for a while. The real cluster must go on.
fn expect_end_of(
    site: &mut NetworkSite,
    what: &str,
    is_split: impl Fn(&NetworkSite) -> bool,
) -> Checked {
    let mut last_split = site.elapsed();
    let has_ended = site.run_until(patience(site), |site| {
        if is_split(site) {
            last_split = site.elapsed();
        }
        site.elapsed() >= last_split + WATCH
    })?;
    if !has_ended {
        return NetworkCheck::OneCluster.fail(format!("{what} beside the real cluster"));
    }
    expect_progress(site)
}
