//! Writes to the log's files through glommio's io_uring. Works only inside a glommio executor.

use std::fs;
use std::io;
use std::path::Path;
use std::rc::Rc;

use glommio::GlommioError;
pub(super) use glommio::allocate_dma_buffer as buffer;
pub(super) use glommio::io::DmaBuffer as Buffer;
use glommio::io::{DmaFile, OpenOptions};
use rustix::fs::{Dev, OFlags};

/// The files in a disk's sysfs folder `queue` that glommio parses as numbers.
const QUEUE_NUMBERS: [&str; 7] = [
    "rotational",
    "minimum_io_size",
    "optimal_io_size",
    "logical_block_size",
    "physical_block_size",
    "max_sectors_kb",
    "max_segment_size",
];

/// Whether glommio can open files on this device.
///
/// glommio 0.9 assumes that `/sys/dev/block/MAJOR:0` is a file's disk, and panics if it exists without a disk's attributes.
/// It may be a partition: NVMe disks share their major number with the partitions above the 15th of other disks.
pub(super) fn supports(device: Dev) -> bool {
    is_disk_or_missing(format!("/sys/dev/block/{}:0", rustix::fs::major(device)).as_ref())
}

fn is_disk_or_missing(link: &Path) -> bool {
    let folder = match fs::canonicalize(link) {
        Ok(folder) => folder,
        Err(error) => return error.kind() == io::ErrorKind::NotFound,
    };
    let read = |name| fs::read_to_string(folder.join("queue").join(name)).unwrap_or_default();
    QUEUE_NUMBERS.iter().all(|name| read(*name).trim_matches('\n').parse::<isize>().is_ok())
        && matches!(read("write_cache").trim_matches('\n'), "write back" | "write through")
        && fs::read_dir(folder.join("slaves")).is_ok()
}

/// A file with `O_DIRECT`. On tmpfs glommio leaves that flag off.
pub(super) struct File(DmaFile);

impl File {
    /// Opens an existing file for direct I/O, and adds `flags` to the flags of `open(2)`.
    ///
    /// Write-only on purpose. glommio tries a read to find out whether the device can be polled, and would
    /// then busy-poll every write on this core. A durable write ends in a kernel worker of the same core,
    /// which the polling keeps from running until the scheduler's next tick: 4 ms instead of 0.1. A file
    /// that cannot be read is not polled.
    pub(super) async fn open(path: &Path, flags: OFlags) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).custom_flags(flags.bits() as i32);
        options.dma_open(path).await.map(File).map_err(with_code)
    }

    pub(super) async fn write(&self, offset: u64, buffer: Rc<Buffer>) -> io::Result<usize> {
        self.0.write_rc_at(buffer, offset).await.map_err(with_code)
    }

    pub(super) async fn close(self) -> io::Result<()> {
        self.0.close().await.map_err(with_code)
    }
}

/// Converts glommio's error and keeps the errno, which operators look up. glommio's own conversion replaces it by a text.
fn with_code(error: GlommioError<()>) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_not_taken_for_a_disk() {
        let sys = tempfile::tempdir().unwrap();
        let device = sys.path().join("259:0");
        assert!(is_disk_or_missing(&device), "glommio has defaults for a missing device");
        fs::create_dir(&device).unwrap();
        assert!(!is_disk_or_missing(&device));
        fs::create_dir(device.join("slaves")).unwrap();
        fs::create_dir(device.join("queue")).unwrap();
        for name in QUEUE_NUMBERS {
            fs::write(device.join("queue").join(name), "512\n").unwrap();
        }
        assert!(!is_disk_or_missing(&device), "a disk without write_cache");
        fs::write(device.join("queue/write_cache"), "write back\n").unwrap();
        assert!(is_disk_or_missing(&device));
    }
}
