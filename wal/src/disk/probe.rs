//! Finds out how the files of a directory can be written.
//!
//! Asks the kernel where it can answer (`STATX_DIOALIGN`, Linux 6.1): a trial write would fail on a
//! full disk, which must not keep a log from being opened.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, OFlags, StatxFlags};
use rustix::io::Errno;

use super::completion;
use crate::format;

/// A temporary file that tests for `O_DIRECT` support when a directory is opened. If a crash leaves
/// it behind, the next opening removes it, like any incomplete file.
const PROBE_FILE: &str = "probe.fill";

/// `f_type` of file systems in memory.
const TMPFS_MAGIC: u32 = 0x0102_1994;
const RAMFS_MAGIC: u32 = 0x8584_58f6;
/// btrfs syncs twice for a write that has both `O_DIRECT` and `O_DSYNC`.
const BTRFS_MAGIC: u32 = 0x9123_683e;

/// Alignment of write buffers in memory, in bytes.
pub(super) const MEMORY_ALIGNMENT: usize = 4096;

/// The kinds of I/O that a directory's file system supports.
#[derive(Debug)]
pub(super) struct Capabilities {
    /// Whether writes use `O_DIRECT`, and bypass the page cache.
    pub is_direct: bool,
    /// The block size in bytes: offsets and lengths of writes are multiples of it.
    pub block_bytes: u32,
    /// Whether the kernel [completes a durable write without a worker](super::completion).
    pub completes_in_interrupt: bool,
    pub warning: Option<String>,
}

impl Capabilities {
    const PAGE_CACHE: Self = Self {
        is_direct: false,
        block_bytes: format::PAGE_CACHE_BLOCK_BYTES,
        completes_in_interrupt: false,
        warning: None,
    };

    fn without_direct_io(directory: &Path, warning: &str) -> Self {
        Self { warning: Some(format!("{}: {warning}", directory.display())), ..Self::PAGE_CACHE }
    }
}

/// Finds out whether files in `directory` can be written with `O_DIRECT`, and their block size.
/// Blocks the thread.
pub(super) fn examine(directory: &Path) -> io::Result<Capabilities> {
    let file_system_type = rustix::fs::statfs(directory)?.f_type as u32;
    if file_system_type == TMPFS_MAGIC || file_system_type == RAMFS_MAGIC {
        let warning =
            "a file system in memory: nothing written here survives a restart of the machine";
        return Ok(Capabilities::without_direct_io(directory, warning));
    }
    if file_system_type == BTRFS_MAGIC {
        return Ok(Capabilities::PAGE_CACHE);
    }
    let path = directory.join(PROBE_FILE);
    let file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    let alignment = alignment(&path);
    // Close the file before removing it: NFS keeps a removed file under another name while it is
    // open.
    drop(file);
    fs::remove_file(&path)?;
    Ok(match direct_block_bytes(alignment?) {
        Ok(block_bytes) => {
            let completes_in_interrupt = completion::is_in_interrupt(directory, file_system_type);
            Capabilities { is_direct: true, block_bytes, completes_in_interrupt, warning: None }
        }
        Err(reason) => Capabilities::without_direct_io(
            directory,
            &format!(
                "{reason}: the log is written through the page cache, which is as durable but slower"
            ),
        ),
    })
}

/// The alignments that `O_DIRECT` requires, in bytes.
#[derive(Clone, Copy, Debug)]
struct Alignment {
    /// Applies to file offsets and lengths.
    offset: u32,
    memory: u32,
}

/// The alignment that `O_DIRECT` requires for the file. `None` if its file system has no
/// `O_DIRECT`.
fn alignment(path: &Path) -> io::Result<Option<Alignment>> {
    // Ignore an error of `statx`: kernels before 4.11 and old seccomp profiles do not have it.
    if let Ok(status) = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::DIOALIGN)
        && status.stx_mask & StatxFlags::DIOALIGN.bits() != 0
    {
        let offset = status.stx_dio_offset_align;
        // The kernel reports 0 for a file that does not support `O_DIRECT`.
        if offset == 0 {
            return Ok(None);
        }
        return Ok(Some(Alignment { offset, memory: status.stx_dio_mem_align }));
    }
    // Without an alignment from `statx`, assume whole pages, provided that the file opens with
    // `O_DIRECT`.
    let page = format::HEADER_AREA_BYTES;
    match OpenOptions::new().write(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path) {
        Ok(_) => Ok(Some(Alignment { offset: page, memory: page })),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::INVAL | Errno::OPNOTSUPP) => Ok(None),
            _ => Err(error),
        },
    }
}

/// The unit of writes with `O_DIRECT`, or why the log cannot use that flag.
fn direct_block_bytes(alignment: Option<Alignment>) -> Result<u32, String> {
    let Alignment { offset, memory } =
        alignment.ok_or("this file system does not support O_DIRECT")?;
    let block = offset.max(format::BLOCK_BYTES_MIN);
    // Do without `O_DIRECT` if it needs a block size that the log's format lacks. ZFS, for example,
    // asks for 128 KiB by default.
    if !format::block_is_usable(block) {
        return Err(format!(
            "O_DIRECT needs blocks of {block} bytes here, and the log's are powers of two up to {}",
            format::BLOCK_BYTES_MAX
        ));
    }
    if memory as usize > MEMORY_ALIGNMENT {
        return Err(format!("O_DIRECT needs memory that is aligned to {memory} bytes here"));
    }
    Ok(block)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alignment_that_the_log_cannot_keep_leads_to_the_page_cache() {
        let of = |offset, memory| direct_block_bytes(Some(Alignment { offset, memory }));
        assert_eq!((of(1, 1), of(512, 4), of(65536, 4096)), (Ok(512), Ok(512), Ok(65536)));
        assert!(of(128 << 10, 4096).unwrap_err().contains("blocks of 131072 bytes"));
        assert!(of(1536, 512).unwrap_err().contains("blocks of 1536 bytes"));
        assert!(of(4096, 65536).unwrap_err().contains("aligned to 65536 bytes"));
        assert!(direct_block_bytes(None).unwrap_err().contains("does not support O_DIRECT"));
    }
}
