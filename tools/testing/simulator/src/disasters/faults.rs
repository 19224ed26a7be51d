//! The disasters, and the smaller faults between them.

use std::collections::BTreeSet;
use std::rc::Rc;

use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::export;

use super::checks::Bug;
use super::directory::MachineDirectory;
use super::flags::{ForceRequest, MachineFlags, initial_member};
use super::site::{DetachedDirectory, DisasterSite, MachineState, TICK};

/// One in this many steps has a fault.
const ODDS: u32 = 25;
/// A machine that starts late stays down for up to this many steps.
const LATE: u64 = 150 * TICK;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    PowerFailure,
    Isolate,
    Cut,
    LoseDisk,
    LoseDiskInPowerFailure,
    /// The machines that are down start, and another goes down for long.
    Relieve,
    /// The machines that are down start, and all others go down for long. The one that was admitted
    /// last loses its disk, since the fewest know it.
    ChangeShift,
    LoseDisks,
    ReturnDisk,
    /// After a power failure, some machines start before their volumes are mounted.
    Unmount,
    Copy,
    RollBack,
    ForceCopy,
    ForceSurvivor,
    Restore,
    /// All machines lose their disks, and get `--restore-from`, which stays set.
    RestoreByFlag,
    Grow,
    Shrink,
    /// All machines get an `--initial-cluster` with the present machines.
    UpdateFlags,
}

/// Draws the faults of a run. Each is listed as often as it is likely. If machines take turns, the
/// first one begins with a rest.
pub(super) fn choose(site: &mut DisasterSite) -> Vec<Fault> {
    use Fault::*;
    let mut faults = vec![Kill, Kill, PowerFailure, Isolate, Cut];
    let single_losses = [LoseDisk, LoseDisk, LoseDiskInPowerFailure];
    match site.checks.target {
        // These seeds check the recovery without an operator.
        None if site.rng.u32(..5) == 0 => faults.extend(single_losses),
        // With few kinds of disasters, a run repeats each of them, and combines them in more ways.
        None => {
            let groups: [&[Fault]; 11] = [
                &single_losses,
                &[Relieve, Relieve, Relieve, ChangeShift, ChangeShift, ChangeShift],
                &[LoseDisks, ReturnDisk],
                &[Unmount, Unmount],
                &[Copy, RollBack],
                &[Copy, ForceCopy],
                &[ForceSurvivor],
                &[Restore, Restore, Restore],
                &[RestoreByFlag],
                &[Grow, Grow, Shrink],
                &[Grow, UpdateFlags],
            ];
            let odds = site.rng.u32(2..5);
            faults.extend(groups.into_iter().filter(|_| site.rng.u32(..odds) == 0).flatten());
        }
        Some(Bug::IgnoreNonces) => faults.extend([Copy, Copy, RollBack, RollBack]),
        Some(Bug::FollowAnyLeader | Bug::InstallAnySnapshot) => {
            faults.extend([LoseDisks, LoseDisks, ReturnDisk, ReturnDisk, Restore]);
        }
        Some(Bug::ForgetDisks) => faults.extend(single_losses),
        Some(Bug::TrustSilence) => faults.push(Unmount),
        Some(Bug::SkipProof) => faults = vec![Kill, Relieve, ChangeShift],
        Some(Bug::ForceAgain) => faults.push(ForceSurvivor),
        Some(Bug::ReuseRevisions | Bug::SkipEvents | Bug::MatchLostWrite) => {
            faults = vec![Kill, Isolate, Restore];
        }
    }
    if faults.contains(&Relieve) {
        start_late(site, 0);
    }
    faults
}

pub(super) fn inject(site: &mut DisasterSite, faults: &[Fault]) {
    mount_volumes(site, site.now);
    if site.rng.u32(..ODDS) > 0 {
        return;
    }
    let wanted = site.wanted();
    let machine = site.rng.choice(&wanted).copied().expect("a machine is wanted");
    let some: BTreeSet<usize> = wanted.iter().copied().filter(|_| site.rng.bool()).collect();
    let fault = faults[site.rng.usize(..faults.len())];
    if let Some(history) = &mut site.history {
        history.lines.push(format!("{}: {fault:?} of {machine} or {some:?}", site.now));
    }
    let until = site.now + site.rng.u64(..40 * TICK);
    match fault {
        Fault::Kill => kill(site, machine),
        Fault::PowerFailure => kill_all(site),
        Fault::Isolate => {
            (0..site.machines.len()).for_each(|other| site.links.cut(machine, other, until));
        }
        Fault::Cut => site.links.cut(machine, site.rng.usize(..site.machines.len()), until),
        Fault::LoseDisk => lose_disk(site, machine),
        Fault::LoseDiskInPowerFailure => {
            kill_all(site);
            lose_disk(site, machine);
        }
        Fault::Relieve => take_turns(site, |other| other == machine),
        Fault::ChangeShift => {
            let running = wanted.iter().filter(|it| site.machines[**it].process().is_some());
            let youngest = running.max_by_key(|it| site.machines[**it].without_log_at);
            take_turns(site, |_| true);
            if let Some(&youngest) = youngest {
                lose_disk(site, youngest);
            }
        }
        Fault::LoseDisks => {
            kill_all(site);
            some.into_iter().for_each(|machine| lose_disk(site, machine));
        }
        Fault::ReturnDisk if site.detached.is_empty() => {}
        Fault::ReturnDisk => {
            let detached = site.detached.swap_remove(site.rng.usize(..site.detached.len()));
            return_disk(site, detached);
        }
        Fault::Unmount => {
            kill_all(site);
            some.into_iter().for_each(|machine| unmount(site, machine));
        }
        Fault::Copy => copy_directories(site),
        Fault::RollBack => roll_back(site, &some),
        Fault::ForceCopy => force_copy(site),
        Fault::ForceSurvivor => force_survivor(site, machine),
        Fault::Restore => restore(site, machine, &some),
        Fault::RestoreByFlag => restore_by_flag(site, machine),
        Fault::Grow => grow(site),
        Fault::Shrink if wanted.len() == 1 => {}
        Fault::Shrink => {
            site.count("retired machines");
            site.needs_operator = true;
            site.machines[machine].is_wanted = false;
        }
        Fault::UpdateFlags => update_flags(site),
    }
}

