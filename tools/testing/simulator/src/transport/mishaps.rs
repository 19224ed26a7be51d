//! Draws the mishaps of a run. Their effects last until the operator mends them, so they combine.

use std::time::Duration;

use super::checks::Checked;
use super::progress::{expect_no_leader, expect_progress, has_quorum};
use super::site::NetworkSite;
use super::tcp::Firewall;
use super::{copies, operator};

/// A mishap of the member on a machine.
type Mishap = fn(&mut NetworkSite, usize) -> Checked;

/// All are equally likely.
const MISHAPS: &[Mishap] = &[
    block_one_way,
    block_at_random,
    isolate,
    narrow_link,
    slow_down_dialling,
    change_address,
    change_members,
    miss_changes,
    miss_new_voter,
    crash,
    operator::move_leader,
    run_second_process,
    run_second_process,
    run_second_process,
];

pub(super) fn play(site: &mut NetworkSite) -> Checked {
    let size = [1, 2, 3, 3, 3, 3, 4, 5][site.rng.usize(..8)];
    site.note("clusters", (size, site.network.settings));
    operator::bootstrap_cluster(site, size)?;
    expect_progress(site)?;
    for _ in 0..site.rng.u32(2..6) {
        let Some(machine) = site.rng.choice(site.members()) else { break };
        copies::save_copy(site, machine);
        MISHAPS[site.rng.usize(..MISHAPS.len())](site, machine)?;
        site.pause(1)?;
        if site.rng.u32(..4) > 0 {
            expect_progress(site)?;
        }
        if !has_quorum(site) {
            site.pause(4)?;
            operator::mend(site)?;
        }
    }
    expect_progress(site)?;
    operator::mend(site).map(drop)
}

/// Puts one kind of firewall on the links that `is_blocked` selects by their dialling and their
/// listening machine.
fn block(
    site: &mut NetworkSite,
    event: &'static str,
    mut is_blocked: impl FnMut(usize, usize) -> bool,
) {
    let firewall = if site.rng.bool() { Firewall::Drops } else { Firewall::Rejects };
    let count = site.machines.len();
    let all = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
    let links: Vec<_> = all.filter(|(from, to)| from != to && is_blocked(*from, *to)).collect();
    site.network.firewalls.borrow_mut().extend(links.iter().map(|link| (*link, firewall)));
    site.note(event, (firewall, links));
}

fn block_one_way(site: &mut NetworkSite, machine: usize) -> Checked {
    let is_inbound = site.rng.bool();
    block(site, "one-way members", |from, to| machine == if is_inbound { to } else { from });
    Ok(())
}

fn block_at_random(site: &mut NetworkSite, _: usize) -> Checked {
    let mut rng = site.rng.fork();
    block(site, "random firewalls", |_, _| rng.u32(..3) == 0);
    Ok(())
}

fn isolate(site: &mut NetworkSite, machine: usize) -> Checked {
    let learner =
        site.members().into_iter().find(|it| site.ledger.members.is_learner(site.id(*it)));
    let machine = learner.unwrap_or(machine);
    block(site, "isolated members", |from, to| from == machine || to == machine);
    expect_no_leader(site, machine)
}

/// The links of one machine or of all become narrow, and a client puts a value that needs up to ten
/// seconds on each.
fn narrow_link(site: &mut NetworkSite, machine: usize) -> Checked {
    let rate = site.rng.u32(6000..12_000);
    let narrow = if site.rng.bool() { vec![machine] } else { site.members() };
    narrow.iter().for_each(|it| site.network.interface(*it).bytes_per_second = Some(rate));
    let value_bytes = site.rng.usize(45_000..60_000);
    let endpoint = site.rng.choice(site.running()).unwrap_or(machine);
    site.note(
        "narrow links",
        format_args!("{narrow:?} at {rate} B/s, {value_bytes} B put at {endpoint}"),
    );
    site.call(endpoint, |ledger| ledger.put(value_bytes));
    Ok(())
}

/// Slows down DNS or breaks IPv6, for one machine or for all. A restart then forces new
/// connections.
fn slow_down_dialling(site: &mut NetworkSite, machine: usize) -> Checked {
    let affected = if site.rng.bool() { vec![machine] } else { site.members() };
    if site.rng.bool() {
        let lookup_time = Duration::from_millis(site.rng.u64(500..6000));
        affected.iter().for_each(|it| site.network.interface(*it).lookup_time = lookup_time);
        site.note("slow names", (affected, lookup_time));
    } else {
        affected.iter().for_each(|it| site.network.interface(*it).drops_ipv6 = true);
        site.note("dead address families", affected);
    }
    site.crash(machine);
    site.start(machine, false)
}

/// A member restarts at a new address. `member update` comes before that, after it, or not at all.
fn change_address(site: &mut NetworkSite, machine: usize) -> Checked {
    let address = site.new_address();
    let order = site.rng.u32(..3);
    if order == 0 {
        operator::record_address(site, machine, address)?;
        site.pause(1)?;
    }
    site.crash(machine);
    site.note("changed addresses", machine);
    site.network.interface(machine).address = address;
    site.start(machine, false)?;
    if order == 1 {
        operator::record_address(site, machine, address)?;
    }
    Ok(())
}

fn change_members(site: &mut NetworkSite, machine: usize) -> Checked {
    if site.rng.u32(..3) == 0 {
        operator::remove_member(site, machine)
    } else {
        operator::add_member(site)
    }
}

/// The members or their addresses change while `absent` is down.
fn miss_changes(site: &mut NetworkSite, absent: usize) -> Checked {
    site.note("absences", absent);
    site.crash(absent);
    for _ in 0..site.rng.u32(1..3) {
        let Some(other) = site.rng.choice(site.running()) else { break };
        let change = if site.rng.u32(..3) == 0 { change_members } else { change_address };
        change(site, other)?;
        expect_progress(site)?;
    }
    come_back(site, absent)
}

fn miss_new_voter(site: &mut NetworkSite, absent: usize) -> Checked {
    // Three voters refuse to add another while one of them is down.
    match site.ledger.members.voters().count() {
        ..3 => return operator::add_voter(site),
        3 => operator::add_voter(site)?,
        _ => {}
    }
    site.note("absences", absent);
    site.crash(absent);
    operator::add_voter(site)?;
    expect_progress(site)?;
    come_back(site, absent)
}

/// `absent` returns when its vote is needed, or when the newest member leads.
fn come_back(site: &mut NetworkSite, absent: usize) -> Checked {
    let running = site.running();
    if site.rng.bool() {
        let spare = site.ledger.members.voters().count().saturating_sub(1) / 2;
        running.iter().take(spare).for_each(|machine| site.crash(*machine));
    } else if let Some(newest) = running.last() {
        operator::move_leader(site, *newest)?;
    }
    site.start(absent, false)
}

fn crash(site: &mut NetworkSite, machine: usize) -> Checked {
    site.crash(machine);
    site.pause(4)?;
    if site.rng.bool() { site.start(machine, false) } else { Ok(()) }
}

fn run_second_process(site: &mut NetworkSite, machine: usize) -> Checked {
    if !operator::mend(site)? || !site.members().contains(&machine) {
        return Ok(());
    }
    match site.rng.u32(..7) {
        0 | 1 => copies::run_clone(site, machine, false),
        2 => copies::run_clone(site, machine, true),
        3 | 4 => copies::start_old_copy(site),
        _ => copies::force_recovery(site, machine),
    }
}
