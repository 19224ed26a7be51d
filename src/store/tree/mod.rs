//! The B+tree in which releases before the [engine](urd_engine) kept all data: checkpoint formats 1 to 3.
//!
//! This release only converts it. [`Tree`] reads a file, and `build` makes one from sorted records. [`export`] and [`import`]
//! make and receive the stream that such releases send as a snapshot, and that their archives have. `FORMAT.md` specifies the
//! bytes, and the module `trees` the records.

mod assemble;
pub(crate) mod build;
mod cell;
mod damage;
pub mod export;
mod file;
pub mod import;
mod layout;
mod map;
mod open;
mod page;
mod read;
mod run;
mod stream;
mod untrusted;
mod verify;

#[cfg(test)]
mod tests;

pub(crate) use assemble::BEGIN_BYTES;
pub use damage::Damage;
pub use export::Export;
pub use file::{Format, Meta, Stamp};
pub use import::Import;
pub use open::{Tree, open};
pub use read::Cursor;
