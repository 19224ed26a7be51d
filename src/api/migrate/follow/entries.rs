//! Groups changes and leases into entries of bounded size. All changes of a revision are in one entry, unless they are too large
//! for it. A change that does not fit into any entry is cut into [pieces](Changes::piece).

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use urd_base::ids::Revision;
use urd_base::limits::REQUEST_BYTES_MAX;
use urd_store::mirror::{Change, Changes, Lease, Leases, Step};

/// Most bytes of copied changes in one raft entry, unless a single revision is larger.
const ENTRY_BYTES: usize = 1 << 20;
/// Approximate size of each raft entry when the copied changes of one etcd revision are split over several.
const PART_BYTES: usize = 8 << 20;
/// Largest encoded size of a change, without key and value.
const CHANGE_BYTES: usize = 48;
/// A copied key change above this size is split over raft entries. 256 bytes are left for the other fields of [`Changes`].
const CHANGE_BYTES_MAX: usize = REQUEST_BYTES_MAX - 256;
const LEASES_PER_ENTRY: usize = 10_000;

#[derive(Debug, Default)]
pub struct ChangeEntries {
    after: Revision,
    /// etcd's revision of the newest key change that was added for copying.
    last: Revision,
    /// The newest revision that etcd has reported.
    source_revision: Revision,
    changes: Vec<Change>,
    bytes: usize,
    /// Number and bytes of the buffered key changes, without those of the newest revision, which may be incomplete.
    whole: (usize, usize),
    /// Number of raft entries made so far for a revision that is being split.
    part: u32,
    ready: VecDeque<Changes>,
}

impl ChangeEntries {
    /// Creates an empty buffer that groups etcd's key changes after revision `after` into raft entries.
    pub fn new(after: Revision) -> Self {
        Self { after, last: after, source_revision: after, ..Self::default() }
    }

    /// Records `revision` as etcd's newest, unless a later one is known.
    pub fn raise_source_revision(&mut self, revision: Revision) {
        self.source_revision = self.source_revision.max(revision);
    }

    /// Buffers a key change copied from etcd, and finishes raft entries as they fill up. Changes must come in revision order.
    pub fn add(&mut self, change: Change) {
        let bytes = change.key.len() + change.value.len() + CHANGE_BYTES;
        let revision = Revision(change.revision);
        if self.last != revision {
            if self.part > 0 || bytes > CHANGE_BYTES_MAX {
                // End the entry: a revision that is split must not share an entry with another revision.
                self.end();
            }
            self.whole = (self.changes.len(), self.bytes);
        }
        // If the entry is full, end it after its last whole revision. The changes of the newest revision begin the next one.
        let (whole, whole_bytes) = self.whole;
        if self.bytes + bytes > ENTRY_BYTES && whole > 0 {
            let rest = self.changes.split_off(whole);
            let rest_bytes = self.bytes - whole_bytes;
            self.make(false);
            self.changes = rest;
            self.bytes = rest_bytes;
        }
        // A revision that is too large by itself continues in another entry.
        if self.bytes + bytes > PART_BYTES && !self.changes.is_empty() {
            self.make(true);
        }
        self.last = revision;
        if bytes > CHANGE_BYTES_MAX {
            return self.add_pieces(change);
        }
        self.bytes += bytes;
        self.changes.push(change);
    }

    /// Encodes a change that is too large for one raft entry, and spreads the bytes over several. The store joins them again.
    fn add_pieces(&mut self, change: Change) {
        let whole = Changes { changes: vec![change], ..Changes::default() };
        let mut rest = Bytes::from(whole.encode_to_vec());
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(PART_BYTES));
            self.make(true);
            if let Some(entry) = self.ready.back_mut() {
                entry.piece = piece;
            }
        }
    }

    /// Flushes the buffered key changes into a raft entry. Call it only between two revisions.
    pub fn end(&mut self) {
        if !self.changes.is_empty() || self.part > 0 {
            self.make(false);
        }
    }

    /// Moves the buffered changes into a finished raft entry. With `has_more`, their revision continues in the next entry.
    fn make(&mut self, has_more: bool) {
        let changes = std::mem::take(&mut self.changes);
        self.bytes = 0;
        self.whole = (0, 0);
        let last = changes.last().map_or(self.last, |change| Revision(change.revision));
        let after = self.after.0;
        let part = self.part;
        let source_revision = self.source_revision.0;
        let entry =
            Changes { after, changes, source_revision, part, has_more, piece: Bytes::new() };
        self.ready.push_back(entry);
        if has_more {
            self.part += 1;
        } else {
            self.after = last;
            self.part = 0;
        }
    }
}

/// Takes the finished entries, the oldest first. More may follow after [`ChangeEntries::add`] or [`ChangeEntries::end`].
impl Iterator for ChangeEntries {
    type Item = Changes;

    fn next(&mut self) -> Option<Changes> {
        self.ready.pop_front()
    }
}

/// The steps that create or update the leases `set`, and remove those with the ids `gone`.
pub(super) fn lease_steps(set: &[Lease], gone: &[i64]) -> impl Iterator<Item = Step> {
    let updates =
        set.chunks(LEASES_PER_ENTRY).map(|set| Leases { set: set.to_vec(), gone: Vec::new() });
    let removals =
        gone.chunks(LEASES_PER_ENTRY).map(|gone| Leases { set: Vec::new(), gone: gone.to_vec() });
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
        entries.end();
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
        const PART: usize = PART_BYTES - 4 * CHANGE_BYTES;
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
