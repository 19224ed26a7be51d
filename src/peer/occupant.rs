//! Decides which process counts as a given member.
//!
//! A copy of a data directory has all the ids of its original, so only the address tells the two
//! apart. The process that responds at the member's recorded address always wins. If none does, the
//! member may have moved, and the first process that connects counts for as long as it responds.

use std::collections::VecDeque;
use std::fmt;

use urd_base::random::SplitMix64;

/// How many clones of one member are remembered.
const CLONES_MAX: usize = 16;

/// A random number that is new with each start of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessId(pub(super) u64);

impl ProcessId {
    pub(super) fn from_seed(seed: u64) -> Self {
        // The protocol reserves 0.
        Self(SplitMix64::new(seed).draw().max(1))
    }
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// The process that counts as a peer.
#[derive(Debug, Default)]
pub(super) struct Occupant {
    process: Option<ProcessId>,
    /// Whether `process` has responded at one of the member's present addresses.
    pub(super) is_at_recorded_address: bool,
    /// These stay refused, so that they cannot take over while the real member restarts.
    clones: VecDeque<ProcessId>,
}

impl Occupant {
    pub(super) fn is(&self, process: ProcessId) -> bool {
        self.process == Some(process)
    }

    /// Records that `process` has responded at the recorded address. `is_connected` is about the
    /// present occupant.
    pub(super) fn found_at_recorded_address(&mut self, process: ProcessId, is_connected: bool) {
        // Two processes behind one load balancer must not take turns.
        if is_connected && self.is_at_recorded_address && self.clones.contains(&process) {
            return;
        }
        if let Some(former) = self.process.replace(process)
            && is_connected
        {
            self.remember_clone(former);
        }
        self.is_at_recorded_address = true;
        self.clones.retain(|clone| *clone != process);
    }

    /// Decides whether a process that has connected to this member counts. `has_responded` says
    /// whether the occupant has shown since then that it runs.
    pub(super) fn claim(&mut self, claimant: ProcessId, has_responded: bool) -> bool {
        if self.is(claimant) {
            return true;
        }
        if has_responded || self.clones.contains(&claimant) {
            self.remember_clone(claimant);
            return false;
        }
        self.process = Some(claimant);
        self.is_at_recorded_address = false;
        true
    }

    fn remember_clone(&mut self, process: ProcessId) {
        self.clones.retain(|clone| *clone != process);
        self.clones.push_front(process);
        self.clones.truncate(CLONES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REAL: ProcessId = ProcessId(1);
    const COPY: ProcessId = ProcessId(2);
    const RESTARTED: ProcessId = ProcessId(3);

    #[test]
    fn a_clone_stays_refused_until_it_has_the_recorded_address() {
        let mut occupant = Occupant::default();
        assert!(occupant.claim(REAL, false));
        assert!(!occupant.claim(COPY, true));
        assert!(!occupant.claim(COPY, false));
        assert!(occupant.claim(RESTARTED, false) && !occupant.is_at_recorded_address);
        occupant.found_at_recorded_address(COPY, true);
        assert!(occupant.claim(COPY, true));
    }

    #[test]
    fn two_processes_at_one_address_do_not_take_turns() {
        let mut occupant = Occupant::default();
        for process in [REAL, COPY, REAL] {
            occupant.found_at_recorded_address(process, true);
        }
        assert!(occupant.is(COPY));
        occupant.found_at_recorded_address(REAL, false);
        assert!(occupant.is(REAL));
    }
}
