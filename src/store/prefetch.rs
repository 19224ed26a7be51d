//! Prefetching: another thread reads the pages that the writer is going to need, so that the writer finds them in memory.
//!
//! It does the same walks and lookups as the writer's work, on a published view, and drops the results. The view is a little
//! older than the state that the writer will see; pages that changed meanwhile are mostly in memory.
//!
//! Some rare pages are not covered: neighbours of a page that a removal leaves nearly empty, and long separators in branches.
//! Each prefetch has a budget in bytes. It never affects an outcome.

use std::ops::ControlFlow;

use urd_proto::etcdserverpb::compare::CompareTarget;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};

use super::ahead::WrittenKeys;
use super::command::Command;
use super::compaction::{CompactionSlice, Order, Slice};
use super::keys::{self, ChangeId, KvKey};
use super::lease::{Lease, walk_attached};
use super::scan::stops_early;
use super::v2;
use super::view::View;
use super::walk::{Bounds, Live, walk_newest};
use crate::ids::{LeaseId, PageId};
use crate::tree::{Cursor, Neighbours, Read, Snapshot};

/// Cost of a lookup in the budget.
const LOOKUP_COST_BYTES: usize = 64;
/// Least cost of a leaf of small records in a slice of a compaction.
const LEAF_COST: usize = 16;
/// Reading one byte of each page maps the whole page.
const PAGE_BYTES: usize = 4096;

/// Reads the pages that applying `command` would read, for about `budget` bytes.
pub fn prefetch(view: &View, command: &Command, budget: usize) {
    Prefetch { view, budget, key: Vec::new() }.command(command);
}

/// Requests the leaves of the keys that `commands` put from the kernel, all at once. So the disk reads them side by side, and
/// [`prefetch`] waits for the first one only.
pub fn request_leaves(view: &View, commands: &[Command]) {
    let mut written = WrittenKeys::default();
    view.snapshot().prefetch_each(written.of(commands));
}

/// Requests the newest values of a range from the kernel until `budget` is spent: the length of each, or `cost_max` if that is
/// less. Values that are not long are in the leaves.
pub(super) fn prefetch_range(
    snapshot: &Snapshot,
    range: &Bounds,
    mut budget: usize,
    cost_max: usize,
) {
    let mut records = snapshot.cursor_at(&range.from);
    if records.valid() && records.value_len() < PAGE_BYTES / 4 && !range.is_one_key {
        snapshot.prefetch_leaves(&range.from, budget / PAGE_BYTES);
        return;
    }
    let mut last = Vec::new();
    while budget > 0 && records.valid() && records.key() < range.to.as_slice() {
        let key = KvKey::split(records.key());
        if last != key.prefix {
            last = key.prefix.to_vec();
            snapshot.prefetch_long_value(records.key());
            budget = budget.saturating_sub(records.value_len().min(cost_max));
        }
        budget = budget.saturating_sub(LOOKUP_COST_BYTES);
        records.next();
    }
}

impl View {
    /// Reads the pages that a slice of a compaction would read.
    pub(crate) fn prefetch_compaction(&self, slice: &CompactionSlice) {
        let snapshot = self.snapshot();
        let (stretch, order) = match &slice.0 {
            Slice::Revisions(changes) => {
                return self.prefetch_revisions(changes.iter().copied(), Neighbours::Always);
            }
            Slice::Search(stretch) => (stretch, None),
            Slice::Versions(stretch, order) => (stretch, Some(*order)),
        };
        snapshot.prefetch_leaves_before(&stretch.end, stretch.cost / LEAF_COST);
        let (superseded, _) = stretch.collect(snapshot, order.unwrap_or(Order::ByTable));
        let Some(order) = order else { return };
        if order == Order::InPairs {
            let changes = superseded.iter().map(|(_, change)| *change);
            self.prefetch_revisions(changes, Neighbours::OfSparse);
        }
        for (key, _) in &superseded {
            snapshot.prefetch_neighbours(key, Neighbours::OfSparse);
            if let Some(record) = snapshot.get(key) {
                // The number of a long value's pages is in the first one.
                std::hint::black_box(record.first().copied());
            }
        }
    }

