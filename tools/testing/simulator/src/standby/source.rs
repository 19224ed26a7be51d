//! A model of the cluster that a standby copies. It repeats the last revisions of a finished run,
//! and judges the standby's data and the ends of its leases.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use urd_base::ids::{Index, Revision};
use urd_formats::etcd::bolt::read::Database;
use urd_formats::etcd::{EtcdFileError, buckets, export, restore};
use urd_store::View;
use urd_store::lease::LeaseChange;
use urd_store::migration::{MigratedUsers, Phase};

use super::super::contents::{self, KeyChanges, SOUND, same};
use super::super::settings::{SECOND, Time};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::super::world::Effects;

/// `--bump-revision` of a take-over from a lost source.
pub(crate) const BUMP: i64 = 1_000_000;
/// The source repeats at most so many revisions. Earlier ones are in its first snapshot.
const REVISIONS_MAX: i64 = 150;
/// Leases without keys have ids above this one, and the leases of the run below it.
const KEYLESS_FROM: i64 = 1 << 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceStage {
    Running,
    /// The source takes no more writes, but still renews leases.
    Stopped,
    /// The operator has shut the stopped source down, and ends the hold on its leases.
    ShutDown,
    Lost,
}

pub(crate) struct SourceCluster {
    pub(super) changes: KeyChanges,
    /// The data after the run.
    pub(super) last: View,
    pub(super) users: MigratedUsers,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) stage: SourceStage,
    /// Leases that have expired at the stopped source.
    pub(super) expired: BTreeSet<i64>,
    /// When the stage became `ShutDown` or `Lost`.
    ended: Time,
    /// The revision and the compacted revision that were last checked, for each member of the
    /// standby.
    checked: BTreeMap<u64, (Revision, Revision)>,
}

/// The TTL of a lease at the source, in seconds.
pub(super) fn ttl(lease: i64) -> i64 {
    1 + lease.rem_euclid(2)
}

impl SourceCluster {
    pub(crate) fn new(changes: KeyChanges, last: View) -> Result<Self, EtcdFileError> {
        let database = Database::from_bytes(export::to_bytes(last.clone())?)?;
        let (is_enabled, revision) = restore::auth(&database)?;
        let users = MigratedUsers {
            is_enabled,
            revision: revision.max(1),
            users: restore::messages(&database, buckets::AUTH_USERS)?,
            roles: restore::messages(&database, buckets::AUTH_ROLES)?,
            is_marked: true,
        };
        let revision = (last.revision().0 - REVISIONS_MAX).max(1);
        Ok(Self {
            compacted: last.compacted().0.min(revision - 1),
            changes,
            last,
            users,
            revision,
            stage: SourceStage::Running,
            expired: BTreeSet::new(),
            ended: 0,
            checked: BTreeMap::new(),
        })
    }

    /// Makes one of the `steps_left` equal steps to the last revision. Some compactions remove
    /// changes that the standby lacks.
    pub(crate) fn advance(&mut self, steps_left: i64, rng: &mut Rng) {
        self.revision += (self.last.revision().0 - self.revision + steps_left - 1) / steps_left;
        if rng.u32(0..5) == 0 {
            let wanted = self.revision - if rng.bool() { 0 } else { rng.i64(0..30) };
            self.compacted = self.compacted.max(wanted.min(self.last.compacted().0));
        }
    }

    pub(crate) fn enter(&mut self, stage: SourceStage, now: Time) {
        if stage == SourceStage::Stopped {
            self.compacted = self.last.compacted().0;
        }
        self.stage = stage;
        self.ended = now;
    }

    /// The leases of the live keys, and a few without keys, which change with the revision.
    pub(super) fn leases(&self) -> BTreeSet<i64> {
        let live = self.changes.kept(self.revision, self.revision);
        let keyless = KEYLESS_FROM + self.revision / 20;
        let attached = live.iter().map(|change| change.lease).filter(|lease| *lease != 0);
        attached.chain(keyless..keyless + 3).collect()
    }

    /// A lease expires at the stopped source.
    pub(crate) fn expire_lease(&mut self, rng: &mut Rng) {
        self.expired.extend(rng.choice(self.leases()));
    }

    /// Judges the views and the ended leases of a standby's member, and takes them out of its
    /// `effects`.
    pub(crate) fn judge(
        &mut self,
        member: u64,
        effects: &mut Effects,
        now: Time,
    ) -> Result<(), ClusterViolation> {
        for view in effects.views.drain(..) {
            let checked = self.check_view(member, &view).map_err(|text| {
                format!(
                    "member {member} after entry {} with {:?}: {text}",
                    view.applied(),
                    view.migration_record()
                )
            });
            ClusterChecker::Copies.check(checked)?;
        }
        for change in effects.leases.drain(..) {
            if let LeaseChange::Revoked { id, .. } = change
                && !self.may_end(id.0, now)
            {
                let stage = self.stage;
                let text = format!("lease {} ends too early: the source is {stage:?}", id.0);
                return Err(ClusterChecker::Leases.violation(text));
            }
        }
        Ok(())
    }

    /// Whether a lease has expired at the source, or has had its whole TTL since the source's end.
    fn may_end(&self, lease: i64, now: Time) -> bool {
        let has_ended = matches!(self.stage, SourceStage::ShutDown | SourceStage::Lost);
        // Members' clocks may run fast by some per cent.
        let lifetime = ttl(lease).unsigned_abs() * SECOND * 19 / 20;
        self.expired.contains(&lease) || (has_ended && now >= self.ended + lifetime)
    }

    /// A complete copy has the source's history up to its revision. Later revisions are the
    /// standby's own.
    fn check_view(&mut self, member: u64, view: &View) -> Result<(), String> {
        let copied = match view.migration_record() {
            Some(record) if record.phase() == Phase::Copying => return Ok(()),
            Some(_) => view.revision().0,
            None if view.revision() == Revision(1) => return Ok(()),
            None => self.taken_over_at(view),
        };
        let state = (view.revision(), view.compacted());
        if self.checked.insert(member, state) == Some(state) {
            return Ok(());
        }
        self.changes.check(view, copied)?;
        if self.stage == SourceStage::Stopped && view.migration_record().is_none() {
            let found = contents::leases(view);
            for id in self.leases().difference(&self.expired) {
                same("a held lease", &found.get(id), &Some(&(ttl(*id), 0)))?;
            }
        }
        Ok(())
    }

    /// The last revision that a standby has copied before its take-over.
    fn taken_over_at(&self, view: &View) -> i64 {
        match self.stage {
            SourceStage::Lost => view.compacted().0 - BUMP,
            _ => self.last.revision().0,
        }
    }

    /// Checks the users, the history and the hash of a standby that has taken over.
    pub(crate) fn check_successor(&self, view: &View) -> Result<(), String> {
        let copied = Revision(self.taken_over_at(view));
        same("users and roles", view.auth(), self.last.auth())?;
        if let Some(history) = self.last.members().history() {
            let found = view.members().history().ok_or("the standby has no history")?;
            same("history", found, &history.branch(found.timeline, Index(0), copied))?;
        }
        if self.stage != SourceStage::Lost {
            let hash = |view: &View| view.hash_kv(copied).expect(SOUND);
            same("HashKV", &hash(view), &hash(&self.last))?;
        }
        Ok(())
    }
}
