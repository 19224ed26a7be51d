//! Decides which files a member removes. They all belong to the series that it continues.
//!
//! Two copies of a cluster that upload at the same moment may both add to one series. So a file expires only if links lead back
//! to it from the member's own entries, and no span of the other copy needs it.

use std::collections::{BTreeMap, BTreeSet};

use super::ownership::Evidence;
use crate::archive::link::EntryLink;
use crate::archive::piece::{ArchiveFile, ArchiveFileKind};
use crate::archive::series::{FileOrder, Series, order};
use crate::archive::time::UtcTime;

/// Most removals that may fail after one check of the archive.
const REFUSALS_MAX: u64 = 3;

/// The expired files that wait for their removal.
#[derive(Default)]
pub(super) struct Removals {
    /// The next one is last.
    waiting: Vec<ArchiveFile>,
    /// The expired files whose removal has failed, each with the value of `refusals` after its last attempt.
    refused: BTreeMap<FileOrder, u64>,
    /// The links of the files that were last found expired. The files that led to them may be gone by now.
    own: BTreeSet<EntryLink>,
    refusals: u64,
}

impl Removals {
    /// The files of `series` that no restore to a moment after `old` needs. None expire unless `newest`, the member's own file at
    /// the end of the series, can be restored. A file is the member's own if the member has applied its entries; others stay.
    pub(super) fn expired(
        &self,
        series: &Series,
        newest: &ArchiveFile,
        evidence: &Evidence<'_>,
        old: UtcTime,
    ) -> Vec<ArchiveFile> {
        let spans = series.spans();
        let Some(current) = spans.iter().find(|span| span.newest().link == newest.link) else {
            return Vec::new();
        };
        let own = self.own_links(series, evidence);
        let mut kept = BTreeSet::new();
        let mut bases = current.bases.clone();
        let mut repeated = BTreeSet::new();
        for span in spans.iter().filter(|span| *span != current) {
            let end = span.newest();
            match series.rival_of(span) {
                // Another copy of the cluster wrote the end of this range. Keep the files that restore it.
                _ if !own.contains(&end.link) => {
                    let (base, logs) = span.files_from(|_| true);
                    kept.extend([&base].into_iter().chain(&logs).map(order));
                }
                // A log of the current range has the last entry of this one again, so its last file is a repeated upload.
                Some(rival) if current.logs.contains(rival) => {
                    repeated.insert(order(&end));
                }
                Some(_) => {}
                None => bases.extend(&span.bases),
            }
        }
        let old_bases = bases.iter().filter(|base| base.end.time <= old);
        let oldest_needed = old_bases.max_by_key(|base| order(base));
        let is_old = |piece: &ArchiveFile| {
            oldest_needed.is_some_and(|base| match piece.kind {
                ArchiveFileKind::Log => piece.end.index <= base.end.index,
                ArchiveFileKind::Base => order(piece) < order(base),
            })
        };
        let is_expired = |piece: &&ArchiveFile| {
            let is_free = own.contains(&piece.link) && !kept.contains(&order(piece));
            is_free && (is_old(piece) || repeated.contains(&order(piece)))
        };
        series.pieces().iter().filter(is_expired).copied().collect()
    }

    /// The links (hashes of the last entries) of the files whose entries the member has applied. A file that an own file
    /// continues is an own one too.
    fn own_links(&self, series: &Series, evidence: &Evidence<'_>) -> BTreeSet<EntryLink> {
        let mut own = self.own.clone();
        for piece in series.pieces().iter().rev() {
            if own.contains(&piece.link) || evidence.is_own(piece) {
                own.extend([piece.link, piece.before]);
            }
        }
        own
    }

    /// Sets the expired files that wait for their removal. Those whose removal has failed before come last, so that they do not
    /// hold up the others.
    pub(super) fn replace(&mut self, mut pieces: Vec<ArchiveFile>) {
        let orders: BTreeSet<FileOrder> = pieces.iter().map(order).collect();
        self.refused.retain(|refused, _| orders.contains(refused));
        pieces.sort_by_cached_key(|piece| self.refused.get(&order(piece)).copied());
        pieces.reverse();
        self.own = pieces.iter().map(|piece| piece.link).collect();
        self.waiting = pieces;
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    pub(super) fn take_next(&mut self) -> Option<ArchiveFile> {
        self.waiting.pop()
    }

    /// Records a failed removal. Returns whether no other file is known to be refused.
    pub(super) fn record_refusal(&mut self, piece: &ArchiveFile) -> bool {
        let is_first = self.refused.is_empty();
        self.refusals += 1;
        self.refused.insert(order(piece), self.refusals);
        // After a few failures, remove nothing until the next check of the archive.
        if self.refusals.is_multiple_of(REFUSALS_MAX) {
            self.clear();
        }
        is_first
    }
}
