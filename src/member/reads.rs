//! Read indexes: all reads that wait share one confirmation of the commit index by a quorum.
//!
//! Requests about leases wait for a read index too, since only a member that still leads may respond to them. Where another
//! member leads, they go there instead.

use std::time::{Duration, Instant};

use urd_base::error::Unavailable;

use super::Member;
use super::leases::timeout_error;
use super::peer_request::PeerRequest;
use super::world::{Key, RequestId, Response, Ticket, World};
use crate::lease_request::LeaseRequest;

/// Reads or requests that wait for a read index.
pub struct Reader {
    since: Instant,
    purpose: Purpose,
}

pub(super) enum Purpose {
    /// Reads of a shard.
    Reads { shard: usize, key: Key },
    /// Requests of a shard about leases.
    Leases { shard: usize, requests: Vec<(Key, LeaseRequest)> },
    /// Requests of a peer about leases.
    PeerLeases { ticket: Ticket, requests: Vec<LeaseRequest> },
}

/// Readers that have not requested a read index yet.
#[derive(Default)]
pub(super) struct Reads(Vec<Reader>);

impl Reads {
    pub(super) fn push(&mut self, now: Instant, purpose: Purpose) {
        self.0.push(Reader { since: now, purpose });
    }

    pub(super) fn extend(&mut self, readers: Vec<Reader>) {
        self.0.extend(readers);
    }

    pub(super) fn take_overdue(&mut self, now: Instant, timeout: Duration) -> Vec<Reader> {
        self.0.extract_if(.., |reader| now.duration_since(reader.since) > timeout).collect()
    }

    fn take_lease_requests(&mut self) -> Vec<Purpose> {
        let is_read = |reader: &Reader| matches!(reader.purpose, Purpose::Reads { .. });
        self.0.extract_if(.., |reader| !is_read(reader)).map(|reader| reader.purpose).collect()
    }
}

impl<W: World> Member<W> {
    /// Requests one read index for all readers.
    pub(super) fn request_read_index(&mut self) {
        if self.reads.0.is_empty() {
            return;
        }
        self.forward_lease_requests();
        if !self.driver.can_read() || self.reads.0.is_empty() {
            return;
        }
        let readers = std::mem::take(&mut self.reads.0);
        if let Err((_, readers)) = self.driver.read_index(readers) {
            self.reads.0 = readers;
        }
    }

    /// Sends requests about leases to the leader, if that is another member.
    fn forward_lease_requests(&mut self) {
        let own = self.settings.member;
        let Some(leader) = self.driver.leader().filter(|leader| *leader != own) else { return };
        for purpose in self.reads.take_lease_requests() {
            match purpose {
                Purpose::Leases { shard, requests } => {
                    let (keys, requests) = requests.into_iter().unzip();
                    let number = self.leases.forward(shard, keys);
                    self.world.request(
                        leader,
                        RequestId::Leases(number),
                        PeerRequest::Leases(requests),
                    );
                }
                // The peer took this member for the leader. It will try another one.
                Purpose::PeerLeases { ticket, requests } => {
                    self.refuse_peer(ticket, requests.len(), Unavailable::NoLeader);
                }
                Purpose::Reads { .. } => unreachable!("invariant: not a request about leases"),
            }
        }
    }

    /// A read index was confirmed and applied, or will not be.
    pub(super) fn end_read(&mut self, reader: Reader, outcome: Result<(), Unavailable>) {
        let now = self.world.now();
        match (reader.purpose, outcome) {
            (Purpose::Reads { shard, key }, outcome) => {
                self.world.respond(shard, Response::Readable { key, outcome });
            }
            (Purpose::Leases { shard, requests }, Ok(())) => {
                self.leases.request(now, shard, requests);
            }
            (Purpose::Leases { shard, requests }, Err(unavailable)) => {
                let error = match unavailable {
                    Unavailable::TimedOut => timeout_error(self.driver.leader().is_some()),
                    other => other,
                };
                let responses = requests.into_iter().map(|(key, _)| (key, Err(error))).collect();
                self.world.respond(shard, Response::Leases(responses));
            }
            (Purpose::PeerLeases { ticket, requests }, Ok(())) if !requests.is_empty() => {
                self.leases.request_for_peer(now, ticket, requests);
            }
            (Purpose::PeerLeases { ticket, requests }, outcome) => {
                let unavailable = outcome.err().unwrap_or(Unavailable::NoLeader);
                self.refuse_peer(ticket, requests.len(), unavailable);
            }
        }
    }
}
