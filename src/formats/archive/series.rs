//! The files of one series, and the moments that can be restored from them.
//!
//! A [`RestorableSpan`] is a base with the logs that follow it without a gap: each moment in it can
//! be restored. A log follows a file only if it names that file's hash. So a span never mixes the
//! entries of two clusters, even if both have uploaded at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use thiserror::Error;
use urd_archive_settings::UtcTime;
use urd_base::ids::{Index, Revision};

use super::entry_hash::EntryHash;
use super::file_name::{
    ArchiveFile, ArchiveFileKind, Moment, RestorePriority, SeriesDescent, SeriesId,
};

/// A range of history that can be restored at any entry: a base snapshot, and the files that follow
/// it without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorableSpan {
    /// Oldest first, and never empty.
    pub(super) bases: Vec<ArchiveFile>,
    /// Oldest first.
    pub(super) logs: Vec<ArchiveFile>,
}

/// The files that a restore reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreFiles {
    pub base: ArchiveFile,
    /// The logs after `base`, oldest first.
    pub logs: Vec<ArchiveFile>,
    /// A restore to a time has the entries up to here, even if a wrong clock has given them later
    /// times.
    pub(super) certain_until: Index,
}

impl RestoreFiles {
    pub(super) fn iter(&self) -> impl Iterator<Item = &ArchiveFile> {
        [&self.base].into_iter().chain(&self.logs)
    }
}

impl RestorableSpan {
    pub fn begin(&self) -> Moment {
        self.oldest_base().end
    }

    pub fn end(&self) -> Moment {
        self.newest().end
    }

    /// The file with the last entry.
    pub fn newest(&self) -> ArchiveFile {
        let base = *self.bases.last().expect("invariant: a span has a base");
        self.logs.last().copied().filter(|log| log.end.index > base.end.index).unwrap_or(base)
    }

    /// All files in the order of the log, beginning with a base.
    pub fn files(&self) -> Vec<ArchiveFile> {
        let mut files = [self.bases.as_slice(), &self.logs].concat();
        files.sort_unstable_by_key(sort_key);
        files
    }

    fn oldest_base(&self) -> ArchiveFile {
        *self.bases.first().expect("invariant: a span has a base")
    }

    /// The logs to replay on `base`. The first may begin with entries that `base` already has.
    pub(super) fn logs_after(&self, base: &ArchiveFile) -> &[ArchiveFile] {
        &self.logs[self.logs.partition_point(|log| log.end.index <= base.end.index)..]
    }

    /// The newest base snapshot, and the log files after it.
    pub(super) fn files_to_restore_end(&self) -> RestoreFiles {
        self.files_from_newest_base(|_| true)
    }

    /// The newest base snapshot that satisfies `is_before`, or else the oldest one, and the log
    /// files after it.
    pub(super) fn files_from_newest_base(
        &self,
        is_before: impl Fn(Moment) -> bool,
    ) -> RestoreFiles {
        let base = self
            .bases
            .iter()
            .rfind(|base| is_before(base.end))
            .copied()
            .unwrap_or(self.oldest_base());
        RestoreFiles { base, logs: self.logs_after(&base).to_vec(), certain_until: base.end.index }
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
        "the archive lacks a file: it goes up to revision {} (its newest known file is {}), but nothing after revision {} of {} \
         (entry {}) can be restored. Add the missing file, or wait if the member is writing a copy of its data (a base), or \
         choose the last complete state with --to-revision={}",
        newest.end.revision, newest.name(), reached.revision, reached.time, reached.index, reached.revision
    )]
    Incomplete { reached: Moment, newest: Box<ArchiveFile> },
    #[error(
        "revision {revision} is not in the archive, which has revisions {}",
        format_ranges(spans)
    )]
    Revision {
        revision: Revision,
        /// First and last revision of each range that can be restored.
        spans: Vec<(Revision, Revision)>,
    },
    #[error("the state of {time} is not in the archive, which has times {}", format_ranges(spans))]
    Time {
        time: UtcTime,
        /// First and last time of each range that can be restored.
        spans: Vec<(UtcTime, UtcTime)>,
    },
    #[error(
        "the time {time} is ambiguous, because a member's clock has jumped, or the member was \
         down or cut off. The candidates are {}. Look for the change with `urdutl \
         archive log`, and choose a revision with urdutl's --to-revision, or the server's --restore-to",
        format_candidates(candidates)
    )]
    AmbiguousTime {
        time: UtcTime,
        /// The first and the last moment of each part of the log that the time may name.
        candidates: Vec<(Moment, Moment)>,
    },
    /// The user must name a timeline. `timelines` describes each one that comes into question.
    #[error(
        "{reason}. Name one with urdutl's --timeline, or the server's --restore-timeline: {}",
        timelines.join("; ")
    )]
    NeedsName { reason: String, timelines: Vec<String> },
}

