//! Decides which files are this member's own, and so where its uploads may continue. A file is the
//! member's *own* if the member has applied its last entry.

use urd_store::View;

use super::backlog::UploadBacklog;
use crate::archive::catalogue::Catalogue;
use crate::archive::file_name::ArchiveFile;
use crate::archive::series::{RestorableSpan, Series};

/// Whether the last entry of a file is in a member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The member has applied that entry.
    Own,
    /// The member has not reached that entry, and may still get it.
    Ahead,
    /// The member has another entry, or cannot know.
    Unproven,
}

/// Where the uploads of a member continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResumePoint {
    /// After the last entry of this file.
    After(ArchiveFile),
    /// The archive is ahead of the member. Either the member lags, or its directory is an older
    /// copy.
    ArchiveAhead,
    /// In a new series.
    NewSeries,
}

/// A member's evidence about its own log.
pub(super) struct LogEvidence<'a> {
    pub(super) view: &'a View,
    pub(super) backlog: &'a UploadBacklog,
    /// The newest file that has been proven to be the member's own. The backlog may have forgotten
    /// its hash.
    pub(super) newest_own_file: Option<&'a ArchiveFile>,
}

impl LogEvidence<'_> {
    /// The entry's hash decides if the backlog has it.
    fn judge_last_entry(&self, file: &ArchiveFile) -> Verdict {
        let is_known_own =
            self.newest_own_file.is_some_and(|own_file| own_file.end_hash == file.end_hash);
        match self.backlog.entry_hash(file.end.index) {
            Some(hash) if hash == file.end_hash => Verdict::Own,
            Some(hash) if hash.contradicts(file.end_hash) => Verdict::Unproven,
            _ if is_known_own => Verdict::Own,
            // Terms never fall in a log, so a later entry of an earlier term is one of another log.
            _ if file.end.index > self.view.applied() && file.term >= self.view.term() => {
                Verdict::Ahead
            }
            _ => Verdict::Unproven,
        }
    }

    /// Whether the member is known to have applied the last entry of `file`.
    pub(super) fn has_applied(&self, file: &ArchiveFile) -> bool {
        self.judge_last_entry(file) == Verdict::Own
    }

    /// Oldest first.
    pub(super) fn series_of_own_timeline<'a>(&self, catalogue: &'a Catalogue) -> Vec<&'a Series> {
        let mut all_series = catalogue.series();
        all_series.retain(|series| series.id().belongs_to(self.view.members().history()));
        all_series
    }

    pub(super) fn find_newest_own(&self, catalogue: &Catalogue) -> Option<ArchiveFile> {
        let newest =
            |series: &Series| series.files().iter().rfind(|it| self.has_applied(it)).copied();
        self.series_of_own_timeline(catalogue)
            .into_iter()
            .filter_map(newest)
            .max_by_key(|file| file.end.index)
    }

    /// The member may continue `series` only if it ends with one of its own files, because
    /// otherwise another copy of the cluster may be adding to it.
    pub(super) fn resume_point_in(&self, series: &Series) -> ResumePoint {
        let end_index = series.newest().end.index;
        let mut last_files =
            series.files().iter().rev().take_while(|file| file.end.index == end_index);
        match last_files.find(|file| self.has_applied(file)) {
            Some(own_file) => ResumePoint::After(*own_file),
            None if self.judge_last_entry(series.newest()) == Verdict::Ahead => {
                ResumePoint::ArchiveAhead
            }
            None => ResumePoint::NewSeries,
        }
    }

    /// Continues whichever series of the member's timeline ends with the newest own file.
    pub(super) fn resume_point(&self, catalogue: &Catalogue) -> ResumePoint {
        let points: Vec<ResumePoint> = self
            .series_of_own_timeline(catalogue)
            .into_iter()
            .map(|series| self.resume_point_in(series))
            .collect();
        let continuable_files = points.iter().filter_map(|point| match point {
            ResumePoint::After(file) => Some(*file),
            _ => None,
        });
        match continuable_files.max_by_key(|file| file.end.index) {
            Some(newest) => ResumePoint::After(newest),
            None if points.contains(&ResumePoint::ArchiveAhead) => ResumePoint::ArchiveAhead,
            None => ResumePoint::NewSeries,
        }
    }

    /// Where uploads continue while `base` is being uploaded. That is after `base` if its series is
    /// empty, or ends with an earlier entry of this member's log.
    pub(super) fn resume_point_after_base(
        &self,
        catalogue: &Catalogue,
        base: &ArchiveFile,
    ) -> ResumePoint {
        // The history may have changed meanwhile, for example at the end of a migration.
        if !base.series.belongs_to(self.view.members().history()) {
            return ResumePoint::NewSeries;
        }
        match catalogue.get(base.series).map(|series| self.resume_point_in(series)) {
            None => ResumePoint::After(*base),
            Some(ResumePoint::After(file)) if file.end.index < base.end.index => {
                ResumePoint::After(*base)
            }
            Some(point) => point,
        }
    }

    /// The newest own file that a single private key restores: all files back to a base are
    /// encrypted for the same keys.
    pub(super) fn newest_restorable(&self, series: &Series) -> Option<ArchiveFile> {
        let newest_own_from = |span: &RestorableSpan, base: &ArchiveFile| {
            let logs = span
                .logs_after(base)
                .iter()
                .take_while(|log| log.public_keys_checksum == base.public_keys_checksum);
            [base].into_iter().chain(logs).filter(|file| self.has_applied(file)).last().copied()
        };
        let newest_in_span = |span: &RestorableSpan| {
            span.bases.iter().rev().find_map(|base| newest_own_from(span, base))
        };
        series.spans().iter().filter_map(newest_in_span).max_by_key(|file| file.end.index)
    }
}
