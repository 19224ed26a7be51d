//! Files that are mapped into memory for reading, and hints for the CPU's cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{LazyLock, mpsc};

use memmap2::{Advice, Mmap};

pub(crate) const CACHE_LINE_BYTES: usize = 64;

/// Channel to a thread that drops mappings. Dropping the last mapping of a deleted file frees its
/// blocks, and so waits for the disk.
static UNMAPPER: LazyLock<mpsc::Sender<Mmap>> = LazyLock::new(|| {
    let (sender, mappings) = mpsc::channel();
    // If the thread cannot start, each mapping is unmapped by the thread that drops it.
    urd_base::thread::spawn("urd-unmap", move || mappings.into_iter().for_each(drop)).ok();
    sender
});

pub(crate) struct MappedFile {
    map: Option<Mmap>,
}

impl MappedFile {
    /// Maps a complete file. Takes a shared lock on it first, so that a removal does not truncate
    /// it while it is mapped.
    #[allow(unsafe_code)]
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        urd_wal::disk::gradual::protect(&file);
        // SAFETY: the bytes must not change, and the file must not shrink. The engine maps only
        // complete files, never writes them again, and shortens none that a reader has locked. The
        // server locks the directory. If another process writes regardless, a checksum fails: the
        // bytes are read as `u8`, which has no invalid values.
        let mapping = unsafe { Mmap::map(&file) };
        let mapping = mapping.map_err(|error| match error.kind() {
            io::ErrorKind::OutOfMemory => io::Error::other(format!(
                "this process has no address space left ({error}): lift the limit with `ulimit -v unlimited`, or \
                 LimitAS=infinity in a systemd unit"
            )),
            _ => error,
        })?;
        Ok(Self { map: Some(mapping) })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        self.map.as_deref().unwrap_or_default()
    }

    /// Calls `madvise` for a byte range. Errors are ignored, because the advice is only a hint.
    pub(crate) fn advise(&self, advice: Advice, range: Range<usize>) {
        if let Some(map) = &self.map {
            let end = range.end.min(map.len());
            map.advise_range(advice, range.start.min(end), end.saturating_sub(range.start)).ok();
        }
    }
}

impl Drop for MappedFile {
    fn drop(&mut self) {
        if let Some(map) = self.map.take() {
            UNMAPPER.send(map).ok();
        }
    }
}

/// Prefetches the first `lines` cache lines of `bytes` into the CPU's cache. A page that is not in
/// memory is skipped.
#[inline(always)]
#[allow(unsafe_code)]
pub(crate) fn prefetch_lines(bytes: &[u8], lines: usize) {
    for byte in bytes.iter().step_by(CACHE_LINE_BYTES).take(lines) {
        let address = std::ptr::from_ref(byte);
        // SAFETY: every x86-64 CPU has the prefetch instruction. It is a hint that changes nothing,
        // and does not fault.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(address.cast());
        }
        // SAFETY: every AArch64 CPU has the prefetch instruction. It is a hint that changes
        // nothing, and does not fault.
        #[cfg(target_arch = "aarch64")]
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly));
        }
    }
}
