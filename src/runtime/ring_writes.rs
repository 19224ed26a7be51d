//! Gives glommio's writes to files the flag `IOSQE_ASYNC`: a worker thread of the kernel issues them, and not the shard's thread.
//!
//! Without the flag the kernel first tries a write inside `io_uring_enter`. ext4 then updates the file's modification time, and
//! waits for its journal if the device has stalled. That wait would stop the whole shard. glommio 0.9 has no option for the flag.
//! So the linker replaces the two functions with which glommio prepares a write, as `rings` describes.

use std::ffi::{c_int, c_uint, c_void};

use rustix::io_uring::{IoringOp, IoringSqeFlags, io_uring_ptr, io_uring_sqe};

/// Length of the write to an eventfd with which glommio preempts a task. That write never waits. The log writes whole blocks.
const EVENTFD_BYTES: c_uint = 8;

/// Returns the submission entry for a write of `length` bytes from `buffer`.
fn entry(fd: c_int, buffer: *const c_void, length: c_uint, offset: libc::off_t) -> io_uring_sqe {
    let mut entry = io_uring_sqe { opcode: IoringOp::Write, fd, ..io_uring_sqe::default() };
    entry.addr_or_splice_off_in.addr = io_uring_ptr::new(buffer.cast_mut());
    entry.len.len = length;
    entry.off_or_addr2.off = offset.cast_unsigned();
    if length > EVENTFD_BYTES {
        entry.flags = IoringSqeFlags::ASYNC;
    }
    entry
}

// The FFI lint is off: rustix's `io_uring_sqe` holds non-exhaustive types, but its layout is the kernel's.
#[allow(unsafe_code, improper_ctypes_definitions)]
mod linked {
    use super::*;

    /// Called in place of liburing's `io_uring_prep_write`.
    ///
    /// # Safety
    /// `slot` points to a submission entry that nobody else uses.
    #[unsafe(export_name = "__wrap_rust_io_uring_prep_write")]
    unsafe extern "C" fn write(
        slot: *mut io_uring_sqe,
        fd: c_int,
        buffer: *const c_void,
        length: c_uint,
        offset: libc::off_t,
    ) {
        // SAFETY: the caller guarantees that `slot` is valid and not shared.
        unsafe { slot.write(entry(fd, buffer, length, offset)) }
    }

    /// Called in place of liburing's `io_uring_prep_write_fixed`, for a write from the registered buffer `index`.
    ///
    /// # Safety
    /// `slot` points to a submission entry that nobody else uses.
    #[unsafe(export_name = "__wrap_rust_io_uring_prep_write_fixed")]
    unsafe extern "C" fn write_fixed(
        slot: *mut io_uring_sqe,
        fd: c_int,
        buffer: *const c_void,
        length: c_uint,
        offset: libc::off_t,
        index: c_int,
    ) {
        let mut fixed = entry(fd, buffer, length, offset);
        fixed.opcode = IoringOp::WriteFixed;
        fixed.buf.buf_index = index as u16;
        // SAFETY: the caller guarantees that `slot` is valid and not shared.
        unsafe { slot.write(fixed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_goes_to_a_worker_and_a_write_to_an_eventfd_does_not() {
        let flags = |length| entry(3, std::ptr::null(), length, 0).flags;
        assert_eq!(flags(512), IoringSqeFlags::ASYNC);
        assert_eq!(flags(EVENTFD_BYTES), IoringSqeFlags::empty());
    }
}