fn format_ranges(spans: &[(impl Display, impl Display)]) -> String {
    let spans: Vec<_> = spans.iter().map(|(from, to)| format!("{from} to {to}")).collect();
    spans.join(", ")
}

fn format_candidates(candidates: &[(Moment, Moment)]) -> String {
    let format = |(first, last): &(Moment, Moment)| match first.index == last.index {
        true => format!("revision {} (of {})", first.revision, first.time),
        false => format!(
            "revisions {} (of {}) to {} (of {})",
            first.revision, first.time, last.revision, last.time
        ),
    };
    candidates.iter().map(format).collect::<Vec<_>>().join(", and ")
}

/// An entry's index and hash. A file ends with such an entry, and a log continues after one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EntryId {
    index: Index,
    hash: EntryHash,
}

fn last_entry_of(file: &ArchiveFile) -> EntryId {
    EntryId { index: file.end.index, hash: file.end_hash }
}

/// The entry that `log` continues.
fn entry_before(log: &ArchiveFile) -> EntryId {
    EntryId { index: Index(log.first_index.0.saturating_sub(1)), hash: log.previous_hash }
}

/// The sort key of files. A log sorts before a base snapshot that ends with the same entry.
pub(super) type FileOrder =
    (u64, Index, ArchiveFileKind, UtcTime, EntryHash, Index, EntryHash, u32, RestorePriority);

/// Orders the files of a series by their last entries. The other fields break ties, so that the key
/// identifies a file.
pub(super) fn sort_key(file: &ArchiveFile) -> FileOrder {
    (
        file.legacy_timeline,
        file.end.index,
        file.kind,
        file.end.time,
        file.end_hash,
        file.first_index,
        file.previous_hash,
        file.public_keys_checksum,
        file.restore_priority,
    )
}

/// The complete files of a series, ordered by their last entries. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    pub(super) files: Vec<ArchiveFile>,
}

impl Series {
    pub fn id(&self) -> SeriesId {
        self.newest().series
    }

    pub fn files(&self) -> &[ArchiveFile] {
        &self.files
    }

    /// The file with the last entry, whether it can be restored or not.
    pub fn newest(&self) -> &ArchiveFile {
        self.files.last().expect("invariant: a series has a file")
    }

    /// `None` if the series has no base, or has legacy names.
    pub fn descent(&self) -> Option<SeriesDescent> {
        self.files.iter().find_map(ArchiveFile::known_descent)
    }

    /// Falls back to the time of the oldest file if the descent is unknown.
    pub fn began_at(&self) -> UtcTime {
        let oldest = self.files.first().map(|oldest| oldest.end.time);
        self.descent().map(|descent| descent.began_at).or(oldest).unwrap_or_default()
    }

