//! Decides which files have this member's own entries, and so where its uploads may continue.

use urd_store::View;

use super::backlog::Backlog;
use crate::archive::catalogue::Catalogue;
use crate::archive::piece::{ArchiveFile, SeriesId};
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
pub(super) enum Place {
    /// After the last entry of this file.
    After(ArchiveFile),
    /// The archive is ahead of the member. Either the member lags, or its directory is an older copy.
    Behind,
    /// In a new series.
    NewSeries,
}

/// A member's evidence about its own log.
pub(super) struct Evidence<'a> {
    pub(super) view: &'a View,
    pub(super) backlog: &'a Backlog,
    /// The newest file that has been proven to be the member's own. The backlog may have forgotten its link.
    pub(super) proven: Option<&'a ArchiveFile>,
}

impl Evidence<'_> {
    /// Whether the member has applied the last entry of the archive file `piece`. The link, a hash of that entry, decides as long
    /// as the member knows its own. Numbered files, of releases up to 0.2.0, have no link.
    fn judge(&self, piece: &ArchiveFile) -> Verdict {
        let is_proven = self.proven.is_some_and(|proven| proven.link == piece.link);
        match self.backlog.link(piece.end.index) {
            _ if piece.is_numbered() => Verdict::Unproven,
            Some(link) if link == piece.link => Verdict::Own,
            Some(link) if link.contradicts(piece.link) => Verdict::Unproven,
            _ if is_proven => Verdict::Own,
            // Terms never fall in a log, so a later entry of an earlier term is one of another log.
            _ if piece.end.index > self.view.applied() && piece.term >= self.view.term() => {
                Verdict::Ahead
            }
            _ => Verdict::Unproven,
        }
    }

    pub(super) fn is_own(&self, piece: &ArchiveFile) -> bool {
        self.judge(piece) == Verdict::Own
    }

    /// The series of the member's timeline, in the order in which they began.
    pub(super) fn related<'a>(&self, catalogue: &'a Catalogue) -> Vec<&'a Series> {
        let own = SeriesId::of(self.view.members().history(), 0);
        let mut all = catalogue.series();
        all.retain(|series| series.id().has_timeline_of(own));
        all
    }

    /// The member's newest own file in its timeline.
    pub(super) fn newest_own(&self, catalogue: &Catalogue) -> Option<ArchiveFile> {
        let newest = |series: &Series| series.pieces().iter().rfind(|it| self.is_own(it)).copied();
        self.related(catalogue).into_iter().filter_map(newest).max_by_key(|piece| piece.end.index)
    }

    /// Where the member may continue `series`: only after a file at its end whose last entry the member has applied. `Behind` if
    /// the member may still get that entry. Otherwise another copy of the data may be using the series.
    pub(super) fn place_in(&self, series: &Series) -> Place {
        let end = series.newest().end.index;
        let mut ends = series.pieces().iter().rev().take_while(|piece| piece.end.index == end);
        match ends.find(|piece| self.is_own(piece)) {
            Some(own) => Place::After(*own),
            None if self.judge(series.newest()) == Verdict::Ahead => Place::Behind,
            None => Place::NewSeries,
        }
    }

    /// Where the member's uploads continue, among the series of its timeline: after its newest own file that ends one.
    /// Without such a file, `Behind` if a series is ahead of the member, and else `NewSeries`.
    pub(super) fn place(&self, catalogue: &Catalogue) -> Place {
        let places = self.related(catalogue).into_iter().map(|series| self.place_in(series));
        let rank = |place: &Place| match place {
            Place::After(piece) => (Some(piece.end.index), true),
            Place::Behind => (None, true),
            Place::NewSeries => (None, false),
        };
        places.max_by_key(rank).unwrap_or(Place::NewSeries)
    }

    /// Where the member's uploads continue while `base` (a snapshot) is being uploaded: after it, unless its series has another
    /// end by now. `NewSeries` if the member has left that timeline. The series may have no file yet.
    pub(super) fn place_after_base(&self, catalogue: &Catalogue, base: &ArchiveFile) -> Place {
        if !base.series.has_timeline_of(SeriesId::of(self.view.members().history(), 0)) {
            return Place::NewSeries;
        }
        match catalogue.get(base.series).map(|series| self.place_in(series)) {
            None => Place::After(*base),
            Some(Place::After(piece)) if piece.end.index < base.end.index => Place::After(*base),
            Some(place) => place,
        }
    }

    /// The newest file in `series` whose entries the member has applied, and that one private key restores: it and all files back
    /// to a base (a snapshot) are encrypted for the same keys.
    pub(super) fn restorable(&self, series: &Series) -> Option<ArchiveFile> {
        let from_base = |span: &RestorableSpan, base: &ArchiveFile| {
            let logs = span.logs_after(base).iter().take_while(|log| log.keys == base.keys);
            [base].into_iter().chain(logs).filter(|piece| self.is_own(piece)).last().copied()
        };
        let in_span =
            |span: &RestorableSpan| span.bases.iter().rev().find_map(|base| from_base(span, base));
        series.spans().iter().filter_map(in_span).max_by_key(|piece| piece.end.index)
    }
}
