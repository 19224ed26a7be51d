//! An io_uring ring for each thread that writes the engine's files.
//!
//! Each call waits for its requests, so none is in flight between calls.
#![allow(unsafe_code)]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{IoUring, opcode, squeue};
use rustix::io::Errno;

/// The most pieces that are written or flushed while the next one is computed.
const PIECES_IN_FLIGHT: usize = 2;
/// Each piece takes a write and at most one flush.
const RING_ENTRIES: u32 = 2 * PIECES_IN_FLIGHT as u32;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RING: RefCell<Option<Ring>> = RefCell::new(Ring::new());
}

/// Lets threads make rings. Until then, the process makes no system call of io_uring here.
pub fn enable() {
    IS_ENABLED.store(true, Relaxed);
}

/// Whether the calling thread has a ring. The kernel may refuse one for lack of descriptors or
/// locked memory.
pub(super) fn is_available() -> bool {
    IS_ENABLED.load(Relaxed) && RING.with_borrow(Option::is_some)
}

struct Ring {
    uring: IoUring,
}

impl Ring {
    /// `None` if the kernel refuses an io_uring.
    fn new() -> Option<Self> {
        // The flags spare the thread an interrupt for each completion. They need Linux 6.1, so
        // retry without them.
        let deferred =
            IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(RING_ENTRIES);
        let uring = deferred.or_else(|_| IoUring::new(RING_ENTRIES)).ok()?;
        Some(Self { uring })
    }

    /// Adds a request to the submission queue, without submitting it.
    ///
    /// # Safety
    /// The descriptor and the memory of `entry` stay valid until [`Ring::next_completion`] has
    /// returned its completion.
    unsafe fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: the caller keeps the entry valid.
        let pushed = unsafe { self.uring.submission().push(entry) };
        pushed.expect("invariant: no call has more requests than the ring has entries");
    }

    /// Submits the pushed requests, and waits until the completion queue has `completions` entries.
    fn submit_and_wait_for(&mut self, completions: usize) {
        while !self.uring.submission().is_empty() || self.uring.completion().len() < completions {
            match self
                .uring
                .submit_and_wait(completions)
                .map_err(|error| Errno::from_io_error(&error))
            {
                Ok(_) | Err(Some(Errno::INTR)) => {}
                Err(Some(Errno::AGAIN | Errno::NOMEM)) => std::thread::yield_now(),
                // The kernel may still use the memory of submitted requests, so a panic that frees
                // it would be unsound.
                Err(_) => std::process::abort(),
            }
        }
    }

    /// Waits for a completion. Returns the request's `user_data` and its result.
    fn next_completion(&mut self) -> (u64, io::Result<usize>) {
        self.submit_and_wait_for(1);
        let completion =
            self.uring.completion().next().expect("invariant: a completion was awaited");
        let result = usize::try_from(completion.result());
        (
            completion.user_data(),
            result.map_err(|_| io::Error::from_raw_os_error(-completion.result())),
        )
    }
}

/// Writes each `(offset, bytes)` to `file`, with an `fdatasync` after every `bytes_per_sync` bytes.
/// A shorter remainder is not synced. The thread must have a ring. Workers of the kernel write and
/// flush a piece while the thread computes the next one.
pub(super) fn write_pieces(
    file: &File,
    pieces: impl Iterator<Item = (u64, Vec<u8>)>,
    bytes_per_sync: usize,
) -> io::Result<()> {
    RING.with_borrow_mut(|ring| {
        let ring = ring.as_mut().expect("invariant: the caller has checked that there is a ring");
        let mut writer = Writer { ring, file, in_flight: VecDeque::new(), first_piece_number: 0 };
        let mut unflushed_bytes = 0;
        for (offset, bytes) in pieces {
            // Writes may be reordered, so a piece waits for all earlier ones if it overlaps one of
            // them.
            let range = offset..offset + bytes.len() as u64;
            let overlaps = writer.in_flight.iter().any(|piece| piece.overlaps(&range));
            writer.wait_until_at_most(if overlaps { 0 } else { PIECES_IN_FLIGHT - 1 })?;
            unflushed_bytes += bytes.len();
            let flushes = unflushed_bytes >= bytes_per_sync;
            if flushes {
                unflushed_bytes = 0;
            }
            writer.submit(offset, bytes, flushes);
        }
        writer.wait_until_at_most(0)
    })
}

/// A piece that is being written.
struct Piece {
    offset: u64,
    bytes: Vec<u8>,
    flushes: bool,
    /// `None` until the write has completed.
    write_result: Option<io::Result<usize>>,
    /// `None` until the flush has completed. A flush that a failed write has cancelled may complete
    /// before that write.
    flush_result: Option<io::Result<usize>>,
}

impl Piece {
    fn overlaps(&self, range: &Range<u64>) -> bool {
        range.start < self.offset + self.bytes.len() as u64 && self.offset < range.end
    }

    fn is_complete(&self) -> bool {
        self.write_result.is_some() && (!self.flushes || self.flush_result.is_some())
    }

