//! Checks requests regardless of the store's content, before they are proposed or read. The checks
//! have etcd's order, so that clients get the same error as from etcd.
//!
//! Applied requests are not checked again: the limit on operations is each member's own flag, and
//! members with different limits must apply the same entry in the same way. Compactions need no
//! check.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use urd_base::error::Rejected;
use urd_base::limits;
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::scan::{has_revision_filter, is_default_order};

pub fn range(request: &RangeRequest) -> Result<(), Rejected> {
    if request.key.is_empty() {
        return Err(Rejected::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Rejected::InvalidSortOption);
    }
    Ok(())
}

/// Checks a range request whose response is streamed. It may have neither a custom sort order nor
/// revision filters.
pub fn range_stream(request: &RangeRequest) -> Result<(), Rejected> {
    range(request)?;
    if !is_default_order(request) {
        return Err(Rejected::StreamSortOrder);
    }
    if has_revision_filter(request) {
        return Err(Rejected::StreamRevisionFilter);
    }
    Ok(())
}

pub fn put(request: &PutRequest) -> Result<(), Rejected> {
    if request.key.is_empty() {
        return Err(Rejected::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Rejected::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Rejected::LeaseProvided);
    }
    Ok(())
}

pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Rejected> {
    if request.key.is_empty() { Err(Rejected::EmptyKey) } else { Ok(()) }
}

/// Checks a grant. A TTL that is too short or negative is valid: the shortest TTL is granted then.
pub fn lease_grant(request: &LeaseGrantRequest) -> Result<(), Rejected> {
    if request.ttl > limits::LEASE_TTL_MAX { Err(Rejected::LeaseTtlTooLarge) } else { Ok(()) }
}

/// Checks a transaction with all its operations. `ops_max` limits the length of `compare`,
/// `success` and `failure`. A nested transaction's limit is its parent's limit minus the length of
/// the parent's longest list.
pub fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), Rejected> {
    check_compares_and_operations(request, ops_max)?;
    // Collecting a branch's writes fails if it changes a key twice.
    WriteSet::of(&request.success)?;
    WriteSet::of(&request.failure)?;
    Ok(())
}

fn check_compares_and_operations(request: &TxnRequest, ops_max: usize) -> Result<(), Rejected> {
    let TxnRequest { compare, success, failure } = request;
    let longest_list_len = compare.len().max(success.len()).max(failure.len());
    let ops_left = ops_max.checked_sub(longest_list_len).ok_or(Rejected::TooManyOps)?;
    if compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Rejected::EmptyKey);
    }
    success.iter().chain(failure).try_for_each(|op| check_operation(op, ops_left))
}

fn check_operation(op: &RequestOp, ops_max: usize) -> Result<(), Rejected> {
    match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => check_compares_and_operations(request, ops_max),
        // As in etcd, an operation without a request fails with "key not found".
        None => Err(Rejected::KeyNotFound),
    }
}

/// The keys that a list of operations may put, and the ranges that it may delete.
///
/// Used to reject a transaction that changes a key twice, by etcd's rules. A put conflicts with
/// another put of its key, and with a deletion of its key, also across nested transactions. As in
/// etcd, there is no conflict:
///
/// - between the `success` and `failure` branches of a transaction, since only one of them runs;
/// - between a put in one nested transaction and a deletion in a *later* one;
/// - with a deletion whose `range_end` is `\0` ("from this key on"), which etcd's check treats as
///   an empty range.
///
/// In the last two cases a key changes twice in one revision, with different sub-revisions.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletions: KeySet<'a>,
}

impl<'a> WriteSet<'a> {
    /// Collects the puts and deletions of one branch. Fails if they change a key twice. The three
    /// loops are in etcd's order, which decides whether a put conflicts with a deletion.
    fn of(ops: &'a [RequestOp]) -> Result<Self, Rejected> {
        let mut writes = Self::default();
        for op in ops {
            if let Some(Request::RequestDeleteRange(request)) = &op.request {
                writes.deletions.insert(request);
            }
        }
        for op in ops {
            if let Some(Request::RequestTxn(request)) = &op.request {
                writes.add_nested(request)?;
            }
        }
        for op in ops {
            if let Some(Request::RequestPut(request)) = &op.request {
                writes.add_put(&request.key)?;
            }
        }
        Ok(writes)
    }

    /// Adds the puts and deletions of a nested transaction. Both of its branches may put the same
    /// key, since only one runs.
    fn add_nested(&mut self, request: &'a TxnRequest) -> Result<(), Rejected> {
        let success = Self::of(&request.success)?;
        let failure = Self::of(&request.failure)?;
        let only_failure = failure.puts.difference(&success.puts);
        for key in success.puts.iter().chain(only_failure) {
            self.add_put(key)?;
        }
        self.deletions.extend(success.deletions);
        self.deletions.extend(failure.deletions);
        Ok(())
    }

    fn add_put(&mut self, key: &'a [u8]) -> Result<(), Rejected> {
        if self.deletions.contains(key) || !self.puts.insert(key) {
            return Err(Rejected::DuplicateKey);
        }
        Ok(())
    }
}

/// A set of keys given by points and ranges. Adjacent ranges are merged, so that a lookup has one
/// candidate.
#[derive(Default)]
struct KeySet<'a> {
    single_keys: BTreeSet<&'a [u8]>,
    /// Maps the first key of each range to its end. Invariant: no two overlap, none is empty.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> KeySet<'a> {
    fn insert(&mut self, request: &'a DeleteRangeRequest) {
        if request.range_end.is_empty() {
            self.single_keys.insert(&request.key);
        } else {
            self.insert_range(&request.key, &request.range_end);
        }
    }

    /// Adds the keys `from..to`. An empty range adds nothing. That includes a `to` of `\0`, as in
    /// etcd's check.
    fn insert_range(&mut self, mut from: &'a [u8], mut to: &'a [u8]) {
        if from >= to {
            return;
        }
        // Merge all ranges that overlap or adjoin [from, to), going backwards from the last one
        // that begins at or before `to`.
        while let Some((&other_from, &other_to)) = self.ranges.range(..=to).next_back()
            && other_to >= from
        {
            self.ranges.remove(other_from);
            from = from.min(other_from);
            to = to.max(other_to);
        }
        self.ranges.insert(from, to);
    }

    fn contains(&self, key: &[u8]) -> bool {
        let up_to_key = (Bound::Unbounded, Bound::Included(key));
        let last_range_up_to_key = self.ranges.range::<[u8], _>(up_to_key).next_back();
        self.single_keys.contains(key) || last_range_up_to_key.is_some_and(|(_, &end)| key < end)
    }

    fn extend(&mut self, other: Self) {
        self.single_keys.extend(other.single_keys);
        for (from, to) in other.ranges {
            self.insert_range(from, to);
        }
    }
}
