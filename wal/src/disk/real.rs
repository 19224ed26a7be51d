//! A real directory for an executor, written with `O_DIRECT | O_DSYNC`.
//!
//! `O_DSYNC` makes one write one durable write: no separate flush, and none of the file's metadata
//! changes, because segments are written into blocks that already hold zeros. `O_DIRECT` keeps the
//! page cache out: the data is written once and read, if ever, after a restart.
//!
//! Where the log cannot use `O_DIRECT`, the same writes go through the page cache, still with
//! `O_DSYNC`: as durable, but slower. On tmpfs nothing is durable. A warning reports either.
//! On btrfs the page cache is the faster way, so it is used without a warning.
//!
//! All calls run on the caller's [`Threads`], which may pass writes to io_uring.
//!
//! Does not lock the directory; the server does.

use std::fs::{self, OpenOptions};
use std::future::Future;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use urd_base::io_scheduler::{self, IoClass};

use super::buffer::Buffers;
pub use super::buffer::RealBuffer;
use super::probe::{self, Capabilities};
use super::{Disk, File, gradual, make_directory, pieces, plain, read_only, ring};

/// Runs blocking calls away from the executor.
pub trait Threads: 'static {
    /// Whether files are written through io_uring.
    fn has_ring(&self) -> bool;

    /// Writes `buffer` at `offset`, and returns how many bytes were written. An asynchronous write
    /// needs no kernel worker for its completion if the last argument is true.
    fn write(
        &self,
        file: Arc<fs::File>,
        offset: u64,
        buffer: RealBuffer,
        _completes_in_interrupt: bool,
    ) -> impl Future<Output = io::Result<usize>> {
        self.run(move || buffer.write_to(&file, offset))
    }

    /// Runs the blocking function `work` off the executor's thread, without waiting for functions
    /// that were passed earlier.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T>;

    /// Runs the blocking function `work` off the executor, after those of all earlier calls. The
    /// wait for them may take seconds.
    fn run_in_order<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T>;
}

/// A directory on a real file system.
pub struct RealDisk<T> {
    shared: Rc<Shared<T>>,
}

impl<T> Clone for RealDisk<T> {
    fn clone(&self) -> Self {
        Self { shared: Rc::clone(&self.shared) }
    }
}

struct Shared<T> {
    path: PathBuf,
    directory: Arc<fs::File>,
    capabilities: Capabilities,
    threads: T,
    buffers: Buffers,
}

impl<T: Threads> RealDisk<T> {
    /// Opens the directory `path`, and probes it for `O_DIRECT`. If it does not exist, creates it
    /// durably.
    pub async fn open(path: &Path, threads: T) -> io::Result<Self> {
        let path = path.to_owned();
        let open = move || -> io::Result<_> {
            make_directory(&path)?;
            let path = fs::canonicalize(&path)?;
            Ok((Arc::new(fs::File::open(&path)?), probe::examine(&path)?, path))
        };
        let (directory, capabilities, path) = threads.run(open).await?;
        let buffers = Buffers::default();
        Ok(Self { shared: Rc::new(Shared { path, directory, capabilities, threads, buffers }) })
    }

    /// Whether large writes go through io_uring, and not through threads.
    pub fn uses_ring(&self) -> bool {
        self.shared.threads.has_ring()
    }

    async fn open_file(&self, name: &str, flags: i32) -> io::Result<RealFile<T>> {
        let path = self.shared.path.join(name);
        let mut options = OpenOptions::new();
        options.write(true).mode(0o600).custom_flags(flags);
        let file = Arc::new(self.shared.threads.run(move || super::open(&options, &path)).await?);
        Ok(RealFile { file, disk: self.clone() })
    }

    /// Opens a file for writes of whole blocks.
    async fn open_blocks(&self, name: &str, flags: i32) -> io::Result<RealFile<T>> {
        let direct = if self.shared.capabilities.is_direct { libc::O_DIRECT } else { 0 };
        self.open_file(name, flags | direct).await
    }
}

/// An open file of a [`RealDisk`].
pub struct RealFile<T> {
    file: Arc<fs::File>,
    disk: RealDisk<T>,
}

