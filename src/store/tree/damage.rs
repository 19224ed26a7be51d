//! Describes damage in pages.

use thiserror::Error;

use super::page_id::PageId;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("page {page}: expected {expected}, found {found}")]
pub(crate) struct Damage {
    pub(super) page: PageId,
    pub(super) expected: String,
    pub(super) found: String,
}

impl Damage {
    pub(super) fn new(page: PageId, expected: impl ToString, found: impl ToString) -> Damage {
        Damage { page, expected: expected.to_string(), found: found.to_string() }
    }
}

/// The expected and the actual value, as text, when verifying the tree's data fails. `Mismatch::at` adds the damaged page's id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}, found {found}")]
pub(super) struct Mismatch {
    pub(super) expected: String,
    pub(super) found: String,
}

impl Mismatch {
    pub(super) fn new(expected: impl ToString, found: impl ToString) -> Mismatch {
        Mismatch { expected: expected.to_string(), found: found.to_string() }
    }

    /// This mismatch as damage of `page`.
    pub(super) fn at(self, page: PageId) -> Damage {
        Damage { page, expected: self.expected, found: self.found }
    }
}

/// If `$holds` is false, makes the enclosing function return a [`Damage`] error built from `$page`, `$expected` and `$found`.
macro_rules! ensure {
    ($holds:expr, $page:expr, $expected:expr, $found:expr) => {
        if !$holds {
            return Err(Damage::new($page, $expected, $found));
        }
    };
}

pub(super) use ensure;

/// The beginning of a key, for messages.
pub(super) fn quote_key(key: &[u8]) -> String {
    const SHOWN_BYTES: usize = 48;
    let shown = &key[..key.len().min(SHOWN_BYTES)];
    format!("\"{}\" ({} bytes)", shown.escape_ascii(), key.len())
}
