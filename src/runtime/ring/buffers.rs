//! The provided buffers of a ring: the kernel picks a free one whenever a socket receives, so an
//! idle socket needs none.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use memmap2::{MmapOptions, MmapRaw};

/// The id of the ring's only group of buffers.
pub(super) const BUFFER_GROUP_ID: u16 = 0;
/// The kernel requires a power of two.
const BUFFERS_MAX: u16 = 1024;
/// The kernel cycles through the buffers, and only a small set stays in the CPU cache. So a ring
/// starts with this many, and adds more whenever a receive finds none.
const FIRST_BUFFERS: u16 = 64;
const ADDED_BUFFERS: u16 = 8;
pub(super) const BUFFER_BYTES: usize = 4096;

/// A buffer that the kernel has filled, and does not touch until [`ReceiveBuffers::give_back`].
pub(super) struct FilledBuffer {
    id: u16,
    length: usize,
}

pub(super) struct ReceiveBuffers {
    /// The circular list of free buffers, which is shared with the kernel.
    free_list: MmapRaw,
    memory: MmapRaw,
    /// The number of buffers that were ever added to the list, modulo 2^16.
    tail: Cell<u16>,
    /// The number of buffers that were ever in use.
    provided_count: Cell<u16>,
    filled_count: Cell<u16>,
}

impl ReceiveBuffers {
    /// Maps the buffers and registers them with `ring`.
    ///
    /// # Safety
    /// The result must outlive all receives of `ring`.
    pub(super) unsafe fn register(ring: &IoUring) -> io::Result<Self> {
        let map_per_buffer =
            |bytes| MmapOptions::new().len(usize::from(BUFFERS_MAX) * bytes).map_anon();
        let free_list = MmapRaw::from(map_per_buffer(size_of::<BufRingEntry>())?);
        let memory = MmapRaw::from(map_per_buffer(BUFFER_BYTES)?);
        let address = free_list.as_ptr().expose_provenance() as u64;
        // SAFETY: the list is aligned to a page and has `BUFFERS_MAX` entries. The caller keeps it
        // alive.
        unsafe {
            ring.submitter().register_buf_ring_with_flags(address, BUFFERS_MAX, BUFFER_GROUP_ID, 0)
        }?;
        let zero = Cell::default;
        let buffers =
            Self { free_list, memory, tail: zero(), provided_count: zero(), filled_count: zero() };
        buffers.provide_new(FIRST_BUFFERS);
        Ok(buffers)
    }

    pub(super) fn filled_count(&self) -> u16 {
        self.filled_count.get()
    }

    /// Whether a buffer is free, or can be added.
    pub(super) fn has_free(&self) -> bool {
        self.filled_count() < BUFFERS_MAX
    }

    /// Adds buffers after a receive has found no free one, up to a total of `BUFFERS_MAX`.
    pub(super) fn grow(&self) {
        self.provide_new(ADDED_BUFFERS);
    }

    /// Offers the kernel buffers that have never been used.
    fn provide_new(&self, additional: u16) {
        let new_count = BUFFERS_MAX.min(self.provided_count.get() + additional);
        let old_count = self.provided_count.replace(new_count);
        for id in old_count..new_count {
            self.provide(id);
        }
    }

    /// Takes the buffer `id`, into which the kernel has received `length` bytes.
    ///
    /// # Safety
    /// `id` and `length` must come from a completion of this ring, which is passed only once.
    pub(super) unsafe fn take_filled(&self, id: u16, length: usize) -> FilledBuffer {
        assert!(
            id < BUFFERS_MAX && length <= BUFFER_BYTES,
            "invariant: the kernel fills a buffer of the list"
        );
        self.filled_count.set(self.filled_count.get() + 1);
        FilledBuffer { id, length }
    }

    pub(super) fn bytes<'a>(&'a self, filled: &'a FilledBuffer) -> &'a [u8] {
        // SAFETY: the buffer is part of `memory`. It is not in the list while `filled` exists, so
        // the kernel does not write to it.
        unsafe { std::slice::from_raw_parts(self.address(filled.id), filled.length) }
    }

    /// Returns a buffer to the kernel, which may receive into it again.
    pub(super) fn give_back(&self, filled: FilledBuffer) {
        self.filled_count.set(self.filled_count.get() - 1);
        self.provide(filled.id);
    }

    /// Appends a buffer to the free list. It must not be there already.
    fn provide(&self, id: u16) {
        let entries = self.free_list.as_mut_ptr().cast::<BufRingEntry>();
        let tail = self.tail.get();
        // SAFETY: the list has a place for each buffer, so the place after the tail is unused. The
        // setters leave the tail alone, which lies in the padding of the first entry.
        let entry = unsafe { &mut *entries.add(usize::from(tail % BUFFERS_MAX)) };
        entry.set_addr(self.address(id).expose_provenance() as u64);
        entry.set_len(BUFFER_BYTES as u32);
        entry.set_bid(id);
        self.tail.set(tail.wrapping_add(1));
        // SAFETY: the tail is an aligned `u16` in the list, which the kernel only reads.
        let shared_tail = unsafe { AtomicU16::from_ptr(BufRingEntry::tail(entries).cast_mut()) };
        shared_tail.store(self.tail.get(), Ordering::Release);
    }

    fn address(&self, id: u16) -> *const u8 {
        self.memory.as_ptr().wrapping_add(usize::from(id) * BUFFER_BYTES)
    }
}
