//! Directories for the log and for checkpoints, on this thread's executor.

use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use urd_base::limits;
use urd_wal::disk::real::{RealBuffer, RealDisk, Threads};

use super::ring::once;
use super::ring::queue::{RING, Ring};
use super::task::spawn_blocking;
use super::threads::Pool;

/// A disk's threads: one for each log write in flight, one more for a vote, and one that prepares
/// the next segment.
const THREADS_MAX: usize = limits::LOG_WRITES_IN_FLIGHT + 2;

/// Writes up to this size, such as a lone client's, go to a thread if io_uring would need a kernel
/// worker to complete them. Beside busy processes, that worker often waits until the scheduler's next
/// tick, and a thread does not.
const THREAD_WRITE_BYTES_MAX: usize = 4096;

/// A directory on a real file system.
pub type Disk = RealDisk<DiskThreads>;

/// Opens a directory, creating it if needed. Its I/O threads run on `cpus`, or on the caller's CPUs
/// if `cpus` is empty.
pub async fn open_disk(path: &Path, cpus: &[usize]) -> io::Result<Disk> {
    open(path, Pool::new("urd-disk", THREADS_MAX, cpus.to_vec())).await
}

/// Like [`open_disk`], for the directory whose threads run checkpoints, merges and compactions.
pub async fn open_store_disk(path: &Path, cpus: &[usize]) -> io::Result<Disk> {
    open(path, Pool::new("urd-store", THREADS_MAX, cpus.to_vec()).preemptible()).await
}

async fn open(path: &Path, pool: Pool) -> io::Result<Disk> {
    RealDisk::open(path, DiskThreads { pool, ring: RING.with_borrow(Clone::clone) }).await
}

/// The thread pool that runs the blocking file operations of a [`Disk`].
pub struct DiskThreads {
    pool: Pool,
    /// `None` on epoll.
    ring: Option<Rc<Ring>>,
}

impl Threads for DiskThreads {
    fn has_ring(&self) -> bool {
        self.ring.is_some()
    }

    async fn write(
        &self,
        file: Arc<File>,
        offset: u64,
        buffer: RealBuffer,
        completes_in_interrupt: bool,
    ) -> io::Result<usize> {
        if let Some(ring) = &self.ring
            && (completes_in_interrupt || buffer.as_ref().len() > THREAD_WRITE_BYTES_MAX)
        {
            match once::write(ring, Arc::clone(&file), offset, buffer.clone()).await {
                // The kernel cancels a write if it cannot start a worker for it, and a signal can
                // interrupt the worker. A thread then does the write.
                Err(error)
                    if matches!(error.raw_os_error(), Some(libc::ECANCELED | libc::EINTR)) => {}
                written => return written,
            }
        }
        self.run(move || buffer.write_to(&file, offset)).await
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        self.pool.run(work)
    }

    fn run_in_order<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        spawn_blocking(work)
    }
}
