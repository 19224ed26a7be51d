//! The unit in which applying entries and reading ranges are cut into slices.
//!
//! One unit of work takes about as long as copying a byte into a response. A function that takes `work: &mut usize` subtracts
//! its work, and returns [`Poll::Pending`] once none is left. Called again with the same request, it continues. Each call
//! with work left makes progress.

use std::task::Poll;

/// Work of a request, a compare or an operation of a transaction, without the keys that it walks.
pub(super) const OPERATION: usize = 512;
/// Work of checking an operation of a transaction.
pub(super) const CHECK: usize = 256;
/// Work of comparing one key of a range, without its value.
pub(super) const COMPARED_KEY: usize = 64;
/// Work of deleting a key or a v2 node, without the bytes of its name.
pub(super) const DELETED_KEY: usize = 2048;

pub(super) fn spend(work: &mut usize, units: usize) {
    *work = work.saturating_sub(units);
}

/// Runs sliced work in one piece.
pub(super) fn at_once<T>(run: impl FnOnce(&mut usize) -> Poll<T>) -> T {
    let mut work = usize::MAX;
    let Poll::Ready(result) = run(&mut work) else { unreachable!("invariant: work is left") };
    result
}
