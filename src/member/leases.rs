//! The leader's part in leases: it proposes what its lessor finds due, and responds to requests
//! about leases.

use std::collections::BTreeMap;
use std::time::Instant;

use slab::Slab;
use urd_base::error::Unavailable;
use urd_base::ids::Term;
use urd_store::Checked;
use urd_store::lease::LeaseChange;
use urd_wal::disk::Disk;

use crate::lease_request::{LeaseRequest, LeaseResponse};
use crate::lessor::{BYTES_PER_LEASE, Lessor};
use crate::peer_request::PeerResponse;
use crate::prefetch::Prefetch;
use crate::proposals::Proposals;
use crate::raft::RaftNode;
use crate::settings::MemberSettings;
use crate::waiters::{BatchOwner, MemberDriver, RequestKey, Ticket};
use crate::world::{Measurement, ShardResponse, World};

#[derive(Clone, Copy, Debug)]
pub(super) enum LeaseRequester {
    Shard {
        shard: usize,
        key: RequestKey,
    },
    /// A follower that has forwarded a list of lease requests: the list's key in
    /// `LeaseService::peer_calls`, and this request's position.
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
    peer_calls: Slab<PeerCall>,
}

/// The error for a lease request that timed out: `NoLeader` if there is no leader, because a client
/// that uses etcd's "require leader" option gives up its leases only on that error.
#[must_use]
pub fn timeout_error(has_leader: bool) -> Unavailable {
    if has_leader { Unavailable::TimedOut } else { Unavailable::NoLeader }
}

/// Whether the store's leases would take all the memory that this member has for them as a leader.
pub(super) fn are_at_limit(settings: &MemberSettings, driver: &MemberDriver<impl Disk>) -> bool {
    // The next grant reads the same table, and reports any damage.
    driver.store().has_leases(settings.bounds.lease_bytes / BYTES_PER_LEASE).unwrap_or(false)
}

impl LeaseService {
    pub(super) fn new(now: Instant, writes_checkpoints: bool) -> Self {
        Self { lessor: Lessor::new(now, writes_checkpoints), peer_calls: Slab::new() }
    }

    pub(super) fn proposal_applied(&mut self, now: Instant, term: Term) {
        if self.lessor.leads_in(term) {
            self.lessor.proposal_applied(now);
        }
    }

    /// The lessor's entry of `term` was not proposed, or is lost.
    pub(super) fn proposal_failed(&mut self, now: Instant, term: Term, unavailable: Unavailable) {
        if self.lessor.leads_in(term) {
            self.lessor.proposal_failed(now, unavailable);
        }
    }

    /// Gives the lessor a follower's lease requests. Call it only if a quorum has confirmed this
    /// leader since they arrived. Their responses are collected, and sent together for `ticket`.
    pub(super) fn handle_peer_requests(
        &mut self,
        now: Instant,
        ticket: Ticket,
        requests: Vec<LeaseRequest>,
    ) {
        let call_key =
            self.peer_calls.insert(PeerCall { ticket, responses: vec![None; requests.len()] });
        for (position, request) in requests.into_iter().enumerate() {
            self.lessor.handle_request(
                now,
                LeaseRequester::Peer { call: call_key, position },
                request,
            );
        }
    }

    /// Records the response to one lease request of a peer's call. Returns all responses once the
    /// call is complete.
    fn record_peer_response(
        &mut self,
        call_key: usize,
        position: usize,
        response: LeaseResponse,
    ) -> Option<(Ticket, Vec<LeaseResponse>)> {
        let responses = &mut self.peer_calls.get_mut(call_key)?.responses;
        *responses.get_mut(position)? = Some(response);
        if responses.iter().any(Option::is_none) {
            return None;
        }
        let PeerCall { ticket, responses } = self.peer_calls.remove(call_key);
        Some((ticket, responses.into_iter().flatten().collect()))
    }

    /// Queues a proposal with the expired leases and remaining TTLs that are due. True if the
    /// lessor has more timers to check. Call [`Self::demote_if_deposed`] first, so that a running
    /// lessor is of the current term.
    pub(super) fn queue_due_proposal(
        &mut self,
        world: &impl World,
        driver: &MemberDriver<impl Disk>,
        prefetch: &mut Prefetch,
        proposals: &mut Proposals,
    ) -> Checked<bool> {
        let now = world.now();
        self.lessor.obey_alarms(driver.published());
        self.lessor.fire_due_timers(now);
        // While another thread prefetches the expired leases' pages, nothing is queued. Its end
        // wakes the member, which calls this again.
        if self.lessor.wants_to_propose(now)
            && prefetch.ensure_leases_prefetched(
                world,
                driver.published(),
                self.lessor.leases_to_revoke_next(),
            )
            && let Some(batch) = self.lessor.take_next_batch(now, driver.published())?
        {
            proposals.push(now, BatchOwner::Lessor(driver.node().term()), batch);
        }
        Ok(self.lessor.has_due_timers(now))
    }

    /// Starts the lessor once this member leads, or passes the applied `changes` to a running one.
    pub(super) fn update_lessor(
        &mut self,
        now: Instant,
        driver: &MemberDriver<impl Disk>,
        changes: &[LeaseChange],
    ) -> Checked<()> {
        if !driver.node().leads() {
            return Ok(());
        }
        if self.lessor.leads() {
            for change in changes {
                self.lessor.apply_change(now, *change);
            }
        } else if driver.published().owns_leases() {
            self.lessor.promote(now, driver.node().term(), driver.published())?;
        }
        Ok(())
    }

    pub(super) fn respond(&mut self, world: &impl World) {
        self.lessor.respond_to_late_renewals(world.now());
        let renewal_count = self.lessor.take_renewal_count();
        if renewal_count > 0 {
            world.measure(Measurement::LeasesRenewed(renewal_count));
        }
        let responses = self.lessor.take_responses();
        if responses.is_empty() {
            return;
        }
        let mut by_shard: BTreeMap<usize, Vec<(RequestKey, LeaseResponse)>> = BTreeMap::new();
        for (requester, response) in responses {
            match requester {
                LeaseRequester::Shard { shard, key } => {
                    by_shard.entry(shard).or_default().push((key, response))
                }
                LeaseRequester::Peer { call: call_key, position } => {
                    if let Some((ticket, call_responses)) =
                        self.record_peer_response(call_key, position, response)
                    {
                        world.respond_to_peer(ticket, PeerResponse::Leases(call_responses));
                    }
                }
            }
        }
        for (shard, responses) in by_shard {
            world.respond(shard, ShardResponse::Leases(responses));
        }
    }

    /// Demotes the lessor if this member does not lead any more, or leads in another term: another
    /// member may have led in between. Returns whether it was demoted.
    pub(super) fn demote_if_deposed(&mut self, world: &impl World, node: &RaftNode) -> bool {
        let is_deposed =
            self.lessor.leads() && !(node.leads() && self.lessor.leads_in(node.term()));
        if is_deposed {
            self.lessor.demote(world.now());
        }
        is_deposed
    }
}
