//! Bytes that are not what was written.

use thiserror::Error;

pub(crate) const REMEDY: &str =
    "restore the member from a backup, or remove its data and add it anew";

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file}: damaged at offset {offset}: {what}")]
pub struct Damage {
    pub file: String,
    pub offset: u64,
    pub what: String,
}

/// The value of a read that has no way to report damage.
#[track_caller]
pub(crate) fn insist<T>(read: Result<T, Box<Damage>>) -> T {
    read.unwrap_or_else(|damage| damage.abort())
}

impl Damage {
    #[cold]
    #[track_caller]
    pub(crate) fn abort(&self) -> ! {
        panic!("{self}; {REMEDY}")
    }
}
