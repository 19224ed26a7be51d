//! The requests that wait for raft: proposals for their outcome, and reads for their index.

use std::time::Instant;

use bytes::Bytes;
use urd_base::ids::Term;

use crate::lease_request::LeaseRequest;
use crate::raft::Driver;

/// The id that a shard gives to a batch or a request, to match the member's response to it.
pub type RequestKey = usize;

/// The id that the server gives to a request from a peer. The member's response carries the same
/// id.
pub type Ticket = usize;

pub type MemberDriver<D> = Driver<D, Proposal, ReadWaiter>;

/// Consecutive requests in an entry that were submitted as one batch.
pub(super) struct ProposalPart {
    pub(super) owner: BatchOwner,
    pub(super) request_count: usize,
}

/// The submitter of a batch, which gets the outcome.
#[derive(Clone, Copy)]
pub(super) enum BatchOwner {
    Shard {
        shard: usize,
        key: RequestKey,
    },
    /// A shard whose batch is valid only while this member leads in `term`.
    LeadingShard {
        shard: usize,
        key: RequestKey,
        term: Term,
    },
    Lessor(Term),
    V2Expiry,
    /// This member's own request to disarm the NOSPACE alarm.
    Quota,
    /// This member's own request to promote a learner automatically.
    Promotion,
}

/// An entry of this member whose outcome is not known yet.
pub struct Proposal {
    pub(super) parts: Vec<ProposalPart>,
    /// `None` for a membership change, which is neither retried after a leader change nor timed.
    pub(super) origin: Option<ProposalOrigin>,
}

/// When an entry was proposed, and what is in it.
pub(super) struct ProposalOrigin {
    /// When the first request of the entry's oldest batch arrived.
    pub(super) queued_at: Instant,
    pub(super) proposed_at: Instant,
    pub(super) batch_bytes: Bytes,
    pub(super) items: usize,
}

impl Proposal {
    pub(super) fn of_change(owner: BatchOwner) -> Self {
        Self { parts: vec![ProposalPart { owner, request_count: 1 }], origin: None }
    }
}

/// Linearizable reads or lease requests that wait for a read index.
pub struct ReadWaiter {
    pub(super) arrived_at: Instant,
    pub(super) purpose: ReadPurpose,
}

pub(super) enum ReadPurpose {
    /// Linearizable reads of one shard, which share a read index.
    Reads { shard: usize, key: RequestKey },
    /// Lease renewals and TTL queries from one of this member's shards.
    Leases { shard: usize, requests: Vec<(RequestKey, LeaseRequest)> },
    /// Lease renewals and TTL queries that a peer has forwarded.
    PeerLeases { ticket: Ticket, requests: Vec<LeaseRequest> },
}
