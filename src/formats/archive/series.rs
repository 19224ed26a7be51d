//! The files of one series, and the moments that can be restored from them.
//!
//! A [`RestorableSpan`] is a base with the logs that follow it without a gap: each moment in it can be restored. A log follows a
//! file only if it names that file's link. So a span never mixes the entries of two clusters, even if both have uploaded at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use thiserror::Error;
use urd_base::ids::{Index, Revision};

use super::link::EntryLink;
use super::piece::{ArchiveFile, ArchiveFileKind, Descent, Moment, SeriesId, Standing};
use super::time::UtcTime;

/// The point in the store's history that a restore must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    /// The state after the newest archived entry.
    Newest,
    /// Restore the store as it was when it first reached this revision.
    Revision(Revision),
    /// The state after the last entry that was applied until this time.
    Time(UtcTime),
}

/// A range of history that can be restored at any entry: a base snapshot, and the files that follow it without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorableSpan {
    /// The base snapshots in this gapless part of the archive, oldest first; at least one.
    pub(super) bases: Vec<ArchiveFile>,
    /// The log files in this gapless part of the archive, oldest first.
    pub(super) logs: Vec<ArchiveFile>,
}

impl RestorableSpan {
    pub fn begin(&self) -> Moment {
        self.base().end
    }

    pub fn end(&self) -> Moment {
        self.newest().end
    }

    /// The file that has the last raft entry of this gapless part of the archive.
    pub fn newest(&self) -> ArchiveFile {
        let base = *self.bases.last().expect("invariant: a span has a base");
        self.logs.last().copied().filter(|log| log.end.index > base.end.index).unwrap_or(base)
    }

    fn base(&self) -> ArchiveFile {
        *self.bases.first().expect("invariant: a span has a base")
    }

    pub(super) fn logs_after(&self, base: &ArchiveFile) -> &[ArchiveFile] {
        self.logs.split_at(self.logs.partition_point(|log| log.end.index <= base.end.index)).1
    }

    /// The newest base snapshot that satisfies `is_before`, or else the oldest one, and the log files after it.
    pub(super) fn files_from(
        &self,
        is_before: impl Fn(Moment) -> bool,
    ) -> (ArchiveFile, Vec<ArchiveFile>) {
        let base = self.bases.iter().rev().find(|base| is_before(base.end));
        let base = base.copied().unwrap_or(self.base());
        (base, self.logs_after(&base).to_vec())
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
    Incomplete { reached: Moment, newest: Box<ArchiveFile> },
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
        time: UtcTime,
        /// First and last time of each range that can be restored.
        spans: Vec<(UtcTime, UtcTime)>,
    },
    /// The user must name a timeline. `timelines` describes each one that comes into question.
    #[error(
        "{reason}. Name one with urdutl's --timeline, or the server's --restore-timeline: {}",
        timelines.join("; ")
    )]
    NeedsName { reason: String, timelines: Vec<String> },
}

fn list(spans: &[(impl Display, impl Display)]) -> String {
    let spans: Vec<_> = spans.iter().map(|(from, to)| format!("{from} to {to}")).collect();
    spans.join(", ")
}

/// The state after an entry, which files end with and logs begin with.
type Node = (Index, EntryLink);

fn end_of(piece: &ArchiveFile) -> Node {
    (piece.end.index, piece.link)
}

fn begin_of(log: &ArchiveFile) -> Node {
    (Index(log.first.0.saturating_sub(1)), log.before)
}

/// The sort key of files. A log sorts before a base snapshot that ends with the same entry.
pub(super) type FileOrder =
    (u64, Index, ArchiveFileKind, UtcTime, EntryLink, Index, EntryLink, u32, Standing);

pub(super) fn order(piece: &ArchiveFile) -> FileOrder {
    let ArchiveFile { number, kind, first, end, link, before, keys, standing, .. } = *piece;
    (number, end.index, kind, end.time, link, first, before, keys, standing)
}

