//! The leader's part in leases: it proposes what its lessor finds due, and responds to requests about leases.

use std::time::Instant;

use slab::Slab;
use urd_base::error::Unavailable;
use urd_base::ids::Term;
use urd_base::limits;
use urd_store::lease::LeaseChange;

use super::Member;
use super::lessor::Lessor;
use super::peer_request::PeerResponse;
use super::proposals::Owner;
use super::world::{Key, Measurement, Response, Ticket, World};
use crate::lease_request::{LeaseRequest, LeaseResponse};

/// The sender of a request about a lease.
#[derive(Clone, Copy, Debug)]
enum Client {
    Shard {
        shard: usize,
        key: Key,
    },
    /// A peer: the number of its call, and the position of the request in it.
    Peer {
        call: usize,
        position: usize,
    },
}

/// Requests that a peer has sent together. Their responses leave together, too.
struct PeerCall {
    ticket: Ticket,
    responses: Vec<Option<LeaseResponse>>,
}

/// See the module's page.
pub(super) struct Leases {
    lessor: Lessor<Client>,
    /// The term in which the lessor began to lead.
    term: Term,
    calls: Slab<PeerCall>,
    /// Requests that were sent to the leader: their shard and keys.
    forwarded: Slab<(usize, Vec<Key>)>,
}

/// The error for a request about a lease that took too long. Clients whose leases need a leader give them up only if the
/// error says that there is none.
#[must_use]
pub fn timeout_error(has_leader: bool) -> Unavailable {
    if has_leader { Unavailable::TimedOut } else { Unavailable::NoLeader }
}

impl Leases {
    pub(super) fn new(now: Instant) -> Self {
        let (calls, forwarded) = (Slab::new(), Slab::new());
        Self { lessor: Lessor::new(now), term: Term(0), calls, forwarded }
    }

    pub(super) fn leads(&self) -> bool {
        self.lessor.leads()
    }

    /// Whether the lessor still leads in `term`. The outcome of an entry from another term is not for it.
    fn is_of_term(&self, term: Term) -> bool {
        self.lessor.leads() && self.term == term
    }

    /// The lessor's entry of `term` was applied.
    pub(super) fn applied(&mut self, term: Term) {
        if self.is_of_term(term) {
            self.lessor.applied();
        }
    }

    /// The lessor's entry of `term` was not proposed, or is lost.
    pub(super) fn failed(&mut self, now: Instant, term: Term, unavailable: Unavailable) {
        if self.is_of_term(term) {
            self.lessor.failed(now, unavailable);
        }
    }

    pub(super) fn wants_to_propose(&self, now: Instant) -> bool {
        self.lessor.wants_to_propose(now)
    }

    /// Checkpoints the remaining TTL of all leases, for the next leader.
    pub(super) fn checkpoint_all(&mut self) {
        self.lessor.checkpoint_all();
    }

    /// Whether all checkpoints are applied.
    pub(super) fn is_settled(&self) -> bool {
        self.lessor.is_settled()
    }

    /// Takes requests of a shard. This member was confirmed as the leader after they had arrived.
    pub(super) fn request(
        &mut self,
        now: Instant,
        shard: usize,
        requests: Vec<(Key, LeaseRequest)>,
    ) {
        for (key, request) in requests {
            self.lessor.ask(now, Client::Shard { shard, key }, request);
        }
    }

    /// The same for requests of a peer.
    pub(super) fn request_for_peer(
        &mut self,
        now: Instant,
        ticket: Ticket,
        requests: Vec<LeaseRequest>,
    ) {
        let call = self.calls.insert(PeerCall { ticket, responses: vec![None; requests.len()] });
        for (position, request) in requests.into_iter().enumerate() {
            self.lessor.ask(now, Client::Peer { call, position }, request);
        }
    }

    /// Notes requests that are sent to the leader. Returns their number.
    pub(super) fn forward(&mut self, shard: usize, keys: Vec<Key>) -> usize {
        self.forwarded.insert((shard, keys))
    }