    /// Reads the pages that removing these changes from `rev` would read.
    fn prefetch_revisions(&self, changes: impl Iterator<Item = ChangeId>, of: Neighbours) {
        let keys: Vec<_> = changes.map(keys::rev).collect();
        self.snapshot().prefetch_each(&keys);
        for key in &keys {
            self.snapshot().prefetch_neighbours(key, of);
        }
    }

    /// Reads the pages that [`Store::relocate`](super::Store::relocate) would read with the same arguments.
    pub(crate) fn prefetch_relocation(&self, from: &[u8], limit: PageId, leaves: usize) {
        self.snapshot().prefetch_relocation(from, limit, leaves);
    }

    /// Reads the leases, and up to `keys_max` attached keys of each.
    pub(crate) fn prefetch_leases(&self, leases: &[LeaseId], keys_max: usize) {
        for &id in leases {
            std::hint::black_box((self.lease(id), self.count_attached(id, keys_max)));
        }
    }
}

struct Prefetch<'a> {
    view: &'a View,
    budget: usize,
    /// Reused.
    key: Vec<u8>,
}

impl Prefetch<'_> {
    fn command(&mut self, command: &Command) {
        match command {
            Command::Put(request) | Command::CompressedPut(request) => self.put(request),
            Command::DeleteRange(request) => self.deletion(&request.key, &request.range_end),
            Command::Txn(request) | Command::CompressedTxn(request) => self.txn(request),
            Command::LeaseGrant(request) => self.lease(LeaseId(request.id)),
            Command::LeaseRevoke(request) => self.revocation(LeaseId(request.id)),
            Command::LeaseCheckpoints(request) => {
                for checkpoint in &request.checkpoints {
                    self.lease(LeaseId(checkpoint.id));
                }
            }
            Command::LeaseExpiry(request) => {
                for &id in &request.leases {
                    self.revocation(LeaseId(id));
                }
            }
            // The tables of members, users and roles are small, and read often enough to stay in memory.
            Command::Compaction(_)
            | Command::Alarm(_)
            | Command::MemberAdd(_)
            | Command::MemberRemove(_)
            | Command::MemberPromote(_)
            | Command::MemberUpdate(_)
            | Command::MemberPublish(_)
            | Command::ClusterVersion(_)
            | Command::Downgrade(_)
            | Command::Auth(_)
            // A leader waits for the outcomes of a migration's steps, so it is slowed down by itself.
            | Command::Mirror(_) => {}
            Command::V2(request) => self.v2(v2::prefetch(self.view, request, self.budget)),
            Command::V2Expiry(request) => {
                self.v2(v2::prefetch_expiry(self.view, request, self.budget))
            }
        }
    }

    fn v2(&mut self, spent: usize) {
        self.spend(spent);
    }

    fn put(&mut self, request: &PutRequest) {
        let before = self.newest(&request.key, request.ignore_value);
        self.lease(LeaseId(request.lease));
        self.attached(LeaseId(request.lease), &request.key);
        if let Some(before) = before {
            self.attached(before, &request.key);
        }
    }

    /// Reads the newest record of a key, which is where the next version goes. Returns its lease.
    fn newest(&mut self, user_key: &[u8], whole: bool) -> Option<LeaseId> {
        if !self.spend(LOOKUP_COST_BYTES) {
            return None;
        }
        keys::kv_prefix(&mut self.key, user_key);
        let cursor = self.view.snapshot().cursor_at(&self.key);
        if !cursor.valid() || !cursor.key().starts_with(&self.key) {
            return None;
        }
        let live = Live::read(cursor.key(), cursor.value())?;
        if whole {
            read_pages(live.record.value.stored_bytes());
        }
        Some(LeaseId(live.record.lease))
    }

    fn deletion(&mut self, key: &[u8], range_end: &[u8]) {
        self.walk(key, range_end, false, |prefetch, live| {
            let lease = LeaseId(live.record.lease);
            if lease != Lease::NONE {
                prefetch.attached(lease, &live.user_key().to_vec());
            }
        });
    }

    fn txn(&mut self, request: &TxnRequest) {
        for compare in &request.compare {
            let whole = compare.target == CompareTarget::Value as i32;
            self.walk(&compare.key, &compare.range_end, whole, |_, _| {});
        }
        // The branch depends on entries that are not applied yet.
        for op in request.success.iter().chain(&request.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.deletion(&delete.key, &delete.range_end);
                }
                Some(Request::RequestTxn(nested)) => self.txn(nested),
                // Applying counts such a range. The member that answers reads the key-values afterwards.
                Some(Request::RequestRange(range)) if stops_early(range) => self.count(range),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    fn count(&mut self, request: &RangeRequest) {
        if self.spend(2 * LOOKUP_COST_BYTES) {
            let Bounds { from, to, .. } = Bounds::new(&request.key, &request.range_end);
            std::hint::black_box(self.view.snapshot().count(&from, Some(&to)));
        }
    }

    /// Reads the keys of a range.
    fn walk(
        &mut self,
        key: &[u8],
        range_end: &[u8],
        whole: bool,
        mut show: impl FnMut(&mut Self, &Live<'_>),
    ) {
        let (reader, mut budget) = (self.view.snapshot(), self.budget);
        // Keys beyond the budget are read when the request is applied.
        _ = walk_newest(reader, &mut Bounds::new(key, range_end), &mut budget, |live| {
            let value = if whole { live.record.value.stored_bytes() } else { &[] };
            read_pages(value);
            show(self, &live);
            if self.spend(LOOKUP_COST_BYTES + value.len()) {
                ControlFlow::Continue(LOOKUP_COST_BYTES + value.len())
            } else {
                ControlFlow::Break(0)
            }
        });
    }

    /// Reads the record of a lease, or its place.
    fn lease(&mut self, id: LeaseId) {
        if id != Lease::NONE && self.spend(LOOKUP_COST_BYTES) {
            std::hint::black_box(self.view.lease(id));
        }
    }

    /// Reads the record that attaches a key to a lease, or its place.
    fn attached(&mut self, lease: LeaseId, user_key: &[u8]) {
        if lease != Lease::NONE && self.spend(LOOKUP_COST_BYTES) {
            keys::attached(&mut self.key, lease, user_key);
            let cursor = self.view.snapshot().cursor_at(&self.key);
            if cursor.valid() {
                read_pages(cursor.key());
            }
        }
    }

    fn revocation(&mut self, id: LeaseId) {
        self.lease(id);
        let snapshot = self.view.snapshot();
        snapshot.prefetch_neighbours(&keys::lease(id), Neighbours::OfSparse);
        // All of the lease's records there will be removed. The walk reads those in between.
        keys::attached(&mut self.key, id, &[]);
        snapshot.prefetch_neighbours(&self.key, Neighbours::Always);
        let mut last = Vec::new();
        walk_attached(snapshot, id, &[], |user_key| {
            last.clear();
            last.extend_from_slice(user_key);
            self.newest(user_key, false);
            self.budget > 0
        });
        keys::attached(&mut self.key, id, &last);
        snapshot.prefetch_neighbours(&self.key, Neighbours::Always);
    }

    /// Returns false if the budget was already spent.
    fn spend(&mut self, bytes: usize) -> bool {
        let had = self.budget > 0;
        self.budget = self.budget.saturating_sub(bytes);
        had
    }
}

fn read_pages(bytes: &[u8]) {
    std::hint::black_box(bytes.iter().step_by(PAGE_BYTES).fold(0_u8, |sum, byte| sum ^ byte));
    std::hint::black_box(bytes.last());
}
