//! The newest state that a member has applied, as its readers see it.

use std::sync::Arc;

use urd_base::ids::{Index, MemberId, Term};
use urd_store::{Statistics, View};

/// A member's state for readers, published at each pass. Readers on all shards use the newest one.
#[derive(Debug)]
pub struct Published {
    /// An immutable view of the store: the keys, and all else that requests have written.
    pub view: View,
    /// Raft's current term.
    pub term: Term,
    /// The current leader, if this member knows one.
    pub leader: Option<MemberId>,
    pub committed: Index,
    /// The storage engine's sizes in bytes, and its counts of records and files.
    pub sizes: Statistics,
    /// Whether the disk has no free space for the log or the next checkpoint. With a full log, this member rejects writes.
    pub is_disk_full: bool,
    /// Members with slow disks. A follower judges only its own disk, and the leader those of all members.
    pub slow_disks: Arc<[MemberId]>,
}
