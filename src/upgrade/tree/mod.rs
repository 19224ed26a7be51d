//! Reads the B+tree in which release 0.1.0 kept all data: checkpoint formats 1 to 3. `FORMAT.md`
//! specifies the bytes.
//!
//! - `detect`: whether a directory has a tree.
//! - `open`, `verify`, `read`: read a file. `receive`, `stream`: do the same for an archive's base.
//! - `convert`, `records`: copy a tree into the engine.

mod cell;
mod convert;
mod damage;
mod detect;
mod file;
mod layout;
mod map;
mod open;
mod page;
mod page_id;
mod read;
mod receive;
mod records;
mod stream;
mod untrusted;
mod verify;

#[cfg(test)]
mod tests;

pub(crate) use self::convert::{STEP_BYTES, convert, convert_in_memory};
pub use self::detect::has_tree_format;
pub(crate) use self::open::open;
pub(crate) use self::receive::Receiver;
