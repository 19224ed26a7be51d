//! The unit in which applying entries and reading ranges are cut into slices.
//!
//! One unit of work takes about as long as copying a byte into a response. A function that takes
//! `work: &mut usize` subtracts its work, and returns [`Poll::Pending`] once none is left. Called
//! again with the same request, it continues. Each call with work left makes progress.

use std::task::Poll;

/// Fixed cost of a request, a compare or a transaction's operation. Keys cost extra.
pub(super) const OPERATION_COST: usize = 512;
/// Cost of checking a transaction's operation before it runs.
pub(super) const CHECK_COST: usize = 256;
/// Cost of comparing one key of a range, without its value.
pub(super) const COMPARED_KEY_COST: usize = 64;
/// Cost of deleting a key or a v2 node, without the bytes of its name.
pub(super) const DELETED_KEY_COST: usize = 2048;

pub(super) fn spend(work: &mut usize, units: usize) {
    *work = work.saturating_sub(units);
}

/// Calls `run` with an unlimited work budget, so that it finishes without pausing.
pub(super) fn without_pausing<T>(run: impl FnOnce(&mut usize) -> Poll<T>) -> T {
    let mut work = usize::MAX;
    let Poll::Ready(result) = run(&mut work) else { unreachable!("invariant: work is left") };
    result
}
