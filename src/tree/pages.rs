//! The writer's pages.
//!
//! A page that the current batch made or copied has that batch's version; only the writer refers to it, and changes it in
//! place. Any other page is shared with readers, in the heap or in the checkpoint file, and is copied to a new id first,
//! once a batch.
//!
//! Publishing stores the batch's pages in the directory. Pages that the batch replaced wait in `retired` until no
//! snapshot sees them; pages that it made and dropped again are free at once. Published pages are marked until a
//! checkpoint takes them.

use std::sync::Arc;

use super::books::share;
use super::cell::RunRef;
use super::damage::Damage;
use super::directory::{Directory, Page};
use super::freelist::{FIRST_PAGE, Freelist};
use super::map::{Map, Shape};
use super::marks::Marks;
use super::page::{Kind, Node};
use super::retired::{Retired, Versions};
use super::run::{Run, run_pages};
use super::snapshot::{Root, Sizes, Snapshot};
use crate::ids::PageId;

/// The heap's content at a page id. A run is at its first page.
enum Slot {
    /// A page in the file, a further page of a run, or a free page.
    Vacant,
    Node(Page<Node>),
    Run(Page<Run>),
}

pub(super) struct Pages {
    slots: Vec<Slot>,
    freelist: Freelist,
    versions: Versions<Slot>,
    /// Pages that no snapshot sees any more, but that are not free yet: see [`Pages::reclaim`].
    unseen: Vec<Retired>,
    /// Pages in the file that nobody reads in the heap any more: see [`Pages::reclaim`].
    unread: Vec<Slot>,
    /// All ids of the pages in `versions` and `unseen`.
    waiting: Marks,
    directory: Arc<Directory>,
    /// Pages made in this batch. An id that was dropped and used again is there twice.
    dirty: Vec<PageId>,
    /// Published pages that this batch replaced.
    replaced: Vec<Retired>,
    /// Published pages of the tree that no checkpoint has taken.
    unwritten: Marks,
    /// How many pages the checkpoint under way has taken.
    taken: u64,
    /// Pages without a reader, for the next copies. They save a tenth of a replacing insert, and a third while the pages are in
    /// the CPU's caches.
    spare: Vec<Page<Node>>,
    /// The version that the current batch will have.
    version: u64,
}

/// Two mebibytes of spare pages: what a large batch copies. There may be more while many pages change.
const SPARE_MIN: u64 = 512;

/// A publication frees twice as many pages as its batch replaced, and at least this many more: the end of a checkpoint or of an
/// old snapshot releases many at once.
const FREED_MIN: usize = 64;

impl Pages {
    pub(super) fn new(map: Option<Map>) -> Pages {
        Pages::resume(map, Freelist::new(), 1)
    }

    /// Uses the pages of a file, all that are not in `freelist`. The next publication has version `version`.
    pub(super) fn resume(map: Option<Map>, freelist: Freelist, version: u64) -> Pages {
        Pages {
            slots: Vec::new(),
            freelist,
            versions: Versions::default(),
            unseen: Vec::new(),
            unread: Vec::new(),
            waiting: Marks::default(),
            directory: Arc::new(Directory::new(map)),
            dirty: Vec::new(),
            replaced: Vec::new(),
            unwritten: Marks::default(),
            taken: 0,
            spare: Vec::new(),
            version,
        }
    }

    #[inline]
    pub(super) fn node(&self, id: PageId) -> &Node {
        match self.slots.get(index(id)) {
            Some(Slot::Node(node)) => node,
            _ => self.directory.file(id).node(id),
        }
    }

    #[inline]
    pub(super) fn run(&self, id: PageId) -> &[u8] {
        match self.slots.get(index(id)) {
            Some(Slot::Run(run)) => run.data(),
            _ => self.directory.file(id).run(id),
        }
    }

    /// Requests the leaf or branch at `id` from the kernel, unless it is in the heap.
    pub(super) fn prefetch(&self, id: PageId) {
        if !matches!(self.slots.get(index(id)), Some(Slot::Node(_))) {
            self.directory.file(id).prefetch(id, 1);
        }
    }

    pub(super) fn run_version(&self, id: PageId) -> u64 {
        match self.slots.get(index(id)) {
            Some(Slot::Run(run)) => run.version(),
            _ => self.directory.file(id).version(id),
        }
    }