/// The complete files of a series, ordered by their last entries. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    pub(super) pieces: Vec<ArchiveFile>,
}

impl Series {
    pub fn id(&self) -> SeriesId {
        self.newest().series
    }

    pub fn pieces(&self) -> &[ArchiveFile] {
        &self.pieces
    }

    /// The file with the last entry, whether it can be restored or not.
    pub fn newest(&self) -> &ArchiveFile {
        self.pieces.last().expect("invariant: a series has a file")
    }

    /// Where the series comes from. `None` if it has no base, or numbered names.
    pub fn descent(&self) -> Option<Descent> {
        let base =
            self.pieces.iter().find(|it| it.kind == ArchiveFileKind::Base && !it.is_numbered());
        base.map(|base| base.descent)
    }

    /// When the series began, as far as its files show.
    pub fn since(&self) -> UtcTime {
        let oldest = self.pieces.first().map(|oldest| oldest.end.time);
        self.descent().map(|descent| descent.since).or(oldest).unwrap_or_default()
    }

    /// The ranges of history that can be restored, ordered by their ends. Each is a base (a snapshot) with the logs that follow
    /// it without a gap, and ends with a file that no log continues.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        if self.newest().is_numbered() {
            return self.numbered_spans();
        }
        let reached = Reached::of(&self.pieces);
        let continued: BTreeSet<Node> = reached.logs.values().map(|log| begin_of(log)).collect();
        let nodes = reached.bases.keys().chain(reached.logs.keys());
        let ends: BTreeSet<&Node> = nodes.filter(|node| !continued.contains(*node)).collect();
        ends.into_iter().map(|end| reached.span_to(*end)).collect()
    }

    /// The part of the series that leads to the file whose last entry has the hash `link`. `None` if that cannot be restored.
    pub(super) fn up_to(&self, link: EntryLink) -> Option<Self> {
        let end = end_of(self.pieces.iter().find(|piece| piece.link == link)?);
        let reached = Reached::of(&self.pieces);
        if !reached.has(end) {
            return None;
        }
        let RestorableSpan { bases, logs } = reached.span_to(end);
        let mut pieces = [bases, logs].concat();
        pieces.sort_unstable_by_key(order);
        Some(Self { pieces })
    }

    /// A file that goes past the end of `span` without continuing it. Two members have then uploaded at the same moment.
    pub fn rival_of(&self, span: &RestorableSpan) -> Option<&ArchiveFile> {
        let end = span.newest();
        self.pieces.iter().rfind(|other| {
            other.link != end.link && (other.first..=other.end.index).contains(&end.end.index)
        })
    }

    /// The restorable ranges among the numbered files of releases up to 0.2.0. Their names have no hashes of entries, so files
    /// with the same number follow each other by their indexes alone.
    fn numbered_spans(&self) -> Vec<RestorableSpan> {
        let mut spans: Vec<RestorableSpan> = Vec::new();
        for (place, base) in self.pieces.iter().enumerate() {
            if base.kind != ArchiveFileKind::Base {
                continue;
            }
            if let Some(span) = spans.last_mut()
                && span.base().number == base.number
                && span.end().index >= base.end.index
            {
                span.bases.push(*base);
                continue;
            }
            let mut logs = Vec::new();
            let mut end = base.end.index;
            for log in self.pieces.iter().skip(place) {
                let is_log = log.kind == ArchiveFileKind::Log && log.number == base.number;
                if is_log && log.first <= end.next() && log.end.index > end {
                    end = log.end.index;
                    logs.push(*log);
                }
            }
            spans.push(RestorableSpan { bases: vec![*base], logs });
        }
        spans
    }

    /// The files that restore `target`: a base snapshot, and the logs after it. `last` is the series' newest file as of the
    /// member's shutdown: if the series ends before it, files were lost.
    pub fn plan(
        &self,
        target: RestoreTarget,
        last: Option<ArchiveFile>,
    ) -> Result<(ArchiveFile, Vec<ArchiveFile>), NotArchived> {
        let spans = self.spans();
        let Some(newest) = spans.last() else { return Err(NotArchived::Nothing) };
        // Look for a file that ends after the newest restorable entry: it proves that the archive has a gap.
        let reached = newest.end();
        let is_later = |piece: &ArchiveFile| {
            (piece.number, piece.end.index) > (newest.base().number, reached.index)
        };
        let later = [*self.newest()].into_iter().chain(last).filter(is_later).max_by_key(order);
        let complete = match later {
            Some(newest) => Err(NotArchived::Incomplete { reached, newest: Box::new(newest) }),
            None => Ok(()),
        };
        match target {
            RestoreTarget::Newest => complete.map(|()| newest.files_from(|_| true)),
            RestoreTarget::Revision(revision) => {
                let bounds = |span: &RestorableSpan| (span.begin().revision, span.end().revision);
                let number = self.number_of(revision);
                let is_in = |span: &&RestorableSpan| {
                    Some(span.base().number) == number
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
            RestoreTarget::Time(time) => {
                if time > reached.time {
                    complete?;
                }
                let span = spans.iter().rfind(|span| span.begin().time <= time);
                let is_in = |span: &&RestorableSpan| *span == newest || time <= span.end().time;
                let span = span.filter(is_in).ok_or_else(|| NotArchived::Time {
                    time,
                    spans: spans.iter().map(|span| (span.begin().time, span.end().time)).collect(),
                })?;
                Ok(span.files_from(|base| base.time <= time))
            }
        }
    }

    /// The highest `ArchiveFile::number`, a branch of history in releases up to 0.2.0, whose files span `revision`, even if some
    /// are missing: files with lower numbers have other data at that revision.
    fn number_of(&self, revision: Revision) -> Option<u64> {
        let mut numbers = self.pieces.chunk_by(|one, other| one.number == other.number);
        let found = numbers.rfind(|pieces| {
            pieces.iter().any(|piece| piece.end.revision <= revision)
                && pieces.iter().any(|piece| piece.end.revision >= revision)
        });
        Some(found?.first()?.number)
    }
}

/// The files that can be restored, by the states that they end with.
#[derive(Default)]
struct Reached<'a> {
    bases: BTreeMap<Node, Vec<ArchiveFile>>,
    logs: BTreeMap<Node, &'a ArchiveFile>,
}

