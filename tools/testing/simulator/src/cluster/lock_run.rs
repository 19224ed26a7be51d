//! The run of a cluster whose only clients are [`Lockers`]. It is separate from the main run,
//! whose checkers must find a client's request for every revision.

use fastrand::Rng;
use urd_rpc::Method;

use super::super::connection::{CallStatus, ClientEnd};
use super::super::lockers::{self, Lockers};
use super::super::scale::Scale;
use super::super::settings::{Faults, MILLISECOND, Settings, Space, Time};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::SimulatedCluster;

const TICK: Time = 100 * MILLISECOND;
/// How often clients look at their calls.
const STEP: Time = TICK / 5;
const DURATION: Time = 300 * TICK;
const LOCKERS: usize = 3;

struct OpenCall {
    member: u64,
    incarnation: u64,
    method: Method,
    end: ClientEnd,
    deadline: Time,
}

enum Activity {
    IdleUntil(Time),
    Calling(OpenCall),
}

struct LockRun {
    cluster: SimulatedCluster,
    lockers: Lockers,
    /// By client.
    activities: Vec<Activity>,
    /// Calls that their clients have given up, with the time at which their member learns that.
    abandoned: Vec<(Time, OpenCall)>,
    rng: Rng,
}

impl SimulatedCluster {
    /// Runs the lockers' cluster, if the seed has drawn one. Returns how often the lock was granted.
    pub(super) fn run_lockers(&self) -> Result<u64, ClusterViolation> {
        if !self.settings.has_lockers {
            return Ok(0);
        }
        let mut rng = Rng::with_seed(self.settings.seed ^ 0x10c4_e125);
        let mut run = LockRun {
            cluster: Self::new(lock_settings(&self.settings, &mut rng)),
            lockers: Lockers::new(LOCKERS, rng.bool()),
            activities: (0..LOCKERS).map(|_| Activity::IdleUntil(0)).collect(),
            abandoned: Vec::new(),
            rng,
        };
        run.run().map_err(|ClusterViolation { checker, text }| {
            checker.violation(format!("the lockers' cluster, at {} us: {text}", run.cluster.now))
        })?;
        Ok(run.lockers.grants)
    }
}

impl LockRun {
    fn run(&mut self) -> Result<(), ClusterViolation> {
        while self.cluster.now < DURATION {
            self.cluster.run_until(self.cluster.now + STEP)?;
            ClusterChecker::Locks.check(self.lockers.check_holder(&self.cluster.truth.events))?;
            for client in 0..LOCKERS {
                let activity =
                    std::mem::replace(&mut self.activities[client], Activity::IdleUntil(0));
                self.activities[client] = match activity {
                    Activity::IdleUntil(time) if time <= self.cluster.now => self.call(client)?,
                    Activity::IdleUntil(_) => activity,
                    Activity::Calling(call) => self.follow(client, call)?,
                };
            }
            let now = self.cluster.now;
            let due: Vec<_> = self.abandoned.extract_if(.., |(time, _)| *time <= now).collect();
            for (_, call) in due {
                call.end.cancel();
                self.cluster.work(call.member)?;
            }
        }
        ClusterChecker::Locks.check(lockers::check_proclamations(&self.cluster.truth.events))
    }

    /// Sends a client's next call to any running member.
    fn call(&mut self, client: usize) -> Result<Activity, ClusterViolation> {
        let now = self.cluster.now;
        let Some(member) = self.rng.choice(self.cluster.running()) else {
            return Ok(Activity::IdleUntil(now));
        };
        let call = self.lockers.next_call(client, &mut self.rng);
        let method = call.method;
        let process = self.cluster.process(member).expect("the member runs");
        let end = process.shards.begin_call(call, &mut self.rng);
        let incarnation = self.cluster.members[&member].incarnation;
        self.cluster.work(member)?;
        // The short deadlines end a call between two of its steps.
        let patience = if self.rng.u32(0..4) == 0 { 2 * TICK } else { 20 * TICK };
        let deadline = now + self.rng.u64(..patience);
        Ok(Activity::Calling(OpenCall { member, incarnation, method, end, deadline }))
    }

    /// Takes the response to a call, or gives the call up after its deadline.
    fn follow(&mut self, client: usize, call: OpenCall) -> Result<Activity, ClusterViolation> {
        let now = self.cluster.now;
        if let Some(CallStatus::Sent(status, _)) = call.end.status() {
            let response = call.end.receive().map(|(message, _)| message);
            let ended = self.lockers.end_call(client, call.method, &status, response);
            ClusterChecker::Locks.check(ended)?;
            return Ok(Activity::IdleUntil(now + self.rng.u64(..6 * TICK)));
        }
        if now < call.deadline && self.cluster.is_up(call.member, call.incarnation) {
            return Ok(Activity::Calling(call));
        }
        let is_noticed_late =
            matches!(call.method, Method::Lock | Method::Campaign) && self.rng.u32(0..3) == 0;
        let delay = if is_noticed_late { self.rng.u64(..20 * TICK) } else { 0 };
        self.abandoned.push((now + delay, call));
        let pause = if self.rng.u32(0..8) == 0 { self.rng.u64(..20 * TICK) } else { 0 };
        Ok(Activity::IdleUntil(now + pause))
    }
}

/// The links and disks of the main run, with the faults that delay a member's writes.
fn lock_settings(main: &Settings, rng: &mut Rng) -> Settings {
    let faults = Faults {
        interval: TICK * rng.u64(15..60),
        isolate: 6,
        cut: 2,
        clog: 4,
        pause: 3,
        kill: 1,
        stop: 1,
        transfer: 1,
        ..Faults::default()
    };
    Settings {
        seed: rng.u64(..),
        members: 3,
        tick: TICK,
        patience: 70 * TICK,
        clients: 0,
        watchers: 0,
        users: false,
        has_v2_clients: false,
        faults,
        space: Space::default(),
        scale: Scale::default(),
        checkpoint_entries: 300,
        sequel: None,
        ..main.clone()
    }
}
