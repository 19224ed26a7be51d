//! Groups changes and leases into entries of bounded size. All changes of a revision are in one entry, unless they are too large
//! for it. A change that does not fit into any entry is cut into [pieces](Changes::piece).

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use urd_base::ids::Revision;
use urd_base::limits::REQUEST_BYTES_MAX;
use urd_store::mirror::{Change, Changes, Leases, MirroredLease, Step};

/// Most bytes of copied changes in one raft entry, unless a single revision is larger.
const ENTRY_BYTES: usize = 1 << 20;
/// Approximate size of each raft entry when the copied changes of one etcd revision are split over several.
const SPLIT_ENTRY_BYTES: usize = 8 << 20;
/// Largest encoded size of a change, without key and value.
const CHANGE_OVERHEAD_BYTES: usize = 48;
/// A copied key change above this size is split over raft entries. 256 bytes are left for the other fields of [`Changes`].
const CHANGE_BYTES_MAX: usize = REQUEST_BYTES_MAX - 256;
const LEASES_PER_ENTRY: usize = 10_000;

#[derive(Debug, Default)]
pub struct ChangeEntries {
    /// The last revision that the finished entries have completely.
    finished_revision: Revision,
    /// etcd's revision of the newest key change that was added for copying.
    last_revision: Revision,
    /// The newest revision that etcd has reported.
    source_revision: Revision,
    changes: Vec<Change>,
    buffered_bytes: usize,
    /// Number and bytes of the buffered key changes, without those of the newest revision, which may be incomplete.
    whole_count_and_bytes: (usize, usize),
    /// Number of raft entries made so far for a revision that is being split.
    split_entries: u32,
    finished_entries: VecDeque<Changes>,
}

impl ChangeEntries {
    /// Creates an empty buffer that groups etcd's key changes after revision `after` into raft entries.
    pub fn new(after: Revision) -> Self {
        Self {
            finished_revision: after,
            last_revision: after,
            source_revision: after,
            ..Self::default()
        }
    }

    /// Records `revision` as etcd's newest, unless a later one is known.
    pub fn raise_source_revision(&mut self, revision: Revision) {
        self.source_revision = self.source_revision.max(revision);
    }

    /// Buffers a key change copied from etcd, and finishes raft entries as they fill up. Changes must come in revision order.
    pub fn add(&mut self, change: Change) {
        let change_bytes = change.key.len() + change.value.len() + CHANGE_OVERHEAD_BYTES;
        let revision = Revision(change.revision);
        if self.last_revision != revision {
            if self.split_entries > 0 || change_bytes > CHANGE_BYTES_MAX {
                // End the entry: a revision that is split must not share an entry with another revision.
                self.flush();
            }
            // A new revision begins, so all buffered changes belong to whole revisions.
            self.whole_count_and_bytes = (self.changes.len(), self.buffered_bytes);
        }
        // If the entry is full, end it after its last whole revision. The changes of the newest revision begin the next one.
        let (whole_count, whole_bytes) = self.whole_count_and_bytes;
        if self.buffered_bytes + change_bytes > ENTRY_BYTES && whole_count > 0 {
            let rest = self.changes.split_off(whole_count);
            let rest_bytes = self.buffered_bytes - whole_bytes;
            self.finish_entry(false);
            self.changes = rest;
            self.buffered_bytes = rest_bytes;
        }
        // A revision that is too large by itself continues in another entry.
        if self.buffered_bytes + change_bytes > SPLIT_ENTRY_BYTES && !self.changes.is_empty() {
            self.finish_entry(true);
        }
        self.last_revision = revision;
        if change_bytes > CHANGE_BYTES_MAX {
            return self.add_pieces(change);
        }
        self.buffered_bytes += change_bytes;
        self.changes.push(change);
    }

