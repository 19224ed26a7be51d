//! A real directory with blocking calls, for tools, which have no executor.
//!
//! Every future is ready at its first poll. Files go through the page cache; those from
//! [`Disk::open`] are written with `O_DSYNC`. Does not lock the directory.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

use super::read_only::Directory;
use super::{Disk, File, make_directory};
use crate::format;

/// A longer write makes the page cache take a huge page. A virtual machine may have returned its free
/// ones to the host, and filling them again takes five times the CPU time.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// A directory on a real file system.
#[derive(Clone, Debug)]
pub struct PlainDisk {
    path: PathBuf,
}

impl PlainDisk {
    /// Opens the directory `path`, creating it if needed. Syncs its parent, so that the directory
    /// survives a crash.
    pub fn open(path: &Path) -> io::Result<PlainDisk> {
        make_directory(path)?;
        Ok(PlainDisk { path: path.to_owned() })
    }

    fn open_file(&self, name: &str, options: &mut OpenOptions) -> io::Result<PlainFile> {
        super::open(options.write(true).mode(0o600), &self.path.join(name)).map(PlainFile)
    }
}

impl Directory for PlainDisk {
    fn directory(&self) -> &Path {
        &self.path
    }
}

impl Disk for PlainDisk {
    type File = PlainFile;
    type Buffer = Vec<u8>;

    fn block_bytes(&self) -> u32 {
        format::PAGE_CACHE_BLOCK_BYTES
    }

    fn buffer(&self, bytes: usize) -> Vec<u8> {
        vec![0; bytes]
    }

    async fn create(&self, name: &str) -> io::Result<PlainFile> {
        self.open_file(name, OpenOptions::new().create(true).truncate(true))
    }

    async fn open(&self, name: &str) -> io::Result<PlainFile> {
        self.open_file(name, OpenOptions::new().custom_flags(libc::O_DSYNC))
    }

    async fn open_cached(&self, name: &str) -> io::Result<PlainFile> {
        self.open_file(name, OpenOptions::new().create(true).truncate(false))
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    async fn free_bytes(&self) -> u64 {
        super::free_bytes(super::read_only::Directory::directory(self))
    }

    async fn sync_directory(&self) -> io::Result<()> {
        urd_base::files::sync_path(&self.path)
    }
}

#[derive(Debug)]
pub struct PlainFile(fs::File);

impl File for PlainFile {
    type Buffer = Vec<u8>;

    async fn write(&self, offset: u64, buffer: Vec<u8>) -> io::Result<usize> {
        self.0.write_all_at(&buffer, offset)?;
        Ok(buffer.len())
    }

    /// Never syncs on the way.
    async fn write_pieces(
        &self,
        pieces: impl Iterator<Item = (u64, Vec<u8>)> + Send + 'static,
        _bytes_per_sync: usize,
    ) -> io::Result<()> {
        for (offset, bytes) in pieces {
            let offsets = (offset..).step_by(WRITE_BYTES_MAX);
            for (part, offset) in bytes.chunks(WRITE_BYTES_MAX).zip(offsets) {
                self.0.write_all_at(part, offset)?;
            }
        }
        Ok(())
    }

    async fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    async fn allocate(&self, bytes: u64) -> io::Result<()> {
        allocate(&self.0, bytes)
    }

    async fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    async fn close(self) -> io::Result<()> {
        Ok(())
    }
}

/// The blocking implementation of [`File::allocate`].
pub(super) fn allocate(file: &fs::File, bytes: u64) -> io::Result<()> {
    let old_bytes = file.metadata()?.len();
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, bytes)) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(bytes.max(old_bytes)),
        Err(error) => {
            // Release a partial allocation: ext4 takes all free space before it reports a full
            // disk.
            file.set_len(old_bytes)?;
            Err(error.into())
        }
    }
}