    /// Finishes a write whose results io_uring has reported. System calls do what it has left
    /// undone: the rest of a short write, so that its cause is reported, and requests that the
    /// kernel has cancelled, as when it could not start a worker.
    fn finish_by_system_calls(self, file: &File) -> io::Result<()> {
        let written = unless_cancelled(self.write_result)?.unwrap_or(0);
        let is_flushed =
            unless_cancelled(self.flush_result)?.is_some() && written == self.bytes.len();
        file.write_all_at(&self.bytes[written..], self.offset + written as u64)?;
        if self.flushes && !is_flushed {
            file.sync_data()?;
        }
        Ok(())
    }
}

/// `None` if there was no request, or if the kernel has cancelled or interrupted it.
fn unless_cancelled(result: Option<io::Result<usize>>) -> io::Result<Option<usize>> {
    match result {
        Some(Err(error))
            if matches!(Errno::from_io_error(&error), Some(Errno::CANCELED | Errno::INTR)) =>
        {
            Ok(None)
        }
        result => result.transpose(),
    }
}

/// Keeps the memory of pieces until the kernel has written them, also when it is dropped after an
/// error.
struct Writer<'a> {
    ring: &'a mut Ring,
    file: &'a File,
    in_flight: VecDeque<Piece>,
    /// The number of the first piece in flight. The `user_data` of a request is twice its piece's
    /// number, plus 1 for a flush.
    first_piece_number: u64,
}

impl Writer<'_> {
    /// Starts the write of `bytes` at `offset`, without waiting. With `flushes`, an `fdatasync` is
    /// linked to run after it.
    fn submit(&mut self, offset: u64, bytes: Vec<u8>, flushes: bool) {
        let piece_number = self.first_piece_number + self.in_flight.len() as u64;
        let file = Fd(self.file.as_raw_fd());
        // A longer piece becomes a short write, whose rest `Piece::finish_by_system_calls` writes.
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let write = opcode::Write::new(file, bytes.as_ptr(), length).offset(offset).build();
        let link = if flushes { squeue::Flags::IO_LINK } else { squeue::Flags::empty() };
        self.in_flight.push_back(Piece {
            offset,
            bytes,
            flushes,
            write_result: None,
            flush_result: None,
        });
        // SAFETY: the piece stays in flight until it is complete, and `self` borrows the file.
        unsafe { self.ring.push(&write.flags(link).user_data(2 * piece_number)) };
        if flushes {
            let flush = opcode::Fsync::new(file).flags(FsyncFlags::DATASYNC).build();
            // SAFETY: `self` borrows the file until the piece is complete.
            unsafe { self.ring.push(&flush.user_data(2 * piece_number + 1)) };
        }
        self.ring.submit_and_wait_for(0);
    }

    /// Waits for the oldest pieces, and returns their first error.
    fn wait_until_at_most(&mut self, in_flight_max: usize) -> io::Result<()> {
        while self.in_flight.len() > in_flight_max {
            let Some(piece) = self.in_flight.pop_front_if(|piece| piece.is_complete()) else {
                self.take_completion();
                continue;
            };
            self.first_piece_number += 1;
            piece.finish_by_system_calls(self.file)?;
        }
        Ok(())
    }

    /// Waits for one completion, and stores it in its piece.
    fn take_completion(&mut self) {
        let (user_data, result) = self.ring.next_completion();
        let piece = &mut self.in_flight[(user_data / 2 - self.first_piece_number) as usize];
        match user_data % 2 {
            0 => piece.write_result = Some(result),
            _ => piece.flush_result = Some(result),
        }
    }
}

impl Drop for Writer<'_> {
    /// Waits for all requests in flight: the kernel uses the memory of their pieces until they
    /// complete.
    fn drop(&mut self) {
        while !self.in_flight.iter().all(Piece::is_complete) {
            self.take_completion();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces() -> impl Iterator<Item = (u64, Vec<u8>)> {
        enable();
        assert!(is_available());
        (0..10).map(|number| (u64::from(9 - number) * 100, vec![number; 100]))
    }

    #[test]
    fn all_pieces_are_written_and_the_later_one_wins() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write_pieces(file.as_file(), pieces().chain([(50, vec![77; 100])]), 250).unwrap();
        let mut expected: Vec<u8> = (0..10).rev().flat_map(|number| [number; 100]).collect();
        expected[50..150].fill(77);
        assert_eq!(std::fs::read(file.path()).unwrap(), expected);
    }

    #[test]
    fn a_failed_write_or_flush_is_reported_and_the_ring_stays_usable() {
        // `/dev/null` takes writes, but cannot be flushed.
        let cases = [
            ("/dev/null", 250, Errno::INVAL),
            ("/dev/null", 1000, Errno::INVAL),
            ("/dev/full", 0, Errno::NOSPC),
        ];
        for (path, bytes_per_sync, errno) in cases.into_iter().cycle().take(100) {
            let file = File::options().write(true).open(path).unwrap();
            let error = write_pieces(&file, pieces(), bytes_per_sync).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(errno));
        }
        let file = File::options().write(true).open("/dev/null").unwrap();
        write_pieces(&file, pieces(), 1001).expect("a shorter remainder is not flushed");
    }
}
