//! Checks the data of a standby against those that its source has had.

use std::collections::BTreeSet;

use urd_base::ids::{Index, Revision};
use urd_store::View;
use urd_store::migration::{Divergence, MigrationRecord, Phase};

use crate::MigrationEvent;
use crate::contents::KeyChanges;

/// What one standby cluster has published so far.
#[derive(Default)]
pub(crate) struct CopyChecker {
    applied: Index,
    /// The revision of the newest complete copy.
    pub(crate) newest_copy: Option<Revision>,
    /// The last revision that was copied before this cluster began to take writes.
    pub(crate) taken_over_at: Option<Revision>,
    /// The migration's progress in the newest view.
    record: MigrationRecord,
    pub(crate) events: Vec<MigrationEvent>,
    /// The revisions and compacted revisions whose data were compared, with the member.
    compared: BTreeSet<(u64, Revision, Revision)>,
}

impl CopyChecker {
    /// `sources` has the changes of each cluster that has been the source, the newest last.
    /// `has_file` says whether any member has a file.
    pub(crate) fn check(
        &mut self,
        member: u64,
        view: &View,
        sources: &[KeyChanges],
        has_file: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        let is_newest = view.applied() > self.applied;
        self.applied = self.applied.max(view.applied());
        if let Some(record) = view.migration_record().filter(|_| is_newest) {
            self.record_events(*record);
        }
        let copied = match view.migration_record() {
            Some(record) if record.phase() == Phase::Copying => {
                let Some(replaced) = self.newest_copy.filter(|_| is_newest) else { return Ok(()) };
                if record.steps_to_install().is_empty() {
                    return Err(format!(
                        "the copy of revision {replaced} is gone, without a new one"
                    ));
                }
                let is_saved = has_file(&format!("former-copy-{replaced}.db"));
                return if is_saved {
                    Ok(())
                } else {
                    Err(format!("revision {replaced} is not saved"))
                };
            }
            Some(record) => Revision(record.revision),
            None if view.revision() == Revision(1) => return Ok(()),
            None => {
                let branch = view.members().history().and_then(|it| it.branches.last());
                *self.taken_over_at.insert(branch.ok_or("no new timeline has begun")?.revision)
            }
        };
        if is_newest && let Some(newer) = self.newest_copy.replace(copied).filter(|it| *it > copied)
        {
            return Err(format!("the copy of revision {newer} is replaced by that of {copied}"));
        }
        if !self.compared.insert((member, copied, view.compacted())) {
            return Ok(());
        }
        let mut differences = Vec::new();
        for source in sources.iter().rev() {
            match source.check(view, copied.0) {
                Ok(()) => return Ok(()),
                Err(difference) => differences.push(difference),
            }
        }
        Err(format!("no source has had these data: {}", differences.join("; ")))
    }

    fn record_events(&mut self, after: MigrationRecord) {
        let before = std::mem::replace(&mut self.record, after);
        let is_installed = !before.steps_to_install().is_empty() && after.phase() != Phase::Copying;
        let has_diverged =
            before.divergence() == Divergence::None && after.divergence() != Divergence::None;
        self.events.extend(is_installed.then_some(MigrationEvent::NewCopy));
        self.events.extend(has_diverged.then_some(MigrationEvent::SourceDiverged));
        let is_undone = after.undone_switches > before.undone_switches;
        self.events.extend(is_undone.then_some(MigrationEvent::SwitchUndone));
    }
}
