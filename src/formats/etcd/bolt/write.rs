//! Writes a bbolt database from its first byte to its last.
//!
//! The meta pages come first, and name the root bucket and the length of the file. So [`Layout`] gives each page its place
//! before any entry is written. For each leaf it needs the first key, the number of entries, and an upper bound of their
//! length. Then come the leaves, in their order ([`LeafPage`]).
//!
//! | page | content |
//! |---|---|
//! | 0, 1 | meta pages |
//! | 2 | the list of free pages: empty |
//! | 3 | the root bucket: each bucket's name and root page |
//! | from 4 on | the branch pages of all buckets |
//! | after them | the leaf pages of all buckets |
//!
//! A leaf takes as many consecutive pages as it needs: bbolt reads leaves of any length, and splits one when it changes it.
//! Large leaves need fewer branches and leave less space unused.

use std::ops::Range;

use bytes::{BufMut, BytesMut};

use super::{
    ELEMENT_BYTES, FLAG_BUCKET, KIND_BRANCH, KIND_LEAF, KIND_META, MAGIC, PAGE_HEADER_BYTES,
    VERSION, checksum,
};

/// Length of a page. bbolt finds it in the meta pages.
pub const PAGE_BYTES: usize = 4096;
/// Exclusive upper bound of a leaf page's entry count: 0xFFFF has a special meaning in older versions of bbolt.
pub const ENTRIES_MAX: usize = u16::MAX as usize;

/// The most children of a branch. With keys of up to 18 bytes, as most are, a full branch takes one page.
const CHILDREN_MAX: usize = 120;

/// The kind of the page that lists free pages.
const KIND_FREE_LIST: u16 = 0x10;
const FREE_LIST_PAGE: u64 = 2;
const ROOT_PAGE: u64 = 3;

/// The size of a leaf, measured before its entries are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// The lowest key in the leaf page.
    pub first_key: Box<[u8]>,
    /// Number of key-value pairs in the leaf page: at least 1, below [`ENTRIES_MAX`].
    pub entries: usize,
    /// Upper bound of the total length of the leaf's keys and values.
    pub bytes: u64,
}

impl Leaf {
    pub fn pages(&self) -> u64 {
        let head = PAGE_HEADER_BYTES + self.entries * ELEMENT_BYTES;
        (head as u64 + self.bytes).div_ceil(PAGE_BYTES as u64)
    }

    pub(crate) fn page_bytes(&self) -> u64 {
        self.pages() * PAGE_BYTES as u64
    }
}

#[derive(Clone, Debug)]
pub struct Bucket {
    pub name: &'static str,
    /// The bucket's leaves, sorted by key.
    pub leaves: Vec<Leaf>,
}

/// The position of each page in the database file.
#[derive(Debug)]
pub struct Layout {
    buckets: Vec<Bucket>,
    first_leaf: u64,
    pages: u64,
}

/// A planned branch page. Its children have no page numbers yet.
struct Branch<'a> {
    first_key: &'a [u8],
    /// The indexes of the children among the pages of the level below.
    children: Range<usize>,
    pages: u64,
}

/// A page that a branch or the root bucket refers to.
#[derive(Clone, Copy)]
struct Child<'a> {
    first_key: &'a [u8],
    page: u64,
}

impl Layout {
    /// Assigns page numbers to all pages of `buckets`, which must be sorted by name.
    pub fn new(buckets: Vec<Bucket>) -> Self {
        debug_assert!(buckets.is_sorted_by(|a, b| a.name < b.name));
        let branches = buckets.iter().flat_map(|bucket| branches(&bucket.leaves)).flatten();
        let first_leaf = ROOT_PAGE + 1 + branches.map(|branch| branch.pages).sum::<u64>();
        let leaves = buckets.iter().flat_map(|bucket| &bucket.leaves);
        let pages = first_leaf + leaves.map(Leaf::pages).sum::<u64>();
        Self { buckets, first_leaf, pages }
    }

    /// Finds leaf `number`, counted across all buckets: (the position of its bucket, the leaf). `None` after the last leaf.
    pub(crate) fn leaf(&self, mut number: usize) -> Option<(usize, &Leaf)> {
        for (bucket, Bucket { leaves, .. }) in self.buckets.iter().enumerate() {
            if let Some(leaf) = leaves.get(number) {
                return Some((bucket, leaf));
            }
            number -= leaves.len();
        }
        None
    }

