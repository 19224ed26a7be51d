//! The work that the [`Driver`](super::Driver) leaves to its caller.

use std::pin::Pin;

use raft::eraftpb::Message;
use urd_store::auth;
use urd_store::lease::LeaseChange;
use urd_store::{CommandOutcome, View};
use urd_wal::{CompletedWrite, WriteError};

use super::pending::UnknownOutcome;

/// A write to the log, for the caller to run.
pub struct PendingLogWrite {
    /// Total payload bytes of the raft entries in this WAL write.
    pub bytes: usize,
    /// Runs the write. The result goes to
    /// [`Driver::write_completed`](super::Driver::write_completed).
    pub done: Pin<Box<dyn Future<Output = Result<CompletedWrite, WriteError>>>>,
}

/// Effects of [`Driver::advance`](super::Driver::advance). The caller handles them in the order of
/// the fields.
pub struct DriverOutput<P, R> {
    pub messages: Vec<Message>,
    /// Snapshots to send, each with the message that announces it. The results go to
    /// [`Driver::report_snapshot`](super::Driver::report_snapshot).
    pub snapshots: Vec<(Message, View)>,
    pub write: Option<PendingLogWrite>,
    /// Applied proposals of this member, with an outcome for each request.
    pub outcomes: Vec<(P, Vec<CommandOutcome>)>,
    /// Outcomes of the applied entries that no proposal of this member waits for, such as those of
    /// other members.
    pub other_outcomes: Vec<Vec<CommandOutcome>>,
    /// From all applied entries, whichever member proposed them.
    pub lease_changes: Vec<LeaseChange>,
    /// Logins and token invalidations in the applied entries, except in those that were in the log
    /// when this member started.
    pub auth_changes: Vec<auth::TokenChange>,
    /// Proposals that were not applied and never will be, because the leader has changed. They may
    /// be proposed again.
    pub not_applied: Vec<P>,
    /// Proposals whose outcome this member will not learn.
    pub unknown_outcomes: Vec<UnknownOutcome<P>>,
    /// Reads that may be served from the next published view.
    pub released_reads: Vec<R>,
    /// Reads without a read index, because the leader changed. The caller may request another.
    pub failed_reads: Vec<R>,
}

impl<P, R> Default for DriverOutput<P, R> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            snapshots: Vec::new(),
            write: None,
            outcomes: Vec::new(),
            other_outcomes: Vec::new(),
            lease_changes: Vec::new(),
            auth_changes: Vec::new(),
            not_applied: Vec::new(),
            unknown_outcomes: Vec::new(),
            released_reads: Vec::new(),
            failed_reads: Vec::new(),
        }
    }
}
