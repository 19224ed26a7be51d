//! Directories for the log and for checkpoints, on this thread's executor.

use std::io;
use std::path::Path;

use urd_base::limits;
use urd_wal::disk::real::{RealDisk, Threads};

use super::choice::Io;
use super::executor::current;
use super::task::spawn_blocking;
use super::threads::Pool;

/// A disk's threads: one for each log write in flight, one more for a vote, and one that prepares the next segment.
const THREADS_MAX: usize = limits::LOG_WRITES_IN_FLIGHT + 2;

/// A directory on a real file system.
pub type Disk = RealDisk<DiskThreads>;

/// Opens a directory, creating it if needed. Its I/O threads run on `cpus`, or on the caller's CPUs if `cpus` is empty.
pub async fn open_disk(path: &Path, cpus: &[usize]) -> io::Result<Disk> {
    let pool = Pool::new("urd-disk", THREADS_MAX, cpus.to_vec());
    RealDisk::open(path, DiskThreads { pool, has_ring: current() == Io::Uring }).await
}

/// The thread pool that runs the blocking file operations of a [`Disk`].
pub struct DiskThreads {
    pool: Pool,
    has_ring: bool,
}

impl Threads for DiskThreads {
    fn has_ring(&self) -> bool {
        self.has_ring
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
