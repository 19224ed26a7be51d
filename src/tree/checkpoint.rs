//! Writes snapshots to the checkpoint file, and opens the file again.
//!
//! # Steps of a checkpoint
//!
//! 1. [`Tree::begin_checkpoint`] takes the newest snapshot, the list of its pages that are not in the file yet, and the
//!    set of pages that will be free once the checkpoint is durable.
//! 2. [`Checkpoint::write`] writes these pages to their places, then the set, and flushes; then the meta page, and
//!    flushes. It borrows nothing, so the writer continues meanwhile. Until the second flush the previous checkpoint is the
//!    newest durable one. None of its pages has been overwritten, because the tree holds a snapshot of it.
//! 3. [`Tree::free_pages`] removes written pages from the heap meanwhile, in slices: from then on they are read from the file.
//! 4. [`Tree::end_checkpoint`] drops the previous checkpoint's snapshot, so that its pages can become free.
//!
//! A crash at any instant leaves one of the two meta pages whole and the pages beneath it untouched. [`open`] uses the
//! newest whole one.
//!
//! # What it does not do
//!
//! - It does not decide when: the owner of the tree weighs log, memory and time.
//! - It retries only on a full disk. After any other failed write the content of the disk is unknown, and the owner must end the
//!   process.
//!
//! # A full disk
//!
//! Room is reserved first, so a full disk is usually detected before anything is written ([`Failure::Full`]). A file system that
//! copies on write, or that has no `fallocate`, may refuse a later write or flush all the same. The checkpoint then waits, and
//! writes all pages since its last flush again. Pages leave the heap only after that flush.

use std::cell::Cell;
use std::ops::Range;
use std::{fmt, io};

use thiserror::Error;
use urd_wal::NEWER;
use urd_wal::disk::{Disk, File, ReadDisk};

use super::books::{Books, Durable, FreeSet, Leaving};
use super::file::{Format, META_PAGES, Meta, Stamp, later_format};
use super::freelist::{FIRST_PAGE, Freelist};
use super::layout::PAGE_BYTES;
use super::map::{Map, Shape};
use super::pages::Pages;
use super::read::DEPTH_MAX;
use super::run::{Run, run_pages};
use super::snapshot::Snapshot;
use super::writer::Tree;
use crate::ids::PageId;
use crate::limits::NUMBER_MAX;

/// Adjacent pages that go into one write.
const WRITE_PAGES: usize = 64;
/// Pages after which the file is flushed. Writes to the log have to wait for them: scattered ones take a millisecond.
const FLUSH_PAGES: usize = 32;
/// Pages between two pauses.
const PAUSE_PAGES: usize = 512;
/// The same for a late checkpoint: a busy executor takes long to continue with it.
const LATE_PAGES: usize = 4096;
/// Pages that a late checkpoint flushes at once. It is written faster, but the log has to wait longer.
const LATE_FLUSH_PAGES: usize = 512;
/// The file grows by an eighth at a time, within these bounds.
const GROWTH_BYTES: Range<u64> = 1 << 20..16 << 20;

/// The length to reserve for a file that needs `needed` bytes now, and more soon.
pub(super) fn grown(needed: u64) -> u64 {
    let step = (needed / 8).clamp(GROWTH_BYTES.start, GROWTH_BYTES.end).next_power_of_two();
    needed.next_multiple_of(step)
}

/// The name under which the checkpoint file `name` is received.
pub(super) fn incoming_name(name: &str) -> String {
    format!("{name}.incoming")
}

const WORD_BITS: u64 = u64::BITS as u64;

/// A checkpoint to write.
pub struct Checkpoint {
    meta: Meta,
    snapshot: Snapshot,
    /// The pages to write.
    leaving: Leaving,
    free: Run,
}

/// A durable checkpoint.
pub struct Written {
    meta: Meta,
    snapshot: Snapshot,
}

