//! What must hold through all disasters. The checks know only what clients and the simulator can
//! see: keys and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use urd_base::history::{ClusterHistory, Origin, Timeline};
use urd_base::ids::Revision;
use urd_store::View;

use super::timelines::{Beginning, Timelines};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// A member and the leader that it follows have the same keys at each revision that both have.
    Agreement,
    /// A linearizable read has each write that its timeline has acknowledged.
    Durability,
    /// No cluster serves that was bootstrapped while an initial member may have had data, unless a
    /// majority was restored, or `--bootstrap-with=majority` allows it.
    Bootstrap,
    /// No cluster serves that was forced by a flag that had already been used.
    Force,
    /// No revision is acknowledged for two different writes of one origin.
    Revisions,
    /// A watcher that resumes at its revision gets every later write, or "compacted".
    Watch,
    /// A compare with a `mod_revision` succeeds only against the write that the client has seen.
    Compare,
    /// The keys that a directory has had at a revision stay in it.
    LastCopy,
    /// No member fails, and all are ready in the end.
    Recovery,
}

/// A bug to plant. Each is found by one check, which alone is active then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Bug {
    /// Members compare no cards, and one follows a leader of another history.
    FollowAnyLeader,
    /// Members compare no cards, and one installs a snapshot of another history.
    InstallAnySnapshot,
    /// Members compare no marks, and one follows a leader that has forked from an old copy.
    #[value(name = "ignore-marks")]
    IgnoreNonces,
    /// Members record no disks, so an empty disk votes under a former id.
    ForgetDisks,
    /// A majority of empty members does not wait for the others, although nobody has allowed that.
    TrustSilence,
    /// A newcomer overlooks the voters that are down, and so takes its id without a proof.
    SkipProof,
    /// `--force-new-cluster` acts at every start.
    ForceAgain,
    /// The wall clocks stand still, so two recoveries use the same revisions.
    ReuseRevisions,
    /// Likewise, and a watcher resumes at one of these revisions.
    SkipEvents,
    /// Likewise, and a client compares with one of these revisions.
    MatchLostWrite,
}

impl Bug {
    pub const ALL: [Self; 10] = [
        Self::FollowAnyLeader,
        Self::InstallAnySnapshot,
        Self::IgnoreNonces,
        Self::ForgetDisks,
        Self::TrustSilence,
        Self::SkipProof,
        Self::ForceAgain,
        Self::ReuseRevisions,
        Self::SkipEvents,
        Self::MatchLostWrite,
    ];

    #[must_use]
    pub fn check(self) -> Check {
        match self {
            Self::FollowAnyLeader | Self::IgnoreNonces => Check::Agreement,
            Self::InstallAnySnapshot => Check::LastCopy,
            Self::ForgetDisks | Self::SkipProof => Check::Durability,
            Self::TrustSilence => Check::Bootstrap,
            Self::ForceAgain => Check::Force,
            Self::ReuseRevisions => Check::Revisions,
            Self::SkipEvents => Check::Watch,
            Self::MatchLostWrite => Check::Compare,
        }
    }

    pub(super) fn stops_clocks(self) -> bool {
        matches!(self, Self::ReuseRevisions | Self::SkipEvents | Self::MatchLostWrite)
    }
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub check: Check,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.check, self.text)
    }
}

/// The hashes of a directory's keys, by revision.
pub(super) type Hashes = BTreeMap<i64, u32>;

pub(super) struct DisasterChecks {
    /// The bug for which faults and checks are chosen. It stays in the run that leaves the bug out.
    pub(super) target: Option<Bug>,
    pub(super) timelines: Timelines,
    /// The timeline that has acknowledged each revision, and the value that was written.
    revisions: BTreeMap<(Origin, i64), (Timeline, Bytes)>,
}

impl DisasterChecks {
    pub(super) fn new(target: Option<Bug>) -> Self {
        Self { target, timelines: Timelines::default(), revisions: BTreeMap::new() }
    }

    /// Fails, unless a planted bug must be found by another check.
    pub(super) fn fail(&self, check: Check, text: String) -> Result<(), Violation> {
        if self.target.is_some_and(|bug| bug.check() != check) {
            return Ok(());
        }
        Err(Violation { check, text })
    }

    /// A client has got a response that a quorum of `timeline` has confirmed.
    pub(super) fn serve(&mut self, timeline: Timeline, now: u64) -> Result<(), Violation> {
        self.timelines.serve(timeline, now);
        match self.timelines.get(timeline).beginning {
            Beginning::Justified => Ok(()),
            Beginning::BesideData => self.fail(
                Check::Bootstrap,
                "a new cluster serves in place of one with data".to_owned(),
            ),
            Beginning::LeftoverForce => {
                self.fail(Check::Force, "a cluster serves that nobody has asked for".to_owned())
            }
        }
    }

    /// A write of `value`, which no other write has, was acknowledged with `revision`.
    pub(super) fn acknowledge(
        &mut self,
        history: &ClusterHistory,
        revision: i64,
        value: Bytes,
    ) -> Result<(), Violation> {
        let timeline = history.timeline;
        match self.revisions.insert((history.origin, revision), (timeline, value.clone())) {
            Some((first, _))
                if first == timeline && self.timelines.get(timeline).set_back_to.is_some() =>
            {
                Ok(())
            }
            Some((_, other)) => self.fail(
                Check::Revisions,
                format!("revision {revision} is acknowledged for {other:?} and for {value:?}"),
            ),
            None => Ok(()),
        }
    }

    /// A linearizable read that began at step `sent_at` has `found` these keys.
    pub(super) fn read(
        &self,
        timeline: Timeline,
        sent_at: u64,
        found: &BTreeSet<Bytes>,
    ) -> Result<(), Violation> {
        let record = self.timelines.get(timeline);
        let end = record.set_back_to.map_or(sent_at, |to| to.min(sent_at));
        let mut expected = record.writes.iter().take_while(|(at, _)| *at < end);
        match expected.find(|(_, key)| !found.contains(key)) {
            Some((at, key)) => self.fail(
                Check::Durability,
                format!("a linearizable read lacks {key:?}, which was acknowledged at step {at}"),
            ),
            None => Ok(()),
        }
    }

    pub(super) fn compare(&self, leader: &View, follower: &View) -> Result<(), Violation> {
        let revision = leader.revision().min(follower.revision()).0;
        if hash(leader, revision) == hash(follower, revision) {
            return Ok(());
        }
        self.fail(
            Check::Agreement,
            format!("a follower and its leader differ at revision {revision}"),
        )
    }

    /// A directory with `hashes` has published `view`.
    pub(super) fn publish(&self, hashes: &mut Hashes, view: &View) -> Result<(), Violation> {
        let revision = view.revision().0;
        if let Some((&before, &had)) = hashes.range(..=revision).next_back()
            && hash(view, before) != Some(had)
        {
            hashes.clear();
            return self
                .fail(Check::LastCopy, format!("a directory has lost its revision {before}"));
        }
        hashes.extend(hash(view, revision).map(|hash| (revision, hash)));
        Ok(())
    }
}

fn hash(view: &View, revision: i64) -> Option<u32> {
    view.hash_kv(Revision(revision)).expect("the files are sound").ok().map(|found| found.hash)
}
