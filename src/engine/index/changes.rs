//! Finds the changes of some keys since a revision, without reading the history.
//!
//! Each run covers a span of revisions, so only the runs that overlap the requested span are read.
//! A run is sorted by key, however, so the oldest changes are known only after all its keys in the
//! range were visited. To bound that work, the search narrows its span whenever it has found too
//! much, and gives up on a range with many unchanged keys.

use std::ops::{Bound, Range};

use urd_base::ids::Revision;

use super::Index;
use crate::change::ChangeId;
use crate::damage::Checked;
use crate::run::filter::{FilterProbe, KeyHash};
use crate::run::{IndexEntry, RunCursor};

/// A search gives up once it has skipped this many keys.
const SKIPPED_KEYS_MAX: usize = 512;

/// What [`EngineReader::find_changes`](crate::EngineReader::find_changes) looks for.
#[derive(Clone, Debug)]
pub struct ChangeQuery<'a> {
    pub first_key: &'a [u8],
    pub last_key: Bound<&'a [u8]>,
    /// Must begin after the compacted revision, because merges drop older entries.
    pub revisions: Range<Revision>,
    pub changes_max: usize,
}

#[derive(Debug)]
pub struct FoundChanges<'a> {
    /// All changes of the keys from the query's first revision to before `end`, in order.
    pub changes: Vec<IndexEntry<'a>>,
    /// After the query's first revision, and at most at its end.
    pub end: Revision,
}

struct Search<'a, 'q> {
    query: &'q ChangeQuery<'q>,
    found: FoundChanges<'a>,
    skipped_keys: usize,
}

impl Index {
    pub(crate) fn find_changes(
        &self,
        query: &ChangeQuery<'_>,
    ) -> Checked<Option<FoundChanges<'_>>> {
        let start = query.revisions.start;
        let found = FoundChanges { changes: Vec::new(), end: query.revisions.end };
        let mut search = Search { query, found, skipped_keys: 0 };
        let is_one_key = query.last_key == Bound::Included(query.first_key);
        let probe = is_one_key.then(|| FilterProbe::new(KeyHash::of(query.first_key)));
        for run in &self.runs {
            let revisions = run.footer.oldest_revision..run.footer.newest_revision.next();
            let may_have_changes = revisions.end > start
                && revisions.start < search.found.end
                && probe.as_ref().map_or(Ok(true), |probe| run.may_have(probe))?;
            if !may_have_changes {
                continue;
            }
            for tree in run.trees().rev() {
                if revisions.start < search.found.end
                    && !search.read(RunCursor::new(tree), &revisions)?
                {
                    return Ok(None);
                }
            }
        }
        if !search.read(RunCursor::of_leaf(self.buffer_as_leaf()), &query.revisions)? {
            return Ok(None);
        }
        search.found.changes.sort_unstable_by_key(|entry| entry.id);
        Ok(Some(search.found))
    }
}

impl<'a> Search<'a, '_> {
    /// Adds the changes of a tree whose run covers `revisions`. Returns false to give up.
    fn read(&mut self, mut cursor: RunCursor<'a>, revisions: &Range<Revision>) -> Checked<bool> {
        let ChangeQuery { first_key, last_key, changes_max, .. } = *self.query;
        let start = self.query.revisions.start;
        let is_in_range = |entry: &IndexEntry<'_>| match last_key {
            Bound::Included(last) => entry.key <= last,
            Bound::Excluded(end) => entry.key < end,
            Bound::Unbounded => true,
        };
        cursor.seek(first_key, self.last_wanted())?;
        while let Some(entry) = cursor.entry.filter(is_in_range) {
            if (start..self.found.end).contains(&entry.id.revision) {
                self.found.changes.push(entry);
                cursor.next_entry()?;
                while self.found.changes.len() > changes_max {
                    if !self.halve(revisions) {
                        return Ok(false);
                    }
                }
                if self.found.end <= revisions.start {
                    break;
                }
                continue;
            }
            // The newest tree has the same keys, and has just been read within the bound.
            self.skipped_keys += usize::from(!cursor.is_in_older_tree());
            if self.skipped_keys > SKIPPED_KEYS_MAX {
                return Ok(false);
            }
            if entry.id.revision < start {
                cursor.skip_key(entry.key)?;
            } else {
                cursor.skip_to(entry.key, self.last_wanted())?;
            }
        }
        Ok(true)
    }

    fn last_wanted(&self) -> ChangeId {
        ChangeId::first_of(self.found.end).just_before()
    }

    /// Drops the later half of the wanted revisions among those `of_run`. Returns false if none
    /// would be left at all.
    fn halve(&mut self, of_run: &Range<Revision>) -> bool {
        let start = self.query.revisions.start;
        let low = of_run.start.max(start).0;
        let high = of_run.end.min(self.found.end).0;
        let end = Revision((low + (high - low) / 2).min(high - 1));
        self.found.end = end;
        self.found.changes.retain(|entry| entry.id.revision < end);
        end > start
    }
}