    /// Verifies the page or run at `id` if it is read from the file.
    pub(super) fn verify(&self, shape: Shape, id: PageId) -> Result<(), Damage> {
        match self.slots.get(index(id)) {
            Some(Slot::Node(_) | Slot::Run(_)) => Ok(()),
            Some(Slot::Vacant) | None => self.directory.file(id).verify_as(shape, id),
        }
    }

    /// Page `id`, which must be an id that [`writable`](Pages::writable) returned in this batch.
    #[inline]
    pub(super) fn node_mut(&mut self, id: PageId) -> &mut Node {
        match self.slots.get_mut(index(id)) {
            Some(Slot::Node(node)) => node.changeable(self.version),
            _ => unreachable!("invariant: page {id} is a leaf or branch in the heap"),
        }
    }

    /// Two different pages, both writable.
    pub(super) fn two_nodes_mut(&mut self, a: PageId, b: PageId) -> (&mut Node, &mut Node) {
        match self.slots.get_disjoint_mut([index(a), index(b)]) {
            Ok([Slot::Node(a), Slot::Node(b)]) => {
                (a.changeable(self.version), b.changeable(self.version))
            }
            _ => unreachable!("invariant: pages {a} and {b} are two leaves or branches"),
        }
    }

    /// Two different pages, the first one writable.
    pub(super) fn node_mut_and(&mut self, a: PageId, b: PageId) -> (&mut Node, &Node) {
        let in_heap = matches!(self.slots.get(index(b)), Some(Slot::Node(_)));
        if !in_heap {
            let Some(Slot::Node(a)) = self.slots.get_mut(index(a)) else {
                unreachable!("invariant: page {a} is a leaf or branch in the heap");
            };
            return (a.changeable(self.version), self.directory.file(b).node(b));
        }
        match self.slots.get_disjoint_mut([index(a), index(b)]) {
            Ok([Slot::Node(a), Slot::Node(b)]) => (a.changeable(self.version), b),
            _ => unreachable!("invariant: pages {a} and {b} are two leaves or branches"),
        }
    }

    /// Makes page `id` writable, and returns its new id. It is the same if this batch made the page.
    pub(super) fn writable(&mut self, id: PageId) -> PageId {
        if self.node(id).version() == self.version { id } else { self.copy(id) }
    }

    /// Replaces a leaf or branch by a copy, and returns the copy's id.
    pub(super) fn copy(&mut self, id: PageId) -> PageId {
        let spare = self.spare.pop();
        let node = self.node(id);
        let (born, copy) = (node.version(), Page::copy(node, self.version, spare));
        self.drop_page(id, 1, born);
        self.place(Slot::Node(copy), 1)
    }

    pub(super) fn add_node(&mut self, kind: Kind) -> PageId {
        let page = Page::copy(&Node::new(kind, self.version), self.version, self.spare.pop());
        self.place(Slot::Node(page), 1)
    }

    pub(super) fn add_run(&mut self, data: &[u8]) -> RunRef {
        let run = Run::new(data, self.version);
        let len = u32::try_from(data.len()).expect("invariant: keys and values are bounded");
        RunRef { page: self.place(Slot::Run(Page::new(Box::new(run))), run_pages(data.len())), len }
    }

    /// Drops a leaf or branch that the tree no longer refers to.
    pub(super) fn drop_node(&mut self, id: PageId) {
        self.drop_page(id, 1, self.node(id).version());
    }

    /// Drops a run that the tree no longer refers to.
    pub(super) fn drop_run(&mut self, run: RunRef) {
        self.drop_page(run.page, run_pages(run.len as usize), self.run_version(run.page));
    }

    fn drop_page(&mut self, page: PageId, pages: usize, born: u64) {
        if born == self.version {
            self.free(page, pages);
        } else {
            self.unwritten.remove(page);
            let pages = u32::try_from(pages).expect("invariant: a run's length is bounded");
            self.replaced.push(Retired { page, pages, born });
        }
    }

