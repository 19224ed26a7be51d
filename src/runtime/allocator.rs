//! Lets mimalloc keep free memory for some seconds before it returns it to the kernel.
//!
//! Each checkpoint frees the changes since the last one, and the next changes need as much again.
//! With mimalloc's default of one second, the log shard spends a tenth of its time on page faults
//! for that memory.

use std::ffi::{c_int, c_long};

// Links mimalloc's library, which has the `mi_option_*` functions.
use mimalloc as _;

/// The number of mimalloc's option `mi_option_purge_delay`, for which the Rust crate has no
/// constant.
const PURGE_DELAY: c_int = 15;
const DELAY_MILLISECONDS: c_long = 10_000;
/// That delay keeps about 100 MB, which the kernel cannot reclaim. Below this limit, it is too much.
const AMPLE_MEMORY_BYTES: u64 = 1 << 30;
const SHORT_DELAY_MILLISECONDS: c_long = 100;
/// Below this limit, even what a burst of large requests frees within that time is too much.
const SCARCE_MEMORY_BYTES: u64 = 256 << 20;
/// Without any delay, page faults would triple the CPU time of a large response.
const SHORTEST_DELAY_MILLISECONDS: c_long = 10;

// SAFETY: the signatures match `mimalloc.h`, and mimalloc checks that `option` is in range, so any
// argument is safe.
#[allow(unsafe_code)]
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
}

/// Sets how long mimalloc keeps free memory before it returns it to the kernel.
/// `MIMALLOC_PURGE_DELAY` overrides this.
pub fn keep_free_memory(limit_bytes: u64) {
    let delay = match limit_bytes {
        ..SCARCE_MEMORY_BYTES => SHORTEST_DELAY_MILLISECONDS,
        SCARCE_MEMORY_BYTES..AMPLE_MEMORY_BYTES => SHORT_DELAY_MILLISECONDS,
        AMPLE_MEMORY_BYTES.. => DELAY_MILLISECONDS,
    };
    mi_option_set_default(PURGE_DELAY, delay);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if an update of mimalloc numbers its options differently. Only this one has a default
    /// of 1000.
    #[test]
    fn the_option_is_the_delay() {
        assert_eq!(mi_option_get(PURGE_DELAY), 1000);
        keep_free_memory(96 << 20);
        assert_eq!(mi_option_get(PURGE_DELAY), SHORTEST_DELAY_MILLISECONDS);
        keep_free_memory(512 << 20);
        assert_eq!(mi_option_get(PURGE_DELAY), SHORT_DELAY_MILLISECONDS);
        keep_free_memory(u64::MAX);
        assert_eq!(mi_option_get(PURGE_DELAY), DELAY_MILLISECONDS);
    }
}
