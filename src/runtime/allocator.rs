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
/// The smallest memory limit has no room even for what a burst of writes frees within milliseconds.
const SCARCE_MEMORY_BYTES: u64 = 64 << 20;
/// The delay grows with the limit, because without one, page faults triple the CPU time of a large response.
const BYTES_PER_MILLISECOND: u64 = 6 << 20;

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
    let delay = if limit_bytes >= AMPLE_MEMORY_BYTES {
        DELAY_MILLISECONDS
    } else {
        (limit_bytes.saturating_sub(SCARCE_MEMORY_BYTES) / BYTES_PER_MILLISECOND) as c_long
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
        for (mebibytes, delay) in [(64, 0), (128, 10), (512, 74), (1024, DELAY_MILLISECONDS)] {
            keep_free_memory(mebibytes << 20);
            assert_eq!(mi_option_get(PURGE_DELAY), delay);
        }
    }
}
