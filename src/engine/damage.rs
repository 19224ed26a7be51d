//! Bytes that are not what was written.

use std::convert::Infallible;
use std::sync::OnceLock;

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

/// The process's reaction to damage in its files.
pub struct Observer {
    /// Called when the export of a snapshot has failed because a file is damaged.
    pub found: Box<dyn Fn(&Damage) + Send + Sync>,
    /// Called when a read finds damage and cannot return an error.
    pub stuck: Box<dyn Fn(&Damage) -> Infallible + Send + Sync>,
}

static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Sets the observer of damage for this process. Only the first call counts.
pub fn observe(observer: Observer) {
    OBSERVER.get_or_init(|| observer);
}

/// Unwraps a read for a caller that cannot return an error. On damage, calls `Observer::stuck`, or panics if no observer is set.
#[track_caller]
pub(crate) fn insist<T>(read: Result<T, Box<Damage>>) -> T {
    read.unwrap_or_else(|damage| damage.abort())
}

impl Damage {
    #[cold]
    pub fn at(file: &str, offset: usize, what: &str) -> Box<Self> {
        Box::new(Self { file: file.to_owned(), offset: offset as u64, what: what.to_owned() })
    }

    #[cold]
    #[track_caller]
    pub(crate) fn abort(&self) -> ! {
        match OBSERVER.get() {
            Some(observer) => match (observer.stuck)(self) {},
            None => panic!("{self}; {REMEDY}"),
        }
    }

    pub(crate) fn report(&self) {
        OBSERVER.get().inspect(|observer| (observer.found)(self));
    }
}
