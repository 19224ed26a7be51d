//! Temporary files in memory, on a volume that may be full.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use urd_api::slow_readers::{SpillFile, SpillSpace};

pub(super) struct MemorySpillSpace {
    capacity: u64,
    used: AtomicU64,
    has_refused: AtomicBool,
}

impl MemorySpillSpace {
    pub(super) fn new(capacity: u64) -> Self {
        Self { capacity, used: AtomicU64::new(0), has_refused: AtomicBool::new(false) }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub(super) fn has_refused(&self) -> bool {
        self.has_refused.load(Relaxed)
    }
}

impl SpillSpace for MemorySpillSpace {
    fn create(self: Arc<Self>, bytes: u64) -> Option<Arc<dyn SpillFile>> {
        if self.used_bytes() + bytes > self.capacity {
            self.has_refused.store(true, Relaxed);
            return None;
        }
        self.used.fetch_add(bytes, Relaxed);
        Some(Arc::new(File { space: self, bytes, content: Mutex::new(vec![0; bytes as usize]) }))
    }
}

/// An access beyond the size that was asked for panics.
struct File {
    space: Arc<MemorySpillSpace>,
    bytes: u64,
    content: Mutex<Vec<u8>>,
}

impl SpillFile for File {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut content = self.content.lock().expect("there is one thread");
        content[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let content = self.content.lock().expect("there is one thread");
        bytes.copy_from_slice(&content[offset as usize..][..bytes.len()]);
        Ok(())
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.space.used.fetch_sub(self.bytes, Relaxed);
    }
}
