//! The provided buffers of a ring: the kernel picks a free one whenever a socket receives, so an idle socket needs none.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use memmap2::{MmapOptions, MmapRaw};

/// The id of the ring's only group of buffers.
pub(super) const GROUP: u16 = 0;
/// The most buffers. The kernel needs a power of two.
const BUFFERS: u16 = 1024;
/// The kernel uses the buffers in turn, so few stay in the CPU's cache. A ring begins with so many, and adds some whenever a
/// receive finds none.
const FIRST_BUFFERS: u16 = 64;
const ADDED_BUFFERS: u16 = 8;
pub(super) const BUFFER_BYTES: usize = 4096;

/// A buffer that the kernel has filled, and does not touch until [`ReceiveBuffers::give_back`].
pub(super) struct FilledBuffer {
    id: u16,
    bytes: usize,
}

pub(super) struct ReceiveBuffers {
    /// The circular list of free buffers, which is shared with the kernel.
    list: MmapRaw,
    memory: MmapRaw,
    /// The number of buffers that were ever added to the list, modulo 2^16.
    tail: Cell<u16>,
    /// The number of buffers that were ever in use.
    count: Cell<u16>,
    /// The number of [`FilledBuffer`] buffers.
    held: Cell<u16>,
}

impl ReceiveBuffers {
    /// # Safety
    /// The result must outlive all receives of `ring`.
    pub(super) unsafe fn register(ring: &IoUring) -> io::Result<Self> {
        let map = |bytes| MmapOptions::new().len(usize::from(BUFFERS) * bytes).map_anon();
        let list = MmapRaw::from(map(size_of::<BufRingEntry>())?);
        let memory = MmapRaw::from(map(BUFFER_BYTES)?);
        let address = list.as_ptr().expose_provenance() as u64;
        // SAFETY: the list is aligned to a page and has `BUFFERS` entries. The caller keeps it alive.
        unsafe { ring.submitter().register_buf_ring_with_flags(address, BUFFERS, GROUP, 0) }?;
        let zero = Cell::default;
        let buffers = Self { list, memory, tail: zero(), count: zero(), held: zero() };
        buffers.add(FIRST_BUFFERS);
        Ok(buffers)
    }

    pub(super) fn held(&self) -> u16 {
        self.held.get()
    }

    /// Whether a buffer is free, or can be added.
    pub(super) fn has_free(&self) -> bool {
        self.held() < BUFFERS
    }

    /// Adds buffers after a receive has found none, unless all are in use.
    pub(super) fn grow(&self) {
        self.add(ADDED_BUFFERS);
    }

    /// Offers the kernel `buffers` more receive buffers that were never used, up to the limit of `BUFFERS`.
    fn add(&self, buffers: u16) {
        let count = BUFFERS.min(self.count.get() + buffers);
        let before = self.count.replace(count);
        for id in before..count {
            self.provide(id);
        }
    }

    /// Takes the buffer `id`, into which the kernel has received `bytes`.
    ///
    /// # Safety
    /// `id` and `bytes` are those of a completion of this ring, which is passed only once.
    pub(super) unsafe fn take(&self, id: u16, bytes: usize) -> FilledBuffer {
        assert!(
            id < BUFFERS && bytes <= BUFFER_BYTES,
            "invariant: the kernel fills a buffer of the list"
        );
        self.held.set(self.held.get() + 1);
        FilledBuffer { id, bytes }
    }

    pub(super) fn bytes<'a>(&'a self, filled: &'a FilledBuffer) -> &'a [u8] {
        // SAFETY: the buffer is part of `memory`. It is not in the list while `filled` exists, so the kernel does not write to
        // it.
        unsafe { std::slice::from_raw_parts(self.address(filled.id), filled.bytes) }
    }

    pub(super) fn give_back(&self, filled: FilledBuffer) {
        self.held.set(self.held.get() - 1);
        self.provide(filled.id);
    }

    /// Appends a buffer to the list of free buffers into which the kernel receives. It must not be there already.
    fn provide(&self, id: u16) {
        let entries = self.list.as_mut_ptr().cast::<BufRingEntry>();
        let tail = self.tail.get();
        // SAFETY: the list has a place for each buffer, so the place after the tail is unused. The setters leave the tail alone,
        // which lies in the padding of the first entry.
        let entry = unsafe { &mut *entries.add(usize::from(tail % BUFFERS)) };
        entry.set_addr(self.address(id).expose_provenance() as u64);
        entry.set_len(BUFFER_BYTES as u32);
        entry.set_bid(id);
        self.tail.set(tail.wrapping_add(1));
        // SAFETY: the tail is an aligned `u16` in the list, which the kernel only reads.
        let shared = unsafe { AtomicU16::from_ptr(BufRingEntry::tail(entries).cast_mut()) };
        shared.store(self.tail.get(), Ordering::Release);
    }

    fn address(&self, id: u16) -> *const u8 {
        self.memory.as_ptr().wrapping_add(usize::from(id) * BUFFER_BYTES)
    }
}