#[derive(Debug, Error)]
pub enum Failure {
    /// The disk is full. Nothing was written: call [`Tree::cancel_checkpoint`].
    #[error("{file}: no room for {bytes} bytes: {source}")]
    Full {
        file: String,
        /// The length that could not be reserved.
        bytes: u64,
        source: io::Error,
        checkpoint: Box<Checkpoint>,
    },
    /// A write or a flush failed. The content of the file is unknown.
    #[error("{file}: {action} at offset {offset}: {source}")]
    Io { file: String, action: &'static str, offset: u64, source: io::Error },
}

#[derive(Debug, Error)]
pub enum OpenError {
    #[error("{action} {file}: {source}")]
    Io { action: &'static str, file: String, source: io::Error },
    /// A later version has written the file.
    #[error(
        "{file}: checkpoint format {found}, this program reads format {}: {NEWER}",
        Format::NEWEST
    )]
    Newer { file: String, found: u32 },
    #[error("{0}; restore the member from a backup, or remove its data and add it anew")]
    Damaged(String),
}

/// A checkpoint file that is open for writing.
pub struct CheckpointFile<D: Disk> {
    file: D::File,
    disk: D,
    name: String,
    /// Bytes reserved.
    room: Cell<u64>,
}

/// The result of [`open`].
pub struct Opened<D: Disk> {
    /// The newest durable state, or an empty one.
    pub tree: Tree,
    pub file: CheckpointFile<D>,
    /// The checkpoint that `tree` comes from, if there is one.
    pub checkpoint: Option<Meta>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

/// The result of [`read`].
pub struct Found {
    /// The newest durable state, or an empty one.
    pub tree: Tree,
    /// The checkpoint that `tree` comes from, if there is one.
    pub checkpoint: Option<Meta>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
    /// Length of the file, in whole pages.
    pub bytes: u64,
}

/// Opens the checkpoint file `name`, and creates it if it does not exist. Removes what an unfinished import left. An
/// interrupted checkpoint is not an error: the previous one is used.
pub async fn open<D: Disk>(disk: D, name: &str) -> Result<Opened<D>, OpenError> {
    let io = |action| {
        let file = disk.path(name);
        move |source| OpenError::Io { action, file, source }
    };
    let incoming = incoming_name(name);
    let listed = disk.list().await.map_err(io("list files beside"))?;
    if listed.iter().any(|listed| listed.name == incoming) {
        disk.remove(&incoming).await.map_err(io("remove what was to replace"))?;
    }
    let file = disk.open_cached(name).await.map_err(io("open"))?;
    // A killed process may have left a meta page in the page cache only. This process will overwrite pages that only the
    // previous checkpoint needs.
    file.sync().await.map_err(io("make durable what is in"))?;
    disk.sync_directory().await.map_err(io("make durable the name of"))?;
    let Found { tree, checkpoint, warnings, bytes } = read(&disk, name).await?;
    let file = CheckpointFile { file, disk, name: name.to_owned(), room: Cell::new(bytes) };
    Ok(Opened { tree, file, checkpoint, warnings })
}

/// Reads the checkpoint file `name` and changes nothing. Without a file, returns an empty state. No process may write to
/// the file as long as the tree or a snapshot of it exists.
pub async fn read<D: ReadDisk>(disk: &D, name: &str) -> Result<Found, OpenError> {
    let map = map_file(disk, name).await?;
    let bytes = map.end().0 * PAGE_BYTES as u64;
    let mut warnings = Vec::new();
    let checkpoint = newest(&map, &mut warnings)?;
    let tree = match &checkpoint {
        Some(meta) => Tree::of_file(map, meta)?,
        None => Tree::empty(Some(map)),
    };
    Ok(Found { tree, checkpoint, warnings, bytes })
}

async fn map_file<D: ReadDisk>(disk: &D, name: &str) -> Result<Map, OpenError> {
    let io = |action| {
        let file = disk.path(name);
        move |source| OpenError::Io { action, file, source }
    };
    let listed = disk.list().await.map_err(io("find"))?;
    let listed = listed.iter().find(|listed| listed.name == name);
    match (disk.file_path(name), listed) {
        (_, None) => Ok(Map::loaded(disk.path(name), Vec::new())),
        (Some(path), _) => Map::of_file(disk.path(name), &path).map_err(io("map")),
        (None, Some(listed)) => {
            let bytes = disk.map(name, 0..listed.bytes).map_err(io("read"))?.as_ref().to_vec();
            Ok(Map::loaded(disk.path(name), bytes))
        }
    }
}

/// The newest whole checkpoint in the file.
fn newest(map: &Map, warnings: &mut Vec<String>) -> Result<Option<Meta>, OpenError> {
    let mut whole: Option<Meta> = None;
    let mut broken = Vec::new();
    for place in (0..META_PAGES).map(PageId) {
        let Some(page) = map.meta_page(place).filter(|page| page.iter().any(|&byte| byte != 0))
        else {
            continue;
        };
        if let Some(found) = later_format(place, page) {
            return Err(OpenError::Newer { file: map.name().to_owned(), found });
        }
        match Meta::decode(place, page) {
            Ok(meta) if whole.is_none_or(|other| other.number < meta.number) => whole = Some(meta),
            Ok(_) => {}
            Err(mismatch) => broken.push(map.describe(&mismatch.at(place))),
        }
    }
    match (&whole, &broken[..]) {
        // A single broken one was never whole: the first checkpoint was interrupted, and the log has everything.
        (None, [_, _]) => return Err(OpenError::Damaged(broken.join("; "))),
        (None, _) | (Some(_), []) => {}
        (Some(meta), _) => warnings.push(format!(
            "{}; taken for an interrupted checkpoint, going on from checkpoint {}",
            broken.join("; "),
            meta.number
        )),
    }
    Ok(whole)
}

/// Checks a meta page against a file of `end` pages. A valid checksum does not prove that this program wrote it.
fn check_meta(meta: &Meta, end: PageId) -> Result<(), String> {
    let checkpoint = format!("checkpoint {} of {} pages", meta.number, meta.end);
    if meta.end > end {
        return Err(format!("{checkpoint} in a file of {end} pages"));
    }
    for (what, page) in [("root", meta.root), ("free pages", meta.free)] {
        if !(FIRST_PAGE..meta.end).contains(&page) {
            return Err(format!("{checkpoint} with its {what} at page {page}"));
        }
    }
    for (what, number) in [
        ("number", meta.number),
        ("version", meta.version),
        ("count of records", meta.records),
        ("index", meta.stamp.index.0),
        ("term", meta.stamp.term.0),
    ] {
        if number > NUMBER_MAX {
            return Err(format!("{checkpoint} of {what} {number}, which is out of range"));
        }
    }
    if !(1..=DEPTH_MAX as u64).contains(&meta.depth) {
        return Err(format!("{checkpoint} of depth {}", meta.depth));
    }
    Ok(())
}

/// The free pages of a checkpoint, and the place of their set; `None` if they do not fit the checkpoint. The run at
/// `meta.free` must have been verified.
fn read_free(map: &Map, meta: &Meta) -> Option<(Freelist, FreeSet)> {
    let data = map.run(meta.free);
    let set = FreeSet { page: meta.free, pages: run_pages(data.len()) };
    let set_end = PageId(set.page.0 + set.pages as u64);
    let is_of_meta = map.version(meta.free) == meta.version
        && data.len() as u64 >= meta.end.0.div_ceil(8)
        && set_end <= meta.end;
    if !is_of_meta {
        return None;
    }
    let (words, _) = data.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
    let freelist = Freelist::from_words(words, meta.end)?;
    // Pages in use must not be given out.
    let mut used = (set.page.0..set_end.0).map(PageId).chain([meta.root]);
    used.all(|page| !freelist.is_free(page)).then_some((freelist, set))
}

impl Tree {
    /// The tree that a checkpoint holds.
    fn of_file(map: Map, meta: &Meta) -> Result<Tree, OpenError> {
        if let Err(found) = check_meta(meta, map.end()) {
            return Err(OpenError::Damaged(format!("{}: damaged: {found}", map.name())));
        }
        map.expect_versions_up_to(meta.version);
        let damaged = |damage| OpenError::Damaged(map.describe(&damage));
        map.verify_as(Shape::Run, meta.free).map_err(damaged)?;
        map.verify_as(Shape::Node, meta.root).map_err(damaged)?;
        let Some((freelist, free)) = read_free(&map, meta) else {
            let found =
                format!("not the free pages of checkpoint {} at page {}", meta.number, meta.free);
            return Err(OpenError::Damaged(format!("{}: damaged: {found}", map.name())));
        };
        let mut pages = Pages::resume(Some(map), freelist, meta.version + 1);
        #[expect(clippy::cast_possible_truncation, reason = "a depth is small")]
        let depth = meta.depth as usize;
        let published = pages.publish_file(meta.root, depth, meta.records);
        pages.set_durable(meta.version);
        let durable = Durable { number: meta.number, _snapshot: published.clone(), free };
        let books = Books { durable: Some(durable), ..Books::default() };
        Ok(Tree { pages, root: meta.root, depth, records: meta.records, published, books })
    }

