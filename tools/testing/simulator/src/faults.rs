//! Kinds of faults, and the choice of the next one.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::settings::{Faults, Time};

/// A kind of fault; see [`Faults`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Kill,
    Power,
    PowerAt,
    Blackout,
    Pause,
    Isolate,
    Split,
    Cut,
    Clog,
    Slow,
    Stall,
    StallLeader,
    Full,
    Fail,
    Damage,
    DamageAll,
    Decay,
    Lie,
    NoSpace,
    Transfer,
    Replace,
    Defragment,
    Stop,
    Suspect,
    Outage,
    /// A process is killed right after it votes; see [`Faults::votes`].
    Vote,
    /// No fault: a member has found damage, and restarts.
    RestartForRepair,
    /// No fault: a member has ended a repair.
    Repaired,
    /// No fault: after [`Fault::DamageAll`] the members lacked a sound copy, and waited.
    NoSoundCopy,
}

/// How often each fault was injected.
pub type FaultCounts = BTreeMap<Fault, u64>;

impl Faults {
    pub(super) fn choose(&self, rng: &mut Rng) -> Option<Fault> {
        let weights = [
            (Fault::Kill, self.kill),
            (Fault::Power, self.power),
            (Fault::PowerAt, self.power_at),
            (Fault::Blackout, self.blackout),
            (Fault::Pause, self.pause),
            (Fault::Isolate, self.isolate),
            (Fault::Split, self.split),
            (Fault::Cut, self.cut),
            (Fault::Clog, self.clog),
            (Fault::Slow, self.slow),
            (Fault::Full, self.full),
            (Fault::Fail, self.fail),
            (Fault::Damage, self.damage),
            (Fault::Lie, self.lie),
            (Fault::NoSpace, self.no_space),
            (Fault::Transfer, self.transfer),
            (Fault::Replace, self.replace),
            (Fault::Defragment, self.defragment),
            (Fault::Stop, self.stop),
            (Fault::Stall, self.stall),
            (Fault::StallLeader, self.stall_leader),
            (Fault::DamageAll, self.damage_all),
            (Fault::Decay, self.decay),
            (Fault::Suspect, self.suspect),
            (Fault::Outage, self.outage.is_some().into()),
        ];
        let sum: u32 = weights.iter().map(|(_, weight)| weight).sum();
        let mut at = rng.u32(0..sum.max(1));
        weights.into_iter().find_map(|(fault, weight)| match at.checked_sub(weight) {
            Some(left) => {
                at = left;
                None
            }
            None => Some(fault),
        })
    }

    /// Time of the next fault.
    pub(super) fn next(&self, now: Time, rng: &mut Rng) -> Option<Time> {
        if self.interval == 0 {
            return None;
        }
        Some(now + rng.u64(0..2 * self.interval))
    }
}
