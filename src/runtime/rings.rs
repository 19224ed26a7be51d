//! Makes glommio's io_uring rings with `IORING_SETUP_COOP_TASKRUN`: a completion waits until its shard enters the kernel.
//!
//! The kernel finishes a completion in the thread that submitted the request. Without the flag (`io_uring_setup(2)`,
//! Linux 5.19) it interrupts that thread at once; with many small requests this costs more than a third of a server's
//! CPU time. glommio 0.9 neither sets the flag nor has an option for it. So the linker replaces the function in which
//! glommio's copy of liburing makes a ring by `setup` below: a program's build script passes
//! `-Wl,--wrap=__sys_io_uring_setup`.
//!
//! An executor makes three rings: the main one, the one for polled storage, and the latency ring. The latency ring must
//! go on interrupting, because glommio reads its memory, without a system call, to see whether a task has run too long.
//!
//! A kernel that does not know the flag gets the parameters as glommio set them. A [`TrialRing`] is made without glommio.

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_uint};
use std::io;
use std::os::fd::OwnedFd;

use rustix::io_uring::{
    self, IoringEnterFlags, IoringOp, IoringOpFlags, IoringRegisterOp, IoringSetupFlags,
    io_uring_params,
};

/// An io_uring ring that is set up only to test whether the kernel allows io_uring, and which operations it supports.
pub(super) struct TrialRing(OwnedFd);

#[allow(unsafe_code)]
impl TrialRing {
    pub(super) fn new(entries: u32) -> io::Result<Self> {
        // SAFETY: the default parameters name no descriptor and no memory.
        Ok(Self(unsafe { io_uring::io_uring_setup(entries, &mut io_uring_params::default()) }?))
    }

    /// Whether the kernel supports all `operations`.
    pub(super) fn supports(&self, operations: &[IoringOp]) -> io::Result<bool> {
        // A buffer for the kernel's `io_uring_probe`: a 16-byte header, then 8 bytes per opcode, with flags in the second `u16`.
        // rustix's struct is not used: it stores opcodes as an enum, which lacks those of newer kernels.
        let mut probe = [[0_u16; 4]; 2 + 256];
        let place = probe.as_mut_ptr().cast_const().cast();
        // SAFETY: `probe` has space for all that the kernel writes: a header and 256 entries. The kernel keeps no pointer to it.
        unsafe {
            io_uring::io_uring_register(&self.0, IoringRegisterOp::RegisterProbe, place, 256)
        }?;
        let supported = IoringOpFlags::SUPPORTED.bits();
        Ok(operations.iter().all(|operation| probe[2 + *operation as usize][1] & supported != 0))
    }

    /// Tests whether `io_uring_enter` is allowed, without waiting. Returns the number of submitted requests, which is 0.
    pub(super) fn enter(&self) -> io::Result<u32> {
        // SAFETY: no request is submitted.
        Ok(unsafe { io_uring::io_uring_enter(&self.0, 0, 0, IoringEnterFlags::empty()) }?)
    }
}

/// Which of a glommio executor's io_uring rings the thread sets up next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Main,
    Latency,
}

thread_local! {
    static NEXT: Cell<Next> = const { Cell::new(Next::Main) };
    /// Whether the main io_uring ring of this thread's newest glommio executor has `IORING_SETUP_COOP_TASKRUN`.
    static COOPERATIVE: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the ring being set up gets `COOP_TASKRUN`, and which ring follows. For each executor, glommio sets up a main,
/// an `IOPOLL` and a latency ring, in this order. Only the main ring gets the flag.
fn plan(next: Next, flags: IoringSetupFlags) -> (bool, Next) {
    if flags.contains(IoringSetupFlags::IOPOLL) {
        return (false, Next::Latency);
    }
    (next == Next::Main, Next::Main)
}

#[allow(unsafe_code)]
mod linked {
    use super::*;

    /// Calls `io_uring_setup(2)` as liburing does. Returns a descriptor, or -1 with the reason in `errno`.
    ///
    /// # Safety
    /// `params` points to parameters that nobody else uses.
    unsafe fn io_uring_setup(entries: c_uint, params: *mut io_uring_params) -> c_int {
        let call: c_long = libc::SYS_io_uring_setup;
        // SAFETY: the kernel reads and writes nothing but `params`.
        unsafe { libc::syscall(call, entries, params) as c_int }
    }

    /// Called in place of liburing's `__sys_io_uring_setup`.
    ///
    /// # Safety
    /// `params` points to parameters that nobody else uses.
    // The FFI lint is off: rustix marks `io_uring_params` as non-exhaustive, but its layout is the kernel's.
    #[allow(improper_ctypes_definitions)]
    #[unsafe(export_name = "__wrap___sys_io_uring_setup")]
    unsafe extern "C" fn setup(entries: c_uint, params: *mut io_uring_params) -> c_int {
        // SAFETY: the caller guarantees that `params` is valid and not shared.
        let flags = unsafe { (*params).flags };
        let (cooperative, next) = plan(NEXT.get(), flags);
        NEXT.set(next);
        if cooperative {
            // SAFETY: the caller guarantees that `params` is valid and not shared. A failed `io_uring_setup` does not modify it.
            let ring = unsafe {
                (*params).flags = flags | IoringSetupFlags::COOP_TASKRUN;
                io_uring_setup(entries, params)
            };
            COOPERATIVE.set(ring >= 0);
            if ring >= 0 {
                return ring;
            }
        }
        // SAFETY: the caller guarantees that `params` is valid and not shared.
        unsafe {
            (*params).flags = flags;
            io_uring_setup(entries, params)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn main_rings_get_the_flag_and_latency_rings_do_not() {
        let (plain, polled) = (IoringSetupFlags::empty(), IoringSetupFlags::IOPOLL);
        let mut next = Next::Main;
        let mut cooperative = Vec::new();
        // A ring that only probes the kernel's features, then two executors.
        for flags in [plain, plain, polled, plain, plain, polled, plain] {
            let planned = plan(next, flags);
            cooperative.push(planned.0);
            next = planned.1;
        }
        assert_eq!(cooperative, [true, true, false, false, true, false, false]);
    }

    #[test]
    fn a_trial_ring_finds_the_operations_that_every_kernel_has() {
        let ring = TrialRing::new(8).expect("io_uring is available");
        assert!(ring.supports(&[IoringOp::Nop, IoringOp::Recv]).unwrap());
        assert_eq!(ring.enter().unwrap(), 0);
    }

    /// Fails if an update of glommio or liburing makes rings in another way.
    #[test]
    fn an_executors_main_ring_is_cooperative_and_its_timers_fire() {
        let executor =
            glommio::LocalExecutorBuilder::default().make().expect("io_uring is available");
        assert_eq!(COOPERATIVE.get(), kernel_knows_the_flag());
        executor.run(async {
            glommio::timer::sleep(Duration::from_millis(1)).await;
            // The latency ring interrupts a task that never enters the kernel.
            while !glommio::executor().need_preempt() {
                std::hint::spin_loop();
            }
        });
    }

    fn kernel_knows_the_flag() -> bool {
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        let mut numbers =
            release.split(['.', '-']).map(|number| number.parse::<u32>().unwrap_or(0));
        (numbers.next(), numbers.next()) >= (Some(5), Some(19))
    }
}
