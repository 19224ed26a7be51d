//! Reads a database, which may be damaged or not from etcd.
//!
//! Every number that a page holds is checked before it is used. Within a bucket, the keys must
//! ascend from the first to the last, and each page below a branch must have one at least. So a
//! page that is reached twice, or by itself, ends in an error and never in a loop.

use std::cmp::Ordering;
use std::fs::File;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use urd_base::numbers::{u32_at, u64_at};
use urd_wal::disk::Mapped;

use super::{
    BUCKET_BYTES, ELEMENT_BYTES, EtcdFileError, FLAG_BUCKET, KIND_BRANCH, KIND_LEAF, KIND_META,
    MAGIC, META_BYTES, META_CHECKED_BYTES, PAGE_BYTES_MAX, PAGE_BYTES_MIN, PAGE_HEADER_BYTES,
    VERSION, checksum,
};
use crate::etcd::map_file;

/// Depth limit of a bucket's B+tree. Each branch page has two or more children, so a deeper tree
/// would not fit on any disk.
const DEPTH_MAX: usize = 64;

/// A database that is mapped into memory.
pub struct Database {
    bytes: Bytes,
    meta: Meta,
    /// The database file with a shared lock, which keeps etcd from opening it for writing.
    _lock: Option<File>,
}

impl Database {
    /// Maps the database at `path`. Bytes after its last page are allowed: a snapshot has its hash
    /// there.
    pub fn open(path: &Path) -> Result<Self, EtcdFileError> {
        let file = Self::open_locked(path)?;
        let bytes = map_file(path).map_err(|error| error.source)?;
        Ok(Self { _lock: Some(file), ..Self::from_bytes(bytes)? })
    }

    /// Opens a database of which few pages are needed, without reading it. In contrast,
    /// [`Database::open`] reads all pages, so that it can report an unreadable one as an error.
    pub fn open_lazily(path: &Path) -> Result<Self, EtcdFileError> {
        let file = Self::open_locked(path)?;
        let bytes = Bytes::from_owner(Mapped::lazily(&file)?);
        Ok(Self { _lock: Some(file), ..Self::from_bytes(bytes)? })
    }

    /// Takes a shared lock, and fails if a running etcd has the file locked.
    fn open_locked(path: &Path) -> Result<File, EtcdFileError> {
        let file = File::open(path)?;
        if !file.metadata()?.is_file() {
            return Err(EtcdFileError::NotEtcd("not a regular file".to_owned()));
        }
        // Only a held lock is an error. Other errors of `flock` are ignored: they come from file
        // systems without locks.
        if flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK) {
            return Err(EtcdFileError::InUse);
        }
        Ok(file)
    }

    /// A database in memory. Fails without a valid meta page, or if `bytes` lack some of the pages
    /// that it counts.
    pub fn from_bytes(bytes: impl Into<Bytes>) -> Result<Self, EtcdFileError> {
        let bytes = bytes.into();
        let meta = Meta::newest(&bytes)?;
        let file_bytes = bytes.len() as u64;
        let database_bytes = meta.database_bytes();
        if file_bytes < database_bytes {
            return Err(EtcdFileError::CutShort { found: file_bytes, expected: database_bytes });
        }
        Ok(Self { bytes, meta, _lock: None })
    }

    /// All bytes of the file, with anything after the last page.
    pub fn file_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.meta.page_bytes
    }

    /// Size of all pages of the database, used or free. The file may be longer.
    pub fn database_bytes(&self) -> u64 {
        self.meta.database_bytes()
    }

    pub fn bucket(&self, name: &[u8]) -> Result<Option<BucketReader<'_>>, EtcdFileError> {
        let mut elements = self.root_bucket().elements_from(name);
        match elements.next().transpose()? {
            Some(element) if element.key == name => BucketReader::of(self, &element).map(Some),
            _ => Ok(None),
        }
    }

    /// The value of `key` in a bucket. `None` if the bucket or the key is missing.
    pub fn get(&self, bucket: &str, key: &[u8]) -> Result<Option<&[u8]>, EtcdFileError> {
        self.bucket(bucket.as_bytes())?.map_or(Ok(None), |bucket| bucket.get(key))
    }

    /// All buckets with their names, sorted by name.
    pub fn buckets(
        &self,
    ) -> impl Iterator<Item = Result<(&[u8], BucketReader<'_>), EtcdFileError>> {
        self.root_bucket().elements_from(&[]).map(|element| {
            let element = element?;
            Ok((element.key, BucketReader::of(self, &element)?))
        })
    }

    /// Reads all keys of all buckets. Without this, damage may look like a missing bucket or key.
    pub fn check(&self) -> Result<(), EtcdFileError> {
        self.buckets().try_for_each(|bucket| bucket?.1.entries().try_for_each(|it| it.map(drop)))
    }

    /// bbolt's root bucket, which contains all other buckets.
    fn root_bucket(&self) -> BucketReader<'_> {
        BucketReader { database: self, root: Root::Page(self.meta.root) }
    }

    /// Reads the branch or leaf page `id` with its overflow pages, and checks its header.
    fn page(&self, id: u64) -> Result<Page<'_>, EtcdFileError> {
        let page_count = self.meta.page_count;
        // Pages 0 and 1 are the meta pages.
        if id < 2 || id >= page_count {
            return Err(damaged(id, format!("out of range: the database has {page_count} pages")));
        }
        // `from_bytes` has checked that `self.bytes` have as many pages as `meta` counts.
        let bytes = &self.bytes[id as usize * self.meta.page_bytes..];
        let header_id = u64_at(bytes, 0);
        let overflow_pages = u32_at(bytes, 12);
        if header_id != id {
            return Err(damaged(id, format!("its header has the number {header_id}")));
        }
        let length_in_pages = u64::from(overflow_pages) + 1;
        if length_in_pages > page_count - id {
            return Err(damaged(
                id,
                format!("{length_in_pages} pages long, of {page_count} in the database"),
            ));
        }
        Page::parse(id, &bytes[..length_in_pages as usize * self.meta.page_bytes])
    }
}