    /// Begins a checkpoint of the newest snapshot. Nothing may have changed since that was published, no other checkpoint
    /// may be under way, and the last one's pages must have left the heap.
    pub fn begin_checkpoint(&mut self, stamp: Stamp, format: Format) -> Checkpoint {
        assert!(self.pages.is_published(), "a checkpoint begins between two batches");
        assert!(!self.is_checkpointing(), "one checkpoint at a time");
        let version = self.published.version();
        let (free, set) = self.free_after();
        let leaving = Leaving::new(self.pages.take_unwritten());
        self.pages.begin_writing(version);
        self.books.leaving = leaving.clone();
        self.books.under_way = Some(set);
        let meta = Meta {
            format,
            number: self.books.durable.as_ref().map_or(0, |durable| durable.number) + 1,
            version,
            root: self.published.root(),
            depth: self.depth as u64,
            records: self.records,
            end: self.pages.freelist().end(),
            free: set.page,
            stamp,
        };
        Checkpoint {
            meta,
            snapshot: self.published.clone(),
            leaving,
            free: Run::new(&free, version),
        }
    }

    /// Whether a checkpoint is being written, or its pages are still in the heap.
    pub fn is_checkpointing(&self) -> bool {
        self.books.under_way.is_some() || !self.books.leaving.is_over()
    }