    /// Encodes a change that is too large for one raft entry, and spreads the bytes over several. The store joins them again.
    fn add_pieces(&mut self, change: Change) {
        let message = Changes { changes: vec![change], ..Changes::default() };
        let mut rest = Bytes::from(message.encode_to_vec());
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(SPLIT_ENTRY_BYTES));
            // Add an entry without changes whose revision continues in the next one, and put the piece into it.
            self.finish_entry(true);
            if let Some(entry) = self.finished_entries.back_mut() {
                entry.piece = piece;
            }
        }
    }

    /// Flushes the buffered key changes into a raft entry, which also closes a revision that is being split. Call it only between
    /// two revisions.
    pub fn flush(&mut self) {
        if !self.changes.is_empty() || self.split_entries > 0 {
            self.finish_entry(false);
        }
    }

    /// Moves the buffered changes into a finished raft entry. With `has_more`, their revision continues in the next entry.
    fn finish_entry(&mut self, has_more: bool) {
        let changes = std::mem::take(&mut self.changes);
        self.buffered_bytes = 0;
        self.whole_count_and_bytes = (0, 0);
        let last_revision =
            changes.last().map_or(self.last_revision, |change| Revision(change.revision));
        let entry = Changes {
            after: self.finished_revision.0,
            changes,
            source_revision: self.source_revision.0,
            part: self.split_entries,
            has_more,
            piece: Bytes::new(),
        };
        self.finished_entries.push_back(entry);
        if has_more {
            self.split_entries += 1;
        } else {
            self.finished_revision = last_revision;
            self.split_entries = 0;
        }
    }
}

/// Takes the finished entries, the oldest first. More may follow after [`ChangeEntries::add`] or [`ChangeEntries::flush`].
impl Iterator for ChangeEntries {
    type Item = Changes;

    fn next(&mut self) -> Option<Changes> {
        self.finished_entries.pop_front()
    }
}

/// The steps that create or update the leases `updated`, and remove those with the ids `removed_ids`.
pub(super) fn lease_steps(
    updated: &[MirroredLease],
    removed_ids: &[i64],
) -> impl Iterator<Item = Step> {
    let updates = updated
        .chunks(LEASES_PER_ENTRY)
        .map(|updated| Leases { set: updated.to_vec(), gone: Vec::new() });
    let removals = removed_ids
        .chunks(LEASES_PER_ENTRY)
        .map(|removed_ids| Leases { set: Vec::new(), gone: removed_ids.to_vec() });
    updates.chain(removals).map(Step::Leases)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: i64, sub: u32, bytes: usize) -> Change {
        Change { revision, sub, value: vec![0; bytes].into(), ..Change::default() }
    }

    fn entries(changes: &[(i64, u32, usize)]) -> Vec<(i64, usize, u32, bool)> {
        let mut entries = ChangeEntries::new(Revision(4));
        for &(revision, sub, bytes) in changes {
            entries.add(change(revision, sub, bytes));
        }
        entries.flush();
        let next = std::iter::from_fn(|| entries.next());
        next.map(|it| (it.after, it.changes.len(), it.part, it.has_more)).collect()
    }

    #[test]
    fn a_revision_is_in_one_entry() {
        const HALF: usize = ENTRY_BYTES / 2;
        assert_eq!(entries(&[]), []);
        assert_eq!(entries(&[(5, 0, 1), (5, 1, 1), (6, 0, 1)]), [(4, 3, 0, false)]);
        let cut = entries(&[(5, 0, HALF), (6, 0, 1), (6, 1, HALF), (6, 2, HALF), (7, 0, 1)]);
        assert_eq!(cut, [(4, 1, 0, false), (5, 3, 0, false), (6, 1, 0, false)]);
    }

    #[test]
    fn a_very_large_revision_is_split() {
        const PART: usize = SPLIT_ENTRY_BYTES - 4 * CHANGE_OVERHEAD_BYTES;
        let cut = entries(&[(5, 0, 1), (6, 0, PART), (6, 1, PART), (6, 2, 1), (7, 0, 1)]);
        let expected = [(4, 1, 0, false), (5, 1, 0, true), (5, 2, 1, false), (6, 1, 0, false)];
        assert_eq!(cut, expected);
    }

    #[test]
    fn a_change_that_fits_into_no_entry_is_cut_into_pieces() {
        let cut = entries(&[(5, 0, 1), (6, 0, REQUEST_BYTES_MAX), (7, 0, 1)]);
        let pieces = [(5, 0, 0, true), (5, 0, 1, true), (5, 0, 2, true), (5, 0, 3, false)];
        assert_eq!(cut, [&[(4, 1, 0, false)][..], &pieces, &[(6, 1, 0, false)]].concat());
        let cut = entries(&[(5, 0, 1), (5, 1, REQUEST_BYTES_MAX), (5, 2, 1)]);
        let pieces = [(4, 0, 1, true), (4, 0, 2, true), (4, 0, 3, true)];
        assert_eq!(cut, [&[(4, 1, 0, true)][..], &pieces, &[(4, 1, 4, false)]].concat());
    }
}
