//! Gives a store the members and the history with which a cluster begins. No raft entry records
//! these changes.

use urd_base::history::{ClusterHistory, LogId, Origin, Timeline};
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_base::random::SplitMix64;
use urd_base::version::{Feature, Version};
use urd_engine::Checked;

use super::gaps::{Confirmed, Gaps};
use super::keys;
use super::members::{FIRST_INDEX, FIRST_TERM, Member, remove_member, write_member};
use super::store::Store;
use super::v2::V2Meta;

/// The cluster version with which a new or restored cluster begins. It is not the highest one,
/// because the bootstrap peers must agree on it even if some run the previous release.
/// The leader raises it later.
const BOOTSTRAP_VERSION: Version = Feature::Histories.needs();

impl Store {
    /// Gives an empty store the initial members of a new cluster, at index 1 and term 1.
    pub fn bootstrap(&mut self, members: &[Member]) -> Checked<()> {
        assert!(
            self.applied() == Index(0) && self.state.members.is_empty(),
            "invariant: the store is empty"
        );
        self.set_members(members)?;
        self.state.v2 = V2Meta::of_cluster(members.len());
        self.set_log_position(FIRST_INDEX, FIRST_TERM);
        self.publish();
        Ok(())
    }

    /// Like [`Store::begin_cluster_without_gap`], for a recovery that may have lost writes: it also
    /// opens a [gap](super::gaps).
    pub fn begin_cluster(&mut self, members: &[Member]) -> Checked<()> {
        self.open_gap()?;
        self.begin_cluster_without_gap(members)
    }

    /// Replaces all members, and forgets the removed ones, to begin a new cluster with this store.
    /// Readers see the change at once. Sets the cluster version to `BOOTSTRAP_VERSION`, unless
    /// the data may need a higher one. All new members must understand it.
    /// Records that the data [branch off](Store::branch_off) from the
    /// log of the cluster that they came from.
    pub fn begin_cluster_without_gap(&mut self, members: &[Member]) -> Checked<()> {
        self.engine.remove_range(keys::MEMBERS_BEGIN, keys::MEMBERS_END)?;
        if !self.gaps().is_open() && self.gaps().confirmed().is_some() {
            self.gaps().with_confirmed(None).replace(&mut self.state.gaps, &mut self.engine)?;
        }
        let version = if !self.gaps().is_empty() {
            Feature::RevisionGaps.needs()
        } else if self.members().version().has(Feature::ValueChecksums) {
            Feature::ValueChecksums.needs()
        } else {
            BOOTSTRAP_VERSION
        };
        self.engine.insert(keys::VERSION_KEY, &[version.0])?;
        self.engine.remove(keys::DOWNGRADE_KEY)?;
        // Data without v2 changes get the v2 index of a new etcd cluster with these members.
        if self.state.v2 == V2Meta::default() {
            self.state.v2 = V2Meta::of_cluster(members.len());
        }
        for member in members {
            write_member(&mut self.engine, member)?;
        }
        self.branch_off()
    }

    /// Sets up a store converted from etcd's files with etcd's members, to continue the raft log
    /// after `index` and `term`. The cluster version is a constant unless the data need a higher
    /// one, so that members agree on it even if different Urd releases convert their files.
    pub fn continue_cluster(
        &mut self,
        members: &[Member],
        removed: &[MemberId],
        index: Index,
        term: Term,
    ) -> Checked<()> {
        for id in removed {
            remove_member(&mut self.engine, *id)?;
        }
        let version = self.members().version().max(Feature::EntriesOfEtcd.needs());
        self.engine.insert(keys::VERSION_KEY, &[version.0])?;
        self.set_log_position(index, term);
        self.set_members(members)
    }

    /// Sets and publishes the members of a store that has none: a new store, or one from a release
    /// that did not store members.
    pub fn set_members(&mut self, members: &[Member]) -> Checked<()> {
        assert!(self.state.members.is_empty(), "invariant: the store has no members");
        for member in members {
            write_member(&mut self.engine, member)?;
        }
        self.publish_cluster_records()
    }

    /// Removes all members except `member`, for `--force-new-cluster`. The cluster gets a new
    /// timeline and log id, drawn from `seed`, so that its entries cannot be mistaken for the old
    /// cluster's. It also opens a [gap](super::gaps). No entry records these changes, so the caller
    /// must write a checkpoint before anything else.
    pub fn force_new_cluster(&mut self, member: &Member, seed: u64) -> Checked<()> {
        for other in self.state.members.to_vec().iter().filter(|other| other.id != member.id) {
            remove_member(&mut self.engine, MemberId(other.id))?;
        }
        // The remaining member must not count as removed, and must be a voter.
        self.engine.remove(&keys::removed_member(MemberId(member.id)))?;
        let member = Member { is_learner: false, urd_auto_promote: false, ..member.clone() };
        write_member(&mut self.engine, &member)?;
        self.open_gap()?;
        self.branch_off()?;
        let mut random = SplitMix64::new(seed);
        // Keep the origin, if the data has one.
        let new_origin = Origin::from_random(random.draw());
        let origin = self.members().history().map_or(new_origin, |history| history.origin);
        self.record_bootstrap(LogId {
            origin,
            timeline: Timeline::from_random(random.draw()),
            assigned_by_upgrade: false,
        })
    }

