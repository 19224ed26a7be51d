//! The disasters, and the smaller faults between them.

use urd_base::ids::{Index, Term};
use urd_member::admission::NewcomerRole;
use urd_proto::etcdserverpb::{PutRequest, RangeRequest};
use urd_start::bootstrap;
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::{Store, View};

use super::checks::Bug;
use super::directory::{MachineDirectory, Membership};
use super::site::{DisasterSite, TICK};

/// One in this many steps has a fault.
const ODDS: u32 = 25;

pub(super) fn inject(site: &mut DisasterSite) {
    if site.rng.u32(..ODDS) > 0 {
        return;
    }
    let count = site.machines.len();
    let machine = site.rng.usize(..count);
    let mut some = Vec::new();
    for machine in 0..count {
        if site.rng.bool() {
            some.push(machine);
        }
    }
    // Most seeds have no disaster beyond single lost disks, so that their recovery without an
    // operator is checked.
    let is_mild = site.checks.target.is_none() && !site.manifest.settings.seed.is_multiple_of(2);
    match site.rng.u32(..if is_mild { 12 } else { 23 }) {
        0..=2 => kill(site, machine),
        3 => kill_all(site),
        4 | 5 => {
            let until = site.now + site.rng.u64(..40 * TICK);
            for other in 0..count {
                site.links.cut(machine, other, until);
            }
        }
        6 => {
            let until = site.now + site.rng.u64(..40 * TICK);
            site.links.cut(machine, site.rng.usize(..count), until);
        }
        7..=9 => lose_disk(site, machine),
        10 | 11 => {
            kill_all(site);
            lose_disk(site, machine);
        }
        12 | 13 => {
            kill_all(site);
            for machine in some {
                lose_disk(site, machine);
            }
        }
        14 | 15 => return_disk(site),
        16 | 20 => {
            site.copies = site.machines.iter().map(|it| it.directory.copy()).enumerate().collect()
        }
        21 | 22 if matches!(site.checks.target, None | Some(Bug::IgnoreNonces)) => {
            roll_back(site, &some)
        }
        17 if site.checks.target.is_none() => force_copy(site),
        18 if site.checks.target.is_none() => restore(site, machine, some),
        19 if site.checks.target.is_none() => restore(site, machine, (0..count).collect()),
        _ => {}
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

/// Kills the process of a machine, and gives it `directory`. Returns the former one.
pub(super) fn exchange(
    site: &mut DisasterSite,
    machine: usize,
    directory: MachineDirectory,
) -> MachineDirectory {
    kill(site, machine);
    let former = std::mem::replace(&mut site.machines[machine].directory, directory);
    let count = site.machines.len();
    let empty = site.machines.iter().filter(|machine| !machine.directory.has_data()).count();
    site.checks.may_begin_anew |=
        empty >= if site.manifest.rejoins { count } else { count / 2 + 1 };
    former
}

fn lose_disk(site: &mut DisasterSite, machine: usize) {
    site.count("lost disks");
    // The cluster repairs itself only if this is its one loss: all the others are voters with their
    // data.
    let count = site.machines.len();
    let is_whole = |other: &usize| {
        let other = &site.machines[*other];
        let is_voter =
            |view: &View| other.id().is_some_and(|id| view.members().conf().0.contains(&id.0));
        let views = site.machines.iter().filter_map(|machine| Some(&machine.process()?.view));
        let is_bootstrap_peer = |id| site.manifest.bootstrap_peers.iter().any(|peer| peer.id == id);
        other.id().is_some_and(|id| is_bootstrap_peer(id.0))
            || views.max_by_key(|view| view.applied()).is_some_and(is_voter)
    };
    let whole = (0..count).filter(|other| *other != machine).filter(is_whole).count();
    site.needs_operator |= whole + 1 < count || count < 3;
    let lost = exchange(site, machine, MachineDirectory::empty());
    site.detached.push((machine, lost));
}

/// A disk that seemed lost is there again, in place of whatever its machine has now.
fn return_disk(site: &mut DisasterSite) {
    if site.detached.is_empty() {
        return;
    }
    site.count("returned disks");
    site.needs_operator = true;
    let (machine, directory) = site.detached.swap_remove(site.rng.usize(..site.detached.len()));
    let other = exchange(site, machine, directory);
    site.detached.push((machine, other));
}

/// All machines go down, and `machines` come back with old copies of their directories.
fn roll_back(site: &mut DisasterSite, machines: &[usize]) {
    let copies: Vec<_> =
        site.copies.extract_if(.., |(machine, _)| machines.contains(machine)).collect();
    for (machine, copy) in copies {
        site.count("old copies");
        site.needs_operator = true;
        site.checks.may_begin_anew = true;
        kill_all(site);
        exchange(site, machine, copy);
    }
}

/// An operator starts an old copy of a directory with `--force-new-cluster`. The other machines may
/// go on running.
fn force_copy(site: &mut DisasterSite) {
    let Some((machine, copy)) = site.copies.pop() else { return };
    if copy.hashes.range(2..).next().is_none() {
        return;
    }
    site.count("forced copies");
    site.needs_operator = true;
    site.checks.may_begin_anew = true;
    let former = exchange(site, machine, copy);
    site.detached.push((machine, former));
    site.machines[machine].forces = true;
}

/// An operator takes a backup at the machine `source`, and restores it on `targets`.
fn restore(site: &mut DisasterSite, source: usize, targets: Vec<usize>) {
    let Some(view) = site.machines[source].process().map(|process| process.view.clone()) else {
        return;
    };
    site.needs_operator = true;
    site.checks.may_begin_anew = true;
    for machine in targets {
        let members =
            site.manifest.bootstrap_peers.iter().map(bootstrap::to_member_message).collect();
        let membership = Membership {
            identity: site.manifest.identity(machine),
            members,
            is_bootstrap_peer: true,
        };
        let disk = MachineDirectory::empty().disk;
        let restored =
            MachineDirectory::restored(store_of(&view), disk, membership, site.rng.u64(..));
        let former = exchange(site, machine, restored);
        site.detached.push((machine, former));
        site.machines[machine].role = NewcomerRole::BootstrapPeer;
        site.machines[machine].forces = false;
    }
}

/// A store with the keys and the history of `view`.
fn store_of(view: &View) -> Store {
    let all = bytes::Bytes::from_static(&[0]);
    let range = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
    let mut pairs =
        view.range(&range).expect("the files are sound").map(|found| found.kvs).unwrap_or_default();
    pairs.sort_by_key(|pair| pair.mod_revision);
    let mut puts = BatchBuilder::default();
    for pair in pairs {
        puts.append_command(&Command::Put(PutRequest { key: pair.key, ..PutRequest::default() }));
    }
    let mut store = Store::new();
    store
        .apply(Index(1), Term(1), &Batch::decode(puts.finish()).expect("a batch of puts"))
        .expect("the files are sound");
    if let Some(history) = view.members().history() {
        store.restore_history(history).expect("the files are sound");
    }
    store
}
