//! Lists the changes of keys in an archive, with their times.
//!
//! An entry has requests, and not their effects: a compare may fail, and a deletion names a range.
//! So the entries are applied to the last base before the first wanted moment, as in a restore.

use std::ops::{ControlFlow, RangeInclusive};

use urd_archive_settings::UtcTime;
use urd_base::ids::{Index, Revision};
use urd_store::{Store, StoredVersion};
use urd_wal::disk::Disk;

use super::ArchiveSource;
use super::catalogue::{Moment, RestorableSpan, RestoreTarget};
use super::restore::{RestoreError, Restored};

/// Selects the changes to list: those within both a range of revisions and a range of times.
#[derive(Clone, Debug)]
pub struct ChangeWindow {
    pub revisions: RangeInclusive<Revision>,
    pub times: RangeInclusive<UtcTime>,
}

impl ChangeWindow {
    /// Whether `span` may have changes within this window.
    pub fn overlaps(&self, span: &RestorableSpan) -> bool {
        self.entries_in(span).is_some()
    }

    /// The entries of `span` from the first to the last log that may have changes within this window.
    /// Times may fall from one log to the next, so each log is examined.
    fn entries_in(&self, span: &RestorableSpan) -> Option<RangeInclusive<Index>> {
        let ends = [span.begin()].into_iter().chain(span.logs.iter().map(|log| log.end));
        let mut logs = ends.zip(&span.logs).filter(|(before, log)| {
            before.revision < *self.revisions.end()
                && before.time.min(log.end.time) <= *self.times.end()
                && !self.begins_after(log.end)
        });
        let (before, first) = logs.next()?;
        let last = logs.last().map_or(first, |(_, log)| log);
        let has_changes = span.begin().revision < span.end().revision;
        has_changes.then_some(before.index.next()..=last.end.index)
    }

    /// Whether `moment` is before the start of this window's range of revisions, or of its range of
    /// times.
    pub fn begins_after(&self, moment: Moment) -> bool {
        moment.revision < *self.revisions.start() || moment.time < *self.times.start()
    }
}

/// Replays `span`, and calls `each` for every key change in `window`. If `each` returns `Break`,
/// stops and returns that value. `scratch` is an empty directory with space for the restored store.
pub async fn for_each_change<D: Disk, B>(
    archive: &ArchiveSource,
    span: &RestorableSpan,
    window: &ChangeWindow,
    scratch: D,
    mut each: impl FnMut(UtcTime, StoredVersion<'_>) -> ControlFlow<B>,
) -> Result<Option<B>, RestoreError> {
    let Some(entries) = window.entries_in(span) else { return Ok(None) };
    let mut files = span.files_from_newest_base(|base| base.index < *entries.start());
    files.logs.retain(|log| log.end.index <= *entries.end());
    let mut restored = Restored::from_base(archive, &files.base, scratch).await?;
    let mut previous_revision = restored.store.revision();
    let mut break_value = None;
    // Reports the changes of the entry that was just applied, and returns whether the replay
    // continues.
    let after_entry = |store: &Store, time: UtcTime| {
        let first_revision = Revision(previous_revision.0 + 1).max(*window.revisions.start());
        previous_revision = store.revision();
        if window.times.contains(&time) {
            break_value =
                urd_store::for_each_change(store, first_revision, |change| each(time, change))?
                    .break_value();
        }
        Ok(break_value.is_none())
    };
    let target = RestoreTarget::Revision(*window.revisions.end());
    restored.apply_logs(archive, &files, target, after_entry).await?;
    Ok(break_value)
}
