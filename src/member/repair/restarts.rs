//! Decides what a member does when its files need a repair: which marker it leaves, when it stops,
//! and whether it restarts.
//!
//! Nothing here reads a file or global state, so the server and the simulator decide alike.

use std::io;

use urd_base::coverage::RarePath;
use urd_base::ids::MemberId;
use urd_engine::EngineError;
use urd_store::StoreFault;
use urd_wal::ReadError;

use super::marker::Marker;
use crate::failure::MemberFailure;
use crate::published::Published;
use crate::raft::Fatal;

/// After this many restarts in a row without serving clients, a repair replaces all files.
const FAILURES_TO_REPLACE: u32 = 2;
/// After this many restarts in a row without serving clients, the member exits.
const FAILURES_MAX: u32 = 4;

/// Why a member's files need a repair. The `of_*` functions return `None` if a repair would not
/// help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairCause {
    Damaged,
    /// The member's files lack acknowledged entries.
    Outdated,
    /// This member's data differ from those of a majority.
    Differs,
}

/// How far a process has come with its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StartStage {
    #[default]
    Starting,
    /// The log and the store are open.
    Opened,
    Serving,
}

/// The state of the process that decides a restart, together with its cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestartFacts {
    /// Number of restarts between the last process that served clients and this one.
    pub failures: u32,
    pub stage: StartStage,
    pub has_peers: bool,
}

impl RestartFacts {
    /// The marker file that tells the next start how to repair. If checking the files has not
    /// helped in several restarts, a member with peers has all its data replaced.
    pub fn marker_for(self, cause: RepairCause) -> Marker {
        // If this process has served clients, the last repair worked.
        let has_check_failed =
            self.failures >= FAILURES_TO_REPLACE && self.stage != StartStage::Serving;
        match cause {
            RepairCause::Differs => Marker::Differs,
            // The files lack acknowledged entries, which no check of them can bring back.
            RepairCause::Outdated => Marker::Replace,
            RepairCause::Damaged if has_check_failed && self.has_peers => Marker::Replace,
            RepairCause::Damaged => Marker::Check,
        }
    }

    /// The number of restarts in a row without serving clients, as the next process will count it.
    /// `None` if that is too many, so that the member exits.
    pub fn next_failures(self) -> Option<u32> {
        let failures =
            if self.stage == StartStage::Serving { 1 } else { self.failures.saturating_add(1) };
        (failures <= FAILURES_MAX).then_some(failures)
    }
}

/// A running member with damage that no read has met, so that it can go on.
#[derive(Clone, Copy)]
pub struct DamagedMember<'a> {
    pub id: MemberId,
    pub published: &'a Published,
    pub has_peers: bool,
    /// Whether the damage is in the index, which a member can rebuild without peers.
    pub is_index_damaged: bool,
}

impl DamagedMember<'_> {
    /// Whether the member may stop for a repair. With peers it may if the other voters have a
    /// quorum without it, there is no leader, or it is a learner. Among damaged members, the lowest
    /// id stops first. Without peers it stops only for a damaged index, which it can rebuild alone.
    ///
    /// `is_damaged` asks a voter. It returns `None` for this member, and if the voter is not
    /// connected or does not respond.
    pub async fn may_stop(self, is_damaged: impl AsyncFn(MemberId) -> Option<bool>) -> bool {
        if !self.has_peers {
            return self.is_index_damaged;
        }
        let voters: Vec<MemberId> = self.published.view.members().voter_ids().collect();
        let mut responding_voters = 0;
        for &voter in &voters {
            match is_damaged(voter).await {
                Some(true) if voter < self.id => return false,
                Some(_) => responding_voters += 1,
                None => {}
            }
        }
        if responding_voters > voters.len() / 2 {
            RarePath::StopForRepair.mark_test_coverage();
            return true;
        }
        let is_needed = self.published.leader.is_some() && voters.contains(&self.id);
        RarePath::ServingWithDamage.mark_test_coverage_if(is_needed);
        !is_needed
    }
}