#[derive(Clone, Copy, Debug)]
struct Meta {
    page_bytes: usize,
    /// The root page of the bucket of all buckets.
    root: u64,
    /// Count of pages, used or free.
    page_count: u64,
    transaction: u64,
}

impl Meta {
    /// Reads bbolt's two meta pages, and returns the newer one. If only one is valid, returns that
    /// one.
    fn newest(file: &[u8]) -> Result<Self, EtcdFileError> {
        if file.is_empty() {
            return Err(EtcdFileError::NotEtcd("the file is empty".to_owned()));
        }
        let first = Self::parse_at(file, 0);
        // The second meta page's offset is the page size, which the first one stores. If the first
        // is damaged, try all sizes.
        let second = match first {
            Some(first) => Self::parse_at(file, first.page_bytes),
            None => std::iter::successors(Some(PAGE_BYTES_MIN), |size| Some(size * 2))
                .take_while(|&size| size <= PAGE_BYTES_MAX)
                .find_map(|size| Self::parse_at(file, size).filter(|meta| meta.page_bytes == size)),
        };
        let newest = first.into_iter().chain(second).max_by_key(|meta| meta.transaction);
        newest.ok_or_else(|| {
            EtcdFileError::NotEtcd(
                "neither page 0 nor page 1 is a valid meta page of bbolt".to_owned(),
            )
        })
    }

    /// `None` if the meta page is invalid.
    fn parse_at(file: &[u8], offset: usize) -> Option<Self> {
        let page = file.get(offset..)?;
        let content = page.get(PAGE_HEADER_BYTES..)?.get(..META_BYTES)?;
        // The page's header has its kind at offset 8. Offsets in the content: magic 0, version 4,
        // page size 8, root page 16, page count 40, transaction 48, and the checksum last.
        let page_bytes = u32_at(content, 8) as usize;
        let is_valid = u16_at(page, 8)? == KIND_META
            && u32_at(content, 0) == MAGIC
            && u32_at(content, 4) == VERSION
            && u64_at(content, META_CHECKED_BYTES) == checksum(&content[..META_CHECKED_BYTES])
            && page_bytes.is_power_of_two()
            && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes);
        if !is_valid {
            return None;
        }
        Some(Self {
            page_bytes,
            root: u64_at(content, 16),
            page_count: u64_at(content, 40),
            transaction: u64_at(content, 48),
        })
    }

    fn database_bytes(&self) -> u64 {
        self.page_count.saturating_mul(self.page_bytes as u64)
    }
}

/// A branch or leaf page.
#[derive(Clone, Copy)]
struct Page<'a> {
    /// The page's number; 0 for an inline bucket.
    id: u64,
    bytes: &'a [u8],
    is_leaf: bool,
    element_count: usize,
}

impl<'a> Page<'a> {
    fn parse(id: u64, bytes: &'a [u8]) -> Result<Self, EtcdFileError> {
        let (Some(kind), Some(element_count)) = (u16_at(bytes, 8), u16_at(bytes, 10)) else {
            return Err(damaged(id, "without a header".to_owned()));
        };
        if !matches!(kind, KIND_BRANCH | KIND_LEAF) {
            return Err(damaged(id, format!("of kind {kind:#06x}, neither a branch nor a leaf")));
        }
        let element_count = usize::from(element_count);
        if PAGE_HEADER_BYTES + element_count * ELEMENT_BYTES > bytes.len() {
            return Err(damaged(id, format!("{element_count} elements in {} bytes", bytes.len())));
        }
        Ok(Self { id, bytes, is_leaf: kind == KIND_LEAF, element_count })
    }

