//! The temporary files of slow responses.
//!
//! They are regions of one sparse file without a name, so they take one descriptor, and a crash
//! leaves nothing behind. Their pages do not stay in the page cache. They would push out those of
//! the store, and the kernel would write them in bursts, behind which the log would have to wait.

use std::fs::File;
use std::io;
use std::num::NonZero;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, fstatvfs};
use slab::Slab;
use urd_api::slow_readers::{SpillFile, SpillSpace};
use urd_base::limits::RESPONSE_BYTES_MAX;
use urd_base::mutex::Mutex;

/// The regions may take this fraction of the space that is free without them.
const FREE_SPACE_DIVISOR: u64 = 8;
const REGION_BYTES: u64 = RESPONSE_BYTES_MAX.next_power_of_two() as u64;
/// ext4 limits a file to 16 TiB.
const REGIONS_MAX: usize = 4096;

pub struct SparseFile {
    directory: PathBuf,
    regions: Mutex<Regions>,
}

#[derive(Default)]
struct Regions {
    /// `None` while there is no region.
    file: Option<Arc<File>>,
    sizes: Slab<u64>,
}

impl SparseFile {
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, regions: Mutex::default() }
    }

    fn open(&self) -> io::Result<File> {
        let file = tempfile::tempfile_in(&self.directory)?;
        // What is read ahead for a slow client would stay in the cache for long.
        fadvise(&file, 0, None, Advice::Random).ok();
        Ok(file)
    }
}

impl SpillSpace for SparseFile {
    fn create(self: Arc<Self>, bytes: u64) -> Option<Arc<dyn SpillFile>> {
        let open_file = self.regions.lock().file.clone();
        let file = open_file.or_else(|| self.open().ok().map(Arc::new))?;
        let volume = fstatvfs(&*file).ok()?;
        let mut regions = self.regions.lock();
        let used: u64 = regions.sizes.iter().map(|(_, bytes)| bytes).sum();
        let bytes_max = (volume.f_bavail * volume.f_frsize + used) / FREE_SPACE_DIVISOR;
        if used + bytes > bytes_max || regions.sizes.len() >= REGIONS_MAX {
            return None;
        }
        let file = Arc::clone(regions.file.get_or_insert(file));
        let number = regions.sizes.insert(bytes);
        drop(regions);
        Some(Arc::new(Region { space: self, file, number }))
    }
}

struct Region {
    space: Arc<SparseFile>,
    file: Arc<File>,
    number: usize,
}

impl Region {
    fn start(&self) -> u64 {
        self.number as u64 * REGION_BYTES
    }

    /// Begins at the start, because the kernel spares pages that reach beyond the range.
    fn evict_before(&self, offset: u64) {
        if let Some(bytes) = NonZero::new(offset) {
            fadvise(&*self.file, self.start(), Some(bytes), Advice::DontNeed).ok();
        }
    }
}

impl SpillFile for Region {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, self.start() + offset)?;
        write_out(&self.file, self.start() + offset, bytes.len())?;
        self.evict_before(offset + bytes.len() as u64);
        Ok(())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(bytes, self.start() + offset)?;
        self.evict_before(offset + bytes.len() as u64);
        Ok(())
    }
}

/// Waits until the device has the bytes. Unlike a sync, this flushes neither its cache nor a journal.
#[allow(unsafe_code)]
fn write_out(file: &File, offset: u64, bytes: usize) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset as i64, bytes as i64, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // If the file system cannot do this, the space is freed with the last region.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&*self.file, flags, self.start(), REGION_BYTES).ok();
        let mut regions = self.space.regions.lock();
        regions.sizes.remove(self.number);
        if regions.sizes.is_empty() {
            regions.file = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_are_separate_and_leave_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let space = Arc::new(SparseFile::new(directory.path().to_owned()));
        assert!(Arc::clone(&space).create(u64::MAX / 2).is_none());
        let [first, second] = [(); 2].map(|()| Arc::clone(&space).create(3).unwrap());
        first.write_at(b"one", 0).unwrap();
        second.write_at(b"two", 0).unwrap();
        drop(first);
        let mut read = [0; 2];
        second.read_at(&mut read, 1).unwrap();
        assert_eq!(&read, b"wo");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        drop(second);
        assert!(space.regions.lock().file.is_none());
    }
}
