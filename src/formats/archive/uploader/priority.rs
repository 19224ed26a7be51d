//! Decides the [`RestorePriority`] of new files, and the [`SeriesDescent`] of a new series.

use urd_archive_settings::UtcTime;
use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_store::auth::ROOT;
use urd_store::command::{Batch, Command};
use urd_store::{Checked, View};

use super::inputs::{AppliedRecord, UploaderInput, UploaderRole};
use super::ownership::LogEvidence;
use crate::archive::catalogue::Catalogue;
use crate::archive::file::ArchivedEntry;
use crate::archive::file_name::{ArchiveFile, RestorePriority, SeriesDescent, SeriesId, UNNAMED};
use crate::archive::series::Series;

/// Whether clients have stored nothing. The user root does not count, because a flag can create it.
fn is_store_empty(view: &View) -> Checked<bool> {
    // With a limit of 0 leases, this only returns the id of the first one, if there is one.
    let has_leases = view.for_each_lease(LeaseId(i64::MIN), 0, |_, _| {})?.is_some();
    let has_users = view.auth().users().any(|user| &**user.name() != ROOT);
    let has_roles = view.auth().roles().any(|role| &**role.name() != ROOT);
    Ok(view.revision() <= Revision(1)
        && !view.v2_has_nodes()?
        && !has_leases
        && !has_users
        && !has_roles)
}

/// Whether a client changes data in this entry.
fn is_write(record: &ArchivedEntry) -> bool {
    let changes_data = |command: &Command| command.rules().is_client_write;
    Batch::decode(record.batch.clone()).is_ok_and(|batch| batch.commands().iter().any(changes_data))
}

/// A log inherits the priority of `previous` until a client writes. A write that leaves the store
/// empty does not count, so that an empty cluster never wins over one with data.
pub(super) fn of_log(
    previous: &ArchiveFile,
    records: &[ArchivedEntry],
    view: &View,
) -> Checked<RestorePriority> {
    if previous.restore_priority != RestorePriority::Used
        && !is_store_empty(view)?
        && records.iter().any(is_write)
    {
        return Ok(RestorePriority::Used);
    }
    Ok(previous.restore_priority)
}

/// Like [`of_log`], for a base of `view`. `previous` is this cluster's newest file.
pub(super) fn of_base(
    previous: &ArchiveFile,
    view: &View,
    client_writes: &ClientWrites,
) -> Checked<RestorePriority> {
    // `Empty`: the store was empty then, so any data that it has now are new.
    let has_changed = previous.restore_priority == RestorePriority::Empty
        || view.revision() > previous.end.revision
        || client_writes.has_write_since_process_start();
    Ok(if has_changed && !is_store_empty(view)? {
        RestorePriority::Used
    } else {
        previous.restore_priority
    })
}

/// The writes of clients that this process has seen.
#[derive(Default)]
pub(super) struct ClientWrites {
    /// The first term in which this process had a leader. Entries of earlier terms are replayed
    /// from its log.
    first_term: Option<Term>,
    /// The last applied entry with a write.
    newest_write: Option<(Term, Index)>,
}

impl ClientWrites {
    pub(super) fn record_first_term(&mut self, input: &UploaderInput) {
        // In any other role, the last applied entry has the leader's term.
        if input.role != UploaderRole::Unsettled && self.first_term.is_none() {
            self.first_term = Some(input.view.term());
        }
    }

    /// Searches backwards, so that entries before the last write are not decoded.
    pub(super) fn record(&mut self, entries: &[AppliedRecord]) {
        if let Some(write) = entries.iter().map(|entry| &entry.record).rfind(|it| is_write(it)) {
            self.newest_write = self.newest_write.max(Some((write.term, write.moment.index)));
        }
    }

    /// A write in `first_term` counts even if it came before the process started.
    fn has_write_since_process_start(&self) -> bool {
        self.newest_write
            .zip(self.first_term)
            .is_some_and(|((term, _), first_term)| term >= first_term)
    }

    /// Whether this process has applied or replayed a client's write after `index` of its raft log.
    fn has_write_after(&self, index: Index) -> bool {
        self.newest_write.is_some_and(|(_, write_index)| write_index > index)
    }
}

/// A member's evidence when it begins a series.
pub(super) struct NewSeriesEvidence<'a> {
    pub(super) log: LogEvidence<'a>,
    /// All files of the archive.
    pub(super) catalogue: &'a Catalogue,
    pub(super) client_writes: &'a ClientWrites,
    /// Whether this member has archived to the legacy files, with an earlier release.
    pub(super) wrote_legacy_files: bool,
}

