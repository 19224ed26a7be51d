//! A real directory for an executor, written with `O_DIRECT | O_DSYNC`.
//!
//! `O_DSYNC` makes one write one durable write: no separate flush, and none of the file's metadata
//! changes, because segments are written into blocks that already hold zeros. `O_DIRECT` keeps the
//! page cache out: the data is written once and read, if ever, after a restart.
//!
//! Where the log cannot use `O_DIRECT`, the same writes go through the page cache, still with
//! `O_DSYNC`: as durable, but slower. On tmpfs nothing is durable. A warning reports either.
//!
//! Writes above 4 KiB go through io_uring where that is possible (`uring`). All other calls, and otherwise the
//! writes too, run on the caller's [`Threads`]. The flags of the files are the same in both cases.
//!
//! Does not lock the directory; the server does.

use std::fs::{self, OpenOptions};
use std::future::Future;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use rustix::fs::OFlags;

use super::probe::{self, Capabilities, MEMORY_ALIGNMENT};
use super::{Disk, File, gradual, make_directory, pieces, plain, read_only, uring};

/// Writes up to this size, such as a lone client's, go to a thread even where io_uring works. Beside busy processes, a durable
/// write through io_uring often takes until the scheduler's next tick, and that of a thread does not.
const THREAD_WRITE_BYTES: usize = 4096;

/// Runs blocking calls away from the executor.
pub trait Threads: 'static {
    /// Whether the executor is glommio's, so that writes can go through its io_uring.
    fn has_ring(&self) -> bool;

    /// Runs the blocking function `work` off the executor's thread, without waiting for functions that were passed earlier.
    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T>;

    /// Runs the blocking function `work` off the executor, after those of all earlier calls. The wait for them may take seconds.
    fn run_in_order<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T>;
}

/// A directory on a real file system.
pub struct RealDisk<T>(Rc<Shared<T>>);

impl<T> Clone for RealDisk<T> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

struct Shared<T> {
    path: PathBuf,
    directory: Arc<fs::File>,
    capabilities: Capabilities,
    threads: T,
}

impl<T: Threads> RealDisk<T> {
    /// Opens the directory `path`. If it does not exist, creates it durably.
    pub async fn open(path: &Path, threads: T) -> io::Result<Self> {
        let path = path.to_owned();
        let open = move || -> io::Result<_> {
            make_directory(&path)?;
            let path = fs::canonicalize(&path)?;
            Ok((Arc::new(fs::File::open(&path)?), probe::examine(&path)?, path))
        };
        let (directory, capabilities, path) = threads.run(open).await?;
        Ok(Self(Rc::new(Shared { path, directory, capabilities, threads })))
    }

    /// Whether large writes go through io_uring, and not through threads.
    pub fn uses_ring(&self) -> bool {
        self.0.capabilities.suits_ring && self.0.threads.has_ring()
    }

    async fn open_file(&self, name: &str, flags: OFlags) -> io::Result<RealFile<T>> {
        let (path, mut options) = (self.0.path.join(name), OpenOptions::new());
        options.write(true).mode(0o600).custom_flags(flags.bits() as i32);
        let file = Arc::new(self.0.threads.run(move || options.open(path)).await?);
        Ok(RealFile { ring: None, file, disk: self.clone() })
    }

    /// Opens a file for writes of whole blocks.
    async fn open_blocks(&self, name: &str, mut flags: OFlags) -> io::Result<RealFile<T>> {
        flags.set(OFlags::DIRECT, self.0.capabilities.is_direct);
        let mut file = self.open_file(name, flags).await?;
        if self.uses_ring() {
            let path = self.0.path.join(name);
            file.ring = Some(uring::File::open(&path, flags & OFlags::DSYNC).await?);
        }
        Ok(file)
    }
}

/// Memory that is aligned for `O_DIRECT`. Clones share it.
#[derive(Clone)]
pub struct RealBuffer(Memory);

#[derive(Clone)]
enum Memory {
    Ring(Rc<uring::Buffer>),
    /// A heap allocation, and the range in it that is aligned for `O_DIRECT`.
    Heap(Arc<Vec<u8>>, Range<usize>),
}

impl AsRef<[u8]> for RealBuffer {
    fn as_ref(&self) -> &[u8] {
        match &self.0 {
            Memory::Ring(buffer) => buffer.as_bytes(),
            Memory::Heap(bytes, aligned) => &bytes[aligned.clone()],
        }
    }
}

impl AsMut<[u8]> for RealBuffer {
    fn as_mut(&mut self) -> &mut [u8] {
        let bytes = match &mut self.0 {
            Memory::Ring(buffer) => Rc::get_mut(buffer).map(uring::Buffer::as_bytes_mut),
            Memory::Heap(bytes, aligned) => Arc::get_mut(bytes).map(|it| &mut it[aligned.clone()]),
        };
        bytes.expect("invariant: a buffer with a clone is not changed")
    }
}

