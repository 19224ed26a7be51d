//! Access to the counters of edges that the compiler adds in a build for coverage.
//!
//! The counters are in one section of the executable. Before `main`, the instrumented code passes
//! the bounds of this section to a C function that this file defines. Defining it and reading the
//! section need `unsafe` code.

use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU8;

static COUNTERS: OnceLock<&[AtomicU8]> = OnceLock::new();

pub(super) fn count() -> Option<usize> {
    COUNTERS.get().map(|counters| counters.len())
}

/// Sets all counters to 0. Uses a function of the C library, because a loop would be instrumented
/// and ten times as slow.
#[allow(unsafe_code)]
pub(super) fn clear() {
    let Some(counters) = COUNTERS.get() else { return };
    // SAFETY: atomic bytes can be written through a shared reference, and 0 is a valid value. The
    // instrumented code of other threads increments the counters at the same time with plain
    // instructions on single bytes, so a race only loses counts.
    unsafe { ptr::write_bytes(counters.as_ptr().cast_mut(), 0, counters.len()) }
}

/// Copies all counters to `counts`, also with a function of the C library.
#[allow(unsafe_code)]
pub(super) fn copy(counts: &mut Vec<u8>) {
    let Some(counters) = COUNTERS.get() else { return };
    counts.resize(counters.len(), 0);
    // SAFETY: both have the same length and do not overlap. For other threads, see `clear`.
    unsafe { ptr::copy_nonoverlapping(counters.as_ptr().cast(), counts.as_mut_ptr(), counts.len()) }
}

/// The instrumented code calls this before `main`, possibly several times with the same section.
#[allow(unsafe_code)]
// SAFETY: the name is reserved for this function, so no other one has it.
#[unsafe(no_mangle)]
extern "C" fn __sanitizer_cov_8bit_counters_init(begin: *mut u8, end: *mut u8) {
    let length = (end as usize).saturating_sub(begin as usize);
    COUNTERS.get_or_init(|| {
        // SAFETY: the linker sets `begin` and `end` to the bounds of a section of initialized
        // bytes. It is writable and mapped until the process ends, and no other Rust code refers to
        // it.
        unsafe { std::slice::from_raw_parts(begin.cast(), length) }
    });
}
