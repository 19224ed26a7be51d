//! Time passes in steps, in which each machine acts once, and clients send requests.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use urd_proto::etcdserverpb::{PutRequest, RangeRequest};
use urd_store::command::Command;

use super::checks::{Check, Violation};
use super::directory::MachineDirectory;
use super::site::{DisasterSite, Machine, MachineState, RunningMachine, SentCall, TICK};
use super::{links, starts};
use crate::calls::{CallId, ClientCall, ClientReply};
use crate::process::ProcessEnd;

pub(super) fn step(site: &mut DisasterSite) -> Result<(), Violation> {
    site.now += 1;
    links::deliver(site)?;
    for machine in 0..site.machines.len() {
        match &site.machines[machine].state {
            MachineState::Down(until) if *until > site.now => {}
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
    call(site, machine);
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
        end_call(site, machine, call, reply)?;
    }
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
        Err(ProcessEnd::InconsistentLog(_)) if site.has_old_copies => {
            site.kill(machine, 20 * TICK);
            Ok(())
        }
        Err(end) => {
            site.kill(machine, TICK);
            site.checks.fail(Check::Recovery, format!("machine {machine} ends: {end:?}"))
        }
    }
}

/// Now and then a client puts a new key at a machine, or reads all keys.
fn call(site: &mut DisasterSite, machine: usize) {
    let MachineState::Running(running) = &mut site.machines[machine].state else { return };
    let id = site.now * 10 + machine as u64;
    let (call, sent) = match site.rng.u32(..16) {
        0 | 1 if !site.is_calm => {
            let key = Bytes::from(format!("{:x}", site.rng.u64(..)));
            let put = PutRequest { key: key.clone(), ..PutRequest::default() };
            (ClientCall::Write(Command::Put(put)), SentCall::Put(key))
        }
        2 => {
            let all = Bytes::from_static(&[0]);
            let range =
                RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
            (
                ClientCall::Read(range),
                SentCall::Read(site.checks.acknowledged(&running.process.view)),
            )
        }
        _ => return,
    };
    running.calls.insert(id, sent);
    running.process.call(id, "", call);
}

fn end_call(
    site: &mut DisasterSite,
    machine: usize,
    call: CallId,
    reply: ClientReply,
) -> Result<(), Violation> {
    let MachineState::Running(running) = &mut site.machines[machine].state else { return Ok(()) };
    match (running.calls.remove(&call), reply) {
        (Some(SentCall::Put(key)), ClientReply::Written(_)) => {
            site.checks.acknowledge(&running.process.view, key)?;
            site.count("acknowledged writes");
        }
        (Some(SentCall::Read(expected)), ClientReply::Read(response)) => {
            running.read_at = Some(site.now);
            let found: BTreeSet<Bytes> = response.kvs.into_iter().map(|pair| pair.key).collect();
            if let Some((timeline, count)) = expected {
                site.checks.read(timeline, count, &found)?;
            }
        }
        _ => {}
    }
    Ok(())
}
