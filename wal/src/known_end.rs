//! What the owner of a log knows about its end. `FORMAT.md` has the reasons, under "The known end".

use crate::format::LogPosition;

/// A position up to which a log was durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownEnd {
    pub position: LogPosition,
    /// Whether the log and this record were copied, file by file, while a process may have
    /// appended. Then each of them shows another moment, and the log may lack the writes that were
    /// made during the copy.
    pub is_of_live_copy: bool,
}

impl From<LogPosition> for KnownEnd {
    fn from(position: LogPosition) -> Self {
        Self { position, is_of_live_copy: false }
    }
}