    /// Ends the batch: returns its pages, beneath `root`, as a snapshot.
    pub(super) fn publish(&mut self, root: PageId, depth: usize, records: u64) -> Snapshot {
        for id in self.dirty.drain(..) {
            match &self.slots[index(id)] {
                Slot::Node(node) => self.directory.store_node(id, node),
                Slot::Run(run) => self.directory.store_run(id, run),
                Slot::Vacant => continue,
            }
            self.unwritten.insert(id);
        }
        let replaced = std::mem::take(&mut self.replaced);
        replaced.iter().flat_map(Retired::ids).for_each(|id| self.waiting.insert(id));
        let snapshot = self.snapshot(root, self.version, depth, records);
        self.versions.push(self.version, snapshot.downgrade(), replaced);
        self.version += 1;
        snapshot
    }

    /// Publishes the root of a file as the newest snapshot.
    pub(super) fn publish_file(&mut self, root: PageId, depth: usize, records: u64) -> Snapshot {
        let version = self.version - 1;
        let snapshot = self.snapshot(root, version, depth, records);
        self.versions.push(version, snapshot.downgrade(), Vec::new());
        snapshot
    }

    fn snapshot(&self, root: PageId, version: u64, depth: usize, records: u64) -> Snapshot {
        let pages = self.freelist.end().0 - self.freelist.count() - self.waiting() - FIRST_PAGE.0;
        let sizes = Sizes { depth, records, pages };
        let directory = Arc::clone(&self.directory);
        Snapshot::new(Root::new(root, *self.node(root), version, sizes, directory))
    }

    /// Frees pages that no snapshot sees, and memory of those that are read from the file. `replaced` is how many the last batch
    /// replaced. True when none is left.
    pub(super) fn reclaim(&mut self, replaced: usize) -> bool {
        self.versions.collect(&mut self.unseen, &mut self.unread);
        let least = 2 * replaced + FREED_MIN;
        let kept = self.unread.len().saturating_sub(share(least, self.unread.len()));
        for slot in self.unread.split_off(kept) {
            self.spare(slot);
        }
        let kept = self.unseen.len().saturating_sub(share(least, self.unseen.len()));
        for retired in self.unseen.split_off(kept) {
            match self.slots.get(index(retired.page)) {
                Some(Slot::Node(_)) => self.directory.clear_node(retired.page),
                Some(Slot::Run(_)) => self.directory.clear_run(retired.page),
                Some(Slot::Vacant) | None => {}
            }
            retired.ids().for_each(|id| self.waiting.remove(id));
            self.free(retired.page, retired.pages as usize);
        }
        let most = self.spare_max();
        let excess = self.spare.len().saturating_sub(most);
        self.spare.truncate(self.spare.len() - share(least, excess).min(excess));
        let is_collected = self.unseen.is_empty() && !self.versions.has_ended();
        is_collected && self.unread.is_empty() && self.spare.len() <= most
    }

    /// Whether memory is freed only after another publication.
    pub(super) fn wants_publication(&self) -> bool {
        self.versions.has_unloaded()
    }

    /// Notes that a checkpoint of `version` is being written.
    pub(super) fn begin_writing(&mut self, version: u64) {
        self.versions.set_writing(version);
    }

    /// The checkpoint was cancelled.
    pub(super) fn end_writing(&mut self) {
        self.versions.set_writing(0);
        self.taken = 0;
    }

    /// Notes which version is in the newest durable checkpoint. No other one is being written.
    pub(super) fn set_durable(&mut self, version: u64) {
        self.versions.set_durable(version);
        self.end_writing();
    }

    pub(super) fn freelist(&self) -> &Freelist {
        &self.freelist
    }

    pub(super) fn freelist_mut(&mut self) -> &mut Freelist {
        &mut self.freelist
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// How many published pages are replaced, but not free yet.
    pub(super) fn waiting(&self) -> u64 {
        self.waiting.len()
    }

    pub(super) fn waiting_ids(&self) -> &Marks {
        &self.waiting
    }

    /// The published pages that are replaced, but not free yet.
    pub(super) fn waiting_pages(&self) -> impl Iterator<Item = Retired> + '_ {
        self.versions.iter().chain(self.unseen.iter().copied())
    }