/// An open file of a [`RealDisk`].
pub struct RealFile<T> {
    ring: Option<uring::File>,
    /// The file's descriptor for blocking system calls, which do not go through io_uring.
    file: Arc<fs::File>,
    disk: RealDisk<T>,
}

impl<T> RealFile<T> {
    fn threads(&self) -> &T {
        &self.disk.0.threads
    }
}

fn write_at(file: &fs::File, offset: u64, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match file.write_at(bytes, offset) {
            // Retry a write that a signal has interrupted: it has written nothing.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            written => return written,
        }
    }
}

impl<T: Threads> File for RealFile<T> {
    type Buffer = RealBuffer;

    async fn write(&self, offset: u64, buffer: RealBuffer) -> io::Result<usize> {
        match (buffer.0, &self.ring) {
            (Memory::Ring(buffer), Some(ring)) => ring.write(offset, buffer).await,
            (Memory::Ring(_), None) => Err(io::Error::other("a buffer of another disk")),
            (Memory::Heap(bytes, aligned), _) => {
                let file = Arc::clone(&self.file);
                self.threads().run(move || write_at(&file, offset, &bytes[aligned])).await
            }
        }
    }

    /// Writes each piece at its offset, on a helper thread. io_uring made checkpoints ten times slower: it hands buffered ext4
    /// writes to kernel workers one by one, and each write then waits for a busy shard.
    async fn write_pieces(
        &self,
        pieces: impl Iterator<Item = (u64, Vec<u8>)> + Send + 'static,
        at_once: usize,
    ) -> Result<(), (u64, io::Error)> {
        let file = Arc::clone(&self.file);
        self.threads().run(move || pieces::write(&file, pieces, at_once)).await
    }

    async fn sync(&self) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        self.threads().run(move || file.sync_data()).await
    }

    async fn allocate(&self, bytes: u64) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        self.threads().run(move || plain::allocate(&file, bytes)).await
    }

    async fn truncate(&self, bytes: u64) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        self.threads().run(move || file.set_len(bytes)).await
    }

    async fn close(self) -> io::Result<()> {
        let Self { ring, file, disk } = self;
        if let Some(ring) = ring {
            ring.close().await?;
        }
        // Closing a file can wait for the file system's journal, or for a server.
        disk.0.threads.run(move || drop(file)).await;
        Ok(())
    }
}

impl<T: Threads> read_only::Directory for RealDisk<T> {
    fn directory(&self) -> &Path {
        &self.0.path
    }

    fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> impl Future<Output = R> {
        self.0.threads.run(work)
    }
}

impl<T: Threads> Disk for RealDisk<T> {
    type File = RealFile<T>;
    type Buffer = RealBuffer;

    fn block_bytes(&self) -> u32 {
        self.0.capabilities.block
    }

    fn warnings(&self) -> Vec<String> {
        self.0.capabilities.warning.iter().cloned().collect()
    }

    fn buffer(&self, bytes: usize) -> RealBuffer {
        if self.uses_ring() && bytes > THREAD_WRITE_BYTES {
            return RealBuffer(Memory::Ring(Rc::new(uring::buffer(bytes))));
        }
        let memory = vec![0; bytes + MEMORY_ALIGNMENT];
        let address = memory.as_ptr().addr();
        let begin = address.next_multiple_of(MEMORY_ALIGNMENT) - address;
        RealBuffer(Memory::Heap(Arc::new(memory), begin..begin + bytes))
    }

    async fn create(&self, name: &str) -> io::Result<RealFile<T>> {
        self.open_blocks(name, OFlags::CREATE | OFlags::TRUNC).await
    }

    async fn open(&self, name: &str) -> io::Result<RealFile<T>> {
        self.open_blocks(name, OFlags::DSYNC).await
    }

    async fn open_cached(&self, name: &str) -> io::Result<RealFile<T>> {
        self.open_file(name, OFlags::CREATE).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.0.path.join(from), self.0.path.join(to));
        self.0.threads.run_in_order(move || fs::rename(from, to)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.0.path.join(name);
        self.0.threads.run_in_order(move || fs::remove_file(path)).await
    }

    async fn remove_gradually(&self, name: &str) -> io::Result<()> {
        let path = self.0.path.join(name);
        self.0.threads.run_in_order(move || gradual::remove(&path)).await
    }

    async fn sync_directory(&self) -> io::Result<()> {
        let directory = Arc::clone(&self.0.directory);
        self.0.threads.run(move || directory.sync_all()).await
    }
}
