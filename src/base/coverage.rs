//! Coverage marks: a closed list of rare paths, each of which counts how often its thread takes it.
//!
//! The simulator sums the counts, and a long run fails if it misses a path. So a change that makes
//! a path unreachable for the seeds is noticed. The product never reads a count, so a mark changes
//! no behaviour. It costs an addition to a thread-local.
//!
//! To mark a path, list it under its crate, and call [`RarePath::mark_test_coverage`] there. The
//! test `tidy` checks that both agree. List only paths that 1,000 seeds are all but certain to
//! reach.

use std::cell::Cell;

macro_rules! rare_paths {
    ($($folder:literal { $($name:ident: $sentence:literal,)* })*) => {
        /// A path of the code that the simulator must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RarePath {
            $($(#[doc = $sentence] $name,)*)*
        }

        impl RarePath {
            pub const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// The folder of the code that has the mark.
            pub fn folder(self) -> &'static str {
                match self {
                    $($(Self::$name => $folder,)*)*
                }
            }

            pub fn sentence(self) -> &'static str {
                match self {
                    $($(Self::$name => $sentence,)*)*
                }
            }
        }
    };
}

rare_paths! {
    "wal" {
        TornTail: "Recovery cuts the log at a torn write.",
        WriteAfterLostWrite: "Recovery drops a write that has survived, because an earlier one in flight was lost.",
        DamagedLog: "Recovery finds that a write is missing which was durable.",
        LostLogEnd: "The log ends before a position that was durable.",
        ReplacedEntries: "An append replaces entries of a former leader.",
        LogRestart: "The log drops all entries, and continues after a snapshot.",
        SegmentNotReady: "An append must wait, because the next segment is not prepared.",
        LogFull: "An append is refused, because preparing the next segment has failed.",
        RepeatedLogWrite: "A write that has found the disk full is repeated.",
        ReusedSegment: "The file of a trimmed segment becomes a new segment.",
        FailedSegment: "Making a segment fails, and its files are removed.",
    }
    "src/engine" {
        DamageInSnapshot: "A snapshot for another member meets damage.",
        MergeInSteps: "A merge of runs in memory ends after it has proceeded in steps.",
        MergeDropped: "A checkpoint drops an unfinished merge in memory.",
        FullBranch: "A branch of a run is full, and the next one begins.",
        TallRun: "A run has three levels of branches.",
        CompactionCutShort: "A compaction job ends before the requested revision.",
        CompactionInParts: "A compaction job marks its replaced versions in several parts.",
        Spill: "The changes of a partly applied entry are written to files.",
        SplitFlush: "A checkpoint writes the history to several files.",
        MergeForReads: "Runs in memory are merged because range reads have wasted steps in them.",
        SpillForReads: "Runs in memory are written to a file, to be merged with those in which reads have wasted steps.",
        MergeOfFiles: "A job merges files of an index.",
        Rewrite: "A job rewrites files of the history.",
        DefragmentationCommit: "A defragmentation begins the checkpoint that deletes the old files.",
        EmptyMerge: "A merge into a file leaves no entry.",
        FilesOfFailedJob: "A job fails after it has completed a file.",
        CanceledJob: "A job is canceled while it writes a file.",
        DiscardedStaging: "The files of a staged store are removed.",
        ScrubFindsDamage: "A scrub finds a damaged file of the store.",
    }
    "src/store" {
        PausedBetweenRequests: "An entry pauses between two requests.",
        PausedTransaction: "An entry pauses between two operations of a transaction.",
        PausedDeletion: "An entry pauses in the deletion of a range or of the keys of a lease.",
        PausedRevocation: "A lease has more keys than one round deletes.",
        CountFromCache: "A count at an old revision begins with the remembered count of a larger range.",
    }
    "src/member" {
        CheckpointOnFullDisk: "A checkpoint finds the disk full.",
        MergeOnFullDisk: "A merge or a rewrite finds the disk full.",
        CompactionWaitsForWatchers: "A compaction waits for watchers that need its revisions.",
        Throttled: "Proposals pause, because checkpoints or merges lag.",
        MemoryFull: "A proposal waits or is refused, because unwritten changes fill their memory.",
        RefusedOnFullLog: "A proposal is refused, because the log is full.",
        RepeatedProposal: "A proposal is repeated in the next term.",
        UnknownOutcome: "A proposal of a former term has an unknown outcome.",
        AppliedAheadOfDisk: "Committed entries are queued before they are durable on this member.",
        LongEntryWaits: "A long entry waits until the entries before it are published.",
        OwnRemoval: "A member applies its own removal.",
        TransferBeforeRemoval: "A leader transfers leadership before it is removed.",
        StuckDisk: "A write to the log takes half an election timeout.",
        HeldMessage: "A message waits for the write of a vote or of a membership change.",
        LogOlderThanSnapshot: "A start finds that the log does not continue the checkpoint.",
        RetainedSegment: "A trimmed segment stays for a member that lags.",
        EntriesFromDisk: "A leader sends entries that it has read from its log.",
        UnwantedSnapshot: "A snapshot has arrived that raft does not want any more.",
        InstalledSnapshot: "A snapshot replaces the store.",
        AutoDisarm: "A member disarms the NOSPACE alarm.",
        WithdrawnCampaign: "Two members campaign on suspicion, and one withdraws.",
        RepairBySnapshot: "A repair takes a snapshot that the log continues.",
        RepairByFreshSnapshot: "A repair takes a fresh snapshot, and begins a new log.",
        RepairByEntries: "A repair prepends an entry to the intact end of the log.",
        RepairByPatch: "A repair rewrites only the damaged segments of the history.",
        RepairByRebuild: "A repair builds the store anew from its history.",
        RepairByRecords: "A repair gets a damaged record from another member.",
        RepairResumed: "A repair finds that a crash has interrupted the rewrite of the log.",
        DamageInEntry: "A member ends, because it meets damage while it applies an entry.",
        DamageInJob: "A member ends, because a checkpoint, a merge or a rewrite meets damage.",
        StopForRepair: "A member with known damage may stop, because the others are a majority.",
        ServingWithDamage: "A member with known damage serves on, because the others need it.",
    }
    "src/member/admission" {
        CommittedProof: "A newcomer may take its id, because the leader has committed its directory.",
        UnanimousProof: "A newcomer takes its id, because every other voter has responded.",
        RepeatedJoin: "A member that has never served asks to start over on another directory.",
        ListedPeer: "A newcomer asks a member that its flags do not name.",
        BootstrapByMajority: "A bootstrap may begin although an initial member is absent.",
        WaitForInitialMembers: "A bootstrap waits for an initial member.",
        WaitForProof: "A newcomer has no proof, and waits for a leader or for all voters.",
        WaitForOtherLog: "A restored member waits, because its cluster runs with other data.",
        WaitAfterRepeatedRestore: "A restored member waits, because the cluster of an earlier restore has gone on.",
        WaitForMetCluster: "No empty cluster begins, because a newcomer has found its cluster running.",
    }
    "src/memory" {
        WaitForMemory: "A grant waits for memory.",
        TurnOfFavoredWaiter: "Others yield to a grant that has waited long.",
        WorkStartedAgain: "A sort or a listing frees what it has, and waits for a larger grant.",
        StalledClientEnded: "The reaper ends a client that holds memory without progress.",
    }
    "src/api" {
        DamageInRead: "A read for a client or a watcher meets damage.",
        ViewPinned: "A slow response cannot move to a newer view, and gets a grant for its old one.",
        ResponseSpilled: "The rest of a slow response goes to a temporary file.",
    }
}

thread_local! {
    static COUNTS: [Cell<u64>; RarePath::ALL.len()] =
        const { [const { Cell::new(0) }; RarePath::ALL.len()] };
}

impl RarePath {
    /// Counts that this thread takes the path.
    #[cold]
    pub fn mark_test_coverage(self) {
        COUNTS.with(|counts| counts[self as usize].update(|count| count.wrapping_add(1)));
    }

    #[inline]
    pub fn mark_test_coverage_if(self, is_taken: bool) {
        if is_taken {
            self.mark_test_coverage();
        }
    }

    /// How often this thread has taken the path since the last call.
    pub fn take_count(self) -> u64 {
        COUNTS.with(|counts| counts[self as usize].take())
    }
}
