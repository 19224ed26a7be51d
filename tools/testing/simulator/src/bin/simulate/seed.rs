//! The seed of each thread, for the message of a panic.

use std::cell::Cell;

thread_local! {
    pub(crate) static SEED: Cell<u64> = const { Cell::new(0) };
}