    /// Returns the pages that are free once only the newest snapshot is left, and allocates the run for this set.
    fn free_after(&mut self) -> (Vec<u8>, FreeSet) {
        let end = self.pages.freelist().end().0;
        let bytes = |end: u64| 8 * usize::try_from(end.div_ceil(WORD_BITS)).expect("bounded");
        // The set also covers its own pages.
        let bytes = bytes(end + run_pages(bytes(end)) as u64 + 1);
        let pages = run_pages(bytes);
        // At the end of the file, it would keep a defragmentation from truncating it.
        let page = self.pages.freelist_mut().allocate_lowest(pages);
        let mut set = vec![0; bytes];
        let (free, waiting) = (self.pages.freelist().words(), self.pages.waiting_ids().words());
        let word = |words: &[u64], nth| words.get(nth).copied().unwrap_or(0);
        for (nth, to) in set.as_chunks_mut::<8>().0.iter_mut().enumerate() {
            *to = (word(free, nth) | word(waiting, nth)).to_le_bytes();
        }
        if let Some(Durable { free: FreeSet { page, pages }, .. }) = &self.books.durable {
            for id in page.0..page.0 + *pages as u64 {
                set[usize::try_from(id / 8).expect("invariant: bounded")] |= 1 << (id % 8);
            }
        }
        (set, FreeSet { page, pages })
    }

    /// Notes that a checkpoint is durable.
    pub fn end_checkpoint(&mut self, written: Written) {
        let Written { meta, snapshot } = written;
        let free = self.books.under_way.take().expect("invariant: it was begun");
        self.pages.set_durable(meta.version);
        let durable = Durable { number: meta.number, _snapshot: snapshot, free };
        if let Some(before) = self.books.durable.replace(durable) {
            self.pages.freelist_mut().release(before.free.page, before.free.pages);
        }
        let map =
            self.pages.directory().map().expect("invariant: it was written to the tree's file");
        if !map.is_live() {
            self.books.leaving = Leaving::default();
        }
    }

    /// Cancels a checkpoint of which nothing was written.
    pub fn cancel_checkpoint(&mut self, checkpoint: &Checkpoint) {
        let free = self.books.under_way.take().expect("invariant: it was begun");
        self.pages.freelist_mut().release(free.page, free.pages);
        self.pages.end_writing();
        self.pages.put_unwritten(&checkpoint.leaving.pages);
        self.books.leaving = Leaving::default();
    }

