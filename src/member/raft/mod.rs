//! The member's raft group, driven with raft-rs.
//!
//! The [`Driver`] owns raft-rs' node, the log and the store. Once open, it does not block, read a
//! clock or send: its caller ticks it, passes it messages, runs the log writes that it returns and
//! sends its messages.
//!
//! # From a `Ready` to applied entries
//!
//! 1. The `Ready`'s `messages` are sent at once. A leader's appends do not wait for its disk (raft
//!    thesis, 10.2.1). Messages wait for a write in two cases: they report a committed membership
//!    change (see "Membership"), or the leader's own vote is not durable, because a sole voter
//!    leads before that.
//! 2. New entries are added to the `window`, from which raft-rs reads them back. Hard state and
//!    entries become one write to the log.
//! 3. Committed entries are queued. They are durable on a quorum and in this member's log. While a
//!    write is late, the caller may also queue those that are only durable elsewhere
//!    (`Driver::queue_committed_undurable`).
//! 4. `advance_append_async()` ends the `Ready`. The next one may follow while several writes are
//!    in flight.
//! 5. Queued entries are applied in order. The caller can hold them back with
//!    `ApplyQueue::set_limit`, for example to prefetch the pages that they need. This does not
//!    delay commits.
//! 6. When a write has completed, the caller passes it to [`Driver::write_completed`]. For all
//!    writes that are durable without a gap, raft-rs gets `on_persist_ready()`, and their
//!    `persisted_messages` are sent: votes and acknowledgements.
//!
//! A `Ready` without a write counts as durable together with the write before it, which may contain
//! its term and vote. Some messages of a follower do not wait for writes, so that a slow disk does
//! not delay reads on other members: forwarded proposals, read index requests and, unless a new
//! term or vote is in flight, heartbeat responses.
//!
//! If only the commit index of the hard state changes, it is written with the next entries. After a
//! crash, the member commits the entries in between again. Committed membership changes are the
//! exception.
//!
//! # Membership
//!
//! The members are in a table of the store. raft's configuration is derived from it at each start
//! and after each change. A membership change is an entry that the table may reject. As in etcd,
//! one change can be pending at a time.
//!
//! **A change takes effect once its commit is durable here.** Otherwise a restarted member could
//! use an old configuration. After two changes, a majority of the old configuration and one of the
//! new may have no member in common, and both could elect a leader. So the commit index is written
//! at once, the change is applied after that write, and messages that report the commit wait for it
//! too: a removed member stops when it learns of its removal, and a member that then forgot the
//! commit in a crash could still need its vote. Heartbeats continue meanwhile, with an older commit
//! index.
//!
//! **A leader that is to be removed transfers leadership first**, and the next leader proposes the
//! removal (raft thesis, 4.2.2). If the transfer fails, it proposes its own removal, but never in a
//! group of two. A new leader may also find its own removal in its log.
//!
//! **A removed member stays in the group until others know of the removal**, because they may need
//! its vote or its entries. In a group of two, the other member needs both. raft-rs cannot lead a
//! group without itself, so the removed member keeps the old configuration, also after a restart,
//! but serves no clients. Old and new configuration differ in one member, so their majorities
//! overlap. It stops when a majority of the remaining voters know, if it leads; otherwise when one
//! of them knows. It also stops when another member rejects it, or on request. One case is not
//! covered: of four members, the only one that knows fails for good before it informs the other
//! two. They then need three votes of four and have no leader.
//!
//! # Snapshots
//!
//! All first members of a cluster start with the same store at index 1, as if they had installed a
//! snapshot. The log begins at index 2. So a member that joins later always gets a snapshot, which
//! contains the first members.
//!
//! A follower that needs entries from before the window gets them from the log on disk. If that no
//! longer has them, it gets the newest published view as a snapshot.
//! raft-rs only announces it; the caller transfers the data, and calls
//! [`Driver::install_snapshot`] at the receiver and [`Driver::report_snapshot`] at the sender. The
//! leader keeps the entries after the snapshot until the follower has acknowledged them.

mod cluster_changes;
mod conf_state;
mod driver;
pub mod entry;
mod fatal;
mod logging;
pub(crate) mod membership;
pub mod message;
mod options;
mod output;
pub(crate) mod pending;
#[cfg(test)]
mod raft_internals;
mod read_index;
pub(crate) mod received_snapshot;
pub mod replay;
pub(crate) mod upgrade;
mod window;

#[cfg(test)]
mod tests;

pub use driver::{
    Disks, Driver, EntriesFromDisk, FollowerProgress, LogSize, LogWriter, PreparedEntry,
    ProposeError, RaftNode, RetentionReport,
};
pub(crate) use driver::{PeerSurvey, ReachedPeer};
pub use fatal::{Fatal, InvalidEntry};
pub use options::{CatchUpLimits, DriverOptions, Flow};
pub use output::{DriverOutput, PendingLogWrite};
