//! Groups changes and leases into entries of bounded size. All changes of a revision are in one
//! entry, unless they are too large for it. A change that does not fit into any entry is cut into
//! [pieces](Changes::piece).

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use urd_base::ids::Revision;
use urd_store::migration::{Change, Changes, Leases, MigratedLease, Step};

/// Largest encoded size of a change, without key and value.
const CHANGE_OVERHEAD_BYTES: usize = 48;
/// Room in a request for the other fields of [`Changes`], and for staging it.
const REQUEST_OVERHEAD_BYTES: usize = 256;
/// More than the encoded size of a lease.
const LEASE_BYTES: usize = 100;

/// The size of a usual entry, if no request may be longer than `request_bytes_max`.
const fn entry_bytes(request_bytes_max: usize) -> usize {
    request_bytes_max / 16
}

#[derive(Debug, Default)]
pub struct ChangeEntries {
    /// Most bytes of changes in one entry, unless a single revision is larger.
    entry_bytes: usize,
    /// Approximate size of each entry of a split revision.
    split_entry_bytes: usize,
    /// A larger change is cut into pieces.
    change_bytes_max: usize,
    /// The last revision that the finished entries contain in full. Each entry carries it, so that
    /// the store can detect a gap.
    last_finished_revision: Revision,
    last_added_revision: Revision,
    newest_etcd_revision: Revision,
    changes: Vec<Change>,
    buffered_bytes: usize,
    /// Number of raft entries made so far for a revision that is being split.
    parts_of_split_revision: u32,
    finished_entries: VecDeque<Changes>,
}

impl ChangeEntries {
    pub fn new(after: Revision, request_bytes_max: usize) -> Self {
        Self {
            entry_bytes: entry_bytes(request_bytes_max),
            split_entry_bytes: request_bytes_max / 2,
            change_bytes_max: request_bytes_max - REQUEST_OVERHEAD_BYTES,
            last_finished_revision: after,
            last_added_revision: after,
            newest_etcd_revision: after,
            ..Self::default()
        }
    }

    pub fn raise_source_revision(&mut self, revision: Revision) {
        self.newest_etcd_revision = self.newest_etcd_revision.max(revision);
    }

    /// Buffers a change, and finishes entries as they fill up. Changes must come in revision order.
    pub fn add(&mut self, change: Change) {
        let change_bytes = encoded_bytes_max(&change);
        let revision = Revision(change.revision);
        // A revision that is split must not share an entry with another revision.
        if self.last_added_revision != revision
            && (self.parts_of_split_revision > 0 || change_bytes > self.change_bytes_max)
        {
            self.flush();
        }
        // If the entry is full, end it after its last whole revision. The changes of the newest
        // revision begin the next one.
        let whole_count =
            self.changes.partition_point(|earlier| earlier.revision < change.revision);
        if self.buffered_bytes + change_bytes > self.entry_bytes && whole_count > 0 {
            let rest = self.changes.split_off(whole_count);
            self.finish_whole_entry();
            self.buffered_bytes = rest.iter().map(encoded_bytes_max).sum();
            self.changes = rest;
        }
        // A revision that is too large by itself continues in another entry.
        if self.buffered_bytes + change_bytes > self.split_entry_bytes && !self.changes.is_empty() {
            self.finish_continued_entry(/* piece */ Bytes::new());
        }
        self.last_added_revision = revision;
        if change_bytes > self.change_bytes_max {
            return self.add_pieces(change);
        }
        self.buffered_bytes += change_bytes;
        self.changes.push(change);
    }

