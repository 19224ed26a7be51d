//! Describes damage in pages.

use thiserror::Error;

use super::page_id::PageId;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("page {page}: expected {expected}, found {found}")]
pub(crate) struct TreeDamage {
    pub(super) page: PageId,
    pub(super) expected: String,
    pub(super) found: String,
}

impl TreeDamage {
    pub(super) fn new(page: PageId, expected: impl ToString, found: impl ToString) -> TreeDamage {
        TreeDamage { page, expected: expected.to_string(), found: found.to_string() }
    }
}

/// A [`TreeDamage`] without its page.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}, found {found}")]
pub(super) struct PageMismatch {
    pub(super) expected: String,
    pub(super) found: String,
}

impl PageMismatch {
    pub(super) fn new(expected: impl ToString, found: impl ToString) -> PageMismatch {
        PageMismatch { expected: expected.to_string(), found: found.to_string() }
    }

    pub(super) fn at(self, page: PageId) -> TreeDamage {
        TreeDamage { page, expected: self.expected, found: self.found }
    }
}

/// Returns a [`TreeDamage`] from the enclosing function unless `$holds`.
macro_rules! ensure {
    ($holds:expr, $page:expr, expected = $expected:expr, found = $found:expr) => {
        if !$holds {
            return Err(TreeDamage::new($page, $expected, $found));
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
