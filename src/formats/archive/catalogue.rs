//! The files of an archive, and the moments that can be restored from them.
//!
//! ```text
//! 0001-000000012345-000000012345-000000005000-20260301T120000.000Z.base    the state after entry 12345
//! 0001-000000012346-000000012399-000000005054-20260301T120010.000Z.log     entries 12346 to 12399
//! timeline  first entry  last entry   revision     time (the last two: after the last entry)
//! ```
//!
//! A file gets its name once it is complete and durable. Within a timeline each index is one entry. A new timeline begins
//! when the member's history differs from the archive's, for example after its disk was restored to an older state.
//!
//! A [`Span`] is a base with all entries that follow it without a gap: each moment in it can be restored.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use thiserror::Error;
use urd_base::ids::{Index, Revision};

use super::time::Time;

const BASE: &str = "base";
const LOG: &str = "log";

/// The kind of an archive file: a log of entries, or a base (a snapshot).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Log,
    /// A snapshot of the whole store after a raft entry.
    Base,
}

/// A point in the store's history: just after the raft entry `index` was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub index: Index,
    pub revision: Revision,
    /// When the member that wrote the archive applied the raft entry `index`.
    pub time: Time,
}

/// A file of an archive, as its name describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The file's branch of history, from 1. A new one begins when the member's history differs from the archived one, for
    /// example after its disk was restored to an older state.
    pub timeline: u64,
    pub kind: Kind,
    /// Index of a log file's first entry. For a base snapshot, the index of the last entry that it includes.
    pub first: Index,
    /// Index, revision and time of the file's last entry.
    pub end: Moment,
}

impl Piece {
    pub fn name(&self) -> String {
        let Piece { timeline, kind, first, end: Moment { index, revision, time } } = self;
        let kind = if *kind == Kind::Base { BASE } else { LOG };
        let time = time.compact();
        format!("{timeline:04}-{:012}-{:012}-{:012}-{time}.{kind}", first.0, index.0, revision.0)
    }

    /// Parses a file name. `None` if it is not one of an archive.
    pub fn parse(name: &str) -> Option<Self> {
        let (name, kind) = name.rsplit_once('.')?;
        let kind = match kind {
            BASE => Kind::Base,
            LOG => Kind::Log,
            _ => return None,
        };
        let mut parts = name.split('-');
        let mut number = || {
            let part = parts.next()?;
            part.bytes().all(|byte| byte.is_ascii_digit()).then(|| part.parse::<u64>().ok())?
        };
        let (timeline, first, last, revision) = (number()?, number()?, number()?, number()?);
        let time = Time::parse_compact(parts.next()?)?;
        let revision = Revision(i64::try_from(revision).ok()?);
        let is_range = first <= last && (kind == Kind::Log || first == last);
        (parts.next().is_none() && is_range).then_some(Self {
            timeline,
            kind,
            first: Index(first),
            end: Moment { index: Index(last), revision, time },
        })
    }
}

/// The point in the store's history that a restore must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The state after the newest archived entry.
    Newest,
    /// Restore the store as it was when it first reached this revision.
    Revision(Revision),
    /// The state after the last entry that was applied until this time.
    Time(Time),
}

/// A range of history that can be restored at any entry: a base snapshot, and the files that follow it without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The base snapshots in this gapless part of the archive, oldest first; at least one.
    bases: Vec<Piece>,
    /// The log files in this gapless part of the archive, oldest first.
    logs: Vec<Piece>,
}

impl Span {
    pub fn timeline(&self) -> u64 {
        self.base().timeline
    }

    pub fn begin(&self) -> Moment {
        self.base().end
    }

    pub fn end(&self) -> Moment {
        self.newest().end
    }

    /// The file that has the last raft entry of this gapless part of the archive.
    pub fn newest(&self) -> Piece {
        let base = self.newest_base();
        self.logs.last().copied().filter(|log| log.end.index > base.end.index).unwrap_or(base)
    }

    pub(crate) fn newest_base(&self) -> Piece {
        *self.bases.last().expect("invariant: a span has a base")
    }

