//! Writes a bbolt database from its first byte to its last.
//!
//! The meta pages come first, and name the root bucket and the length of the file. So [`Layout`]
//! gives each page its place before any entry is written. For each leaf it needs the first key, the
//! number of entries, and an upper bound of their length. Then come the leaves, in their order
//! ([`LeafPage`]).
//!
//! | page | content |
//! |---|---|
//! | 0, 1 | meta pages |
//! | 2 | the list of free pages: empty |
//! | 3 | the root bucket: each bucket's name and root page |
//! | from 4 on | the branch pages of all buckets |
//! | after them | the leaf pages of all buckets |
//!
//! A leaf takes as many consecutive pages as it needs: bbolt reads leaves of any length, and splits
//! one when it changes it. Large leaves need fewer branches and leave less space unused.

use bytes::{BufMut, BytesMut};

use super::{
    ELEMENT_BYTES, FLAG_BUCKET, KIND_BRANCH, KIND_LEAF, KIND_META, MAGIC, PAGE_HEADER_BYTES,
    VERSION, checksum,
};

/// Length of a page. bbolt finds it in the meta pages.
pub const PAGE_BYTES: usize = 4096;
/// Exclusive upper bound of a leaf page's entry count: 0xFFFF has a special meaning in older
/// versions of bbolt.
pub const ENTRIES_MAX: usize = u16::MAX as usize;

/// The most children of a branch. With keys of up to 18 bytes, as most are, a full branch takes one
/// page.
const CHILDREN_MAX: usize = 120;

const KIND_FREE_LIST: u16 = 0x10;
const FREE_LIST_PAGE: u64 = 2;
const ROOT_PAGE: u64 = 3;
const FIRST_BRANCH_PAGE: u64 = 4;
/// The flags of a leaf element that is a plain key, and not a bucket.
const NO_FLAGS: u32 = 0;

/// The size of a leaf, measured before its entries are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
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

#[derive(Clone, Copy, Debug)]
pub struct NewBucket<'a> {
    pub name: &'static str,
    /// The bucket's leaves, sorted by key.
    pub leaves: &'a [Leaf],
}

/// The beginning of a database file. The leaves of all buckets follow it in their order, without
/// gaps.
#[derive(Debug)]
pub struct Layout {
    /// The pages before the first leaf: meta pages, free list, root bucket and branch pages.
    pub head: BytesMut,
    /// Length of the whole file.
    pub bytes: u64,
}

impl Layout {
    /// Assigns page numbers to all pages of `buckets`, which must be sorted by name.
    pub fn new(buckets: &[NewBucket<'_>]) -> Self {
        debug_assert!(buckets.is_sorted_by(|a, b| a.name < b.name));
        // The branches name the leaves, which come after them. Their size does not depend on page
        // numbers, so measure them first.
        let branch_pages = Trees::new(buckets, 0).branches.len() / PAGE_BYTES;
        let first_leaf = FIRST_BRANCH_PAGE + branch_pages as u64;
        let Trees { branches, roots, end_page } = Trees::new(buckets, first_leaf);
        let mut head = BytesMut::with_capacity(first_leaf as usize * PAGE_BYTES);
        for number in [0, 1] {
            write_meta(&mut head, number, end_page);
        }
        write_empty_page_header(&mut head, FREE_LIST_PAGE, KIND_FREE_LIST);
        pad_to_page(&mut head);
        write_root(&mut head, buckets, &roots);
        head.unsplit(branches);
        debug_assert_eq!(head.len() as u64, first_leaf * PAGE_BYTES as u64);
        Self { head, bytes: end_page * PAGE_BYTES as u64 }
    }
}

/// The B+trees of all buckets, without the content of their leaves.
struct Trees {
    /// The encoded branch pages, from `FIRST_BRANCH_PAGE` on. Each bucket has its lowest level
    /// first.
    branches: BytesMut,
    /// The root page of each bucket. `None` for a bucket without leaves.
    roots: Vec<Option<u64>>,
    /// The page number after the last leaf.
    end_page: u64,
}

/// A page that a branch or the root bucket refers to.
struct Child<'a> {
    first_key: &'a [u8],
    page: u64,
}