fn kill_all(site: &mut DisasterSite) {
    for machine in 0..site.machines.len() {
        kill(site, machine);
    }
}

fn kill(site: &mut DisasterSite, machine: usize) {
    let longest = site.rng.choice([2, 20, 60]).unwrap_or(1);
    let steps = site.rng.u64(1..longest * TICK);
    site.kill(machine, steps);
}

fn start_late(site: &mut DisasterSite, machine: usize) {
    site.count("late starts");
    let steps = site.rng.u64(LATE / 4..LATE);
    site.kill(machine, steps);
}

fn take_turns(site: &mut DisasterSite, goes_down: impl Fn(usize) -> bool) {
    for machine in site.wanted() {
        if matches!(site.machines[machine].state, MachineState::Down(_)) {
            site.kill(machine, 1);
        } else if goes_down(machine) {
            start_late(site, machine);
        }
    }
}

/// Kills the process of a machine, and gives it `directory`. The former one may return later.
pub(super) fn exchange(site: &mut DisasterSite, machine: usize, directory: MachineDirectory) {
    kill(site, machine);
    let directory = std::mem::replace(&mut site.machines[machine].directory, directory);
    site.detached.push(DetachedDirectory { machine, directory, since: site.now, until: None });
}

fn lose_disk(site: &mut DisasterSite, machine: usize) {
    site.count("lost disks");
    // The cluster repairs itself only if this is its one loss: all the others are voters with their
    // data.
    let wanted = site.wanted();
    let views = site.machines.iter().filter_map(|machine| Some(&machine.process()?.view));
    let voters = views.max_by_key(|view| view.applied()).map(|view| view.members().conf().0);
    let is_whole = |other: usize| {
        site.machines[other].id().is_some_and(|id| {
            id.0 == initial_member(other).id
                || voters.as_ref().is_some_and(|voters| voters.contains(&id.0))
        })
    };
    let are_others_whole = wanted.iter().all(|other| *other == machine || is_whole(*other));
    site.needs_operator |= !are_others_whole || wanted.len() < 3;
    exchange(site, machine, MachineDirectory::empty());
}

fn unmount(site: &mut DisasterSite, machine: usize) {
    site.count("unmounted volumes");
    site.needs_operator = true;
    exchange(site, machine, MachineDirectory::empty());
    let until = site.now + site.rng.u64(..LATE);
    site.detached.last_mut().expect("a directory was detached").until = Some(until);
}

/// Mounts the volumes that are due by `step`.
pub(super) fn mount_volumes(site: &mut DisasterSite, step: u64) {
    let is_due = |it: &mut DetachedDirectory| it.until.is_some_and(|until| until <= step);
    let due: Vec<_> = site.detached.extract_if(.., is_due).collect();
    due.into_iter().for_each(|detached| return_disk(site, detached));
}

/// A directory is there again, in place of whatever its machine has now.
fn return_disk(site: &mut DisasterSite, detached: DetachedDirectory) {
    let DetachedDirectory { machine, mut directory, since, .. } = detached;
    site.count("returned disks");
    site.needs_operator = true;
    if let (Some((timeline, member)), Some(record)) = (directory.place(), &directory.record)
        && let Some(last) = site.checks.timelines.get(timeline).directories.get(&member)
        && *last != record.directory_id
    {
        site.count("returned disks whose id another has taken");
        directory.outdated_since.get_or_insert(since);
    }
    exchange(site, machine, directory);
}

fn copy_directories(site: &mut DisasterSite) {
    let copy = |machine: usize| {
        let mut copy = site.machines[machine].directory.copy();
        // A copy that belongs to no log is like any new directory.
        if copy.record.is_some() {
            copy.outdated_since.get_or_insert(site.now);
        }
        (machine, copy)
    };
    site.copies = site.wanted().into_iter().map(copy).collect();
}

