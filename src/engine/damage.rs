//! The error for corrupt data.

use thiserror::Error;

pub(crate) const REMEDY: &str =
    "a running member of a cluster repairs that; otherwise restore the member from a backup";

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file}: damaged at offset {offset}: {what}")]
pub struct Damage {
    pub file: String,
    pub offset: u64,
    pub what: String,
}

/// The result of a read that may meet damaged bytes. The error is boxed, so that the result of a
/// look-up stays small.
pub type Checked<T> = Result<T, Box<Damage>>;

/// Unwraps a read of data that this process has built in the heap.
#[inline(always)]
#[track_caller]
pub(crate) fn unwrap_heap_read<T>(read: Checked<T>) -> T {
    read.expect("invariant: data in the heap are not damaged")
}

impl Damage {
    #[cold]
    pub fn at(file: &str, offset: usize, what: &str) -> Box<Self> {
        Box::new(Self { file: file.to_owned(), offset: offset as u64, what: what.to_owned() })
    }

    /// The damage with its remedy, for a tool that cannot repair it.
    pub fn with_remedy(&self) -> String {
        format!("{self}; {REMEDY}")
    }
}
