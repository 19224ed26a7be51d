//! Files mapped into memory, read-only.
//!
//! A mapping can deliver a signal where a read would return an error. So the pages are brought in
//! when the mapping is made, by a call that reports an unreadable sector as an error
//! (`MADV_POPULATE_READ`, Linux 5.14). On an older kernel an unreadable sector ends the process
//! with SIGBUS, which does not name the file.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use memmap2::{Advice, Mmap, MmapOptions};

/// A part of a file, mapped read-only. An empty part has no mapping.
pub struct Mapped(Option<Mmap>);

impl Mapped {
    /// Maps `range` of a file, and reads its pages in.
    pub(super) fn open(path: &Path, range: Range<u64>) -> io::Result<Mapped> {
        let file = File::open(path)?;
        super::gradual::protect(&file);
        let bytes = file.metadata()?.len();
        if range.start > range.end || range.end > bytes {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("bytes {}..{} of a file of {bytes}", range.start, range.end),
            ));
        }
        if range.is_empty() {
            return Ok(Mapped(None));
        }
        let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
        let map = map(&file, range.start, length)?;
        match map.advise(Advice::PopulateRead) {
            // Ignore `EINVAL`: Linux before 5.14 does not know `MADV_POPULATE_READ`.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            advised => advised?,
        }
        Ok(Mapped(Some(map)))
    }

    /// Maps a whole file of another program, without locking or reading it. An unreadable sector
    /// raises SIGBUS when it is used.
    pub fn lazily(file: &File) -> io::Result<Mapped> {
        match usize::try_from(file.metadata()?.len()).map_err(io::Error::other)? {
            0 => Ok(Mapped(None)),
            length => Ok(Mapped(Some(map(file, 0, length)?))),
        }
    }
}

#[allow(unsafe_code)]
fn map(file: &File, offset: u64, length: usize) -> io::Result<Mmap> {
    // SAFETY: the mapped bytes must not change, nor the file shrink, while a slice of them is
    // alive. Segments are never truncated while they have their name, and the server locks the
    // directory to one process. The log maps only bytes whose writes have completed, in calls that
    // return before any other code of this thread runs; recovery maps before any write starts.
    // Another process that writes to the file regardless can make a checksum fail, and the reader
    // of a running etcd's database discards what it has read then. The bytes are only ever read as
    // `u8`, which has no invalid values, and each position is checked against the mapping's length.
    unsafe { MmapOptions::new().offset(offset).len(length).map(file) }
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}
