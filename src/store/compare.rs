//! Evaluates the compares of a transaction, in slices.
//!
//! A compare over a range holds if it holds for every key in it. For a missing key, values compare
//! false with any relation, and numbers compare as zero.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::task::{Poll, ready};

use urd_base::error::Rejected;
use urd_base::limits;
use urd_engine::{Checked, EngineReader};
use urd_proto::etcdserverpb::Compare;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::failure::RequestFailure;
use super::record::LiveKeyValue;
use super::walk::{Unvisited, UserKeyBounds, walk_newest};
use super::work::{self, spend};

/// Progress in the compares of one transaction and those nested in it.
#[derive(Debug, Default)]
pub(super) struct Compares {
    /// Index of the current transaction's next compare. All earlier ones were true. A paused
    /// evaluation resumes here.
    next_compare: usize,
    /// The keys that a paused compare has yet to visit. `None` if no compare is paused.
    unvisited_keys: Option<Unvisited>,
    /// Cost of the keys and values compared so far; a transaction that exceeds a limit is rejected.
    /// Deleted keys cost nothing, so that all members compute the same cost.
    compared_cost: u64,
}

impl Compares {
    /// Whether all `compares` hold in the newest state. `is_limited` enforces
    /// [`limits::COMPARED_KEYS_MAX`]. After `Pending`, call it again with the same `compares`.
    pub(super) fn all_hold(
        &mut self,
        reader: &EngineReader,
        compares: &[Compare],
        is_limited: bool,
        work: &mut usize,
    ) -> Poll<Result<bool, RequestFailure>> {
        let mut all_hold = true;
        while all_hold && let Some(compare) = compares.get(self.next_compare) {
            if *work == 0 {
                return Poll::Pending;
            }
            all_hold = ready!(self.holds_for_range(reader, compare, work))?;
            self.next_compare += 1;
            if is_limited && self.is_over_limit(reader) {
                return Poll::Ready(Err(Rejected::TooManyCompared.into()));
            }
        }
        // The next call evaluates the compares of a nested transaction, from its first one.
        self.next_compare = 0;
        Poll::Ready(Ok(all_hold))
    }

    fn is_over_limit(&self, reader: &EngineReader) -> bool {
        let compared_keys = self.compared_cost / work::COMPARED_KEY_COST as u64;
        compared_keys > limits::COMPARED_KEYS_MAX + reader.live_keys()
    }

    fn holds_for_range(
        &mut self,
        reader: &EngineReader,
        compare: &Compare,
        work: &mut usize,
    ) -> Poll<Checked<bool>> {
        // A compare that has paused has already seen a key.
        let mut has_keys = self.unvisited_keys.is_some();
        let mut unvisited_keys = self.unvisited_keys.take().unwrap_or_else(|| {
            Unvisited::from(UserKeyBounds::new(&compare.key, &compare.range_end))
        });
        let mut holds = true;
        let walk_progress = walk_newest(reader, &mut unvisited_keys, work, |live, work| {
            let Comparison { order, read_value_bytes } = compare_key(compare, &live)?;
            has_keys = true;
            holds = relation_holds(compare, order);
            let cost = work::COMPARED_KEY_COST + read_value_bytes;
            self.compared_cost += cost as u64;
            spend(work, cost);
            Ok(if holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if walk_progress.is_pending() {
            self.unvisited_keys = Some(unvisited_keys);
            return Poll::Pending;
        }
        spend(work, work::OPERATION_COST);
        // As in etcd, the value of a missing key fails every compare, and its numbers count as
        // zero.
        if !has_keys {
            holds = compare.target != CompareTarget::Value as i32
                && relation_holds(compare, compare_number(compare, None));
        }
        Poll::Ready(Ok(holds))
    }
}

/// Whether a compare tests values with `>` or `<`. Unlike `=` and `!=`, these must read a stored
/// value even if the lengths differ.
pub(super) fn compares_value_order(compare: &Compare) -> bool {
    compare.target == CompareTarget::Value as i32
        && [CompareResult::Greater as i32, CompareResult::Less as i32].contains(&compare.result)
}

/// The value that a compare tests against. Empty if its `target_union` is not a value.
pub(super) fn value_operand(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => &[],
    }
}

struct Comparison {
    order: Ordering,
    /// Bytes of the stored value that were read.
    read_value_bytes: usize,
}

fn compare_key(compare: &Compare, live: &LiveKeyValue<'_>) -> Checked<Comparison> {
    if compare.target != CompareTarget::Value as i32 {
        return Ok(Comparison { order: compare_number(compare, Some(live)), read_value_bytes: 0 });
    }
    let value = live.record.value;
    let operand = value_operand(compare);
    // For `=` and `!=`, different lengths decide without reading the stored value.
    if !compares_value_order(compare) && value.len != operand.len() {
        return Ok(Comparison { order: value.len.cmp(&operand.len()), read_value_bytes: 0 });
    }
    Ok(Comparison {
        order: value.read()?.with(|value| value.cmp(operand)),
        read_value_bytes: value.len,
    })
}

/// Orders a revision, the version or the lease of `live` against the operand in `compare`. A
/// missing key (`None`) counts as zero, and so does an operand that is missing or of the wrong
/// type. An unknown target gives `Equal`.
fn compare_number(compare: &Compare, live: Option<&LiveKeyValue<'_>>) -> Ordering {
    let Ok(target) = CompareTarget::try_from(compare.target) else { return Ordering::Equal };
    let actual = live.map_or(0, |live| match target {
        CompareTarget::Value => unreachable!("invariant: the caller compares values"),
        CompareTarget::Version => live.record.version,
        CompareTarget::Create => live.record.create_revision.0,
        CompareTarget::Mod => live.mod_revision().0,
        CompareTarget::Lease => live.record.lease.0,
    });
    let operand = match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(operand)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(operand)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(operand)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(operand))) => *operand,
        _ => 0,
    };
    actual.cmp(&operand)
}

/// Whether `order` satisfies the compare's operator. An unknown operator always holds, as in etcd.
fn relation_holds(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
