//! Time passes in steps, in which each machine acts once, and clients send requests.

use std::task::{Context, Poll, Waker};

use super::checks::{Check, Violation};
use super::directory::MachineDirectory;
use super::site::{DisasterSite, Machine, MachineState, RunningMachine, TICK};
use super::{clients, links, starts};
use crate::process::ProcessEnd;

pub(super) fn step(site: &mut DisasterSite) -> Result<(), Violation> {
    site.now += 1;
    links::deliver(site)?;
    for machine in 0..site.machines.len() {
        site.machines[machine].observe_directory(site.now);
        match &site.machines[machine].state {
            MachineState::Down(until) if *until > site.now || !site.machines[machine].is_wanted => {
            }
            MachineState::Down(_) => starts::begin(site, machine)?,
            MachineState::Starting(_) => starts::advance(site, machine)?,
            MachineState::Running(_) => run(site, machine)?,
        }
    }
    if let Some(history) = &mut site.history {
        history.observe(site.now, site.machines.iter().map(Machine::describe).collect());
    }
    Ok(())
}

/// Lets a running member take calls, work on its jobs, and run its passes.
fn run(site: &mut DisasterSite, machine: usize) -> Result<(), Violation> {
    clients::call(site, machine);
    let clock = site.clock();
    let Machine { directory, state: MachineState::Running(running), .. } =
        &mut site.machines[machine]
    else {
        return Ok(());
    };
    let RunningMachine { process, jobs, .. } = &mut **running;
    process.set_clock(clock);
    if site.has_old_copies {
        // A crash forgets that the last entries were committed, so old copies can replace them.
        directory.hashes.retain(|revision, _| *revision <= process.view.revision().0);
    }
    if site.now.is_multiple_of(TICK) {
        process.tick(false);
    }
    let mut context = Context::from_waker(Waker::noop());
    let polls = site.rng.u32(1..60);
    jobs.retain_mut(|job| {
        for _ in 0..polls {
            if let Poll::Ready(event) = job.future.as_mut().poll(&mut context) {
                process.done(event);
                return false;
            }
        }
        true
    });
    let passed = process.pass(&mut site.rng);
    let (mut effects, results) = process.take_effects();
    process.take_entries();
    jobs.append(&mut effects.jobs);
    for view in effects.views.drain(..) {
        if let Some(record) = &mut directory.record {
            record.update_from_store(view.members().recorded());
        }
        // A member with a late write may publish entries that are not in its directory.
        if view.applied() <= process.driver().node().durable() {
            site.checks.publish(&mut directory.hashes, &view)?;
        }
    }
    links::send(site, machine, effects);
    for (call, reply) in results.replies {
        clients::end_call(site, machine, call, reply)?;
    }
    clients::watch(site, machine)?;
    match passed {
        Ok(_) => Ok(()),
        Err(ProcessEnd::Removed) => {
            site.count("removed members that ended");
            site.kill(machine, TICK);
            site.machines[machine].directory = MachineDirectory::empty();
            site.needs_operator = true;
            Ok(())
        }
        // The real server would repair itself, or exit and keep its data.
        Err(ProcessEnd::InconsistentLog(_))
            if site.has_old_copies || site.machines[machine].directory.has_started_over =>
        {
            site.count("members that lack entries which their leader expects");
            site.needs_operator = true;
            site.kill(machine, 20 * TICK);
            Ok(())
        }
        Err(end) => {
            site.kill(machine, TICK);
            site.checks.fail(Check::Recovery, format!("machine {machine} ends: {end:?}"))
        }
    }
}