    /// All held snapshots, for the checker.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = Snapshot> + '_ {
        self.versions.snapshots()
    }

    /// Published pages that the current batch has replaced.
    pub(super) fn replaced(&self) -> &[Retired] {
        &self.replaced
    }

    /// Whether nothing has changed since the last publication.
    pub(super) fn is_published(&self) -> bool {
        self.dirty.is_empty() && self.replaced.is_empty()
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// How many pages of the tree no checkpoint has taken.
    pub(super) fn unwritten(&self) -> u64 {
        self.unwritten.len()
    }

    /// Takes the pages that no checkpoint has taken.
    pub(super) fn take_unwritten(&mut self) -> Marks {
        self.taken = self.unwritten.len();
        std::mem::take(&mut self.unwritten)
    }

    /// Takes back the pages of a cancelled checkpoint that the tree still has.
    pub(super) fn put_unwritten(&mut self, pages: &Marks) {
        for page in pages.iter_from(FIRST_PAGE).filter(|&page| !self.waiting.contains(page)) {
            self.unwritten.insert(page);
        }
        self.replaced.iter().for_each(|retired| self.unwritten.remove(retired.page));
    }

    /// Removes page `id`, which has been written, from the directory: it is read from the file from here on.
    pub(super) fn unload(&mut self, id: PageId) {
        let slot = std::mem::replace(&mut self.slots[index(id)], Slot::Vacant);
        self.directory.file(id).set_verified(id);
        let born = match &slot {
            Slot::Node(node) => {
                self.directory.clear_node(id);
                node.version()
            }
            Slot::Run(run) => {
                self.directory.clear_run(id);
                run.version()
            }
            Slot::Vacant => unreachable!("invariant: page {id} is in the heap"),
        };
        self.versions.unload(slot, born);
    }

    /// Drops the free ids at the end. Returns the new end.
    pub(super) fn cut_end(&mut self) -> PageId {
        let end = self.freelist.cut_end();
        self.slots.truncate(index(end));
        // Pages that this batch made there have been dropped again.
        self.dirty.retain(|&id| id < end);
        end
    }

    /// See [`Versions::unloaded`].
    #[cfg(test)]
    pub(super) fn unloaded(&self) -> usize {
        self.versions.unloaded()
    }

    #[cfg(test)]
    pub(super) fn in_heap(&self) -> usize {
        self.slots.iter().filter(|slot| !matches!(slot, Slot::Vacant)).count()
    }

    #[cfg(test)]
    pub(super) fn spares(&self) -> usize {
        self.spare.len()
    }

    /// How many pages the node or run at `id` takes; 0 if there is none. For the checker: it may read the page.
    pub(super) fn pages_at(&self, id: PageId) -> usize {
        match self.slots.get(index(id)) {
            Some(Slot::Node(_)) => 1,
            Some(Slot::Run(run)) => run_pages(run.data().len()),
            Some(Slot::Vacant) | None => match self.directory.map() {
                Some(map) if id < map.end() && !self.freelist.is_free(id) => map.pages_at(id),
                _ => 0,
            },
        }
    }

    /// Stores a new page under a free id.
    fn place(&mut self, slot: Slot, pages: usize) -> PageId {
        let id = self.freelist.allocate(pages);
        let end = index(self.freelist.end());
        if self.slots.len() < end {
            self.slots.resize_with(end, || Slot::Vacant);
        }
        self.slots[index(id)] = slot;
        self.dirty.push(id);
        id
    }

    fn free(&mut self, id: PageId, pages: usize) {
        let slot = self.slots.get_mut(index(id)).map(|slot| std::mem::replace(slot, Slot::Vacant));
        self.freelist.release(id, pages);
        self.spare(slot.unwrap_or(Slot::Vacant));
    }

    /// Keeps a leaf or branch without a reader for the next copy.
    fn spare(&mut self, slot: Slot) {
        if let Slot::Node(node) = slot
            && self.spare.len() < self.spare_max()
        {
            self.spare.push(node);
        }
    }

    /// As many as have changed since the last durable checkpoint. So a steady load uses the same memory again and again. The
    /// allocator could not return scattered pages to the system either, and would stop the thread to look at them.
    fn spare_max(&self) -> usize {
        usize::try_from(SPARE_MIN.max(self.unwritten.len() + self.taken)).unwrap_or(usize::MAX)
    }
}

/// Snapshots may outlive the writer, so the directory keeps the pages for them.
impl Drop for Pages {
    fn drop(&mut self) {
        let versions = std::mem::take(&mut self.versions);
        self.directory.keep(Box::new((std::mem::take(&mut self.slots), versions)));
    }
}

#[expect(clippy::cast_possible_truncation, reason = "an id is below PAGES_MAX")]
fn index(id: PageId) -> usize {
    id.0 as usize
}
