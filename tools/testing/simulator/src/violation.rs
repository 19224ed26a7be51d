//! The checkers of a simulated cluster, and the violations that they report.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterChecker {
    /// The clients' requests are linearizable: no acknowledged write is lost, and no refused one is
    /// applied.
    Linearizability,
    /// A client gets a response of the kind that it has requested. Invalid requests are refused,
    /// and hashes and probes are right.
    Responses,
    /// Watchers get their events in order, once, and by whole revisions.
    Watches,
    /// No lease ends before the time that its holder was promised.
    Leases,
    /// A lock has one holder, who keeps its key.
    Locks,
    /// Members enforce the users and roles in the log.
    Permissions,
    /// A quota refuses only requests that need space.
    Quota,
    /// Grants stay within the pool, and the reaper ends only stalled clients whose memory is needed.
    Memory,
    /// All members, and all processes of one member, have the same data at the same index.
    EqualData,
    /// In the end each store is consistent in itself, and has the acknowledged events of v2.
    Consistency,
    /// In the end a member's files give the same data on a real disk.
    RealDisk,
    /// Backups, converted files and standby clusters have the data of their original.
    Copies,
    /// After a switch, only the cluster that has taken over changes keys.
    OneWriter,
    /// A term has one leader.
    OneLeader,
    /// After a fault of the leader, another member leads in time.
    Failover,
    /// Without faults, the cluster recovers in time.
    Recovery,
    /// A member starts, repairs itself and runs, unless its disk fails.
    Process,
    /// Messages of members and responses to watchers can be decoded.
    Protocol,
}

impl ClusterChecker {
    pub(super) fn violation(self, text: impl fmt::Display) -> ClusterViolation {
        ClusterViolation { checker: self, text: text.to_string() }
    }

    /// Makes the error of `result` a violation that this checker reports.
    pub(super) fn check<T>(
        self,
        result: Result<T, impl fmt::Display>,
    ) -> Result<T, ClusterViolation> {
        result.map_err(|text| self.violation(text))
    }
}

#[derive(Debug)]
pub(super) struct ClusterViolation {
    pub(super) checker: ClusterChecker,
    pub(super) text: String,
}