    /// The page number of the file's first leaf. The other leaves follow it without gaps.
    pub(crate) fn first_leaf(&self) -> u64 {
        self.first_leaf
    }

    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Encodes the database file up to its first leaf: meta pages, free list, root bucket and branch pages.
    pub fn head(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(self.first_leaf as usize * PAGE_BYTES);
        for number in [0, 1] {
            self.write_meta(&mut out, number);
        }
        write_page_head(&mut out, FREE_LIST_PAGE, KIND_FREE_LIST, 0, 1);
        pad(&mut out);
        // Write the branches to a separate buffer first: the root bucket precedes them in the file, but needs their page numbers.
        let mut branches = BytesMut::new();
        let mut next_branch = ROOT_PAGE + 1;
        let mut next_leaf = self.first_leaf;
        let mut roots = Vec::new();
        for bucket in &self.buckets {
            roots.push(write_branches(
                &mut branches,
                &bucket.leaves,
                &mut next_leaf,
                &mut next_branch,
            ));
        }
        self.write_root(&mut out, &roots);
        out.unsplit(branches);
        debug_assert_eq!(out.len() as u64, self.first_leaf * PAGE_BYTES as u64);
        out
    }

    /// Writes meta page `number`, with `number` as its transaction id. bbolt uses the meta page with the higher id.
    fn write_meta(&self, out: &mut BytesMut, number: u64) {
        write_page_head(out, number, KIND_META, 0, 1);
        let begin = out.len();
        out.put_u32_le(MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(PAGE_BYTES as u32);
        out.put_u32_le(0);
        let sequence = 0;
        for field in [ROOT_PAGE, sequence, FREE_LIST_PAGE, self.pages, number] {
            out.put_u64_le(field);
        }
        let checksum = checksum(&out[begin..]);
        out.put_u64_le(checksum);
        pad(out);
    }

    /// Writes the root bucket, a leaf that lists all buckets. `roots` has their root pages: `None` for an empty, inline bucket.
    fn write_root(&self, out: &mut BytesMut, roots: &[Option<u64>]) {
        let mut page = LeafPage::begin_with(out, ROOT_PAGE, self.buckets.len(), 1);
        for (bucket, root) in self.buckets.iter().zip(roots) {
            page.push_entry(FLAG_BUCKET, bucket.name.as_bytes(), |value| {
                value.put_u64_le(root.unwrap_or(0));
                value.put_u64_le(0);
                if root.is_none() {
                    write_page_head(value, 0, KIND_LEAF, 0, 1);
                }
            });
        }
        page.finish();
    }
}

/// Plans the branch pages above `leaves`: a list for each level, the lowest level first. Empty for one leaf or none.
fn branches(leaves: &[Leaf]) -> Vec<Vec<Branch<'_>>> {
    let mut levels: Vec<Vec<Branch<'_>>> = Vec::new();
    let mut below: Vec<&[u8]> = leaves.iter().map(|leaf| &*leaf.first_key).collect();
    while below.len() > 1 {
        // The branches of a level get about equally many children, so that none has only one.
        let count = below.len().div_ceil(CHILDREN_MAX);
        let level = (0..count).map(|number| {
            let children = number * below.len() / count..(number + 1) * below.len() / count;
            let keys = below.get(children.clone()).unwrap_or_default();
            let bytes = keys.iter().map(|key| ELEMENT_BYTES + key.len()).sum::<usize>();
            let pages = (PAGE_HEADER_BYTES + bytes).div_ceil(PAGE_BYTES) as u64;
            Branch { first_key: keys.first().copied().unwrap_or_default(), children, pages }
        });
        let level: Vec<Branch<'_>> = level.collect();
        below = level.iter().map(|branch| branch.first_key).collect();
        levels.push(level);
    }
    levels
}