    /// A slice of the work of a checkpoint: removes `pages` written pages from the heap, or more if many wait, and frees some
    /// that no snapshot sees. True when nothing is left for now.
    pub fn free_pages(&mut self, pages: usize) -> bool {
        if let Some(map) = self.pages.directory().map().filter(|map| map.is_live()) {
            let leaving = self.books.leaving.take_written(pages);
            if let Some(&PageId(last)) = leaving.last() {
                let end = PageId(last + self.pages.pages_at(PageId(last)) as u64);
                map.set_end(map.end().max(end));
            }
            for id in leaving {
                self.pages.unload(id);
            }
        }
        self.pages.reclaim(0) && !self.books.leaving.is_waiting()
    }

    /// Whether all written pages have left the directory, but stay in memory until the next publication.
    pub fn wants_publication(&self) -> bool {
        self.books.leaving.is_over() && self.pages.wants_publication()
    }

    /// The runs that hold a checkpoint's set of free pages, for the checker: first page and length.
    pub(super) fn free_sets(&self) -> impl Iterator<Item = (PageId, usize)> {
        let durable = self.books.durable.as_ref().map(|durable| durable.free);
        durable.into_iter().chain(self.books.under_way).map(|free| (free.page, free.pages))
    }
}

impl Checkpoint {
    pub fn format(&self) -> Format {
        self.meta.format
    }

    /// Size of the pages to write.
    pub fn bytes(&self) -> u64 {
        self.leaving.pages.len() * PAGE_BYTES as u64
    }

    /// Writes the checkpoint durably.
    pub async fn write<D: Disk>(self, file: &CheckpointFile<D>) -> Result<Written, Failure> {
        self.write_with_pauses(file, async |_| false, async |full| Err(full)).await
    }

    /// The same, but awaits `pause` now and then, with the fraction of pages written, 0 to 1. It returns whether the
    /// checkpoint is late. After a write has found the disk full, `wait` is awaited, and the write is repeated unless that fails.
    pub(crate) async fn write_with_pauses<D: Disk>(
        self,
        file: &CheckpointFile<D>,
        mut pause: impl AsyncFnMut(f64) -> bool,
        mut wait: impl AsyncFnMut(Failure) -> Result<(), Failure>,
    ) -> Result<Written, Failure> {
        if let Err((bytes, source)) = self.reserve(file).await {
            let (file, checkpoint) = (file.path(), Box::new(self));
            return Err(Failure::Full { file, bytes, source, checkpoint });
        }
        let (mut rest, mut is_late) = (self.leaving.clone(), false);
        loop {
            let (most, at_once) = match is_late {
                true => (LATE_PAGES, LATE_FLUSH_PAGES),
                false => (PAUSE_PAGES, FLUSH_PAGES),
            };
            let ids = rest.take(most);
            while let Err(failure) = self.write_pages(file, &ids, at_once, rest.is_over()).await {
                wait(failure.if_full()?).await?;
            }
            rest.note_written();
            if rest.is_over() {
                break;
            }
            is_late = pause(rest.part_taken()).await;
        }
        while let Err(failure) = self.write_meta(file).await {
            wait(failure.if_full()?).await?;
        }
        Ok(Written { meta: self.meta, snapshot: self.snapshot })
    }

    /// Reserves addresses and room on the disk. An error comes with the length that could not be reserved.
    async fn reserve<D: Disk>(&self, file: &CheckpointFile<D>) -> Result<(), (u64, io::Error)> {
        let end = self.meta.end;
        if let Some(map) = self.snapshot.directory().map() {
            map.reserve(end).map_err(|source| (end.0 * PAGE_BYTES as u64, source))?;
        }
        file.make_room(end).await
    }

    /// Writes some pages durably. The set of free pages goes with the last ones.
    async fn write_pages<D: Disk>(
        &self,
        file: &CheckpointFile<D>,
        ids: &[PageId],
        at_once: usize,
        are_last: bool,
    ) -> Result<(), Failure> {
        if !ids.is_empty() {
            let pieces = Pieces { snapshot: self.snapshot.clone(), ids: ids.to_vec(), next: 0 };
            file.write(pieces, at_once).await?;
        }
        if are_last {
            let mut set = Vec::new();
            self.free.write(self.meta.free, &mut set);
            file.write(std::iter::once((self.meta.free, set)), FLUSH_PAGES).await?;
        }
        file.flush().await
    }