/// All machines go down, and `machines` come back with old copies of their directories.
fn roll_back(site: &mut DisasterSite, machines: &BTreeSet<usize>) {
    let copies: Vec<_> =
        site.copies.extract_if(.., |(machine, _)| machines.contains(machine)).collect();
    for (machine, copy) in copies {
        site.count("old copies");
        site.needs_operator = true;
        kill_all(site);
        exchange(site, machine, copy);
    }
}

/// An operator starts `machine` with `--force-new-cluster`.
pub(super) fn force(site: &mut DisasterSite, machine: usize) {
    site.needs_operator = true;
    site.kill(machine, TICK);
    let request = ForceRequest { number: site.rng.u64(..), is_left: site.rng.bool() };
    let machine = &mut site.machines[machine];
    machine.flags.force = Some(request);
    // To force a directory again, the manual says to start it once without the flag.
    machine.directory.has_force_marker = false;
    machine.is_wanted = true;
}

/// The other machines may go on running.
fn force_copy(site: &mut DisasterSite) {
    let Some((machine, copy)) = site.copies.pop() else { return };
    site.count("forced copies");
    exchange(site, machine, copy);
    force(site, machine);
}

/// The other machines lose their disks, or are only down for long.
fn force_survivor(site: &mut DisasterSite, survivor: usize) {
    if !site.machines[survivor].directory.has_data() {
        return;
    }
    site.count("forced survivors");
    let are_lost = site.rng.u32(..4) > 0;
    for other in site.wanted().into_iter().filter(|other| *other != survivor) {
        if are_lost {
            lose_disk(site, other);
        } else {
            start_late(site, other);
        }
    }
    force(site, survivor);
}

/// The last backup, or at times a new one from the member on `source`.
fn backup(site: &mut DisasterSite, source: usize) -> Option<Rc<Database>> {
    if site.backup.is_some() && site.rng.u32(..4) > 0 {
        site.count("backups that were restored again");
    } else if let Some(process) = site.machines[source].process()
        && process.view.members().history().is_some()
    {
        let bytes = export::to_bytes(process.view.clone()).expect("the files are sound");
        site.backup = Some(Rc::new(Database::from_bytes(bytes).expect("an export is sound")));
    }
    site.backup.clone()
}

/// An operator restores a backup on `some` or all of the initial members, and may stop the other
/// machines first.
fn restore(site: &mut DisasterSite, source: usize, some: &BTreeSet<usize>) {
    let Some(backup) = backup(site, source) else { return };
    site.needs_operator = true;
    let initial_cluster = &site.manifest.initial_cluster;
    let targets = if site.rng.bool() { initial_cluster.clone() } else { some & initial_cluster };
    if site.rng.bool() {
        (&site.wanted() - &targets).into_iter().for_each(|other| start_late(site, other));
    }
    targets.into_iter().for_each(|machine| restore_at(site, machine, &backup));
}

pub(super) fn restore_at(site: &mut DisasterSite, machine: usize, backup: &Database) {
    let flags = &mut site.machines[machine].flags;
    flags.initial_cluster = site.manifest.initial_cluster.clone();
    flags.joins = false;
    let restored = MachineDirectory::restored(backup, flags, machine, site.rng.u64(..));
    exchange(site, machine, restored);
    site.machines[machine].is_wanted = true;
}

fn restore_by_flag(site: &mut DisasterSite, source: usize) {
    let Some(backup) = backup(site, source) else { return };
    site.needs_operator = true;
    let initial_cluster = site.manifest.initial_cluster.clone();
    let flags = MachineFlags { initial_cluster, restore_from: Some(backup), ..Default::default() };
    for &machine in &flags.initial_cluster {
        exchange(site, machine, MachineDirectory::empty());
        site.machines[machine].flags = flags.clone();
        site.machines[machine].is_wanted = true;
    }
}

/// A further machine starts. The operator adds its member later, and changes no other's flags.
fn grow(site: &mut DisasterSite) {
    let mut initial_cluster = site.wanted();
    let spare: Vec<_> =
        (0..site.machines.len()).filter(|it| !initial_cluster.contains(it)).collect();
    let Some(machine) = site.rng.choice(spare) else { return };
    site.count("added machines");
    site.needs_operator = true;
    initial_cluster.insert(machine);
    exchange(site, machine, MachineDirectory::empty());
    site.machines[machine].flags =
        MachineFlags { initial_cluster, joins: true, ..Default::default() };
    site.machines[machine].is_wanted = true;
}

fn update_flags(site: &mut DisasterSite) {
    site.needs_operator = true;
    site.manifest.initial_cluster = site.wanted();
    let joins = site.rng.bool();
    for machine in site.wanted() {
        site.machines[machine].flags.initial_cluster = site.wanted();
        site.machines[machine].flags.joins = joins;
    }
}