    /// Call it before the first entry that is not known to be committed.
    pub fn confirmed(&self) -> Confirmed {
        self.gaps().confirmed().unwrap_or(self.state.position())
    }

    /// Records for the next gap that the writes after `confirmed` may not be committed. A standby
    /// needs no record, because it takes its revisions from its source.
    pub fn record_unconfirmed(&mut self, confirmed: Confirmed) -> Checked<()> {
        if confirmed == self.state.position() || self.migration_record().is_some() {
            return Ok(());
        }
        let gaps = self.gaps().with_confirmed(Some(confirmed));
        gaps.replace(&mut self.state.gaps, &mut self.engine)
    }

    /// A standby gets no gap, because it copies the lost changes again, with their revisions.
    fn open_gap(&mut self) -> Checked<()> {
        if self.migration_record().is_some() {
            return Ok(());
        }
        let version = self.members().version().max(Feature::RevisionGaps.needs());
        self.engine.insert(keys::VERSION_KEY, &[version.0])?;
        self.state.gaps.opened().replace(&mut self.state.gaps, &mut self.engine)
    }

    /// Stores and publishes the gaps that a backup names, as far as they agree with the data.
    pub fn restore_gaps(&mut self, gaps: &Gaps) -> Checked<()> {
        let gaps = gaps.fitting(&self.engine, &self.state.meta)?.with_confirmed(gaps.confirmed());
        gaps.replace(&mut self.state.gaps, &mut self.engine)?;
        self.publish();
        Ok(())
    }

    /// Stores and publishes the history that a backup names.
    pub fn restore_history(&mut self, history: &ClusterHistory) -> Checked<()> {
        self.engine.insert(keys::HISTORY_KEY, &history.encode())?;
        self.publish_cluster_records()
    }

    /// Records that the data leaves its timeline after the last entry, and forgets the log id, term
    /// nonces and directory ids. The new timeline is [pending](Timeline::PENDING) until
    /// [`Store::record_bootstrap`], and further calls before that add no branch.
    pub fn branch_off(&mut self) -> Checked<()> {
        // Data from etcd or an earlier release have no history to branch from.
        if let Some(history) = self.members().history()
            && history.timeline != Timeline::PENDING
        {
            let pending = history.branch(Timeline::PENDING, self.applied(), self.revision());
            self.engine.insert(keys::HISTORY_KEY, &pending.encode())?;
        }
        self.engine.remove_range(keys::LOG_ID_KEY, keys::DISKS_END)?;
        self.publish_cluster_records()
    }

    /// Records the log id on which the bootstrap peers have agreed, and raises the cluster version
    /// to `BOOTSTRAP_VERSION`. Restored data keeps its branches.
    pub fn record_bootstrap(&mut self, log: LogId) -> Checked<()> {
        assert!(self.members().log().is_none(), "invariant: a log is bootstrapped once");
        let branches = self.members().history().map(|it| it.branches.clone()).unwrap_or_default();
        let history = ClusterHistory { origin: log.origin, timeline: log.timeline, branches };
        let version = self.members().version().max(BOOTSTRAP_VERSION);
        self.engine.insert(keys::VERSION_KEY, &[version.0])?;
        self.engine.insert(keys::HISTORY_KEY, &history.encode())?;
        self.engine.insert(keys::LOG_ID_KEY, &log.encode())?;
        self.publish_cluster_records()
    }

    /// Raises the revision of restored data, and compacts all earlier ones, as a bootstrap decision
    /// of release 0.5.0 may demand.
    pub fn skip_to_revision(&mut self, revision: Revision) {
        if revision > self.state.meta.revision {
            self.raise_and_compact(revision);
            self.publish();
        }
    }

    /// Prepares the data for etcd, which knows no gaps and continues after the last change or
    /// compaction. If no write follows the newest gap, this compacts to its end.
    pub fn compact_unwritten_gap(&mut self) -> Checked<()> {
        let end = self.state.gaps.skip_forward(self.state.meta.revision);
        if self.state.gaps.count_back(end, 0) < end && self.state.meta.compacted < end {
            self.raise_and_compact(end);
            self.state.drop_compacted_gaps(&mut self.engine)?;
            self.publish();
        }
        Ok(())
    }

    fn raise_and_compact(&mut self, revision: Revision) {
        let meta = &mut self.state.meta;
        meta.revision = revision;
        self.compactions.record_removal_started(revision);
        self.compactions.compact(meta, revision).expect("invariant: it is the newest revision");
    }

    /// Sets the applied index and term of a new store. Its raft log will begin after that entry.
    fn set_log_position(&mut self, applied: Index, term: Term) {
        assert!(!self.is_applying(), "invariant: the position changes between entries");
        self.state.meta.applied = applied;
        self.state.meta.term = term;
    }

    fn publish_cluster_records(&mut self) -> Checked<()> {
        self.state.reload_members(&self.engine)?;
        self.publish();
        Ok(())
    }
}
