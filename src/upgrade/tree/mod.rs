//! The B+tree in which releases before the [engine](urd_engine) kept all data: checkpoint formats 1
//! to 3.
//!
//! This release only converts it, and only [`storage`](crate::storage) uses this module.
//! `FORMAT.md` specifies the bytes.
//!
//! - `detect`: whether a directory has a tree. `upgrade`: converts a tree into files of the engine.
//!   `downgrade`: makes a tree from a view. `records`: the conversion of the records in both
//!   directions.
//! - `open`, `verify`, `read`: read a file. `build`: makes one from sorted records.
//! - `export`, `assemble`: make and check the stream that earlier releases send as a snapshot, and
//!   that their archives have. `receive`: converts such a stream.

mod assemble;
mod build;
mod cell;
mod damage;
mod detect;
mod downgrade;
mod export;
mod file;
mod layout;
mod map;
mod open;
mod overflow;
mod page;
mod page_id;
mod read;
mod receive;
mod records;
mod stream;
mod untrusted;
mod upgrade;
mod verify;

#[cfg(test)]
mod tests;

pub use detect::has_tree_format;
pub use downgrade::downgrade;
pub(crate) use downgrade::export;
pub(crate) use export::Export;
#[cfg(test)]
pub(crate) use file::TreeFormat;
pub(crate) use receive::Receiver;
pub use upgrade::{CheckpointFile, read_checkpoint_file};
pub(crate) use upgrade::{convert_directory, read_directory};