    fn base(&self) -> Piece {
        *self.bases.first().expect("invariant: a span has a base")
    }

    /// The newest base snapshot that satisfies `is_before`, or else the oldest one, and the log files after it.
    pub(super) fn files_from(&self, is_before: impl Fn(Moment) -> bool) -> (Piece, Vec<Piece>) {
        let base = self.bases.iter().rev().find(|base| is_before(base.end));
        let base = base.copied().unwrap_or(self.base());
        let logs = self.logs.iter().filter(|log| log.end.index > base.end.index);
        (base, logs.copied().collect())
    }
}

/// Why the requested revision or time cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NotArchived {
    #[error(
        "the archive has no complete base yet, or its file is missing, so nothing can be restored from it"
    )]
    Nothing,
    /// A file is missing, so the archive cannot be restored up to its newest known entry.
    #[error(
        "the archive lacks a file: it goes up to revision {} ({}), but nothing after revision {} of {} (entry {}) can be \
         restored. Copy the missing file, or wait if the member is writing a base, or choose the last complete state with \
         --to-revision={}",
        newest.end.revision, newest.name(), reached.revision, reached.time, reached.index, reached.revision
    )]
    Incomplete { reached: Moment, newest: Piece },
    /// The requested revision is outside of all ranges that can be restored.
    #[error("revision {revision} is not in the archive, which has revisions {}", list(spans))]
    Revision {
        revision: Revision,
        /// First and last revision of each range that can be restored.
        spans: Vec<(Revision, Revision)>,
    },
    /// The requested time is outside of all ranges that can be restored.
    #[error("the state of {time} is not in the archive, which has times {}", list(spans))]
    Time {
        time: Time,
        /// First and last time of each range that can be restored.
        spans: Vec<(Time, Time)>,
    },
}

fn list(spans: &[(impl Display, impl Display)]) -> String {
    let spans: Vec<_> = spans.iter().map(|(from, to)| format!("{from} to {to}")).collect();
    spans.join(", ")
}

/// The complete files of an archive, ordered by timeline and last entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalogue(Vec<Piece>);

