//! The disk as the log needs it: a few operations, and what each promises.
//!
//! [`real`] implements them on a real directory, [`plain`] does so without an executor, and
//! `memory` in memory with injected faults. Code that only reads takes a [`ReadDisk`], which
//! [`read_only`] implements on a real directory.
//!
//! Recovery relies on what a power cut can do:
//! - a write through a file from [`Disk::open`] is durable once it has returned, and only then;
//!   until then, any subset of its sectors may be durable;
//! - a write through a file from [`Disk::create`] or [`Disk::open_cached`], and its length, are
//!   durable once a later [`File::sync`] has returned;
//! - a name that was created, changed or removed is durable once a later [`Disk::sync_directory`]
//!   has returned; until then, any subset of the changes may be durable.

mod buffer;
mod completion;
pub mod gradual;
mod map;
#[cfg(any(test, feature = "rigs"))]
pub mod memory;
mod pieces;
pub mod plain;
mod probe;
pub mod read_only;
pub mod real;
pub mod ring;

pub use self::map::Mapped;

use std::fs;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use urd_base::files;

/// A file as a directory lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub name: String,
    pub bytes: u64,
}

/// A directory, for reading.
pub trait ReadDisk {
    /// A part of a file, readable in place.
    type Map: AsRef<[u8]>;

    /// The file's name for error messages.
    fn path(&self, name: &str) -> String;

    fn list(&self) -> impl Future<Output = io::Result<Vec<DirectoryEntry>>>;

    /// The file's path, for mapping it. `None` unless it is on a real file system.
    fn file_path(&self, name: &str) -> Option<PathBuf>;

    /// Maps the bytes in `range`, which must lie within the file. Blocks the thread. An unreadable
    /// sector makes this call fail, instead of raising SIGBUS at a later access.
    fn map(&self, name: &str, range: Range<u64>) -> io::Result<Self::Map>;

    /// Copies the bytes in `range`, which must lie within the file. Blocks the thread only if
    /// [`ReadDisk::compute`] does.
    fn read(&self, name: &str, range: Range<u64>) -> impl Future<Output = io::Result<Vec<u8>>> {
        async { Ok(self.map(name, range)?.as_ref().to_vec()) }
    }

    /// Runs work that takes long or reads files: inline by default, on another thread in the
    /// server's implementation.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        async { work() }
    }
}

/// A directory, for reading and writing. Clones refer to the same directory.
pub trait Disk: ReadDisk + Clone + 'static {
    type File: File<Buffer = Self::Buffer>;
    /// Memory for a write, of the requested length. Its first content is unspecified. The log keeps
    /// a clone of each write until it is durable, so on a real disk clones should share their
    /// bytes. A buffer is not changed once it has a clone.
    type Buffer: AsRef<[u8]> + AsMut<[u8]> + Clone + 'static;

    /// The unit of writes: offsets and lengths are multiples of it.
    fn block_bytes(&self) -> u32;

    /// Warnings for the operator about this disk, such as that it is not durable.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    fn buffer(&self, bytes: usize) -> Self::Buffer;

    /// Creates a file whose writes are not durable before they are synced. Replaces an existing
    /// one.
    fn create(&self, name: &str) -> impl Future<Output = io::Result<Self::File>>;

    /// Opens an existing file for writes that are durable when they return.
    fn open(&self, name: &str) -> impl Future<Output = io::Result<Self::File>>;

    /// Opens or creates a file whose writes go through the page cache and are durable once synced:
    /// for a file that is read through a mapping while it is written.
    fn open_cached(&self, name: &str) -> impl Future<Output = io::Result<Self::File>>;

    fn rename(&self, from: &str, to: &str) -> impl Future<Output = io::Result<()>>;

    fn remove(&self, name: &str) -> impl Future<Output = io::Result<()>>;

    /// Removes a file. Unlike with [`Disk::remove`], its space may become free a little later; see
    /// [`gradual`].
    fn remove_gradually(&self, name: &str) -> impl Future<Output = io::Result<()>> {
        self.remove(name)
    }

    fn sync_directory(&self) -> impl Future<Output = io::Result<()>>;

    /// The free space. Practically unlimited if it is not known.
    fn free_bytes(&self) -> impl Future<Output = u64>;
}

pub trait File: 'static {
    type Buffer;

    /// Writes the buffer at `offset` and returns how many bytes were written.
    fn write(&self, offset: u64, buffer: Self::Buffer) -> impl Future<Output = io::Result<usize>>;

    /// Writes each piece at its offset, in order, to a file from [`Disk::open_cached`], maybe on
    /// another thread. May sync after every `bytes_per_sync` bytes, so that no large flush delays
    /// writes to other files. Drops `pieces` before it completes.
    fn write_pieces(
        &self,
        pieces: impl Iterator<Item = (u64, Vec<u8>)> + Send + 'static,
        bytes_per_sync: usize,
    ) -> impl Future<Output = io::Result<()>>;

    /// Makes all writes that have returned durable, the file's size included.
    fn sync(&self) -> impl Future<Output = io::Result<()>>;

    /// Reserves space up to `bytes`, and extends the file to that length if it is shorter. When the
    /// disk is full, the file stays as it is and reserves nothing. A file system without
    /// `fallocate` only extends it.
    fn allocate(&self, bytes: u64) -> impl Future<Output = io::Result<()>>;

    fn truncate(&self, bytes: u64) -> impl Future<Output = io::Result<()>>;

    fn close(self) -> impl Future<Output = io::Result<()>>;
}

/// Creates a directory with mode 0700, and its parents, unless they exist, and makes their names
/// durable.
pub fn make_directory(path: &Path) -> io::Result<()> {
    let parent = files::parent(path);
    if !path.is_dir() {
        make_directory(parent)?;
        match fs::DirBuilder::new().mode(0o700).create(path) {
            // Ignore the error if another process has created the directory meanwhile.
            Err(_) if path.is_dir() => {}
            made => made?,
        }
    }
    // Sync the parent even if the directory existed: its creator may have ended before it synced
    // the name.
    match files::sync_path(parent) {
        // Skip the sync if this user may not read the parent directory, and so cannot open it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

/// Opens a file. If it cannot be created for lack of inodes, the error says so.
fn open(options: &fs::OpenOptions, path: &Path) -> io::Result<fs::File> {
    // A file system that allocates inodes on demand, such as btrfs, reports a total of 0.
    let has_no_inodes = || {
        rustix::fs::statvfs(files::parent(path)).is_ok_and(|it| it.f_files > 0 && it.f_favail == 0)
    };
    options.open(path).map_err(|error| match error.kind() {
        kind @ io::ErrorKind::StorageFull if has_no_inodes() => io::Error::new(kind, NoInodes),
        _ => error,
    })
}

/// Free bytes in a directory's file system. Practically unlimited if the file system does not
/// report them.
pub fn free_bytes(directory: &Path) -> u64 {
    let found = rustix::fs::statvfs(directory).ok().filter(|found| found.f_blocks > 0);
    found.map_or(u64::MAX / 2, |found| found.f_bavail.saturating_mul(found.f_frsize))
}

/// Replaces the kernel's error, which is the same as for a lack of bytes.
#[derive(Debug, thiserror::Error)]
#[error("no inodes are left on the volume (see `df -i`)")]
pub(crate) struct NoInodes;
