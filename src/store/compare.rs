//! Evaluates the compares of a transaction, in slices.
//!
//! A compare over a range holds if it holds for every key in it. For a missing key, values compare false with any relation,
//! and numbers compare as zero.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::task::{Poll, ready};

use urd_base::error::Rejected;
use urd_base::limits;
use urd_engine::{Checked, EngineReader};
use urd_proto::etcdserverpb::Compare;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::failure::RequestFailure;
use super::record::Live;
use super::value::{StoredValue, UnreadValue};
use super::walk::{KeyBounds, walk_newest};
use super::work::{self, spend};

/// Progress in the compares of one transaction and those nested in it.
#[derive(Debug, Default)]
pub(super) struct Compares {
    /// Number of the current transaction's compares that were true so far. A paused evaluation resumes after them.
    held: usize,
    /// The keys that a paused compare has yet to visit. `None` if no compare is paused.
    rest: Option<KeyBounds>,
    /// Cost of the keys and values compared so far; a transaction that exceeds a limit is rejected. Deleted keys cost nothing, so
    /// that all members compute the same cost.
    compared: u64,
}

impl Compares {
    /// Whether all of `compares` hold in the newest state of `reader`. With `is_limited`, fails once the transaction's compared
    /// keys exceed the store's live keys plus [`limits::COMPARED_KEYS_MAX`]. Bytes of compared values count towards that too.
    pub(super) fn all_hold(
        &mut self,
        reader: &EngineReader,
        compares: &[Compare],
        is_limited: bool,
        work: &mut usize,
    ) -> Poll<Result<bool, RequestFailure>> {
        let mut all_hold = true;
        while all_hold && let Some(compare) = compares.get(self.held) {
            if *work == 0 {
                return Poll::Pending;
            }
            all_hold = ready!(self.holds(reader, compare, work))?;
            self.held += 1;
            if is_limited && self.is_over_limit(reader) {
                return Poll::Ready(Err(Rejected::TooManyCompared.into()));
            }
        }
        self.held = 0;
        Poll::Ready(Ok(all_hold))
    }

    fn is_over_limit(&self, reader: &EngineReader) -> bool {
        let keys = self.compared / work::COMPARED_KEY as u64;
        keys > limits::COMPARED_KEYS_MAX && keys > limits::COMPARED_KEYS_MAX + reader.live_keys()
    }

    /// Whether `compare` holds for every key of its range. `Pending` if the budget `work` runs out first: the next call
    /// continues.
    fn holds(
        &mut self,
        reader: &EngineReader,
        compare: &Compare,
        work: &mut usize,
    ) -> Poll<Checked<bool>> {
        let mut has_keys = self.rest.is_some();
        let mut rest =
            self.rest.take().unwrap_or_else(|| KeyBounds::new(&compare.key, &compare.range_end));
        let mut holds = true;
        let walked = walk_newest(reader, &mut rest, work, |live| {
            let (order, bytes) = order(compare, Some(&live))?;
            has_keys = true;
            holds = relation_holds(compare, order);
            let units = work::COMPARED_KEY + bytes;
            self.compared += units as u64;
            Ok(if holds { ControlFlow::Continue(units) } else { ControlFlow::Break(units) })
        })?;
        if walked.is_pending() {
            self.rest = Some(rest);
            return Poll::Pending;
        }
        spend(work, work::OPERATION);
        // As in etcd, the value of a missing key fails every compare, and its numbers count as zero.
        if !has_keys {
            holds = compare.target != CompareTarget::Value as i32
                && relation_holds(compare, order(compare, None)?.0);
        }
        Poll::Ready(Ok(holds))
    }
}

/// Whether a compare tests values with `>` or `<`. Unlike `=` and `!=`, these must read a stored value even if the lengths
/// differ.
pub(super) fn orders_values(compare: &Compare) -> bool {
    compare.target == CompareTarget::Value as i32
        && [CompareResult::Greater as i32, CompareResult::Less as i32].contains(&compare.result)
}

/// The value that a compare tests against. Empty if its `target_union` is not a value.
pub(super) fn given_value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => &[],
    }
}

/// Orders the key's target field against the operand in `compare`. Also returns how many bytes of the stored value were read. An
/// operand that is missing or of the wrong type counts as zero or empty. An unknown target gives `Equal`.
fn order(compare: &Compare, live: Option<&Live<'_>>) -> Checked<(Ordering, usize)> {
    let Ok(target) = CompareTarget::try_from(compare.target) else {
        return Ok((Ordering::Equal, 0));
    };
    let record = live.map(|live| live.record);
    let actual = match target {
        CompareTarget::Value => {
            let value = record.map(|record| record.value);
            let given = given_value(compare);
            let bytes = value.map_or(0, |value| value.len);
            if !orders_values(compare) && bytes != given.len() {
                return Ok((bytes.cmp(&given.len()), 0));
            }
            let value = value.map_or(Ok(StoredValue::EMPTY), UnreadValue::read)?;
            return Ok((value.with(|value| value.cmp(given)), bytes));
        }
        CompareTarget::Version => record.map_or(0, |record| record.version),
        CompareTarget::Create => record.map_or(0, |record| record.create_revision.0),
        CompareTarget::Mod => live.map_or(0, |live| live.mod_revision().0),
        CompareTarget::Lease => record.map_or(0, |record| record.lease.0),
    };
    let given = match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(given)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(given)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(given)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(given))) => *given,
        _ => 0,
    };
    Ok((actual.cmp(&given), 0))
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
