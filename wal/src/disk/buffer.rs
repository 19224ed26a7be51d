//! Memory for the log's writes.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, mpsc};

use super::probe::MEMORY_ALIGNMENT;

/// A disk keeps so many buffers of up to this size for later writes. New memory must be cleared,
/// and is not in the CPU's cache.
const KEPT_BUFFERS_MAX: usize = 8;
const KEPT_BYTES_MAX: usize = (1 << 20) + MEMORY_ALIGNMENT;

/// Makes the buffers of a disk. The memory of a dropped buffer comes back, from any thread.
pub(super) struct Buffers {
    return_sender: mpsc::SyncSender<Vec<u8>>,
    returned: mpsc::Receiver<Vec<u8>>,
    /// Sorted by length.
    kept: RefCell<Vec<Vec<u8>>>,
}

impl Default for Buffers {
    fn default() -> Self {
        let (return_sender, returned) = mpsc::sync_channel(KEPT_BUFFERS_MAX);
        Self { return_sender, returned, kept: RefCell::default() }
    }
}

impl Buffers {
    /// A buffer of `bytes`, aligned for `O_DIRECT`, which may have the contents of an earlier one.
    /// New memory that is small enough to be kept for reuse is rounded up to a power of two.
    pub(super) fn take(&self, bytes: usize) -> RealBuffer {
        // Allocate more than `bytes`, so that an aligned range of that length fits at any address.
        let needed_bytes = bytes + MEMORY_ALIGNMENT;
        let memory = self.take_kept(needed_bytes).unwrap_or_else(|| {
            if needed_bytes <= KEPT_BYTES_MAX {
                vec![0; bytes.next_power_of_two() + MEMORY_ALIGNMENT]
            } else {
                vec![0; needed_bytes]
            }
        });
        let address = memory.as_ptr().addr();
        let aligned_start = address.next_multiple_of(MEMORY_ALIGNMENT) - address;
        let memory = Arc::new(Memory { bytes: memory, return_sender: self.return_sender.clone() });
        RealBuffer { memory, aligned: aligned_start..aligned_start + bytes }
    }

    /// Takes the smallest kept allocation of at least `bytes`.
    fn take_kept(&self, bytes: usize) -> Option<Vec<u8>> {
        let mut kept = self.kept.borrow_mut();
        kept.extend(self.returned.try_iter());
        kept.sort_unstable_by_key(Vec::len);
        let surplus = kept.len().saturating_sub(KEPT_BUFFERS_MAX);
        kept.drain(..surplus);
        let position = kept.iter().position(|memory| memory.len() >= bytes)?;
        Some(kept.remove(position))
    }
}

struct Memory {
    bytes: Vec<u8>,
    return_sender: mpsc::SyncSender<Vec<u8>>,
}

impl Drop for Memory {
    fn drop(&mut self) {
        if self.bytes.len() <= KEPT_BYTES_MAX {
            // If the channel is full or the disk is gone, the memory is freed.
            self.return_sender.try_send(std::mem::take(&mut self.bytes)).ok();
        }
    }
}

/// Memory that is aligned for `O_DIRECT`. Clones share it.
#[derive(Clone)]
pub struct RealBuffer {
    memory: Arc<Memory>,
    aligned: Range<usize>,
}

impl RealBuffer {
    /// Writes the buffer at `offset`, and returns how many bytes were written. Blocks the thread.
    pub fn write_to(&self, file: &File, offset: u64) -> io::Result<usize> {
        loop {
            match file.write_at(self.as_ref(), offset) {
                // Retry a write that a signal has interrupted: it has written nothing.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                written => return written,
            }
        }
    }
}

impl AsRef<[u8]> for RealBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory.bytes[self.aligned.clone()]
    }
}

impl AsMut<[u8]> for RealBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let memory = Arc::get_mut(&mut self.memory);
        let memory = memory.expect("invariant: a buffer with a clone is not changed");
        &mut memory.bytes[self.aligned.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_again_only_after_the_last_clone_is_gone() {
        let buffers = Buffers::default();
        let address = |buffer: &RealBuffer| buffer.as_ref().as_ptr().addr();
        let in_flight = buffers.take(30_000).clone();
        let first = address(&in_flight);
        let second = buffers.take(30_000);
        assert_ne!(address(&second), first);
        drop(in_flight);
        let third = buffers.take(512);
        assert_eq!((address(&third), third.as_ref().len()), (first, 512));
        assert!(first.is_multiple_of(MEMORY_ALIGNMENT));
    }
}
