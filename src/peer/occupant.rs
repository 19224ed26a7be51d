//! Decides which process counts as a given member.
//!
//! A copy of a data directory has all the ids of its original, so only the address tells the two apart. The process that responds
//! at the member's recorded address always wins. If none does, the member may have moved, and the first process that connects
//! counts for as long as it stays connected.

use std::collections::VecDeque;
use std::fmt;

use urd_base::random::SplitMix64;

/// Most clones of one member that are remembered.
const CLONES_MAX: usize = 16;

/// A random number that is new with each start of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProcessId(pub(super) u64);

impl ProcessId {
    /// Represents all processes of releases that send no id.
    pub(super) const UNKNOWN: Self = Self(0);

    pub(super) fn from_seed(seed: u64) -> Self {
        Self(SplitMix64::new(seed).draw().max(1))
    }
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// The other process, because of which one is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rival {
    /// It has responded at the recorded address while the refused process was running.
    AtRecordedAddress,
    /// It has connected first, and no process responds at the recorded address.
    Connected,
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

    pub(super) fn found_at_recorded_address(&mut self, process: ProcessId) {
        self.process = Some(process);
        self.is_at_recorded_address = true;
        self.clones.retain(|clone| *clone != process);
    }

    /// Decides about a process that has connected to this member. `at_address` is the one that has responded at the recorded
    /// address since then, and `is_connected` says whether the present occupant has a connection.
    pub(super) fn claim(
        &mut self,
        claimant: ProcessId,
        at_address: Option<ProcessId>,
        is_connected: bool,
    ) -> Result<(), Rival> {
        if let Some(process) = at_address {
            self.found_at_recorded_address(process);
        }
        if self.is(claimant) {
            return Ok(());
        }
        if self.clones.contains(&claimant) {
            return Err(Rival::AtRecordedAddress);
        }
        if at_address.is_some() {
            if claimant != ProcessId::UNKNOWN {
                self.clones.push_front(claimant);
                self.clones.truncate(CLONES_MAX);
            }
            return Err(Rival::AtRecordedAddress);
        }
        if is_connected {
            return Err(Rival::Connected);
        }
        self.process = Some(claimant);
        self.is_at_recorded_address = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REAL: ProcessId = ProcessId(1);
    const COPY: ProcessId = ProcessId(2);

    #[test]
    fn a_clone_stays_refused_until_it_has_the_recorded_address() {
        let mut occupant = Occupant::default();
        assert_eq!(occupant.claim(COPY, Some(REAL), false), Err(Rival::AtRecordedAddress));
        assert_eq!(occupant.claim(COPY, None, false), Err(Rival::AtRecordedAddress));
        assert!(occupant.is(REAL));
        assert_eq!(occupant.claim(COPY, Some(COPY), true), Ok(()));
    }

    #[test]
    fn without_a_response_at_the_address_the_first_process_counts_while_it_is_connected() {
        let mut occupant = Occupant::default();
        assert_eq!(occupant.claim(COPY, None, false), Ok(()));
        assert_eq!(occupant.claim(REAL, None, true), Err(Rival::Connected));
        assert_eq!(occupant.claim(REAL, None, false), Ok(()));
        assert!(occupant.is(REAL) && !occupant.is_at_recorded_address);
    }
}
