//! Page faults and disk I/O, as `getrusage(2)` counts them.
//!
//! rustix lacks the call. `/proc` has the numbers in two files, which would have to be read before
//! and after each prefetch.

use std::ffi::c_int;
use std::mem::MaybeUninit;

/// The unit in which `getrusage` counts I/O.
const BLOCK_BYTES: u64 = 512;
const BLOCKS_PER_PAGE: u64 = 4096 / BLOCK_BYTES;

/// The major page faults and disk I/O of a process or a thread since its start, from
/// `getrusage(2)`.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Page faults that had to wait for a disk.
    pub major_faults: u64,
    /// Pages that were read from a disk, including read-ahead, which causes no page fault.
    pub pages_read: u64,
    /// Read and written bytes. 0 if the kernel does not account for I/O.
    pub disk_bytes: u64,
}

impl Usage {
    pub fn of_process() -> Option<Self> {
        Self::of(libc::RUSAGE_SELF)
    }

    pub fn of_thread() -> Option<Self> {
        Self::of(libc::RUSAGE_THREAD)
    }

    #[allow(unsafe_code)]
    fn of(who: c_int) -> Option<Self> {
        let mut usage = MaybeUninit::<libc::rusage>::zeroed();
        // SAFETY: the kernel writes only `usage`.
        if unsafe { libc::getrusage(who, usage.as_mut_ptr()) } != 0 {
            return None;
        }
        // SAFETY: `usage` has only integers, so any bytes are valid.
        let usage = unsafe { usage.assume_init() };
        let major_faults = usage.ru_majflt.cast_unsigned();
        // Assume at least one page read for each major fault, since some kernels do not count reads
        // in `ru_inblock`.
        let pages_read = major_faults.max(usage.ru_inblock.cast_unsigned() / BLOCKS_PER_PAGE);
        let disk_bytes = (usage.ru_inblock + usage.ru_oublock).cast_unsigned() * BLOCK_BYTES;
        Some(Self { major_faults, pages_read, disk_bytes })
    }
}
