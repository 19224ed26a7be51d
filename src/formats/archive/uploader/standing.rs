//! Decides the [`Standing`] of new files, and the [`Descent`] of a new series.

use urd_base::ids::{Index, LeaseId, Revision, Term};
use urd_store::auth::{AuthRequest, ROOT};
use urd_store::command::{Batch, Command};
use urd_store::{Checked, View};

use super::inputs::{UploaderInput, UploaderRole};
use super::ownership::Evidence;
use crate::archive::catalogue::Catalogue;
use crate::archive::file::ArchivedEntry;
use crate::archive::piece::{ArchiveFile, Descent, SeriesId, Standing, UNNAMED};
use crate::archive::series::Series;
use crate::archive::time::UtcTime;

/// Whether clients have stored nothing. The user root does not count, because a flag can create it.
fn is_empty(view: &View) -> Checked<bool> {
    let has_leases = view.for_each_lease(LeaseId(i64::MIN), 0, |_, _| {})?.is_some();
    let has_users = view.auth().users().any(|user| &**user.name() != ROOT);
    let has_roles = view.auth().roles().any(|role| &**role.name() != ROOT);
    Ok(view.revision() <= Revision(1)
        && !view.v2_has_nodes()?
        && !has_leases
        && !has_users
        && !has_roles)
}

/// Whether an entry has a request by which a client changes data. Members propose the others by themselves.
fn is_write(record: &ArchivedEntry) -> bool {
    let is_write = |command: &Command| match command {
        Command::Put(_)
        | Command::CompressedPut(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::CompressedTxn(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::V2(_)
        | Command::Mirror(_) => true,
        Command::Auth(request) => !matches!(request, AuthRequest::Authenticate(_)),
        _ => false,
    };
    Batch::decode(record.batch.clone()).is_ok_and(|batch| batch.commands().iter().any(is_write))
}

/// The standing of a log file with `records`, which ranks its series as the default of a restore. It is that of `before`, the
/// file that the log continues, until a client writes.
pub(super) fn of_log(
    before: &ArchiveFile,
    records: &[ArchivedEntry],
    view: &View,
) -> Checked<Standing> {
    if before.standing != Standing::Used && !is_empty(view)? && records.iter().any(is_write) {
        return Ok(Standing::Used);
    }
    Ok(before.standing)
}

/// The standing of a base of `view`, which continues `before`, perhaps after a gap.
pub(super) fn of_base(before: &ArchiveFile, view: &View, writes: &Writes) -> Checked<Standing> {
    let has_changed = before.standing == Standing::Empty
        || view.revision() > before.end.revision
        || writes.has_new();
    Ok(if has_changed && !is_empty(view)? { Standing::Used } else { before.standing })
}

/// The writes of clients that this process has seen.
#[derive(Default)]
pub(super) struct Writes {
    /// The first term in which this process had a leader. Entries of earlier terms are replayed from its log.
    first_term: Option<Term>,
    /// The first write in the last term that had one.
    newest: Option<(Term, Index)>,
}

impl Writes {
    pub(super) fn record_term(&mut self, seen: &UploaderInput) {
        if seen.role != UploaderRole::Unsettled && self.first_term.is_none() {
            self.first_term = Some(seen.view.term());
        }
    }

    /// Decodes entries only up to the first write of each term.
    pub(super) fn record(&mut self, record: &ArchivedEntry) {
        if self.newest.is_none_or(|(term, _)| term < record.term) && is_write(record) {
            self.newest = Some((record.term, record.moment.index));
        }
    }

    fn has_new(&self) -> bool {
        self.newest.zip(self.first_term).is_some_and(|((term, _), first)| term >= first)
    }

    fn has_any_after(&self, index: Index) -> bool {
        self.newest.is_some_and(|(_, at)| at > index)
    }
}

/// A member's evidence when it begins a series.
pub(super) struct Beginning<'a> {
    pub(super) evidence: Evidence<'a>,
    /// All files of the archive.
    pub(super) catalogue: &'a Catalogue,
    pub(super) writes: &'a Writes,
    /// Whether this member has archived to the numbered files, with an earlier release.
    pub(super) follows_numbered: bool,
}

impl Beginning<'_> {
    /// Where a series that begins at `time` comes from: the timeline that the member's data have branched off, and the newest
    /// series whose last entry the member has applied.
    pub(super) fn descent(&self, time: UtcTime) -> Descent {
        let view = self.evidence.view;
        let mut descent = Descent { since: time, ..Descent::default() };
        if let Some(branch) = view.members().history().and_then(|history| history.parent()) {
            descent.parent = Some(branch.parent);
            descent.branch = branch.index;
        } else if self.follows_numbered {
            // The member has archived with a release up to 0.2.0, whose files name no timeline.
            descent.parent = Some(UNNAMED);
            descent.branch = view.applied();
        }
        let all = self.catalogue.series();
        let followed = all.iter().filter(|series| self.evidence.is_own(series.newest()));
        let followed = followed.max_by_key(|series| series.newest().end.index);
        descent.follows = followed.map_or(0, |series| series.id().number);
        // The series must begin after all that its ancestors have by now, even if their clocks were ahead.
        let origin = SeriesId::of(view.members().history(), 0).origin;
        for series in &all {
            if series.id().origin == origin || Self::is_named_in(&descent, series) {
                let end = series.newest().end.time.max(series.since());
                descent.since = descent.since.max(UtcTime(end.0 + 1));
            }
        }
        descent
    }

    fn is_named_in(descent: &Descent, series: &Series) -> bool {
        match series.id() {
            SeriesId::NUMBERED => descent.parent == Some(UNNAMED),
            id => descent.parent == Some(id.timeline) || descent.follows == id.number,
        }
    }

    /// The standing of a new series, which ranks it as the default of a restore. Data that come into an archive with other data
    /// are `Unused`, and so hide nothing, unless clients have written since or they include all of a used series.
    pub(super) fn standing(&self, descent: &Descent) -> Checked<Standing> {
        if is_empty(self.evidence.view)? {
            return Ok(Standing::Empty);
        }
        let all = self.catalogue.series();
        let is_first = all.iter().all(|series| series.newest().standing == Standing::Empty);
        let mut used = all.iter().filter(|series| series.newest().standing == Standing::Used);
        if is_first || self.writes.has_new() || used.any(|it| self.has_outgrown(it, descent)) {
            return Ok(Standing::Used);
        }
        Ok(Standing::Unused)
    }

    /// Whether the member's data seem to include all of `series`, so that a restore of that one would lose writes.
    fn has_outgrown(&self, series: &Series, descent: &Descent) -> bool {
        let view = self.evidence.view;
        let end = series.newest().end;
        let id = series.id();
        if id.has_timeline_of(SeriesId::of(view.members().history(), 0)) {
            // The numbers count only if the member lacks that entry's hash. With a matching one it would continue the series.
            let is_unknown = self.evidence.backlog.link(end.index).is_none();
            return is_unknown && view.applied() > end.index && view.revision() >= end.revision;
        }
        if descent.follows != 0 && descent.follows == id.number {
            return true;
        }
        let has_all = Self::is_named_in(descent, series) && descent.branch >= end.index;
        has_all && (self.follows_numbered || self.writes.has_any_after(descent.branch))
    }
}
