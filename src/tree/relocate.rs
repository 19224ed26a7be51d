//! Moves pages to the front of the file, so that its end can be truncated.
//!
//! Pages from a given id on are copied to lower ids, a bounded number of leaves at a time, between other batches. The walk
//! goes from leaf to leaf by key, so later changes cannot invalidate its position. Pages that batches write meanwhile get
//! low ids, too, because each part of the walk lets the search for free ids begin at the front.
//!
//! The old copies are free once no snapshot and no checkpoint sees them. Then [`Tree::cut_end`] drops their ids, and the
//! next checkpoint has a shorter file.

use super::cell::RunRef;
use super::cursor::PageCursor;
use super::freelist::FIRST_PAGE;
use super::layout::PAGE_BYTES;
use super::page::Kind;
use super::read::{Cursor, Path, Source, Step, descend};
use super::run::run_pages;
use super::snapshot::Snapshot;
use super::writer::Tree;
use crate::ids::PageId;

impl Tree {
    /// The end that the file could have if all pages in use were at its front, with some room for new pages.
    pub(crate) fn dense_end(&self) -> PageId {
        let freelist = self.pages.freelist();
        let in_use = freelist.end().0 - freelist.count();
        PageId(FIRST_PAGE.0 + in_use + in_use / 16 + 64)
    }

    /// Moves pages from id `limit` on: those on the paths to up to `leaves` leaves, from the leaf of `from` on. Returns the
    /// first key after these leaves; `None` at the end.
    pub(crate) fn relocate(
        &mut self,
        from: &[u8],
        limit: PageId,
        leaves: usize,
    ) -> Option<Vec<u8>> {
        match from {
            [] => self.pages.freelist_mut().rewind(),
            // The stretches before the last run that was moved are short, and a search would pass them again.
            _ => self.pages.freelist_mut().rewind_pages(),
        }
        let mut next = from.to_vec();
        for _ in 0..leaves {
            self.relocate_path(&next, limit);
            next = after_leaf(self, &next)?;
        }
        Some(next)
    }

    /// Drops the free page ids at the end.
    pub(crate) fn cut_end(&mut self) -> PageId {
        self.pages.cut_end()
    }

    fn relocate_path(&mut self, key: &[u8], limit: PageId) {
        let mut path = Path::default();
        let (leaf, _) = descend(self, key, &mut path);
        path.push(leaf, 0);
        let steps = path.steps();
        // The runs of a branch's separators are moved together with its first leaf.
        let first_seen = steps.len()
            - steps[..steps.len() - 1].iter().rev().take_while(|step| step.index == 0).count()
            - 1;
        let has_far_run = |step: &Step| {
            let runs = self.runs(step.page);
            runs.into_iter().any(|(_, _, run)| run.page >= limit)
        };
        let far = steps.iter().any(|step| step.page >= limit);
        if !far && !steps[first_seen..].iter().any(has_far_run) {
            return;
        }
        self.replace_pages(&mut path, |pages, id| {
            if id >= limit { pages.copy(id) } else { pages.writable(id) }
        });
        for step in &path.steps()[first_seen..] {
            self.relocate_runs(step.page, limit);
        }
    }

    /// Moves the runs from id `limit` on that the writable page `id` refers to.
    fn relocate_runs(&mut self, id: PageId, limit: PageId) {
        for (index, place, run) in self.runs(id) {
            if run.page < limit {
                continue;
            }
            let data = self.pages.run(run.page).to_vec();
            self.pages.freelist_mut().seek_run(run_pages(data.len()));
            let moved = self.pages.add_run(&data);
            self.pages.drop_run(run);
            let node = self.pages.node_mut(id);
            match place {
                Place::Key => node.set_key_run(index, moved.page),
                Place::Value => node.set_value_run(index, moved.page),
            }
        }
    }

    /// The runs that page `id` refers to, each with its cell and the part of the cell.
    fn runs(&self, id: PageId) -> Vec<(usize, Place, RunRef)> {
        let node = self.pages.node(id);
        let mut runs = Vec::new();
        for index in 0..node.count() {
            let key = node.key(index).run().map(|run| (index, Place::Key, run));
            runs.extend(key);
            if node.kind() == Kind::Leaf {
                let value = node.record(index).value.run();
                runs.extend(value.map(|run| (index, Place::Value, run)));
            }
        }
        runs
    }
}

impl Snapshot {
    /// Reads the pages that [`Tree::relocate`] would read with the same arguments, except the runs of branches.
    pub(crate) fn prefetch_relocation(&self, from: &[u8], limit: PageId, leaves: usize) {
        let (source, mut next) = (self.source(), from.to_vec());
        for _ in 0..leaves {
            let (_, leaf) = descend(source, &next, &mut Path::default());
            let runs = (0..leaf.count()).flat_map(|index| {
                let cell = leaf.record(index);
                [cell.key.run(), cell.value.run()]
            });
            for run in runs.flatten().filter(|run| run.page >= limit) {
                let data = source.run(run.page);
                std::hint::black_box(
                    data.iter().step_by(PAGE_BYTES).fold(0, |sum, byte| sum ^ byte),
                );
            }
            match after_leaf(source, &next) {
                Some(behind) => next = behind,
                None => return,
            }
        }
    }
}

/// The first key after the leaf of `key`.
pub(super) fn after_leaf<S: Source>(source: &S, key: &[u8]) -> Option<Vec<u8>> {
    let (_, leaf) = descend(source, key, &mut Path::default());
    let last = leaf.key(leaf.count().checked_sub(1)?);
    let mut behind = match last.run() {
        Some(run) => source.run(run.page).to_vec(),
        None => last.part().to_vec(),
    };
    behind.push(0);
    let mut cursor = PageCursor::new(source);
    cursor.seek(&behind);
    cursor.valid().then(|| cursor.key().to_vec())
}

/// The part of a cell that refers to a run.
#[derive(Clone, Copy)]
enum Place {
    Key,
    Value,
}
