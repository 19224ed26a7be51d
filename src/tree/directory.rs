//! The published pages: a table from [`PageId`] to page that readers on any thread use. With `map`, it is the only file of the
//! tree with `unsafe` code.
//!
//! The writer owns the pages in the heap (`pages`), and stores a pointer here when it publishes the batch that made one. It
//! clears the pointer when no snapshot sees the page any more, or when a checkpoint has written it: an empty slot means that
//! the page is in the file, with the same bytes. So a reader with a snapshot finds every page beneath its root without a lock
//! or a counter: it loads a pointer, and reads bytes that are never written again.
//!
//! # Why a page is not freed while it is read
//!
//! A reference lives as long as the snapshot it was reached from. A page that no snapshot sees has no readers. A page that
//! is only written to the file stays in the heap until all snapshots are gone that saw it before (`retired`): a later reader
//! finds the slot empty, because the writer clears it before it publishes the next version. If the writer ends first, the
//! directory keeps its pages.
//!
//! The table grows in chunks that never move. Runs have a table of their own, by the id of their first page: so a slot is
//! one pointer, and a store without long values has no slots for them.
//!
//! # Why a page is not changed while it is read
//!
//! The writer changes only pages that it has not published yet. [`Page::changeable`] asserts that.

use std::ops::Deref;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicPtr, Ordering};

use super::damage::Damage;
use super::layout::{PAGE_BYTES, PAGES_MAX};
use super::map::{Map, Shape};
use super::page::Node;
use super::run::Run;
use crate::ids::PageId;

const FIRST_SLOTS: usize = 1 << 8;
const CHUNK_SLOTS: usize = 1 << 14;
const CHUNKS_MAX: usize = 1 << 14;

const _: () = assert!(PAGES_MAX == (CHUNK_SLOTS * CHUNKS_MAX) as u64);

/// A page in the heap, for its owner.
///
/// It is no `Box`, because readers keep their references while the owner moves this, and no `Arc`, whose counters would make a
/// page longer than 4096 bytes.
pub(super) struct Page<T>(NonNull<T>);

pub(super) struct Directory {
    nodes: Table<Node>,
    runs: Table<Run>,
    /// Has the pages without a slot. `None`: the tree has no file.
    map: Option<Map>,
    /// The pages in the heap, once their owner is gone.
    estate: OnceLock<Box<dyn Send + Sync>>,
}

impl Directory {
    pub(super) fn new(map: Option<Map>) -> Directory {
        Directory { nodes: Table::new(), runs: Table::new(), map, estate: OnceLock::new() }
    }

    pub(super) fn map(&self) -> Option<&Map> {
        self.map.as_ref()
    }

    /// The file; page `id` must be in it if it is not in the heap.
    #[inline]
    pub(super) fn file(&self, id: PageId) -> &Map {
        self.map.as_ref().unwrap_or_else(|| unreachable!("invariant: page {id} is in the heap"))
    }

    /// The leaf or branch at `id`, which the caller's snapshot must see.
    #[inline]
    pub(super) fn node(&self, id: PageId) -> &Node {
        self.nodes.get(id).unwrap_or_else(|| self.file(id).node(id))
    }

    /// Requests the leaf or branch at `id` from the kernel, unless it is in the heap.
    pub(super) fn prefetch(&self, id: PageId) {
        if self.nodes.get(id).is_none() {
            self.file(id).prefetch(id, 1);
        }
    }

    /// Requests the `pages` pages of the run at `id` from the kernel, unless it is in the heap.
    pub(super) fn prefetch_run(&self, id: PageId, pages: usize) {
        if self.runs.get(id).is_none() {
            self.file(id).prefetch(id, pages);
        }
    }

    /// The data of the run that starts at `id`, which the caller's snapshot must see.
    #[inline]
    pub(super) fn run(&self, id: PageId) -> &[u8] {
        self.runs.get(id).map_or_else(|| self.file(id).run(id), Run::data)
    }

    /// The batch that wrote the run at `id`, which the caller's snapshot must see.
    pub(super) fn run_version(&self, id: PageId) -> u64 {
        self.runs.get(id).map_or_else(|| self.file(id).version(id), Run::version)
    }

    /// Verifies the page or run at `id` if it is read from the file.
    pub(super) fn verify(&self, shape: Shape, id: PageId) -> Result<(), Damage> {
        match (self.nodes.get(id), self.runs.get(id)) {
            (None, None) => self.file(id).verify_as(shape, id),
            _ => Ok(()),
        }
    }

    /// Appends page or run `id` to `out` as a file holds it, and returns its number of pages. The caller's snapshot must
    /// see it.
    pub(super) fn copy(&self, shape: Shape, id: PageId, out: &mut Vec<u8>) -> Result<u64, Damage> {
        let begin = out.len();
        match shape {
            Shape::Node => match self.nodes.get(id) {
                Some(node) => node.write(id, out),
                None => self.file(id).copy(shape, id, out)?,
            },
            Shape::Run => match self.runs.get(id) {
                Some(run) => run.write(id, out),
                None => self.file(id).copy(shape, id, out)?,
            },
        }
        Ok(((out.len() - begin) / PAGE_BYTES) as u64)
    }

    /// Publishes a page, which its owner keeps until the slot is cleared and no snapshot sees it any more.
    pub(super) fn store_node(&self, id: PageId, node: &Page<Node>) {
        self.nodes.slot_or_grow(id).store(node.0.as_ptr(), Ordering::Release);
    }

    /// The same for a run.
    pub(super) fn store_run(&self, id: PageId, run: &Page<Run>) {
        self.runs.slot_or_grow(id).store(run.0.as_ptr(), Ordering::Release);
    }