impl NewSeriesEvidence<'_> {
    pub(super) fn descent(&self, time: UtcTime) -> SeriesDescent {
        let view = self.log.view;
        let mut descent = SeriesDescent { began_at: time, ..SeriesDescent::default() };
        if let Some(branch) = view.members().history().and_then(|history| history.parent()) {
            descent.parent = Some(branch.parent);
            descent.branch_index = branch.index;
        } else if self.wrote_legacy_files {
            // The legacy files have this same log, so the new series shares all applied entries
            // with them.
            descent.parent = Some(UNNAMED);
            descent.branch_index = view.applied();
        }
        let all_series = self.catalogue.series();
        let applied_series = all_series
            .iter()
            .filter(|series| self.log.has_applied(series.newest()))
            .max_by_key(|series| series.newest().end.index);
        descent.continued_series_number = applied_series.map_or(0, |series| series.id().number);
        // The series must begin after all files of its ancestors, even if their clocks were ahead.
        // An ancestor may be any series with the same origin, or one from before the data had an
        // origin.
        let any_series_number = 0;
        let own_id = SeriesId::of(view.members().history(), any_series_number);
        let mut parents = Vec::new();
        for series in &all_series {
            let is_parent =
                series.id().has_timeline_of(own_id) || Self::is_source_of_data(&descent, series);
            if is_parent && series.newest().known_end_hash().is_some() {
                parents.push(series.newest());
            }
            if is_parent || series.id().origin == own_id.origin {
                let last_time = series.newest().end.time.max(series.began_at());
                descent.began_at = descent.began_at.max(UtcTime(last_time.0 + 1));
            }
        }
        // The newest parent may be a dead end, as from a start on an old copy of the data directory.
        let predecessor = parents.into_iter().max_by_key(|last| {
            let ends_at_branch = last.end.index == descent.branch_index;
            (last.series.has_timeline_of(own_id), last.restore_priority, ends_at_branch)
        });
        descent.predecessor_end = predecessor.map(|last| last.end_hash);
        descent
    }

    /// Whether `descent` branches off the timeline of `series`, or continues its log.
    fn is_source_of_data(descent: &SeriesDescent, series: &Series) -> bool {
        descent.parent == Some(series.id().timeline_as_parent()) || descent.continues(series.id())
    }

    /// If other series already have data, the new one is `Unused`, unless clients have written
    /// since this process started or it includes all of a used series.
    pub(super) fn restore_priority(&self, descent: &SeriesDescent) -> Checked<RestorePriority> {
        if is_store_empty(self.log.view)? {
            return Ok(RestorePriority::Empty);
        }
        let all_series = self.catalogue.series();
        let are_others_empty = all_series
            .iter()
            .all(|series| series.newest().restore_priority == RestorePriority::Empty);
        let mut used_series = all_series
            .iter()
            .filter(|series| series.newest().restore_priority == RestorePriority::Used);
        if are_others_empty
            || self.client_writes.has_write_since_process_start()
            || used_series.any(|it| self.includes_all_of(it, descent))
        {
            return Ok(RestorePriority::Used);
        }
        Ok(RestorePriority::Unused)
    }

    /// Whether the member's data seems to supersede `series`: it has all of it, and restoring
    /// `series` instead would lose writes.
    fn includes_all_of(&self, series: &Series, descent: &SeriesDescent) -> bool {
        let view = self.log.view;
        let end = series.newest().end;
        // `series` is of this same cluster, with no restore in between.
        if series.id().belongs_to(view.members().history()) {
            // A member that still has the hash of its entry at `end.index` would have continued
            // `series`, unless the logs differ. Without the hash, assume that a higher index and
            // revision include `series`.
            let is_hash_unknown = self.log.backlog.entry_hash(end.index).is_none();
            return is_hash_unknown
                && view.applied() > end.index
                && view.revision() >= end.revision;
        }
        // The member has applied the last entry of `series`, before its cluster got new ids, as at
        // a migration's end.
        if descent.continues(series.id()) {
            return true;
        }
        // The member's data were restored from `series`, at its last entry or later.
        let branched_after_end =
            Self::is_source_of_data(descent, series) && descent.branch_index >= end.index;
        // A restored copy has nothing to lose until a client writes. A member that has archived
        // to legacy files is no copy: it was upgraded. For a former standby this is only an
        // estimate: `branch_index` counts in its source's log.
        branched_after_end
            && (self.wrote_legacy_files || self.client_writes.has_write_after(descent.branch_index))
    }
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::PutRequest;
    use urd_store::command::BatchBuilder;

    use super::*;
    use crate::archive::file_name::Moment;

    #[test]
    fn a_write_after_a_branch_in_the_same_term_counts() {
        let put_at = |index| {
            let mut batch = BatchBuilder::default();
            batch.append_command(&Command::Put(PutRequest {
                key: "key".into(),
                ..PutRequest::default()
            }));
            let moment = Moment { index: Index(index), ..Moment::default() };
            AppliedRecord::new(moment, Term(1), &[], batch.finish())
        };
        let mut writes = ClientWrites::default();
        writes.record(&[put_at(1)]);
        writes.record(&[put_at(2), put_at(3)]);
        assert!(writes.has_write_after(Index(2)));
        assert!(!writes.has_write_after(Index(3)));
    }
}
