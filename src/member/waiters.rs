//! The requests that wait for raft: proposals for their outcome, and reads for their index.

use std::time::Instant;

use bytes::Bytes;
use urd_base::ids::Term;

use crate::lease_request::LeaseRequest;
use crate::raft::Driver;

/// A shard's number for a batch or a request. The response has the same number.
pub type Key = usize;

/// The id that the server gives to a request from a peer. The member's response carries the same id.
pub type Ticket = usize;

/// The driver of a member's raft.
pub type MemberDriver<D> = Driver<D, Proposal, Reader>;

/// Consecutive requests in an entry that were submitted as one batch.
pub(super) struct Part {
    pub(super) owner: Owner,
    pub(super) requests: usize,
}

/// The submitter of a batch, which gets the outcome.
#[derive(Clone, Copy)]
pub(super) enum Owner {
    Shard {
        shard: usize,
        key: Key,
    },
    /// The lessor, with the term in which it proposed the batch.
    Lessor(Term),
    V2Expiry,
    /// This member's own request to disarm the NOSPACE alarm.
    Quota,
    /// The automatic promotion of a learner.
    Promotion,
}

/// An entry of this member whose outcome is not known yet.
pub struct Proposal {
    pub(super) parts: Vec<Part>,
    /// When the entry was proposed, and what is in it. `None` for a membership change.
    pub(super) origin: Option<Origin>,
}

/// When an entry was proposed, and what is in it.
pub(super) struct Origin {
    /// When the first request of the entry's oldest batch arrived.
    pub(super) queued: Instant,
    pub(super) proposed: Instant,
    pub(super) entry: Bytes,
}

impl Proposal {
    /// A change of the members, which a shard has requested.
    pub(super) fn of_change(shard: usize, key: Key) -> Self {
        let owner = Owner::Shard { shard, key };
        Self { parts: vec![Part { owner, requests: 1 }], origin: None }
    }
}

/// Reads or requests that wait for a read index.
pub struct Reader {
    pub(super) since: Instant,
    pub(super) purpose: Purpose,
}

pub(super) enum Purpose {
    /// Linearizable reads of one shard, which share a read index.
    Reads { shard: usize, key: Key },
    /// Requests of a shard about leases.
    Leases { shard: usize, requests: Vec<(Key, LeaseRequest)> },
    /// Requests of a peer about leases.
    PeerLeases { ticket: Ticket, requests: Vec<LeaseRequest> },
}