    /// Notes a response for a peer. Returns all responses of its call if this was the last.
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
}

impl<W: World> Member<W> {
    /// Queues the lessor's next entry, if one is due. Returns whether the lessor has more timers to look at.
    pub(super) fn propose_lease_changes(&mut self) -> bool {
        // The messages of this pass may have announced a new leader, with which leases were renewed while this process was
        // paused. The lessor's entries would be forwarded to it, and end these leases.
        self.end_former_leadership();
        let now = self.world.now();
        let has_more = self.leases.lessor.advance(now);
        if self.leases.wants_to_propose(now) && self.has_prefetched_leases() {
            let term = self.leases.term;
            if let Some(batch) = self.leases.lessor.propose(now, self.driver.published()) {
                self.proposals.push(now, Owner::Lessor(term), batch);
            }
        }
        has_more
    }

    /// Prefetches the leases that the lessor is about to revoke.
    fn has_prefetched_leases(&mut self) -> bool {
        let due = self.leases.lessor.due();
        due.is_empty()
            || self.are_leases_prefetched(move |view| {
                view.prefetch_leases(&due, limits::LEASE_KEYS_PER_EXPIRY + 1);
            })
    }

    /// Informs the lessor of leadership and of leases that were granted or revoked.
    pub(super) fn follow_leases(&mut self, changes: &[LeaseChange]) {
        self.end_former_leadership();
        let now = self.world.now();
        let lessor = &mut self.leases.lessor;
        match (self.driver.leads(), lessor.leads()) {
            (true, true) => changes.iter().for_each(|change| lessor.follow(now, *change)),
            (true, false) => {
                let (term, view) = (self.driver.term(), self.driver.published());
                // As long as this cluster follows an etcd, that decides about leases.
                let decides = view.mirror().is_none();
                if decides && lessor.promote(now, term, view) {
                    self.leases.term = term;
                }
            }
            (false, _) => {}
        }
    }

    /// Ends the lessor's leadership if this member does not lead any more, or leads in another term: another member may have
    /// led in between.
    fn end_former_leadership(&mut self) {
        let still_leads = self.driver.leads() && self.driver.term() == self.leases.term;
        if self.leases.leads() && !still_leads {
            self.leases.lessor.demote(self.world.now());
            let dropped = self.proposals.take_lessors();
            self.fail(dropped, Unavailable::NoLeader);
        }
    }

    /// Sends the lessor's responses.
    pub(super) fn respond_about_leases(&mut self) {
        let renewed = self.leases.lessor.take_renewed();
        if renewed > 0 {
            self.world.measure(Measurement::LeasesRenewed(renewed));
        }
        let mut responses: Vec<Vec<(Key, LeaseResponse)>> = Vec::new();
        for (client, response) in self.leases.lessor.take_answers() {
            let (shard, key) = match client {
                Client::Shard { shard, key } => (shard, key),
                Client::Peer { call, position } => {
                    if let Some((ticket, all)) = self.leases.complete(call, position, response) {
                        self.world.respond_to_peer(ticket, PeerResponse::Leases(all));
                    }
                    continue;
                }
            };
            if responses.len() <= shard {
                responses.resize_with(shard + 1, Vec::new);
            }
            if let Some(own) = responses.get_mut(shard) {
                own.push((key, response));
            }
        }
        for (shard, own) in responses.into_iter().enumerate().filter(|(_, own)| !own.is_empty()) {
            self.world.respond(shard, Response::Leases(own));
        }
    }

    /// The leader has responded to forwarded requests, or has not: then `responses` are none.
    pub(super) fn respond_about_forwarded(&mut self, number: usize, responses: Vec<LeaseResponse>) {
        let Some((shard, keys)) = self.leases.forwarded.try_remove(number) else { return };
        let responses = match responses.len() == keys.len() {
            true => responses,
            // A lease may have been renewed. To renew it again does no harm.
            false => vec![Err(Unavailable::LeaderChanged); keys.len()],
        };
        self.world.respond(shard, Response::Leases(keys.into_iter().zip(responses).collect()));
    }
}