impl RepairCause {
    pub fn of_failure(failure: &MemberFailure, has_peers: bool) -> Option<Self> {
        match failure {
            MemberFailure::Driver(Fatal::Damaged(_)) => {
                RarePath::DamageInEntry.mark_test_coverage();
                Some(Self::Damaged)
            }
            MemberFailure::Driver(Fatal::Lost { .. }) => Some(Self::Outdated),
            MemberFailure::Checkpoint(EngineError::Io { source, .. })
            | MemberFailure::Install(EngineError::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Self::of_missing_data(has_peers)
            }
            MemberFailure::Checkpoint(error) => {
                let cause = Self::of_engine(error);
                RarePath::DamageInJob.mark_test_coverage_if(cause.is_some());
                cause
            }
            MemberFailure::Install(error) => Self::of_engine(error),
            _ => None,
        }
    }

    pub fn of_replay(error: &Fatal, has_peers: bool) -> Option<Self> {
        match error {
            Fatal::Damaged(_) | Fatal::Read(ReadError::Damaged(_)) => Some(Self::Damaged),
            Fatal::Gap { .. } => Self::of_missing_data(has_peers),
            _ => None,
        }
    }

    pub fn of_engine(error: &EngineError) -> Option<Self> {
        matches!(error, EngineError::Damaged(_)).then_some(Self::Damaged)
    }

    pub fn of_store(fault: &StoreFault) -> Option<Self> {
        fault.damage().map(|_| Self::Damaged)
    }

    pub fn of_log(error: &urd_wal::OpenError) -> Option<Self> {
        matches!(error, urd_wal::OpenError::Damaged(_)).then_some(Self::Damaged)
    }

    /// A missing file, or a missing part of the log, counts as damage only if there are peers to
    /// fetch its data from.
    pub fn of_missing_data(has_peers: bool) -> Option<Self> {
        has_peers.then_some(Self::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use urd_engine::Damage;

    use super::RepairCause::{Damaged, Differs, Outdated};
    use super::StartStage::{Opened, Serving, Starting};
    use super::*;

    #[test]
    fn a_member_with_peers_replaces_its_files_if_checks_do_not_help_and_exits_in_the_end() {
        let table = [
            // cause, failures, stage, has_peers, marker, failures of the next process
            (Damaged, 0, Starting, true, Marker::Check, Some(1)),
            (Damaged, 1, Opened, true, Marker::Check, Some(2)),
            (Damaged, 2, Starting, true, Marker::Replace, Some(3)),
            (Damaged, 3, Opened, true, Marker::Replace, Some(4)),
            (Damaged, 4, Opened, true, Marker::Replace, None),
            (Damaged, 4, Serving, true, Marker::Check, Some(1)),
            (Damaged, 2, Opened, false, Marker::Check, Some(3)),
            (Damaged, u32::MAX, Starting, false, Marker::Check, None),
            (Outdated, 0, Serving, true, Marker::Replace, Some(1)),
            (Differs, 3, Opened, true, Marker::Differs, Some(4)),
        ];
        for (cause, failures, stage, has_peers, marker, next) in table {
            let facts = RestartFacts { failures, stage, has_peers };
            assert_eq!(facts.marker_for(cause), marker, "{cause:?}, {facts:?}");
            assert_eq!(facts.next_failures(), next, "{facts:?}");
        }
    }

    #[test]
    fn only_failures_that_a_repair_mends_have_a_cause() {
        let damage = || Damage::at("file", 0, "wrong");
        let lost = Fatal::Lost { leader: MemberId(1), known: 2, last: 1 };
        let table = [
            // failure, cause with peers, cause without peers
            (MemberFailure::Checkpoint(damage().into()), Some(Damaged), Some(Damaged)),
            (damage().into(), Some(Damaged), Some(Damaged)),
            (MemberFailure::Driver(lost), Some(Outdated), Some(Outdated)),
            (MemberFailure::Checkpoint(EngineError::Refused(String::new())), None, None),
            (MemberFailure::Install(damage().into()), Some(Damaged), Some(Damaged)),
            (MemberFailure::Install(EngineError::Refused(String::new())), None, None),
        ];
        for (failure, with_peers, alone) in table {
            assert_eq!(RepairCause::of_failure(&failure, true), with_peers, "{failure}");
            assert_eq!(RepairCause::of_failure(&failure, false), alone, "{failure}");
        }
        assert_eq!(RepairCause::of_replay(&damage().into(), false), Some(Damaged));
        let gap = Fatal::Gap { first: 5, last: 9, what: "the checkpoint", found: 2 };
        assert_eq!(RepairCause::of_replay(&gap, true), Some(Damaged));
        assert_eq!(RepairCause::of_replay(&gap, false), None);
    }
}