    /// The header of the page's element `index` as four `u32`, and the page's bytes from that
    /// header on.
    fn element_header(&self, index: usize) -> ([u32; 4], &'a [u8]) {
        assert!(index < self.element_count, "invariant: the page has this element");
        let bytes = &self.bytes[PAGE_HEADER_BYTES + index * ELEMENT_BYTES..];
        ([0, 4, 8, 12].map(|offset| u32_at(bytes, offset)), bytes)
    }

    fn key(&self, index: usize) -> Result<&'a [u8], EtcdFileError> {
        let (header, bytes) = self.element_header(index);
        let key = match header {
            [_flags, position, length, _] if self.is_leaf => {
                slice(bytes, position, length as usize)
            }
            [position, length, ..] => slice(bytes, position, length as usize),
        };
        key.ok_or_else(|| self.damaged(index, "its key is not within the page"))
    }

    fn child_id(&self, index: usize) -> u64 {
        let ([_, _, low, high], _) = self.element_header(index);
        u64::from(low) | u64::from(high) << 32
    }

    fn leaf_element(&self, index: usize) -> Result<Element<'a>, EtcdFileError> {
        let ([flags, position, key_bytes, value_bytes], bytes) = self.element_header(index);
        let entry_bytes = (key_bytes as usize).saturating_add(value_bytes as usize);
        let Some(entry) = slice(bytes, position, entry_bytes) else {
            return Err(self.damaged(index, "its key and value are not within the page"));
        };
        let (key, value) = entry.split_at(key_bytes as usize);
        Ok(Element { key, value, is_bucket: flags & FLAG_BUCKET != 0, page: self.id })
    }

    /// The index of the page's first key that is at or after `key`, or the number of its keys if
    /// all are before `key`.
    fn search(&self, key: &[u8]) -> Result<usize, EtcdFileError> {
        let mut low = 0;
        let mut high = self.element_count;
        while low < high {
            let middle = low + (high - low) / 2;
            match self.key(middle)?.cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Ok(low)
    }

    fn damaged(&self, index: usize, reason: &str) -> EtcdFileError {
        damaged(self.id, format!("element {index}: {reason}"))
    }
}

/// An element of a leaf page.
struct Element<'a> {
    key: &'a [u8],
    value: &'a [u8],
    is_bucket: bool,
    page: u64,
}

#[derive(Clone, Copy)]
enum Root<'a> {
    Page(u64),
    /// A small bucket's only page, which is stored in the bucket's value in its parent.
    Inline(&'a [u8]),
}

#[derive(Clone, Copy)]
pub struct BucketReader<'a> {
    database: &'a Database,
    root: Root<'a>,
}

impl<'a> BucketReader<'a> {
    fn of(database: &'a Database, element: &Element<'a>) -> Result<Self, EtcdFileError> {
        if !element.is_bucket || element.value.len() < size_of::<u64>() {
            return Err(damaged(element.page, "a value where a bucket is expected".to_owned()));
        }
        let root = match u64_at(element.value, 0) {
            0 => Root::Inline(element.value.get(BUCKET_BYTES..).unwrap_or_default()),
            page => Root::Page(page),
        };
        Ok(Self { database, root })
    }

    /// Iterates over the bucket's keys and values in the order of keys. The iterator ends after an
    /// error.
    pub fn entries(&self) -> Entries<'a> {
        self.entries_from(&[])
    }

    /// The keys from `key` on, with their values.
    pub fn entries_from(&self, key: &[u8]) -> Entries<'a> {
        Entries(self.elements_from(key))
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<&'a [u8]>, EtcdFileError> {
        let first = self.entries_from(key).next().transpose()?;
        Ok(first.filter(|(found, _)| *found == key).map(|(_, value)| value))
    }

    pub fn last(&self) -> Result<Option<BucketEntry<'a>>, EtcdFileError> {
        let mut page = self.root_page()?;
        for _ in 0..DEPTH_MAX {
            let Some(last_index) = page.element_count.checked_sub(1) else { return Ok(None) };
            if page.is_leaf {
                let element = page.leaf_element(last_index)?;
                return Ok(Some((element.key, element.value)));
            }
            page = self.database.page(page.child_id(last_index))?;
        }
        Err(damaged(page.id, format!("below {DEPTH_MAX} others")))
    }

    fn root_page(&self) -> Result<Page<'a>, EtcdFileError> {
        match self.root {
            Root::Page(id) => self.database.page(id),
            Root::Inline(bytes) => Page::parse(0, bytes),
        }
    }

    fn elements_from(&self, key: &[u8]) -> Elements<'a> {
        let mut elements = Elements {
            database: self.database,
            path: Vec::new(),
            last_key: None,
            seek_error: None,
        };
        elements.seek_error = self.root_page().and_then(|root| elements.seek(root, key)).err();
        elements
    }
}

