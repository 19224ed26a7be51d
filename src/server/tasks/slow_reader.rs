//! Reads a file at a low pace, from the disk and not from the page cache.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;

use memmap2::MmapMut;
use urd_base::io_scheduler::{self, IoClass};
use urd_base::progress::Tracker;

/// Size of one read of a scrub. It is small, because a write to the log may have to wait for one
/// read.
const READ_BYTES: usize = 128 << 10;
const PAGE_BYTES: u64 = 4096;

pub(crate) struct SlowReader {
    file: File,
    /// The read buffer. It is a mapping, because direct reads need aligned memory.
    buffer: MmapMut,
    pub(crate) offset: u64,
    tracker: Tracker,
}

impl SlowReader {
    /// Opens a file to read it from the disk, bypassing the page cache where the file system allows
    /// that.
    pub(crate) fn open(path: &Path, tracker: Tracker) -> io::Result<Self> {
        let mut buffer = MmapMut::map_anon(READ_BYTES)?;
        let direct = File::options().read(true).custom_flags(libc::O_DIRECT).open(path);
        // Try one read: some file systems accept `O_DIRECT` when opening, and refuse it only when
        // reading.
        let direct = direct.and_then(|file| file.read_at(&mut buffer, 0).map(|_| file));
        Ok(Self { file: direct.or_else(|_| File::open(path))?, buffer, offset: 0, tracker })
    }

    /// Reads the chunk that contains the file's last page. The chunk begins at an aligned offset,
    /// as `O_DIRECT` requires.
    pub(crate) fn read_last_chunk(&mut self) -> io::Result<Vec<u8>> {
        let last_page_offset = self.file.metadata()?.len().saturating_sub(PAGE_BYTES);
        let chunk_offset = last_page_offset - last_page_offset % READ_BYTES as u64;
        let bytes = self.file.read_at(&mut self.buffer, chunk_offset)?;
        Ok(self.buffer[..bytes].to_vec())
    }

    /// Appends the file's next chunk to `out`, and sleeps to limit the read rate. Returns the
    /// chunk's length; 0 at the end.
    pub(crate) fn read(&mut self, out: &mut Vec<u8>) -> io::Result<usize> {
        // After a short read the file has ended. Do not read again: `O_DIRECT` fails at an
        // unaligned offset.
        if !self.offset.is_multiple_of(READ_BYTES as u64) {
            return Ok(0);
        }
        let bytes = self.file.read_at(&mut self.buffer, self.offset)?;
        out.extend_from_slice(&self.buffer[..bytes]);
        self.offset += bytes as u64;
        self.tracker.advance(bytes as u64);
        thread::sleep(io_scheduler::reserve(IoClass::Scrub, bytes as u64));
        Ok(bytes)
    }
}