impl Catalogue {
    /// Lists the archive files in `directory`. Files with other names are ignored.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let mut pieces = Vec::new();
        for entry in fs::read_dir(directory)? {
            pieces.extend(entry?.file_name().to_str().and_then(Piece::parse));
        }
        Ok(pieces.into_iter().collect())
    }

    pub fn add(&mut self, piece: Piece) {
        let place = self.0.partition_point(|other| order(other) <= order(&piece));
        self.0.insert(place, piece);
    }

    pub fn remove(&mut self, pieces: &[Piece]) {
        let removed: BTreeSet<_> = pieces.iter().map(order).collect();
        self.0.retain(|piece| !removed.contains(&order(piece)));
    }

    pub fn pieces(&self) -> &[Piece] {
        &self.0
    }

    /// The ranges of history that can be restored, oldest first.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for base in self.0.iter().filter(|piece| piece.kind == Kind::Base) {
            if let Some(span) = spans.last_mut()
                && span.timeline() == base.timeline
                && span.end().index >= base.end.index
            {
                span.bases.push(*base);
                continue;
            }
            let mut end = base.end.index;
            let place = self.0.partition_point(|piece| order(piece) <= order(base));
            let logs = self.0.get(place..).unwrap_or_default().iter().filter(|log| {
                let follows = log.kind == Kind::Log
                    && log.timeline == base.timeline
                    && log.first <= end.next()
                    && log.end.index > end;
                end = if follows { log.end.index } else { end };
                follows
            });
            spans.push(Span { bases: vec![*base], logs: logs.copied().collect() });
        }
        spans
    }

    /// The files that restore `target`: a base snapshot, and the logs after it. `last` is the archive's newest file as of the
    /// member's shutdown: if the archive ends before it, files were lost.
    pub fn plan(
        &self,
        target: Target,
        last: Option<Piece>,
    ) -> Result<(Piece, Vec<Piece>), NotArchived> {
        let spans = self.spans();
        let Some(newest) = spans.last() else { return Err(NotArchived::Nothing) };
        // Look for a file that ends after the newest restorable entry: it proves that the archive has a gap.
        let reached = newest.end();
        let is_later =
            |piece: &Piece| (piece.timeline, piece.end.index) > (newest.timeline(), reached.index);
        let later =
            self.0.last().copied().into_iter().chain(last).filter(is_later).max_by_key(order);
        let complete =
            later.map_or(Ok(()), |newest| Err(NotArchived::Incomplete { reached, newest }));
        match target {
            Target::Newest => complete.map(|()| newest.files_from(|_| true)),
            Target::Revision(revision) => {
                let bounds = |span: &Span| (span.begin().revision, span.end().revision);
                let timeline = self.timeline_of(revision);
                let is_in = |span: &&Span| {
                    Some(span.timeline()) == timeline
                        && (bounds(span).0..=bounds(span).1).contains(&revision)
                };
                let span = spans.iter().rfind(is_in).ok_or_else(|| NotArchived::Revision {
                    revision,
                    spans: spans.iter().map(bounds).collect(),
                })?;
                // Prefer a base snapshot from before `revision`. A compaction does not raise the revision, so a snapshot at
                // `revision` may lack history that the store still had when it reached `revision`.
                Ok(span.files_from(|base| base.revision < revision))
            }
            Target::Time(time) => {
                if time > reached.time {
                    complete?;
                }
                let span = spans.iter().rfind(|span| span.begin().time <= time);
                let is_in = |span: &&Span| *span == newest || time <= span.end().time;
                let span = span.filter(is_in).ok_or_else(|| NotArchived::Time {
                    time,
                    spans: spans.iter().map(|span| (span.begin().time, span.end().time)).collect(),
                })?;
                Ok(span.files_from(|base| base.time <= time))
            }
        }
    }

    /// The newest timeline (branch of history) that spans `revision`, even if some of its files are missing: older timelines have
    /// other data at that revision. `None` if no timeline spans it.
    fn timeline_of(&self, revision: Revision) -> Option<u64> {
        let mut timelines = self.0.chunk_by(|one, other| one.timeline == other.timeline);
        let found = timelines.rfind(|pieces| {
            pieces.iter().any(|piece| piece.end.revision <= revision)
                && pieces.iter().any(|piece| piece.end.revision >= revision)
        });
        Some(found?.first()?.timeline)
    }

    /// The archive files that are not needed to restore any moment of the last `retention`. `current` is the raft index of a base
    /// snapshot that is still being written: log files that end at or after it are kept.
    pub fn expired(&self, now: Time, retention: Duration, current: Option<Index>) -> Vec<Piece> {
        let mut kept = self.clone();
        let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let is_old = |base: &&Piece| {
            base.kind == Kind::Base && base.end.time.0 <= now.0.saturating_sub(retention)
        };
        if retention > 0
            && let Some(oldest) = self.0.iter().rfind(is_old)
        {
            kept.0.retain(|piece| piece.kind == Kind::Log || order(piece) >= order(oldest));
        }
        let spans = kept.spans();
        let needed: BTreeSet<_> =
            spans.iter().flat_map(|span| span.bases.iter().chain(&span.logs)).map(order).collect();
        let is_needed = |piece: &Piece| {
            let is_current = current.is_some_and(|current| piece.end.index >= current);
            needed.contains(&order(piece)) || (is_current && piece.kind == Kind::Log)
        };
        self.0.iter().filter(|piece| !is_needed(piece)).copied().collect()
    }
}

impl FromIterator<Piece> for Catalogue {
    fn from_iter<T: IntoIterator<Item = Piece>>(pieces: T) -> Self {
        let mut pieces = Vec::from_iter(pieces);
        pieces.sort_unstable_by_key(order);
        Self(pieces)
    }
}

/// The sort key of archive files. A log sorts before a base snapshot that ends with the same entry.
fn order(piece: &Piece) -> (u64, Index, Kind) {
    (piece.timeline, piece.end.index, piece.kind)
}