/// A key and its value.
pub type BucketEntry<'a> = (&'a [u8], &'a [u8]);

/// The keys and values of a bucket.
pub struct Entries<'a>(Elements<'a>);

impl<'a> Iterator for Entries<'a> {
    type Item = Result<BucketEntry<'a>, EtcdFileError>;

    /// A nested bucket is an error, and ends the iteration.
    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.0.next()? {
            Ok(element) if element.is_bucket => {
                self.0.path.clear();
                Err(damaged(element.page, "a bucket where a value is expected".to_owned()))
            }
            Ok(element) => Ok((element.key, element.value)),
            Err(error) => Err(error),
        })
    }
}

/// The elements of a bucket's leaves.
struct Elements<'a> {
    database: &'a Database,
    /// The pages from the root to the current leaf, each with the index of its next element to
    /// visit.
    path: Vec<(Page<'a>, usize)>,
    /// The key that the iterator returned last, to check that keys ascend.
    last_key: Option<&'a [u8]>,
    /// An error of the initial seek, which the iterator returns as its first item.
    seek_error: Option<EtcdFileError>,
}

impl<'a> Elements<'a> {
    /// Descends from `root` to the first key at or after `key`.
    fn seek(&mut self, root: Page<'a>, key: &[u8]) -> Result<(), EtcdFileError> {
        let mut page = root;
        loop {
            let position = page.search(key)?;
            if page.is_leaf {
                self.path.push((page, position));
                return Ok(());
            }
            // Descend into the last child page that begins at or before `key`, or else into the
            // first child.
            let child_begins_with_key = position < page.element_count && page.key(position)? == key;
            let child_index =
                if child_begins_with_key { position } else { position.saturating_sub(1) };
            self.path.push((page, child_index + 1));
            page = self.child_page(&page, child_index)?;
        }
    }

    /// Reads and checks child `index` of `branch`, which must be the last page in `path`.
    fn child_page(&self, branch: &Page<'a>, index: usize) -> Result<Page<'a>, EtcdFileError> {
        if index >= branch.element_count {
            return Err(damaged(branch.id, "a branch without elements".to_owned()));
        }
        if self.path.len() >= DEPTH_MAX {
            return Err(damaged(branch.id, format!("below {DEPTH_MAX} others")));
        }
        let page = self.database.page(branch.child_id(index))?;
        let lower_bound = branch.key(index)?;
        if page.element_count == 0 {
            return Err(damaged(page.id, "without elements, below a branch".to_owned()));
        }
        // The branch's key must not be above the child's keys, and must be above all keys that were
        // returned so far.
        if page.key(0)? < lower_bound
            || self.last_key.is_some_and(|last_key| last_key >= lower_bound)
        {
            let reason = format!("keys on the wrong side of those in branch {}", branch.id);
            return Err(damaged(page.id, reason));
        }
        Ok(page)
    }

    fn advance(&mut self) -> Result<Option<Element<'a>>, EtcdFileError> {
        if let Some(error) = self.seek_error.take() {
            return Err(error);
        }
        while let Some((page, next_index)) = self.path.last_mut() {
            let page = *page;
            let index = *next_index;
            if index >= page.element_count {
                self.path.pop();
                continue;
            }
            *next_index += 1;
            if !page.is_leaf {
                let child = self.child_page(&page, index)?;
                self.path.push((child, 0));
                continue;
            }
            let element = page.leaf_element(index)?;
            if self.last_key.is_some_and(|last_key| last_key >= element.key) {
                return Err(page.damaged(index, "its key is not after the one before it"));
            }
            self.last_key = Some(element.key);
            return Ok(Some(element));
        }
        Ok(None)
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Result<Element<'a>, EtcdFileError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.advance();
        if next.is_err() {
            // Without pages to visit, the iterator ends after this error.
            self.path.clear();
        }
        next.transpose()
    }
}

fn damaged(page: u64, reason: String) -> EtcdFileError {
    EtcdFileError::Page { page, reason }
}

fn slice(bytes: &[u8], position: u32, length: usize) -> Option<&[u8]> {
    bytes.get(position as usize..)?.get(..length)
}

fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

#[cfg(test)]
mod tests;