    async fn write_meta<D: Disk>(&self, file: &CheckpointFile<D>) -> Result<(), Failure> {
        let mut page = vec![0; PAGE_BYTES];
        self.meta.encode(&mut page);
        file.write(std::iter::once((self.meta.place(), page)), FLUSH_PAGES).await?;
        file.flush().await
    }
}

impl Failure {
    /// `Ok` if the cause is a full disk.
    fn if_full(self) -> Result<Failure, Failure> {
        let (Failure::Full { source, .. } | Failure::Io { source, .. }) = &self;
        if urd_wal::is_full(source) { Ok(self) } else { Err(self) }
    }
}

/// Makes the writes of some pages; adjacent ones go together.
struct Pieces {
    snapshot: Snapshot,
    /// Ascending.
    ids: Vec<PageId>,
    /// Index of the first id that is not in a piece yet.
    next: usize,
}

impl Iterator for Pieces {
    type Item = (PageId, Vec<u8>);

    fn next(&mut self) -> Option<(PageId, Vec<u8>)> {
        let first = *self.ids.get(self.next)?;
        let mut piece = Vec::new();
        while let Some(&id) = self.ids.get(self.next)
            && id.0 == first.0 + (piece.len() / PAGE_BYTES) as u64
            && piece.len() < WRITE_PAGES * PAGE_BYTES
        {
            self.push(id, &mut piece);
            self.next += 1;
        }
        Some((first, piece))
    }
}

impl Pieces {
    /// Appends page `id` as the file holds it.
    fn push(&self, id: PageId, piece: &mut Vec<u8>) {
        let (node, run) = self.snapshot.directory().occupants(id);
        match (node, run) {
            (Some(node), _) => node.write(id, piece),
            (None, Some(run)) => run.write(id, piece),
            (None, None) => unreachable!("invariant: page {id} is in the heap until it is written"),
        }
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint").field("meta", &self.meta).finish_non_exhaustive()
    }
}

impl Written {
    pub fn stamp(&self) -> Stamp {
        self.meta.stamp
    }
}

impl<D: Disk> CheckpointFile<D> {
    fn path(&self) -> String {
        self.disk.path(&self.name)
    }

    /// Reserves room for the pages before `end`. An error comes with the length that could not be reserved.
    async fn make_room(&self, end: PageId) -> Result<(), (u64, io::Error)> {
        let needed = end.0 * PAGE_BYTES as u64;
        if needed > self.room.get() {
            let bytes = grown(needed);
            self.file.allocate(bytes).await.map_err(|source| (bytes, source))?;
            self.room.set(bytes);
        }
        Ok(())
    }

    async fn write(
        &self,
        pieces: impl Iterator<Item = (PageId, Vec<u8>)> + Send + 'static,
        pages_at_once: usize,
    ) -> Result<(), Failure> {
        let pieces = pieces.map(|(page, bytes)| (page.0 * PAGE_BYTES as u64, bytes));
        self.file.write_pieces(pieces, pages_at_once * PAGE_BYTES).await.map_err(
            |(offset, source)| {
                let file = self.path();
                Failure::Io { file, action: "write", offset, source }
            },
        )
    }

    /// Truncates the file after the pages of the newest durable checkpoint.
    pub async fn cut(&self, written: &Written) -> Result<(), Failure> {
        let bytes = written.meta.end.0 * PAGE_BYTES as u64;
        let failed =
            |source| Failure::Io { file: self.path(), action: "truncate", offset: bytes, source };
        self.room.set(bytes);
        let cut = async {
            self.file.truncate(bytes).await.map_err(failed)?;
            self.flush().await
        };
        // A file system that copies on write may need room for this. The file then stays longer.
        cut.await.or_else(|failure| failure.if_full().map(drop))
    }

    pub async fn close(self) -> Result<(), OpenError> {
        let file = self.path();
        let failed = |source| OpenError::Io { action: "close", file, source };
        self.file.close().await.map_err(failed)
    }

    async fn flush(&self) -> Result<(), Failure> {
        let failed = |source| Failure::Io { file: self.path(), action: "flush", offset: 0, source };
        self.file.sync().await.map_err(failed)
    }
}
