//! Lets shards preempt the threads that do long work.
//!
//! A nice value limits a thread's share of a CPU, but a shard that wakes up may still have to wait
//! for the end of that thread's time slice. Since Linux 6.12, a thread with a shorter slice can
//! preempt one with a longer slice at once. Their shares stay the same, so no work starves.

use std::io;

use rustix::process::getpriority_process;

/// Just above the kernel's default of at most 3 ms, because a shard that has used up its share
/// waits for a whole slice.
const LONG_SLICE_NANOSECONDS: u64 = 4_000_000;

/// Lengthens the calling thread's time slice. Earlier kernels ignore the request.
#[allow(unsafe_code)]
pub(super) fn lengthen() -> io::Result<()> {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: getpriority_process(None)?,
        sched_priority: 0,
        sched_runtime: LONG_SLICE_NANOSECONDS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads only `attributes`, whose size is one that it knows.
    match unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_slice_keeps_the_nice_value() {
        let thread = std::thread::spawn(|| {
            rustix::process::setpriority_process(None, 19).unwrap();
            lengthen().unwrap();
            getpriority_process(None).unwrap()
        });
        assert_eq!(thread.join().unwrap(), 19);
    }
}
