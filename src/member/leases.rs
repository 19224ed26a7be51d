//! The leader's part in leases: it proposes what its lessor finds due, and responds to requests about leases.

use std::collections::BTreeMap;
use std::time::Instant;

use slab::Slab;
use urd_base::error::Unavailable;
use urd_base::ids::Term;
use urd_store::Checked;
use urd_store::lease::LeaseChange;
use urd_wal::disk::Disk;

use crate::lease_request::{LeaseRequest, LeaseResponse};
use crate::lessor::Lessor;
use crate::peer_request::PeerResponse;
use crate::prefetch::Prefetch;
use crate::proposals::Proposals;
use crate::raft::RaftNode;
use crate::waiters::{BatchOwner, MemberDriver, RequestKey, Ticket};
use crate::world::{Measurement, ShardResponse, World};

/// The sender of a request about a lease.
#[derive(Clone, Copy, Debug)]
pub(super) enum LeaseRequester {
    Shard {
        shard: usize,
        key: RequestKey,
    },
    /// A follower that has forwarded a list of lease requests: the list's key in `LeaseService::calls`, and this request's
    /// position.
    Peer {
        call: usize,
        position: usize,
    },
}

/// Lease requests that a peer has sent in one call. They get one response.
struct PeerCall {
    ticket: Ticket,
    responses: Vec<Option<LeaseResponse>>,
}

/// The lessor, and the lease requests that wait for a response from it.
pub(super) struct LeaseService {
    pub(super) lessor: Lessor<LeaseRequester>,
    /// The raft term in which this member, as the leader, last started its lessor.
    term: Term,
    calls: Slab<PeerCall>,
}

/// The error for a lease request that timed out: `NoLeader` if there is no leader, because a client that uses etcd's "require
/// leader" option gives up its leases only on that error.
#[must_use]
pub fn timeout_error(has_leader: bool) -> Unavailable {
    if has_leader { Unavailable::TimedOut } else { Unavailable::NoLeader }
}

impl LeaseService {
    pub(super) fn new(now: Instant) -> Self {
        Self { lessor: Lessor::new(now), term: Term(0), calls: Slab::new() }
    }

    /// Whether the lessor still leads in `term`. Outcomes of entries from other terms must not reach the lessor.
    fn is_of_term(&self, term: Term) -> bool {
        self.lessor.leads() && self.term == term
    }

    /// Notifies the lessor that the raft entry which it proposed in `term` was applied.
    pub(super) fn applied(&mut self, term: Term) {
        if self.is_of_term(term) {
            self.lessor.applied();
        }
    }

    /// Reports to the lessor that its entry of `term` was not proposed, or is lost.
    pub(super) fn failed(&mut self, now: Instant, term: Term, unavailable: Unavailable) {
        if self.is_of_term(term) {
            self.lessor.failed(now, unavailable);
        }
    }

    /// Gives the lessor a follower's lease requests. Call it only if a quorum has confirmed this leader since they arrived.
    pub(super) fn request_for_peer(
        &mut self,
        now: Instant,
        ticket: Ticket,
        requests: Vec<LeaseRequest>,
    ) {
        let call = self.calls.insert(PeerCall { ticket, responses: vec![None; requests.len()] });
        for (position, request) in requests.into_iter().enumerate() {
            self.lessor.ask(now, LeaseRequester::Peer { call, position }, request);
        }
    }

    /// Records the response to one lease request of a peer's call. Returns all responses once the call is complete.
    fn complete(
        &mut self,
        call: usize,
        position: usize,
        response: LeaseResponse,
    ) -> Option<(Ticket, Vec<LeaseResponse>)> {
        let responses = &mut self.calls.get_mut(call)?.responses;
        *responses.get_mut(position)? = Some(response);
        if responses.iter().any(Option::is_none) {
            return None;
        }
        let PeerCall { ticket, responses } = self.calls.remove(call);
        Some((ticket, responses.into_iter().flatten().collect()))
    }

    /// Queues a proposal with the expired leases and remaining TTLs that are due. True if the lessor has more timers to check.
    pub(super) fn propose(
        &mut self,
        world: &impl World,
        driver: &MemberDriver<impl Disk>,
        prefetch: &mut Prefetch,
        proposals: &mut Proposals,
    ) -> Checked<bool> {
        let now = world.now();
        let has_more = self.lessor.advance(now);
        if self.lessor.wants_to_propose(now)
            && prefetch.has_leases(world, driver.published(), self.lessor.due())
            && let Some(batch) = self.lessor.propose(now, driver.published())?
        {
            proposals.push(now, BatchOwner::Lessor(self.term), batch);
        }
        Ok(has_more)
    }

    /// Starts the lessor, which times the leases, once this member leads. A running lessor gets the applied `changes` of leases.
    pub(super) fn update_lessor(
        &mut self,
        now: Instant,
        driver: &MemberDriver<impl Disk>,
        changes: &[LeaseChange],
    ) -> Checked<()> {
        let lessor = &mut self.lessor;
        match (driver.node().leads(), lessor.leads()) {
            (true, true) => {
                for change in changes {
                    lessor.apply_change(now, *change);
                }
            }
            (true, false) => {
                let term = driver.node().term();
                let view = driver.published();
                // Do not start the lessor while this cluster mirrors an etcd cluster: etcd decides when the leases expire.
                let decides = view.mirror().is_none();
                if decides && lessor.promote(now, term, view)? {
                    self.term = term;
                }
            }
            (false, _) => {}
        }
        Ok(())
    }

    /// Sends the lessor's finished responses to the shards and peers that made the lease requests.
    pub(super) fn respond(&mut self, world: &impl World) {
        let renewed = self.lessor.take_renewed();
        if renewed > 0 {
            world.measure(Measurement::LeasesRenewed(renewed));
        }
        let mut by_shard: BTreeMap<usize, Vec<(RequestKey, LeaseResponse)>> = BTreeMap::new();
        for (requester, response) in self.lessor.take_responses() {
            match requester {
                LeaseRequester::Shard { shard, key } => {
                    by_shard.entry(shard).or_default().push((key, response))
                }
                LeaseRequester::Peer { call, position } => {
                    if let Some((ticket, all)) = self.complete(call, position, response) {
                        world.respond_to_peer(ticket, PeerResponse::Leases(all));
                    }
                }
            }
        }
        for (shard, responses) in by_shard {
            world.respond(shard, ShardResponse::Leases(responses));
        }
    }

    /// Demotes the lessor if this member does not lead any more, or leads in another term: another member may have led in
    /// between. Returns whether it was demoted.
    pub(super) fn demote_if_deposed(&mut self, world: &impl World, node: &RaftNode) -> bool {
        let is_deposed = self.lessor.leads() && !(node.leads() && node.term() == self.term);
        if is_deposed {
            self.lessor.demote(world.now());
        }
        is_deposed
    }
}