    /// The spans, ordered by their ends. Each ends with a file that no log continues.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        if let Some(spans) = self.legacy_spans() {
            return spans;
        }
        let restorable = RestorableFiles::of(&self.files);
        let file_ends: BTreeSet<EntryId> =
            restorable.bases.keys().chain(restorable.logs.keys()).copied().collect();
        let continued: BTreeSet<EntryId> =
            restorable.logs.values().map(|log| entry_before(log)).collect();
        file_ends.difference(&continued).map(|end| restorable.span_to(*end)).collect()
    }

    /// The part of the series that leads to the file whose last entry has this `hash`. `None` if
    /// that cannot be restored.
    pub(super) fn up_to(&self, hash: EntryHash) -> Option<Self> {
        let last_entry = last_entry_of(self.files.iter().find(|file| file.end_hash == hash)?);
        let restorable = RestorableFiles::of(&self.files);
        if !restorable.can_restore(last_entry) {
            return None;
        }
        Some(Self { files: restorable.span_to(last_entry).files() })
    }

    /// A file that also has the last index of `span`, but ends with another entry. A continuation
    /// would begin after that index, so two members have uploaded at the same time.
    pub fn overlapping_file(&self, span: &RestorableSpan) -> Option<&ArchiveFile> {
        let last_file = span.newest();
        self.files.iter().rfind(|other| {
            other.end_hash != last_file.end_hash
                && (other.first_index..=other.end.index).contains(&last_file.end.index)
        })
    }

    pub(super) fn plan_newest(
        &self,
        newest_at_shutdown: Option<ArchiveFile>,
    ) -> Result<RestoreFiles, NotArchived> {
        let newest_span = self.spans().pop().ok_or(NotArchived::Nothing)?;
        self.check_complete(&newest_span, newest_at_shutdown)?;
        Ok(newest_span.files_to_restore_end())
    }

    pub(super) fn plan_revision(&self, revision: Revision) -> Result<RestoreFiles, NotArchived> {
        let spans = self.spans();
        if spans.is_empty() {
            return Err(NotArchived::Nothing);
        }
        // A base at exactly `revision` may lack history: a compaction can precede it without
        // raising the revision.
        let span = self.span_with_revision(&spans, revision)?;
        Ok(span.files_from_newest_base(|base| base.revision < revision))
    }

    /// Fails if a known file ends after `newest_span`, because that proves a gap.
    /// `newest_at_shutdown` is the file that the member recorded when it stopped.
    pub(super) fn check_complete(
        &self,
        newest_span: &RestorableSpan,
        newest_at_shutdown: Option<ArchiveFile>,
    ) -> Result<(), NotArchived> {
        let reached = newest_span.end();
        let listed = *self.newest();
        let newest = newest_at_shutdown
            .map_or(listed, |recorded| std::cmp::max_by_key(listed, recorded, sort_key));
        if (newest.legacy_timeline, newest.end.index)
            > (newest_span.newest().legacy_timeline, reached.index)
        {
            return Err(NotArchived::Incomplete { reached, newest: Box::new(newest) });
        }
        Ok(())
    }

    /// The newest span that has `revision`.
    fn span_with_revision<'a>(
        &self,
        spans: &'a [RestorableSpan],
        revision: Revision,
    ) -> Result<&'a RestorableSpan, NotArchived> {
        let has_target = |span: &&RestorableSpan| {
            (span.begin().revision..=span.end().revision).contains(&revision)
                && !self.is_superseded_at(span, revision)
        };
        spans.iter().rfind(has_target).ok_or_else(|| NotArchived::Revision {
            revision,
            spans: spans.iter().map(|span| (span.begin().revision, span.end().revision)).collect(),
        })
    }
}

/// Every base, and every log that continues a restorable file, by its last entry.
#[derive(Default)]
struct RestorableFiles<'a> {
    bases: BTreeMap<EntryId, Vec<ArchiveFile>>,
    logs: BTreeMap<EntryId, &'a ArchiveFile>,
}

impl<'a> RestorableFiles<'a> {
    /// `files` must be ordered by their last entries.
    fn of(files: &'a [ArchiveFile]) -> Self {
        let mut restorable = Self::default();
        for file in files {
            if file.kind == ArchiveFileKind::Base {
                restorable.bases.entry(last_entry_of(file)).or_default().push(*file);
            } else if restorable.can_restore(entry_before(file)) {
                restorable.logs.insert(last_entry_of(file), file);
            }
        }
        restorable
    }

    fn can_restore(&self, entry: EntryId) -> bool {
        self.logs.contains_key(&entry) || self.bases.contains_key(&entry)
    }

    /// Follows the logs backwards from `entry`, which must be restorable. An entry may have several
    /// bases, for example after the encryption keys have changed.
    fn span_to(&self, mut entry: EntryId) -> RestorableSpan {
        let mut span = RestorableSpan { bases: Vec::new(), logs: Vec::new() };
        loop {
            span.bases.extend(self.bases.get(&entry).into_iter().flatten().rev());
            // The index must fall with each log, so that this loop ends.
            let log = self.logs.get(&entry).filter(|log| entry_before(log).index < entry.index);
            let Some(log) = log else { break };
            span.logs.push(**log);
            entry = entry_before(log);
        }
        span.bases.reverse();
        span.logs.reverse();
        span
    }
}
