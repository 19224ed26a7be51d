//! Decides which files a member removes. They all belong to the series that it continues, and have entries that it has applied.

use std::collections::BTreeSet;
use std::time::Duration;

use super::ownership::Evidence;
use crate::archive::piece::{Kind, Piece};
use crate::archive::series::{Series, order};
use crate::archive::time::Time;

/// The files of `series` that no restore to a moment of the last `retention` needs, oldest first. Empty unless `newest`, the
/// member's own file at the end of the series, can be restored.
pub(super) fn expired(
    series: &Series,
    newest: &Piece,
    evidence: &Evidence<'_>,
    now: Time,
    retention: Duration,
) -> Vec<Piece> {
    let spans = series.spans();
    let Some(own) = spans.iter().find(|span| span.newest().link == newest.link) else {
        return Vec::new();
    };
    // A rival has passed the end of some spans. Such an end is a repeated upload, or the last state of another copy of the data.
    let mut repeated = BTreeSet::new();
    let mut foreign = BTreeSet::new();
    let mut own_bases = own.bases.clone();
    for span in spans.iter().filter(|span| *span != own) {
        let end = span.newest();
        match series.rival_of(span) {
            None => own_bases.extend(&span.bases),
            Some(rival) if !evidence.is_own(&end) => {
                let (base, logs) = span.files_from(|_| true);
                foreign.extend([base, *rival].iter().chain(&logs).map(order));
            }
            Some(rival) if own.logs.contains(rival) => {
                repeated.insert(order(&end));
            }
            Some(_) => {}
        }
    }
    let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
    let old = own_bases.iter().filter(|base| base.end.time.0 <= now.0.saturating_sub(retention));
    let oldest_kept = old.max_by_key(|base| order(base));
    let is_old = |piece: &Piece| {
        oldest_kept.is_some_and(|base| match piece.kind {
            Kind::Log => piece.end.index <= base.end.index,
            Kind::Base => order(piece) < order(base),
        })
    };
    let is_expired = |piece: &&Piece| {
        (is_old(piece) || repeated.contains(&order(piece))) && !foreign.contains(&order(piece))
    };
    series.pieces().iter().filter(is_expired).copied().collect()
}

/// Most removals that may fail after one check of the archive.
const REFUSALS_MAX: usize = 3;

/// The expired files that wait for their removal.
#[derive(Default)]
pub(super) struct Removals {
    /// The next one is last.
    waiting: Vec<Piece>,
    /// Failed removals since no file was left to remove.
    refusals: usize,
}

impl Removals {
    /// Replaces the waiting files. Files whose removal was refused come last, so that they do not keep the others.
    pub(super) fn replace(&mut self, mut expired: Vec<Piece>) {
        if expired.is_empty() {
            self.refusals = 0;
        } else {
            let refused = self.refusals % expired.len();
            expired.rotate_left(refused);
            expired.reverse();
        }
        self.waiting = expired;
    }

    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    pub(super) fn take_next(&mut self) -> Option<Piece> {
        self.waiting.pop()
    }

    /// Records a failed removal. Returns whether it is the first since no file was left to remove.
    pub(super) fn record_refusal(&mut self) -> bool {
        self.refusals += 1;
        if self.refusals.is_multiple_of(REFUSALS_MAX) {
            self.clear();
        }
        self.refusals == 1
    }
}
