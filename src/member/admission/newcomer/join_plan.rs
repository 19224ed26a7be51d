//! The decision table for a newcomer that has reached a running cluster. If it took an id whose
//! votes and entries were in another directory, the cluster could lose an acknowledged write.

use urd_base::history::DirectoryId;

/// Where this process's member id has run, as far as the responding members know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdUse {
    /// The member list has no id for this process.
    NotListed,
    Never,
    /// The id seems unused, but a silent voter may know a former directory of it.
    UnknownWhileVotersAreSilent,
    ThisDirectory,
    /// In that directory, whose votes and entries are [safe to forget](super::repeated_join).
    InterruptedJoin(DirectoryId),
    /// They will be safe to forget once the voters have caught up.
    InterruptedJoinWhileVotersLag,
    OtherDirectory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RejoinPolicy {
    /// The operator asserts that an empty directory is new.
    Manual,
    /// With `--auto-rejoin`, an empty directory may be a lost one.
    Automatic,
    /// A restored backup ties the directory to its member id, and a replacement would get a new
    /// one.
    AutomaticWithFixedId,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct JoinFacts {
    pub(super) id_use: IdUse,
    pub(super) policy: RejoinPolicy,
    /// The directory has a backup, from which the cluster was restored too.
    pub(super) is_restored: bool,
    /// The log has an id, without which it records no directory ids.
    pub(super) records_directories: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JoinPlan {
    TakeId,
    /// Take the member id, and change the id of this directory.
    StartOverAs(DirectoryId),
    /// Ask the leader to write this directory's id to the log first. That entry is committed
    /// without this member, which proves that a majority of the voters has all committed entries.
    RecordDirectory,
    ReplaceMember,
    WaitForVoters,
    /// The other members may be about to be restored again too.
    WaitForRestores,
    RefuseUsedId,
    RefuseUnlisted,
}

impl JoinFacts {
    pub(super) fn plan(self) -> JoinPlan {
        use IdUse::*;
        use JoinPlan::*;
        use RejoinPolicy::*;
        match (self.id_use, self.policy) {
            (Never | ThisDirectory, _) | (UnknownWhileVotersAreSilent, Manual) => TakeId,
            (UnknownWhileVotersAreSilent, _) if self.records_directories => RecordDirectory,
            (UnknownWhileVotersAreSilent, _) => TakeId,
            (InterruptedJoin(former), _) => StartOverAs(former.successor()),
            (InterruptedJoinWhileVotersLag | OtherDirectory, Automatic) => ReplaceMember,
            (InterruptedJoinWhileVotersLag, Manual | AutomaticWithFixedId) => WaitForVoters,
            (OtherDirectory, _) if self.is_restored => WaitForRestores,
            (OtherDirectory, Manual | AutomaticWithFixedId) => RefuseUsedId,
            // The responders may lag behind the leader, or the member may be added soon.
            (NotListed, Automatic) => ReplaceMember,
            (NotListed, Manual | AutomaticWithFixedId) => RefuseUnlisted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::IdUse::*;
    use super::JoinPlan::*;
    use super::RejoinPolicy::*;
    use super::*;

    const FORMER: DirectoryId = DirectoryId(7);

    #[test]
    fn every_plan_is_safe_and_none_refuses_without_need() {
        for id_use in [
            NotListed,
            Never,
            UnknownWhileVotersAreSilent,
            ThisDirectory,
            InterruptedJoin(FORMER),
            InterruptedJoinWhileVotersLag,
            OtherDirectory,
        ] {
            for policy in [Manual, Automatic, AutomaticWithFixedId] {
                for bits in 0..4 {
                    let [records_directories, is_restored] = [1, 2].map(|bit| bits & bit != 0);
                    let facts = JoinFacts { id_use, policy, is_restored, records_directories };
                    assert!(is_allowed(facts, facts.plan()), "{facts:?}: {:?}", facts.plan());
                }
            }
        }
    }

    fn is_allowed(facts: JoinFacts, plan: JoinPlan) -> bool {
        let JoinFacts { id_use, policy, .. } = facts;
        let seems_free = matches!(id_use, Never | ThisDirectory | UnknownWhileVotersAreSilent);
        let needs_proof =
            id_use == UnknownWhileVotersAreSilent && policy != Manual && facts.records_directories;
        let may_replace = policy == Automatic;
        match plan {
            TakeId => seems_free && !needs_proof,
            RecordDirectory => needs_proof,
            StartOverAs(directory_id) => {
                id_use == InterruptedJoin(FORMER) && directory_id.succeeds(FORMER)
            }
            ReplaceMember => may_replace && !seems_free,
            WaitForVoters => !may_replace && id_use == InterruptedJoinWhileVotersLag,
            WaitForRestores => !may_replace && id_use == OtherDirectory && facts.is_restored,
            RefuseUsedId => !may_replace && id_use == OtherDirectory && !facts.is_restored,
            RefuseUnlisted => !may_replace && id_use == NotListed,
        }
    }
}
