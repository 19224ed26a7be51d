//! Read indexes: all reads that wait share one confirmation of the commit index by a quorum.
//!
//! Requests about leases wait for a read index too, since only a member that still leads may
//! respond to them. A follower forwards them to its leader instead, and again if that leader fails:
//! renewing a lease twice does no harm.

use std::time::{Duration, Instant};

use slab::Slab;
use urd_base::error::Unavailable;
use urd_base::ids::MemberId;
use urd_wal::disk::Disk;

use crate::lease_request::LeaseResponse;
use crate::leases::{LeaseRequester, LeaseService, timeout_error};
use crate::peer_request::{PeerRequest, PeerResponse};
use crate::settings::MemberSettings;
use crate::waiters::{MemberDriver, ReadPurpose, ReadWaiter, Ticket};
use crate::world::{RequestId, ShardResponse, World};

/// Linearizable reads and lease requests that are not with this member's raft.
#[derive(Default)]
pub(super) struct Reads {
    /// Those for which no read index was requested yet.
    waiting: Vec<ReadWaiter>,
    /// Lease requests at `last_leader`, by the number of the call. `None` once they were taken
    /// back, until the call ends.
    forwarded_leases: Slab<Option<ReadWaiter>>,
    /// Lease requests that `last_leader` has not served. They wait for the next tick, or for
    /// another leader.
    leases_to_retry: Vec<ReadWaiter>,
    last_leader: Option<MemberId>,
}

impl Reads {
    pub(super) fn push(&mut self, now: Instant, purpose: ReadPurpose) {
        self.waiting.push(ReadWaiter { arrived_at: now, purpose });
    }

    pub(super) fn extend(&mut self, readers: Vec<ReadWaiter>) {
        self.waiting.extend(readers);
    }

    /// Called at each tick.
    pub(super) fn take_overdue(&mut self, now: Instant, timeout: Duration) -> Vec<ReadWaiter> {
        // Lease requests that the leader has failed to serve are forwarded again, unless they are
        // overdue too.
        self.waiting.append(&mut self.leases_to_retry);
        self.waiting
            .extract_if(.., |reader| now.duration_since(reader.arrived_at) > timeout)
            .collect()
    }

    /// Requests one read index for all of `waiting`. A follower first forwards the lease requests.
    pub(super) fn request_index(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
    ) {
        self.update_leader(driver.node().leader());
        if let Some(leader) = self.last_leader
            && leader != settings.member
        {
            self.forward_lease_requests(world, leader);
        }
        if !self.waiting.is_empty()
            && let Err((_, readers)) = driver.read_index(std::mem::take(&mut self.waiting))
        {
            // No leader can confirm a read index yet, so the requests wait for a later pass.
            self.waiting = readers;
        }
    }

    /// After a leader change, requeues the lease requests that the former leader has not served.
    fn update_leader(&mut self, leader: Option<MemberId>) {
        if self.last_leader != leader {
            self.last_leader = leader;
            self.waiting.append(&mut self.leases_to_retry);
            // Each slot stays until its call ends, so that a late response cannot meet another
            // request there.
            self.waiting
                .extend(self.forwarded_leases.iter_mut().filter_map(|(_, slot)| slot.take()));
        }
    }

    fn forward_lease_requests(&mut self, world: &impl World, leader: MemberId) {
        let is_read = |reader: &ReadWaiter| matches!(reader.purpose, ReadPurpose::Reads { .. });
        for reader in self.waiting.extract_if(.., |reader| !is_read(reader)) {
            match &reader.purpose {
                ReadPurpose::Leases { requests, .. } => {
                    let requests = requests.iter().map(|(_, request)| *request).collect();
                    let call_key = self.forwarded_leases.insert(Some(reader));
                    world.request(
                        leader,
                        RequestId::Leases(call_key),
                        PeerRequest::Leases(requests),
                    );
                }
                // Refuse lease requests of a peer that took this follower for the leader. The peer
                // will retry.
                ReadPurpose::PeerLeases { ticket, requests } => {
                    refuse_peer_leases(world, *ticket, requests.len(), Unavailable::NoLeader);
                }
                ReadPurpose::Reads { .. } => unreachable!("invariant: not a request about leases"),
            }
        }
    }

    /// Passes the leader's responses to the forwarded lease requests `call_key` on to their shard.
    /// If responses are missing, or the leader has lost leadership, keeps the requests for another
    /// attempt.
    pub(super) fn end_forwarded(
        &mut self,
        world: &impl World,
        call_key: usize,
        responses: Vec<LeaseResponse>,
    ) {
        // The slot is empty if the requests were taken back after a change of leader.
        let Some(waiter) = self.forwarded_leases.try_remove(call_key).flatten() else { return };
        let ReadPurpose::Leases { shard, requests } = &waiter.purpose else {
            unreachable!("invariant: only a shard's lease requests are forwarded")
        };
        let shows_lost_leadership = |response: &LeaseResponse| {
            matches!(response, Err(Unavailable::NoLeader | Unavailable::LeaderChanged))
        };
        if responses.len() != requests.len() || responses.iter().any(shows_lost_leadership) {
            return self.leases_to_retry.push(waiter);
        }
        let keys = requests.iter().map(|(key, _)| *key);
        world.respond(*shard, ShardResponse::Leases(keys.zip(responses).collect()));
    }
}

/// Continues a read or a lease request once its read index is applied.
pub(super) fn serve_read(world: &impl World, leases: &mut LeaseService, reader: ReadWaiter) {
    let now = world.now();
    match reader.purpose {
        ReadPurpose::Reads { shard, key } => {
            world.respond(shard, ShardResponse::Readable { key, outcome: Ok(()) });
        }
        ReadPurpose::Leases { shard, requests } => {
            for (key, request) in requests {
                leases.lessor.handle_request(now, LeaseRequester::Shard { shard, key }, request);
            }
        }
        // The lessor would never respond to an empty list.
        ReadPurpose::PeerLeases { ticket, requests } if requests.is_empty() => {
            world.respond_to_peer(ticket, PeerResponse::Leases(Vec::new()));
        }
        ReadPurpose::PeerLeases { ticket, requests } => {
            leases.handle_peer_requests(now, ticket, requests);
        }
    }
}

/// Fails a read or a lease request that has got no read index in time.
pub(super) fn fail_overdue_read(world: &impl World, reader: ReadWaiter, has_leader: bool) {
    match reader.purpose {
        ReadPurpose::Reads { shard, key } => {
            world.respond(
                shard,
                ShardResponse::Readable { key, outcome: Err(Unavailable::TimedOut) },
            );
        }
        ReadPurpose::Leases { shard, requests } => {
            let error = timeout_error(has_leader);
            let responses = requests.into_iter().map(|(key, _)| (key, Err(error))).collect();
            world.respond(shard, ShardResponse::Leases(responses));
        }
        ReadPurpose::PeerLeases { ticket, requests } => {
            refuse_peer_leases(world, ticket, requests.len(), Unavailable::TimedOut);
        }
    }
}

fn refuse_peer_leases(
    world: &impl World,
    ticket: Ticket,
    requests: usize,
    unavailable: Unavailable,
) {
    let responses = vec![Err(unavailable); requests];
    world.respond_to_peer(ticket, PeerResponse::Leases(responses));
}
