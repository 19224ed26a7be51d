//! Reads many pages at once, past the page cache.
//!
//! Under memory pressure, each page that enters the cache pushes another one out, and that takes most of the CPU of a look-up.
//! These reads use the kernel's AIO, which containers allow also where they forbid io_uring. Every failure only means that the
//! caller reads through the mapping.

use std::cell::RefCell;
use std::os::fd::AsRawFd;

use memmap2::MmapMut;

use crate::blob::PAGE_BYTES;
use crate::map::Read;

/// The most `O_DIRECT` reads that are submitted to the kernel's AIO at once.
const READS_MAX: usize = 128;
const READ_BYTES_MAX: usize = 2 * PAGE_BYTES;

thread_local! {
    static QUEUE: RefCell<Option<Queue>> = RefCell::new(Queue::new());
}

/// Runs up to `READS_MAX` reads at once. `take` gets the bytes of each, or `None` if it is absent, is too long, or has failed.
pub(crate) fn read_all<T>(
    reads: &[Option<Read<'_>>],
    take: impl FnOnce(&[Option<&[u8]>]) -> T,
) -> T {
    let mut copies = vec![None; reads.len()];
    if reads.iter().all(Option::is_none) {
        return take(&copies);
    }
    QUEUE.with_borrow_mut(|queue| {
        let Some(queue) = queue else { return take(&copies) };
        let events = queue.run(reads);
        let mut copies = std::mem::take(&mut copies);
        for Event { number, result, .. } in events {
            let (number, bytes) = (number as usize, usize::try_from(result).ok());
            let bytes = bytes.filter(|it| reads[number].as_ref().is_some_and(|r| r.1.len() == *it));
            copies[number] = bytes.map(|bytes| &queue.buffer[number * READ_BYTES_MAX..][..bytes]);
        }
        take(&copies)
    })
}

/// The kernel's `struct iocb` on a little-endian machine. Its opcode 0 is a read.
#[repr(C)]
#[derive(Default)]
struct ControlBlock {
    number: u64,
    key_and_flags: u64,
    opcode_and_priority: u32,
    file: u32,
    buffer: u64,
    bytes: u64,
    offset: u64,
    unused: [u64; 2],
}

/// The kernel's `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Event {
    number: u64,
    request: u64,
    result: i64,
    unused: i64,
}

/// A context of the kernel's AIO, with a buffer for its reads. Invariant: no read is in flight between calls.
struct Queue {
    context: libc::c_ulong,
    buffer: MmapMut,
}

#[allow(unsafe_code)]
impl Queue {
    fn new() -> Option<Self> {
        let (buffer, mut context) = (MmapMut::map_anon(READS_MAX * READ_BYTES_MAX).ok()?, 0);
        // SAFETY: the kernel writes one number to `context`.
        let result = unsafe { libc::syscall(libc::SYS_io_setup, READS_MAX, &raw mut context) };
        (result == 0 && cfg!(target_endian = "little")).then(|| Self { context, buffer })
    }

    /// Submits `reads` to the kernel's AIO, waits for all that it has accepted, and returns their completion events.
    fn run(&mut self, reads: &[Option<Read<'_>>]) -> Vec<Event> {
        let places = self.buffer.chunks_mut(READ_BYTES_MAX).zip(reads).enumerate();
        let requests = places.filter_map(|(number, (place, read))| {
            let (file, range) = read.as_ref().filter(|(_, range)| range.len() <= place.len())?;
            Some(ControlBlock {
                number: number as u64,
                file: file.as_raw_fd().cast_unsigned(),
                buffer: place.as_mut_ptr().expose_provenance() as u64,
                bytes: range.len() as u64,
                offset: range.start as u64,
                ..ControlBlock::default()
            })
        });
        let mut requests: Vec<ControlBlock> = requests.collect();
        let pointers: Vec<*mut ControlBlock> =
            requests.iter_mut().map(std::ptr::from_mut).collect();
        // SAFETY: each request reads into its own part of `buffer`. Nothing reads or frees the buffer until this function has
        // received all completions.
        let accepted = unsafe {
            libc::syscall(libc::SYS_io_submit, self.context, pointers.len(), pointers.as_ptr())
        };
        let mut events = vec![Event::default(); usize::try_from(accepted).unwrap_or(0)];
        let mut rest = &mut events[..];
        while !rest.is_empty() {
            let (count, place) = (rest.len(), rest.as_mut_ptr());
            // SAFETY: the kernel writes at most `count` events. The null pointer means no timeout.
            let result = unsafe {
                libc::syscall(libc::SYS_io_getevents, self.context, count, count, place, 0_usize)
            };
            match usize::try_from(result) {
                Ok(complete) => rest = &mut rest[complete..],
                Err(_) if std::io::Error::last_os_error().raw_os_error() == Some(libc::EINTR) => {}
                // The kernel may still write to the buffer of the submitted AIO reads, so a panic that frees it would be unsound.
                Err(_) => std::process::abort(),
            }
        }
        events
    }
}

impl Drop for Queue {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: this queue owns the AIO context, and does not use it again.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}