impl Trees {
    /// Numbers the leaves from `first_leaf` on, and encodes the branches above them.
    fn new(buckets: &[NewBucket<'_>], first_leaf: u64) -> Self {
        let mut trees = Self { branches: BytesMut::new(), roots: Vec::new(), end_page: first_leaf };
        for bucket in buckets {
            let mut level = Vec::with_capacity(bucket.leaves.len());
            for leaf in bucket.leaves {
                level.push(Child { first_key: &leaf.first_key, page: trees.end_page });
                trees.end_page += leaf.pages();
            }
            while level.len() > 1 {
                level = write_level(&mut trees.branches, &level);
            }
            trees.roots.push(level.first().map(|root| root.page));
        }
        trees
    }
}

/// Writes meta page `number` of a file of `page_count` pages. `number` is its transaction id too:
/// bbolt uses the higher one.
fn write_meta(out: &mut BytesMut, number: u64, page_count: u64) {
    write_empty_page_header(out, number, KIND_META);
    let begin = out.len();
    out.put_u32_le(MAGIC);
    out.put_u32_le(VERSION);
    out.put_u32_le(PAGE_BYTES as u32);
    // An unused field. Then come the root bucket (its page and sequence), the free list, the page
    // count and the transaction.
    out.put_u32_le(0);
    let sequence = 0;
    for field in [ROOT_PAGE, sequence, FREE_LIST_PAGE, page_count, number] {
        out.put_u64_le(field);
    }
    let checksum = checksum(&out[begin..]);
    out.put_u64_le(checksum);
    pad_to_page(out);
}

/// Writes the root bucket, a leaf that lists all buckets. `roots` has their root pages: `None` for
/// an empty, inline bucket.
fn write_root(out: &mut BytesMut, buckets: &[NewBucket<'_>], roots: &[Option<u64>]) {
    let page_count = 1;
    let mut page = LeafPage::begin_with(out, ROOT_PAGE, buckets.len(), page_count);
    for (bucket, root) in buckets.iter().zip(roots) {
        page.push_entry(FLAG_BUCKET, bucket.name.as_bytes(), |value| {
            // A bucket's value is its root page and its sequence. Root page 0 means that the page
            // follows inline.
            value.put_u64_le(root.unwrap_or(0));
            value.put_u64_le(0);
            if root.is_none() {
                write_empty_page_header(value, 0, KIND_LEAF);
            }
        });
    }
    page.finish();
}

/// Appends the branches above the pages `lower_level` to the file's earlier branches in `out`, and
/// returns the new ones.
fn write_level<'a>(out: &mut BytesMut, lower_level: &[Child<'a>]) -> Vec<Child<'a>> {
    // The branches of a level get about equally many children, so that none has only one.
    let branch_count = lower_level.len().div_ceil(CHILDREN_MAX);
    let mut level = Vec::with_capacity(branch_count);
    for number in 0..branch_count {
        let children = &lower_level[number * lower_level.len() / branch_count
            ..(number + 1) * lower_level.len() / branch_count];
        let page = FIRST_BRANCH_PAGE + (out.len() / PAGE_BYTES) as u64;
        write_branch(out, page, children);
        level.push(Child { first_key: children[0].first_key, page });
    }
    level
}

fn write_branch(out: &mut BytesMut, page: u64, children: &[Child<'_>]) {
    let content_bytes: usize =
        children.iter().map(|child| ELEMENT_BYTES + child.first_key.len()).sum();
    let page_count = (PAGE_HEADER_BYTES + content_bytes).div_ceil(PAGE_BYTES) as u64;
    write_page_header(out, page, KIND_BRANCH, children.len(), page_count);
    let mut key_offset = children.len() * ELEMENT_BYTES;
    for (number, child) in children.iter().enumerate() {
        // A key's position counts from the first byte of its element.
        out.put_u32_le((key_offset - number * ELEMENT_BYTES) as u32);
        out.put_u32_le(child.first_key.len() as u32);
        out.put_u64_le(child.page);
        key_offset += child.first_key.len();
    }
    for child in children {
        out.put_slice(child.first_key);
    }
    pad_to_page(out);
}

/// A leaf being written at the end of a buffer.
#[derive(Debug)]
pub struct LeafPage<'a> {
    out: &'a mut BytesMut,
    /// Offset in the buffer of the next entry's element header.
    next_element_offset: usize,
    end_offset: usize,
    unwritten_entries: usize,
}

impl<'a> LeafPage<'a> {
    /// Appends the header of the planned `leaf` to `out`. `page` is the leaf's page number.
    pub fn begin(out: &'a mut BytesMut, page: u64, leaf: &Leaf) -> Self {
        Self::begin_with(out, page, leaf.entries, leaf.pages())
    }

    /// Appends the page header, and reserves an element for each entry.
    fn begin_with(out: &'a mut BytesMut, page: u64, entry_count: usize, page_count: u64) -> Self {
        let begin = out.len();
        let leaf_bytes = page_count as usize * PAGE_BYTES;
        out.reserve(leaf_bytes);
        write_page_header(out, page, KIND_LEAF, entry_count, page_count);
        let next_element_offset = out.len();
        out.put_bytes(0, entry_count * ELEMENT_BYTES);
        Self {
            out,
            next_element_offset,
            end_offset: begin + leaf_bytes,
            unwritten_entries: entry_count,
        }
    }

    /// Adds an entry, in the order of the keys. `write_value` appends its value to the buffer.
    pub fn push(&mut self, key: &[u8], write_value: impl FnOnce(&mut BytesMut)) {
        self.push_entry(NO_FLAGS, key, write_value);
    }

    fn push_entry(&mut self, flags: u32, key: &[u8], write_value: impl FnOnce(&mut BytesMut)) {
        let begin = self.out.len();
        self.out.put_slice(key);
        write_value(self.out);
        let value_bytes = self.out.len() - begin - key.len();
        let fields = [
            flags,
            (begin - self.next_element_offset) as u32,
            key.len() as u32,
            value_bytes as u32,
        ];
        self.out[self.next_element_offset..][..ELEMENT_BYTES]
            .copy_from_slice(fields.map(u32::to_le_bytes).as_flattened());
        self.next_element_offset += ELEMENT_BYTES;
        self.unwritten_entries -= 1;
    }

    /// Pads the leaf with zeros to its planned length. Panics if entries are missing or too long.
    pub fn finish(self) {
        assert!(
            self.unwritten_entries == 0,
            "{} entries of a leaf are missing",
            self.unwritten_entries
        );
        assert!(self.out.len() <= self.end_offset, "a leaf is longer than its pages");
        self.out.resize(self.end_offset, 0);
    }
}

fn write_page_header(
    out: &mut BytesMut,
    page: u64,
    kind: u16,
    element_count: usize,
    page_count: u64,
) {
    debug_assert!(element_count < ENTRIES_MAX);
    out.put_u64_le(page);
    out.put_u16_le(kind);
    out.put_u16_le(element_count as u16);
    out.put_u32_le((page_count - 1) as u32);
}

fn write_empty_page_header(out: &mut BytesMut, page: u64, kind: u16) {
    let page_count = 1;
    write_page_header(out, page, kind, 0, page_count);
}

fn pad_to_page(out: &mut BytesMut) {
    out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
}

#[cfg(test)]
mod tests;