impl<T: Threads> RealFile<T> {
    fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce(&fs::File) -> R + Send + 'static,
    ) -> impl Future<Output = R> {
        let file = Arc::clone(&self.file);
        self.disk.shared.threads.run(move || work(&file))
    }
}

impl<T: Threads> File for RealFile<T> {
    type Buffer = RealBuffer;

    async fn write(&self, offset: u64, buffer: RealBuffer) -> io::Result<usize> {
        let Shared { threads, capabilities, .. } = &*self.disk.shared;
        threads
            .write(Arc::clone(&self.file), offset, buffer, capabilities.completes_in_interrupt)
            .await
    }

    /// Uses the helper thread's io_uring where possible. Each piece waits for its turn there.
    async fn write_pieces(
        &self,
        pieces: impl Iterator<Item = (u64, Vec<u8>)> + Send + 'static,
        bytes_per_sync: usize,
    ) -> io::Result<()> {
        let bytes_per_sync = bytes_per_sync.min(io_scheduler::piece_bytes_max());
        let pieces = pieces.flat_map(|piece| pieces::split(piece, io_scheduler::piece_bytes_max()));
        let pieces = pieces.inspect(|(_, bytes)| {
            std::thread::sleep(io_scheduler::reserve(IoClass::Engine, bytes.len() as u64));
        });
        let has_ring = self.disk.uses_ring();
        let write = move |file: &fs::File| {
            if has_ring && ring::is_available() {
                ring::write_pieces(file, pieces, bytes_per_sync)
            } else {
                pieces::write(file, pieces, bytes_per_sync)
            }
        };
        self.run(write).await
    }

    async fn sync(&self) -> io::Result<()> {
        self.run(fs::File::sync_data).await
    }

    async fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.run(move |file| plain::allocate(file, bytes)).await
    }

    async fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.run(move |file| file.set_len(bytes)).await
    }

    async fn close(self) -> io::Result<()> {
        let Self { file, disk } = self;
        // Closing a file can wait for the file system's journal, or for a server.
        disk.shared.threads.run(move || drop(file)).await;
        Ok(())
    }
}

impl<T: Threads> read_only::Directory for RealDisk<T> {
    fn directory(&self) -> &Path {
        &self.shared.path
    }

    fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> {
        self.shared.threads.run(work)
    }
}

impl<T: Threads> Disk for RealDisk<T> {
    type File = RealFile<T>;
    type Buffer = RealBuffer;

    fn block_bytes(&self) -> u32 {
        self.shared.capabilities.block_bytes
    }

    fn warnings(&self) -> Vec<String> {
        self.shared.capabilities.warning.iter().cloned().collect()
    }

    fn buffer(&self, bytes: usize) -> RealBuffer {
        self.shared.buffers.take(bytes)
    }

    async fn create(&self, name: &str) -> io::Result<RealFile<T>> {
        self.open_blocks(name, libc::O_CREAT | libc::O_TRUNC).await
    }

    async fn open(&self, name: &str) -> io::Result<RealFile<T>> {
        // rustix defines its `OFlags::DSYNC` as `O_SYNC`, which also commits the journal.
        self.open_blocks(name, libc::O_DSYNC).await
    }

    async fn open_cached(&self, name: &str) -> io::Result<RealFile<T>> {
        self.open_file(name, libc::O_CREAT).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let from = self.shared.path.join(from);
        let to = self.shared.path.join(to);
        self.shared.threads.run_in_order(move || fs::rename(from, to)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.shared.path.join(name);
        self.shared.threads.run_in_order(move || fs::remove_file(path)).await
    }

    async fn remove_gradually(&self, name: &str) -> io::Result<()> {
        let path = self.shared.path.join(name);
        self.shared.threads.run_in_order(move || gradual::remove(&path)).await
    }

    async fn free_bytes(&self) -> u64 {
        let path = self.shared.path.clone();
        self.shared.threads.run(move || super::free_bytes(&path)).await
    }

    async fn sync_directory(&self) -> io::Result<()> {
        let directory = Arc::clone(&self.shared.directory);
        self.shared.threads.run(move || directory.sync_all()).await
    }
}
