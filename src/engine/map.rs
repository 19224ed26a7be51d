//! Files that are mapped into memory for reading, and hints for the CPU's cache. It is the only file of the engine with `unsafe`
//! code.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{LazyLock, mpsc};

use memmap2::{Advice, Mmap};

/// Mappings from this length on are removed by another thread.
const LARGE_BYTES: usize = 1 << 20;

/// Removing the last mapping of a deleted file frees all its pages and blocks, which would stop a shard for up to a second.
static UNMAPPER: LazyLock<mpsc::Sender<Mmap>> = LazyLock::new(|| {
    let (sender, mappings) = mpsc::channel();
    let thread = std::thread::Builder::new().name("urd-unmap".to_owned());
    // Without the thread, sending fails and drops the mapping at once.
    thread.spawn(move || mappings.into_iter().for_each(drop)).ok();
    sender
});

pub(crate) struct Map(Option<Mmap>);

impl Map {
    #[allow(unsafe_code)]
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        urd_wal::disk::gradual::protect(&file);
        // SAFETY: the bytes must not change, and the file must not shrink. The engine maps only complete files, never writes
        // them again, and shortens none that is protected. Its owner locks the directory. If another process writes regardless,
        // a checksum fails: the bytes are read as `u8`, which has no invalid values.
        let map = unsafe { Mmap::map(&file) };
        map.map(|map| Self(Some(map))).map_err(|error| match error.kind() {
            io::ErrorKind::OutOfMemory => io::Error::other(format!(
                "this process has no address space left ({error}): lift the limit with `ulimit -v unlimited`, or \
                 LimitAS=infinity in a systemd unit"
            )),
            _ => error,
        })
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Advice is only a hint, so errors are ignored.
    pub(crate) fn advise(&self, advice: Advice, range: Range<usize>) {
        if let Some(map) = &self.0 {
            let end = range.end.min(map.len());
            map.advise_range(advice, range.start.min(end), end.saturating_sub(range.start)).ok();
        }
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        if let Some(map) = self.0.take().filter(|map| map.len() >= LARGE_BYTES) {
            UNMAPPER.send(map).ok();
        }
    }
}

/// Lets the CPU load the first `lines` cache lines of `bytes` while it does other work. A page that is not in memory is skipped.
#[inline(always)]
#[allow(unsafe_code)]
pub(crate) fn load_ahead(bytes: &[u8], lines: usize) {
    for byte in bytes.iter().step_by(64).take(lines) {
        let address = std::ptr::from_ref(byte);
        // SAFETY: every such CPU has this instruction. It is a hint that changes nothing, and does not fault.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(address.cast());
        }
        // SAFETY: every such CPU has this instruction. It is a hint that changes nothing, and does not fault.
        #[cfg(target_arch = "aarch64")]
        unsafe {
            std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly));
        }
    }
}
