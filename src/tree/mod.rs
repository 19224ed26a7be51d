//! The tree: one copy-on-write B+tree over byte strings that holds all replicated state. One root is one consistent
//! snapshot of everything.
//!
//! There is one writer, [`Tree`], and any number of readers with a [`Snapshot`] on any thread. Both read through
//! [`Read`] and [`Cursor`]; the writer also sees its current batch. Tables are key prefixes, which the store defines.
//!
//! # Steps of a batch
//!
//! 1. The first change to a published page copies it to a new page id, together with all pages above it, because a parent
//!    refers to a child by id. Further changes in the batch are made in place. The replaced pages are put on the batch's
//!    list.
//! 2. [`Tree::publish`] stores the batch's pages in the directory, the table from page id to page that readers use
//!    (`directory`), and makes a new root. From then on these pages are not changed any more.
//! 3. A replaced page waits on the list of the newest version that sees it. When the last snapshot of that version is
//!    dropped, the page moves to the next older held version that sees it, or is free (`retired`). Its slot in the
//!    directory is cleared and its id may be used again (`freelist`).
//!
//! ```text
//!   Tree (log shard)                      directory                 Snapshot (any shard)
//!   slots: id -> own page       publish>  id -> page       <reads   root id, version
//!   changes its own pages                 a slot changes only       keeps its version's pages
//!   in place                              if no snapshot sees it    from being used again
//! ```
//!
//! # Pages
//!
//! `FORMAT.md` specifies the bytes, which are the same in memory and in a file. Leaves hold records in key order, branches
//! hold children between separators. Each branch cell has the number of counted records beneath it, so [`Read::count`]
//! takes two descents. A key or value too long for a page is in a run: contiguous pages, read as one slice.
//!
//! # Invariants
//!
//! [`Tree::check`] verifies them at the end of every test, and in debug builds after each batch of a small tree:
//!
//! - A page id is in the tree once, or waits for snapshots to be dropped, or is free. A run's ids are in the same place.
//! - A page that a held snapshot sees does not change, and is not free.
//! - Keys rise within a page, and lie between the separators above it. All leaves have the same depth.
//! - A branch's cells have the exact number of counted records beneath; so does each page's header.
//! - No page is empty, except the root of an empty tree. A root branch has two children or more.
//! - A cell fits twice in a page, and a branch has room for 14 children, whatever the keys: this bounds the depth.
//! - The same calls on a new tree make the same pages, byte for byte.
//!
//! # The checkpoint file
//!
//! [`checkpoint`] writes a published snapshot to a file in the background, and opens it again. Written pages leave the
//! heap: the directory's slot is emptied, and readers find the page in the mapped file (`map`). Opening the file loads
//! nothing. Reading a damaged page ends the process; tools that search for damage call `verify` first.
//!
//! [`export`] makes a stream of a snapshot, for a follower that lags; [`import`] makes a checkpoint file of the stream and
//! installs it. `stream` defines the bytes; `assemble` and `untrusted` verify them.
//!
//! # What it does not do
//!
//! - No I/O except for checkpoints (`checkpoint` and `import` write, `map` reads), and those through `urd_wal::disk`.
//! - No errors: a fault in here is a bug, and panics. So does running out of page ids, at a tebibyte; callers enforce a
//!   much lower quota.
//! - No second writer, no rollback of a batch, no key compression, no cells moved between siblings.
//! - Pages that a snapshot sees are freed by the publications after it is dropped, not at once: a writer that stops
//!   publishing frees nothing.

mod assemble;
mod books;
pub mod build;
mod cell;
mod check;
pub mod checkpoint;
mod cursor;
mod damage;
mod directory;
pub mod export;
mod file;
mod freelist;
pub mod import;
mod layout;
mod map;
mod marks;
mod merge;
mod pack;
mod page;
mod pages;
mod prefetch;
mod read;
mod relocate;
mod retired;
mod run;
mod snapshot;
mod split;
mod stream;
mod untrusted;
mod verify;
mod warm;
mod writer;

#[cfg(test)]
mod tests;

pub use checkpoint::{Checkpoint, Written};
pub use damage::Damage;
pub use export::Export;
pub use file::{Format, Meta, Stamp};
pub use import::{Import, Incoming};
pub use merge::Neighbours;
pub use read::{Cursor, Read};
pub use snapshot::{Resting, Sizes, Snapshot};
pub use writer::{Counted, Statistics, Tree};
