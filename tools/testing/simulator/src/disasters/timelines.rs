//! What the checks know about each timeline: why it began, what it has acknowledged, and whether
//! anything excuses a loss.

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_base::history::{ClusterHistory, DirectoryId, Timeline};
use urd_base::ids::MemberId;

/// Why a timeline began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    /// An operator has asked for it, or nothing was there to lose.
    Justified,
    /// A bootstrap, although an initial member may have had the cluster's data.
    BesideData,
    /// `--force-new-cluster` was left over from an earlier start of the same directory.
    LeftoverForce,
}

pub(super) struct TimelineRecord {
    pub(super) beginning: Beginning,
    begun_at: u64,
    /// The step at which a client first got a response.
    served_at: Option<u64>,
    /// The keys of the acknowledged puts, with the steps of their responses.
    pub(super) writes: Vec<(u64, Bytes)>,
    /// The earliest step to which an outdated directory has set a member back. Writes from before
    /// it must survive nevertheless.
    pub(super) set_back_to: Option<u64>,
    /// The directory that each member id has last been admitted with.
    pub(super) directories: BTreeMap<MemberId, DirectoryId>,
}

#[derive(Default)]
pub(super) struct Timelines(BTreeMap<Timeline, TimelineRecord>);

impl Timelines {
    /// Does nothing if `timeline` has begun already.
    pub(super) fn begin(&mut self, timeline: Timeline, beginning: Beginning, now: u64) {
        self.0.entry(timeline).or_insert_with(|| TimelineRecord {
            beginning,
            begun_at: now,
            served_at: None,
            writes: Vec::new(),
            set_back_to: None,
            directories: BTreeMap::new(),
        });
    }

    pub(super) fn get(&self, timeline: Timeline) -> &TimelineRecord {
        self.0.get(&timeline).expect("a timeline begins before it is used")
    }

    pub(super) fn get_mut(&mut self, timeline: Timeline) -> &mut TimelineRecord {
        self.0.get_mut(&timeline).expect("a timeline begins before it is used")
    }

    pub(super) fn has_writes(&self) -> bool {
        self.0.values().any(|record| !record.writes.is_empty())
    }

    pub(super) fn serve(&mut self, timeline: Timeline, now: u64) {
        self.get_mut(timeline).served_at.get_or_insert(now);
    }

    /// A member of `timeline` runs on a directory that lacks what it has done since step `to`.
    pub(super) fn set_back(&mut self, timeline: Timeline, to: u64) {
        let earliest = &mut self.get_mut(timeline).set_back_to;
        *earliest = Some(earliest.map_or(to, |earliest| earliest.min(to)));
    }

    /// Whether outdated directories may have given two meanings to a revision of `history`.
    pub(super) fn may_have_forked(&self, history: &ClusterHistory) -> bool {
        let ancestors = history.branches.iter().map(|branch| branch.parent);
        ancestors.chain([history.timeline]).any(|it| self.get(it).set_back_to.is_some())
    }

    /// Whether a client that comes from `former` is protected at `present`. It is not in a cluster
    /// with other data, nor in one that a recovery has left behind and that still runs.
    pub(super) fn continues(&self, former: &ClusterHistory, present: &ClusterHistory) -> bool {
        let begun_at = self.get(present.timeline).begun_at;
        former.timeline == present.timeline
            || former.origin == present.origin
                && self.get(former.timeline).served_at.is_some_and(|it| it < begun_at)
    }
}
