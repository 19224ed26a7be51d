//! The settings of the backup archive: its bucket, its keys, and the target of a restore. They are
//! apart from the archive, so that checking flags does not need the storage engine.

mod address;
mod recipients;
mod time;
mod variables;

use urd_base::ids::Revision;

pub use self::address::{BucketAddress, endpoint_of_aws};
pub use self::recipients::{NOT_ENCRYPTED, Recipients};
pub use self::time::UtcTime;
pub use self::variables::Variables;

/// The point in the store's history that a restore must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    /// The state after the newest archived entry.
    Newest,
    /// Restore the store as it was when it first reached this revision.
    Revision(Revision),
    /// The state after the last entry that was applied until this time.
    Time(UtcTime),
}