    /// Keeps the memory of all pages until the last snapshot is dropped. The owner calls this at its end.
    pub(super) fn keep(&self, pages: Box<dyn Send + Sync>) {
        let kept = self.estate.set(pages);
        assert!(kept.is_ok(), "invariant: a directory has one owner");
    }

    pub(super) fn clear_node(&self, id: PageId) {
        self.nodes.slot_or_grow(id).store(ptr::null_mut(), Ordering::Release);
    }

    pub(super) fn clear_run(&self, id: PageId) {
        self.runs.slot_or_grow(id).store(ptr::null_mut(), Ordering::Release);
    }

    /// The node and the run in the heap at `id`. The caller's snapshot must see them.
    pub(super) fn occupants(&self, id: PageId) -> (Option<&Node>, Option<&Run>) {
        (self.nodes.get(id), self.runs.get(id))
    }

    /// Whether there is no page in the heap at `id`.
    pub(super) fn is_vacant(&self, id: PageId) -> bool {
        self.nodes.is_vacant(id) && self.runs.is_vacant(id)
    }
}

impl<T> Page<T> {
    pub(super) fn new(page: Box<T>) -> Page<T> {
        Page(NonNull::from(Box::leak(page)))
    }
}

impl Page<Node> {
    /// A copy of `node`, made by batch `version`. It takes the memory of `spare`, which nobody may read any more.
    #[allow(unsafe_code)]
    pub(super) fn copy(node: &Node, version: u64, spare: Option<Page<Node>>) -> Page<Node> {
        let Some(mut spare) = spare else {
            let mut copy = Box::new(*node);
            copy.set_version(version);
            return Page::new(copy);
        };
        // SAFETY: the page lives as long as its owner, and has no readers.
        let copy = unsafe { spare.0.as_mut() };
        copy.copy_from(node);
        copy.set_version(version);
        spare
    }

    /// The page, to change it in batch `version`. That batch must have made it.
    #[inline]
    #[allow(unsafe_code)]
    pub(super) fn changeable(&mut self, version: u64) -> &mut Node {
        assert!(self.version() == version, "invariant: the caller made the page writable");
        // SAFETY: the page lives as long as its owner. It is of the current batch, so it is not published and has no readers.
        unsafe { self.0.as_mut() }
    }
}

impl<T> Deref for Page<T> {
    type Target = T;

    #[inline]
    #[allow(unsafe_code)]
    fn deref(&self) -> &T {
        // SAFETY: the page lives as long as its owner, who does not change it while this reference lives.
        unsafe { self.0.as_ref() }
    }
}

impl<T> Drop for Page<T> {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: `new` got the pointer from a box. The owner drops a page when nobody reads it any more: see the module's
        // documentation.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

// SAFETY: it owns its page, as a box does.
#[allow(unsafe_code)]
unsafe impl<T: Send> Send for Page<T> {}
// SAFETY: a shared reference gives only shared access to the page.
#[allow(unsafe_code)]
unsafe impl<T: Sync> Sync for Page<T> {}

/// Null: the page is in the file, or there is none.
type Slot<T> = AtomicPtr<T>;
type Chunk<T> = Box<[Slot<T>; CHUNK_SLOTS]>;

struct Table<T> {
    /// The slots of the first pages, so that a small tree takes little memory: tests, simulations and fuzzers make thousands.
    first: OnceLock<Box<[Slot<T>; FIRST_SLOTS]>>,
    /// The slots of all pages; those of the first ones are not used.
    chunks: OnceLock<Box<[OnceLock<Chunk<T>>; CHUNKS_MAX]>>,
}

impl<T> Table<T> {
    fn new() -> Table<T> {
        Table { first: OnceLock::new(), chunks: OnceLock::new() }
    }

    #[inline]
    fn slot(&self, id: PageId) -> Option<&Slot<T>> {
        let id = index(id);
        if id < FIRST_SLOTS {
            return Some(&self.first.get()?[id]);
        }
        Some(&self.chunks.get()?[id / CHUNK_SLOTS].get()?[id % CHUNK_SLOTS])
    }

    fn slot_or_grow(&self, id: PageId) -> &Slot<T> {
        let id = index(id);
        if id < FIRST_SLOTS {
            return &self.first.get_or_init(|| array(Slot::default))[id];
        }
        let chunks = self.chunks.get_or_init(|| array(OnceLock::new));
        &chunks[id / CHUNK_SLOTS].get_or_init(|| array(Slot::default))[id % CHUNK_SLOTS]
    }

    /// The page in the heap at `id`. The caller's snapshot must see it.
    #[inline]
    #[allow(unsafe_code)]
    fn get(&self, id: PageId) -> Option<&T> {
        let page = self.slot(id)?.load(Ordering::Acquire);
        // SAFETY: the pointer is null, or that of a published page, which is not written any more. Its owner keeps it as long as
        // a snapshot sees it: see the module's documentation.
        unsafe { page.as_ref() }
    }

    fn is_vacant(&self, id: PageId) -> bool {
        self.slot(id).is_none_or(|slot| slot.load(Ordering::Acquire).is_null())
    }
}

#[inline]
#[expect(clippy::cast_possible_truncation, reason = "an id is below PAGES_MAX")]
fn index(id: PageId) -> usize {
    id.0 as usize
}

/// An array that is built on the heap.
fn array<T, const N: usize>(new: impl Fn() -> T) -> Box<[T; N]> {
    let items: Box<[T]> = (0..N).map(|_| new()).collect();
    items.try_into().unwrap_or_else(|_| unreachable!("invariant: N items were made"))
}
