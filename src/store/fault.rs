//! Inconsistencies in the data.

use urd_base::version::NEWER;
use urd_engine::{Checked, Damage};

/// The error for a store whose data are damaged, inconsistent, or written by a newer release.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StoreFault {
    text: String,
    is_from_newer_release: bool,
    damage: Option<Box<Damage>>,
}

impl StoreFault {
    /// The error for data that were read, and are invalid or inconsistent.
    pub(super) fn new(text: &str) -> Self {
        Self { text: text.to_owned(), is_from_newer_release: false, damage: None }
    }

    /// The error for undamaged data that a newer release wrote, and that this release cannot read.
    pub(super) fn newer(text: &str) -> Self {
        Self { text: format!("{text}: {NEWER}"), is_from_newer_release: true, damage: None }
    }

    pub fn is_newer(&self) -> bool {
        self.is_from_newer_release
    }

    /// The damaged bytes, if a read has failed. `None` if the data were read, and are inconsistent.
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.as_deref()
    }
}

impl From<Box<Damage>> for StoreFault {
    fn from(damage: Box<Damage>) -> Self {
        Self { text: damage.to_string(), is_from_newer_release: false, damage: Some(damage) }
    }
}

/// Turns the result of decoding tables into an option: `None` if the records were read, and are
/// invalid. Damaged files stay an error.
pub(super) fn none_if_invalid<T>(result: Result<T, StoreFault>) -> Checked<Option<T>> {
    match result {
        Err(StoreFault { damage: Some(damage), .. }) => Err(damage),
        result => Ok(result.ok()),
    }
}