    /// Encodes a change that is too large for one raft entry, and spreads the bytes over several.
    /// The store joins them again.
    fn add_pieces(&mut self, change: Change) {
        let message = Changes { changes: vec![change], ..Changes::default() };
        let mut rest = Bytes::from(message.encode_to_vec());
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(self.split_entry_bytes));
            self.finish_continued_entry(piece);
        }
    }

    /// Finishes the current entry. Call it only after a revision's last change. A split revision
    /// needs a closing entry even if no change is left for it.
    pub fn flush(&mut self) {
        if !self.changes.is_empty() || self.parts_of_split_revision > 0 {
            self.finish_whole_entry();
        }
    }

    /// Finishes an entry whose last revision is complete.
    fn finish_whole_entry(&mut self) {
        let entry = self.take_entry();
        // The closing entry of a split revision may be empty.
        self.last_finished_revision = entry
            .changes
            .last()
            .map_or(self.last_added_revision, |change| Revision(change.revision));
        self.parts_of_split_revision = 0;
        self.finished_entries.push_back(entry);
    }

    /// Finishes an entry whose revision continues in the next one. `piece` may be empty.
    fn finish_continued_entry(&mut self, piece: Bytes) {
        let entry = Changes { has_more: true, piece, ..self.take_entry() };
        self.parts_of_split_revision += 1;
        self.finished_entries.push_back(entry);
    }

    fn take_entry(&mut self) -> Changes {
        self.buffered_bytes = 0;
        Changes {
            after: self.last_finished_revision.0,
            changes: std::mem::take(&mut self.changes),
            source_revision: self.newest_etcd_revision.0,
            part: self.parts_of_split_revision,
            ..Changes::default()
        }
    }
}

fn encoded_bytes_max(change: &Change) -> usize {
    change.key.len() + change.value.len() + CHANGE_OVERHEAD_BYTES
}

/// Takes the finished entries, the oldest first. More may follow after [`ChangeEntries::add`] or
/// [`ChangeEntries::flush`].
impl Iterator for ChangeEntries {
    type Item = Changes;

    fn next(&mut self) -> Option<Changes> {
        self.finished_entries.pop_front()
    }
}

pub(crate) fn lease_steps(
    updated: &[MigratedLease],
    removed_ids: &[i64],
    request_bytes_max: usize,
) -> impl Iterator<Item = Step> {
    let leases_per_entry = entry_bytes(request_bytes_max).div_ceil(LEASE_BYTES);
    let updates = updated
        .chunks(leases_per_entry)
        .map(|updated| Leases { set: updated.to_vec(), gone: Vec::new() });
    let removals = removed_ids
        .chunks(leases_per_entry)
        .map(|removed_ids| Leases { set: Vec::new(), gone: removed_ids.to_vec() });
    updates.chain(removals).map(Step::Leases)
}

#[cfg(test)]
mod tests {
    use urd_base::limits::REQUEST_BYTES_MAX;

    use super::*;

    fn change(revision: i64, sub: u32, bytes: usize) -> Change {
        Change { revision, sub, value: vec![0; bytes].into(), ..Change::default() }
    }

    fn entries(changes: &[(i64, u32, usize)]) -> Vec<(i64, usize, u32, bool)> {
        let mut entries = ChangeEntries::new(Revision(4), REQUEST_BYTES_MAX);
        for &(revision, sub, bytes) in changes {
            entries.add(change(revision, sub, bytes));
        }
        entries.flush();
        let next = std::iter::from_fn(|| entries.next());
        next.map(|it| (it.after, it.changes.len(), it.part, it.has_more)).collect()
    }

    #[test]
    fn a_revision_is_in_one_entry() {
        const HALF: usize = entry_bytes(REQUEST_BYTES_MAX) / 2;
        assert_eq!(entries(&[]), []);
        assert_eq!(entries(&[(5, 0, 1), (5, 1, 1), (6, 0, 1)]), [(4, 3, 0, false)]);
        let cut = entries(&[(5, 0, HALF), (6, 0, 1), (6, 1, HALF), (6, 2, HALF), (7, 0, 1)]);
        assert_eq!(cut, [(4, 1, 0, false), (5, 3, 0, false), (6, 1, 0, false)]);
    }

    #[test]
    fn a_very_large_revision_is_split() {
        const PART: usize = REQUEST_BYTES_MAX / 2 - 4 * CHANGE_OVERHEAD_BYTES;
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
