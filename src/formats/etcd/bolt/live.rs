//! Reads the database of a running etcd, without a lock and without etcd's help.
//!
//! A transaction writes only to pages that the newest complete one does not use, and then writes
//! its meta page. So the pages of the newest transaction stay intact at least until a meta page
//! changes. A read is valid if both meta pages are the same before and after it. Otherwise it may
//! have seen any bytes, which the reader treats as it treats damage.
//!
//! etcd never shortens the file. A defragmentation and a leader's snapshot replace it by another
//! one.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use urd_wal::disk::Mapped;

use super::read::Database;
use super::{EtcdFileError, META_BYTES, PAGE_HEADER_BYTES};

type MetaPages = [[u8; PAGE_HEADER_BYTES + META_BYTES]; 2];

/// Calls `read` with the database at `path`, and returns `None` if etcd has committed meanwhile.
/// `read` must only copy, and should take a few milliseconds, because a busy etcd commits at least
/// ten times per second.
pub fn read<T>(
    path: &Path,
    read: impl FnOnce(&Database) -> Result<T, EtcdFileError>,
) -> Result<Option<T>, EtcdFileError> {
    let file = File::open(path)?;
    let open = || Database::from_bytes(Bytes::from_owner(Mapped::lazily(&file)?));
    // The size of pages is fixed, so it may come from an earlier look at the file.
    let page_bytes = match open() {
        // etcd may have grown the file, and committed, since it was mapped.
        Err(EtcdFileError::CutShort { .. }) => return Ok(None),
        opened => opened?.page_bytes(),
    };
    let meta_before = read_meta_pages(&file, page_bytes)?;
    let result = open().and_then(|database| read(&database));
    if read_meta_pages(&file, page_bytes)? != meta_before {
        return Ok(None);
    }
    result.map(Some)
}

fn read_meta_pages(file: &File, page_bytes: usize) -> Result<MetaPages, EtcdFileError> {
    let mut pages: MetaPages = [[0; _]; 2];
    file.read_exact_at(&mut pages[0], 0)?;
    file.read_exact_at(&mut pages[1], page_bytes as u64)?;
    Ok(pages)
}
