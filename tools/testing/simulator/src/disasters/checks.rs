//! What must hold through all disasters. The checks know only what clients and the simulator can
//! see: keys and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use urd_base::history::{Origin, Timeline};
use urd_base::ids::Revision;
use urd_store::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// A member and the leader that it follows have the same keys at each revision that both have.
    Agreement,
    /// A linearizable read has each write that its timeline has acknowledged. An empty cluster
    /// replaces one with writes only after a majority of the disks was lost, and with
    /// `--auto-rejoin` only after all were.
    Durability,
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
    /// With `--auto-rejoin`, a majority of empty founders does not wait for the others.
    TrustSilence,
}

impl Bug {
    pub const ALL: [Self; 5] = [
        Self::FollowAnyLeader,
        Self::InstallAnySnapshot,
        Self::IgnoreNonces,
        Self::ForgetDisks,
        Self::TrustSilence,
    ];

    #[must_use]
    pub fn check(self) -> Check {
        match self {
            Self::FollowAnyLeader | Self::IgnoreNonces => Check::Agreement,
            Self::InstallAnySnapshot => Check::LastCopy,
            Self::ForgetDisks | Self::TrustSilence => Check::Durability,
        }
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
    acknowledged: BTreeMap<Timeline, Vec<Bytes>>,
    /// Timelines in which an empty disk took an id while no member that knew the former disk could
    /// be reached.
    unknowable: BTreeSet<Timeline>,
    origins: BTreeSet<Origin>,
    /// A further origin is not a violation, because too many disks were lost at once or an operator
    /// has started over.
    pub(super) may_begin_anew: bool,
}

impl DisasterChecks {
    pub(super) fn new(target: Option<Bug>) -> Self {
        Self {
            target,
            acknowledged: BTreeMap::new(),
            unknowable: BTreeSet::new(),
            origins: BTreeSet::new(),
            may_begin_anew: false,
        }
    }

    /// Fails, unless a planted bug must be found by another check.
    pub(super) fn fail(&self, check: Check, text: String) -> Result<(), Violation> {
        if self.target.is_some_and(|bug| bug.check() != check) {
            return Ok(());
        }
        Err(Violation { check, text })
    }

    pub(super) fn excuse(&mut self, timeline: Timeline) {
        self.unknowable.insert(timeline);
    }

    pub(super) fn acknowledge(&mut self, view: &View, key: Bytes) -> Result<(), Violation> {
        let Some(history) = view.members().history() else {
            return self
                .fail(Check::Durability, "a cluster without a history takes writes".to_owned());
        };
        self.acknowledged.entry(history.timeline).or_default().push(key);
        if self.origins.insert(history.origin) && self.origins.len() > 1 && !self.may_begin_anew {
            return self.fail(
                Check::Durability,
                "an empty cluster has replaced one that has data".to_owned(),
            );
        }
        Ok(())
    }

    /// The number of writes that a read must see, if it begins now at a member with `view`.
    pub(super) fn acknowledged(&self, view: &View) -> Option<(Timeline, usize)> {
        let timeline = view.members().history()?.timeline;
        Some((timeline, self.acknowledged.get(&timeline)?.len()))
    }

    pub(super) fn read(
        &self,
        timeline: Timeline,
        expected: usize,
        found: &BTreeSet<Bytes>,
    ) -> Result<(), Violation> {
        let mut keys = self.acknowledged.get(&timeline).into_iter().flatten().take(expected);
        match keys.find(|key| !found.contains(*key)) {
            Some(key) if !self.unknowable.contains(&timeline) => {
                self.fail(Check::Durability, format!("a linearizable read lacks {key:?}"))
            }
            _ => Ok(()),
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