impl<'a> Reached<'a> {
    /// Finds the files that can be restored: each base (a snapshot), and each log that continues such a file. `pieces` must be
    /// ordered by their last entries.
    fn of(pieces: &'a [ArchiveFile]) -> Self {
        let mut reached = Self::default();
        for piece in pieces {
            if piece.kind == ArchiveFileKind::Base {
                reached.bases.entry(end_of(piece)).or_default().push(*piece);
            } else if reached.has(begin_of(piece)) {
                reached.logs.insert(end_of(piece), piece);
            }
        }
        reached
    }

    fn has(&self, node: Node) -> bool {
        self.logs.contains_key(&node) || self.bases.contains_key(&node)
    }

    /// The restorable range that ends at `node`, the index and hash of an entry. Follows the logs backwards, and collects the
    /// bases on the way. A restorable file must end at `node`.
    fn span_to(&self, mut node: Node) -> RestorableSpan {
        let mut span = RestorableSpan { bases: Vec::new(), logs: Vec::new() };
        loop {
            span.bases.extend(self.bases.get(&node).into_iter().flatten().rev());
            let log = self.logs.get(&node).filter(|log| begin_of(log).0 < node.0);
            let Some(log) = log else { break };
            span.logs.push(**log);
            node = begin_of(log);
        }
        span.bases.reverse();
        span.logs.reverse();
        span
    }
}