/// Writes a bucket's branch pages, and advances both page counters. Returns the bucket's root page, or `None` without leaves.
fn write_branches(
    out: &mut BytesMut,
    leaves: &[Leaf],
    next_leaf: &mut u64,
    next_page: &mut u64,
) -> Option<u64> {
    let mut below = Vec::with_capacity(leaves.len());
    for leaf in leaves {
        below.push(Child { first_key: &leaf.first_key, page: *next_leaf });
        *next_leaf += leaf.pages();
    }
    for level in branches(leaves) {
        let mut written = Vec::with_capacity(level.len());
        for Branch { first_key, children, pages } in level {
            write_branch(out, *next_page, below.get(children).unwrap_or_default(), pages);
            written.push(Child { first_key, page: *next_page });
            *next_page += pages;
        }
        below = written;
    }
    below.first().map(|root| root.page)
}

fn write_branch(out: &mut BytesMut, page: u64, children: &[Child<'_>], pages: u64) {
    write_page_head(out, page, KIND_BRANCH, children.len(), pages);
    let mut key_at = children.len() * ELEMENT_BYTES;
    for (number, child) in children.iter().enumerate() {
        out.put_u32_le((key_at - number * ELEMENT_BYTES) as u32);
        out.put_u32_le(child.first_key.len() as u32);
        out.put_u64_le(child.page);
        key_at += child.first_key.len();
    }
    for child in children {
        out.put_slice(child.first_key);
    }
    pad(out);
}

/// A leaf being written at the end of a buffer.
#[derive(Debug)]
pub struct LeafPage<'a> {
    out: &'a mut BytesMut,
    /// Offset in the buffer of the next entry's element header.
    next_head: usize,
    end: usize,
    /// Number of the leaf's planned entries that are not written yet.
    missing: usize,
}

impl<'a> LeafPage<'a> {
    /// Appends the header of the planned `leaf` to `out`. `page` is the leaf's page number.
    pub fn begin(out: &'a mut BytesMut, page: u64, leaf: &Leaf) -> Self {
        Self::begin_with(out, page, leaf.entries, leaf.pages())
    }

    fn begin_with(out: &'a mut BytesMut, page: u64, entries: usize, pages: u64) -> Self {
        let begin = out.len();
        let bytes = pages as usize * PAGE_BYTES;
        out.reserve(bytes);
        write_page_head(out, page, KIND_LEAF, entries, pages);
        let next_head = out.len();
        out.put_bytes(0, entries * ELEMENT_BYTES);
        Self { out, next_head, end: begin + bytes, missing: entries }
    }

    /// Adds an entry, in the order of the keys. `write_value` appends its value to the buffer.
    pub fn push(&mut self, key: &[u8], write_value: impl FnOnce(&mut BytesMut)) {
        self.push_entry(0, key, write_value);
    }

    fn push_entry(&mut self, flags: u32, key: &[u8], write_value: impl FnOnce(&mut BytesMut)) {
        let begin = self.out.len();
        self.out.put_slice(key);
        write_value(self.out);
        let value_bytes = self.out.len() - begin - key.len();
        let fields = [flags, (begin - self.next_head) as u32, key.len() as u32, value_bytes as u32];
        let head = self.out.get_mut(self.next_head..self.next_head + ELEMENT_BYTES);
        let head = head.expect("invariant: the heads were written first");
        for (place, field) in head.chunks_exact_mut(4).zip(fields) {
            place.copy_from_slice(&field.to_le_bytes());
        }
        self.next_head += ELEMENT_BYTES;
        self.missing -= 1;
    }

    /// Pads the leaf with zeros to its planned length. Panics if entries are missing or too long.
    pub fn finish(self) {
        assert!(self.missing == 0, "{} entries of a leaf are missing", self.missing);
        assert!(self.out.len() <= self.end, "a leaf is longer than its pages");
        self.out.resize(self.end, 0);
    }
}

fn write_page_head(out: &mut BytesMut, page: u64, kind: u16, entries: usize, pages: u64) {
    debug_assert!(entries < ENTRIES_MAX);
    out.put_u64_le(page);
    out.put_u16_le(kind);
    out.put_u16_le(entries as u16);
    out.put_u32_le((pages - 1) as u32);
}

fn pad(out: &mut BytesMut) {
    out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
}

#[cfg(test)]
mod tests;
